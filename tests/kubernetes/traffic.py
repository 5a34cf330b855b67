"""Java's and librdkafka's clients, which write and read the topic `load` from outside while a test disturbs the brokers."""

from __future__ import annotations

import re
import subprocess
import sys
from collections import Counter
from contextlib import closing, contextmanager
from functools import cache
from pathlib import Path

from tests.compat.registry import java_classes
from tests.kubernetes.chart import EXTERNAL, ROOT
from tests.kubernetes.cluster import LIMIT_S, eventually, run
from tests.kubernetes.release import POD
from tests.support import clients
from tools import kafka

HERE = Path(__file__).parent


def values_for_traffic(cluster):
    clients.require("kcat", "apt-get install kcat")
    clients.require("Apache Kafka", "python -m tools.kafka install", found=kafka.missing() is None)
    return [
        f"{EXTERNAL},externalAccess.service.type={cluster.reachable[0]}",
        "provisioning.topics[0].name=load,provisioning.topics[0].partitions=3",
        r"overrideConfiguration.group\.initial\.rebalance\.delay\.ms=0",
    ]


class Load:
    """A running load.py or Load.java. Reading its events fails the test once the client has seen an error."""

    def __init__(self, release, name, *command):
        self.output = release.folder / f"{name}.events"
        with self.output.open("w") as output:
            self.process = subprocess.Popen(
                release.cluster.outside(*command),
                cwd=release.folder,
                stdin=subprocess.PIPE,
                stdout=output,
                bufsize=0,
            )

    def events(self, kind):
        lines = self.output.read_text().split("\n")[:-1]
        assert [] == [line for line in lines if line.startswith("error ")][:3], self.output.name
        assert self.process.poll() is None, self.output.name
        return {line.partition(" ")[2] for line in lines if line.startswith(f"{kind} ")}

    def wait_for_traffic(self):
        """Wait until new records of every partition are acknowledged and consumed."""
        before = self.events("acknowledged")

        def partitions_with_traffic():
            new = (self.events("acknowledged") - before) & self.events("consumed")
            counts = Counter(record.partition(":")[0] for record in new)
            return {partition for partition, count in counts.items() if count > 30}

        eventually(lambda: {"0", "1", "2"} == partitions_with_traffic(), "new records")

    def finish(self):
        """End the producer, and return its acknowledged records once the consumer has them all."""
        self.process.stdin.write(b"\n")
        eventually(lambda: self.events("flushed"), "the producer's last records")
        acknowledged = self.events("acknowledged")
        # An idempotent librdkafka takes a later batch's success for that of a retried one, and reports no offset then.
        unplaced = {record for record in acknowledged if ":None:" in record}

        def placed():
            consumed = self.events("consumed")
            by_value = {re.sub(r":\d+:", ":None:", record): record for record in consumed} if unplaced else {}
            records = {by_value.get(record, record) for record in acknowledged}
            return records <= consumed and records

        return eventually(placed, "the consumer")

    def close(self):
        self.process.kill()
        self.process.communicate(timeout=LIMIT_S)


@cache
def follow_manual(release):
    """Type the notes, and the manual's lines for kcat and for Java's files. Return the bootstrap servers."""
    address = release.follow_notes()
    manual = (ROOT / "docs/kubernetes.md").read_text()
    typed, properties = re.search(r"(\$ kcat .*?)```.*?```properties\n(.*?)```", manual, re.DOTALL).groups()
    (release.folder / "client.properties").write_text(properties)
    script = 'cd "$0"; KBROKER_BOOTSTRAP=$1; ' + typed.replace("$ ", "")
    listing = run(*release.cluster.outside("sh", "-ec", script, release.folder, address))
    assert f"{len(address.split(','))} brokers" in listing
    return address


@contextmanager
def nothing_lost_and_no_error(release, *restarted, settings=()):
    """Keep clients busy while the block restarts these pods. Each acknowledged record must keep its offset.

    `settings` are those of librdkafka's producer, as NAME=VALUE.
    """
    classes = java_classes("load", [HERE / "Load.java"])
    address = follow_manual(release)
    wait_until_in_sync(release)
    before = release.containers()
    with (
        closing(Load(release, "java", *kafka.java("Load", address, classes=classes))) as java,
        closing(
            Load(release, "librdkafka", sys.executable, HERE / "load.py", address, *settings)
        ) as librdkafka,
    ):
        java.wait_for_traffic()
        librdkafka.wait_for_traffic()
        yield java, librdkafka
        eventually(
            lambda: set(restarted) == dict(release.containers().items() - before.items()).keys(),
            "new containers",
        )
        release.wait_until_ready()
        wait_until_in_sync(release)
        java.wait_for_traffic()
        librdkafka.wait_for_traffic()
        acknowledged = java.finish() | librdkafka.finish()
    assert set() == acknowledged - stored(release)


def wait_until_in_sync(release):
    count = min(3, len(release.nodes()))
    eventually(
        lambda: {count} == {len(each["in_sync"]) for each in release.partitions("load")},
        f"{count} replicas in sync",
    )


def stored(release, pod=POD):
    return set(release.kbroker("consume", "load", "--stop-at-end", "-f", r"%p:%o:%s\n", pod=pod).split())
