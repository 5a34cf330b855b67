"""External clients write and read while pods and nodes of three brokers go away. They lose nothing and see no error."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from collections import Counter
from contextlib import closing, contextmanager
from functools import cache
from pathlib import Path

import pytest
import yaml

from tests.kubernetes import programs
from tests.kubernetes.chart import CHART, EXTERNAL, ROOT
from tests.kubernetes.cluster import LIMIT_S, CommandFailed, eventually, run
from tests.kubernetes.local import NODES, LocalCluster
from tests.kubernetes.release import POD, PODS, in_new_namespace
from tests.support import clients
from tools import kafka

pytestmark = pytest.mark.timeout(3 * LIMIT_S)

HERE = Path(__file__).parent


@pytest.fixture(scope="module")
def release(cluster, tmp_path_factory):
    clients.require("kcat", "apt-get install kcat")
    clients.require("Apache Kafka", "python -m tools.kafka install", found=kafka.missing() is None)
    values = [
        f"{EXTERNAL},externalAccess.service.type={cluster.reachable[0]}",
        "provisioning.topics[0].name=load,provisioning.topics[0].partitions=3",
        r"overrideConfiguration.group\.initial\.rebalance\.delay\.ms=0",
    ]
    if isinstance(cluster, LocalCluster):
        values.append("podAntiAffinityPreset=hard")
    with in_new_namespace(cluster, tmp_path_factory.mktemp("client")) as made:
        made.install(*values)
        yield made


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

        eventually("new records", lambda: {"0", "1", "2"} == partitions_with_traffic())

    def finish(self):
        """End the producer, and return its acknowledged records once the consumer has them all."""
        self.process.stdin.write(b"\n")
        eventually("the producer's last records", lambda: self.events("flushed"))
        acknowledged = self.events("acknowledged")
        eventually("the consumer", lambda: acknowledged <= self.events("consumed"))
        return acknowledged

    def close(self):
        self.process.kill()
        self.process.communicate(timeout=LIMIT_S)


@cache
def follow_manual(release):
    """Type the notes, and the manual's lines for kcat and for Java's files. Return the bootstrap servers."""
    address = release.follow_notes()
    manual = (ROOT / "docs/kubernetes.md").read_text()
    typed, properties = re.search(r"(\$ kcat .*?)```\s+```properties\n(.*?)```", manual, re.DOTALL).groups()
    (release.folder / "client.properties").write_text(properties)
    script = 'cd "$0"; KBROKER_BOOTSTRAP=$1; ' + typed.replace("$ ", "")
    assert "3 brokers" in run(*release.cluster.outside("sh", "-ec", script, release.folder, address))
    return address


@contextmanager
def nothing_lost_and_no_error(release, *restarted):
    """Keep clients busy while the block restarts these pods. Each acknowledged record must keep its offset."""
    address = follow_manual(release)
    wait_until_in_sync(release)
    before = release.containers()
    with (
        closing(Load(release, "java", *kafka.java(str(HERE / "Load.java"), address))) as java,
        closing(Load(release, "librdkafka", sys.executable, HERE / "load.py", address)) as librdkafka,
    ):
        java.wait_for_traffic()
        librdkafka.wait_for_traffic()
        yield java, librdkafka
        eventually(
            "new containers",
            lambda: set(restarted) == dict(release.containers().items() - before.items()).keys(),
        )
        release.wait_until_ready()
        wait_until_in_sync(release)
        java.wait_for_traffic()
        librdkafka.wait_for_traffic()
        acknowledged = java.finish() | librdkafka.finish()
    assert set() == acknowledged - stored(release)


def wait_until_in_sync(release):
    eventually(
        "three replicas in sync", lambda: {3} == {len(each["in_sync"]) for each in release.partitions("load")}
    )


def stored(release, pod=POD):
    return set(release.kbroker("consume", "load", "--stop-at-end", "-f", r"%p:%o:%s\n", pod=pod).split())


def a_leader(release):
    """Return the pod and the node of a partition's leader, away from the local cluster's control plane."""
    nodes = release.nodes()
    leaders = [PODS[each["leader"]] for each in release.partitions("load")]
    return next((pod, nodes[pod]) for pod in leaders if nodes[pod] != NODES[0])


def test_the_others_have_every_acknowledged_record_of_a_crashed_node(local_cluster, release):
    pod, node = a_leader(release)
    survivor = another_than(pod)

    with nothing_lost_and_no_error(release, pod) as loads:
        local_cluster.crash(node)
        try:
            acknowledged = set().union(*(load.events("acknowledged") for load in loads))
            gone = {PODS.index(pod), None}
            eventually(
                "new leaders",
                lambda: gone.isdisjoint(each["leader"] for each in release.partitions("load", survivor)),
            )
            assert set() == acknowledged - stored(release, survivor)
            for partition in range(3):
                release.inside(
                    "kbroker",
                    "produce",
                    "load",
                    f"--partition={partition}",
                    stdin="meanwhile\n",
                    pod=survivor,
                )
        finally:
            local_cluster.boot(node)


def test_a_deleted_pod_drains_and_returns_with_its_records(release):
    cluster = release.cluster
    follow = ["kubectl", "--context", cluster.context, "-n", release.namespace, "logs", "--follow", POD]
    command = cluster.outside("env", f"PATH={programs.PATH}", *follow)

    with (
        nothing_lost_and_no_error(release, POD),
        subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as log,
    ):
        try:
            assert log.stdout.readline()
            release.kubectl("delete", "pod", POD)
            assert "draining" in log.communicate(timeout=LIMIT_S)[0]
        finally:
            log.kill()


def test_an_upgrade_to_a_new_chart_with_new_options_goes_unnoticed(release, tmp_path):
    newer = shutil.copytree(CHART, tmp_path / "kbroker")
    description = yaml.safe_load((newer / "Chart.yaml").read_text())
    (newer / "Chart.yaml").write_text(yaml.dump(description | {"version": "99.0.0", "appVersion": "99.0.0"}))
    certificates = release.get("secret", "kbroker-client")["data"]

    with nothing_lost_and_no_error(release, *PODS):
        release.upgrade(r"overrideConfiguration.log\.retention\.ms=86400000", chart=newer)

    assert "86400000\n" == release.kbroker("config", "get", "topic", "load", "retention.ms")
    assert certificates == release.get("secret", "kbroker-client")["data"]


def test_a_new_size_of_the_volume_is_taken_as_the_manual_says(release):
    before = release.containers()

    release.kubectl("delete", "statefulset", "kbroker", "--cascade=orphan")
    release.upgrade("persistence.size=50Gi,provisioning.enabled=false")

    (claim,) = release.get("statefulset", "kbroker")["spec"]["volumeClaimTemplates"]
    assert ("50Gi", before) == (claim["spec"]["resources"]["requests"]["storage"], release.containers())


def test_clients_go_on_while_a_node_is_drained_and_no_second_broker_is_evicted(cluster, release):
    pod = PODS[release.partitions("load")[0]["leader"]]
    node = release.nodes()[pod]
    only_ours = f"drained-by={release.namespace}"
    release.kubectl("label", "pod", pod, only_ours)
    eventually("the budget", lambda: release.get("pdb", "kbroker-broker")["status"]["disruptionsAllowed"])

    with nothing_lost_and_no_error(release, pod) as loads:
        try:
            cluster.kubectl("drain", node, "--delete-emptydir-data", "--pod-selector", only_ours)
            for load in loads:
                load.wait_for_traffic()
            if isinstance(cluster, LocalCluster):  # elsewhere the pod may be back on another node already
                with pytest.raises(CommandFailed, match="disruption budget"):
                    evict(release, another_than(pod))
        finally:
            cluster.kubectl("uncordon", node)


@pytest.mark.long
def test_a_broker_whose_volume_is_lost_copies_its_replicas_from_the_others(release):
    with nothing_lost_and_no_error(release, POD):
        release.kubectl("delete", f"pvc/data-{POD}", f"pod/{POD}")


@pytest.mark.long
def test_the_protocol_between_brokers_changes_in_both_directions_without_a_stop(release):
    with nothing_lost_and_no_error(release, *PODS):
        for protocol, port in (("PLAINTEXT", 9095), ("SSL", 9093)):
            for step in ("acceptBoth=true", f"protocol={protocol}", "acceptBoth=false"):
                release.upgrade(f"listeners.interbroker.{step}")
            listening = release.inside("netstat", "-ltn")
            assert [port] == [each for each in (9093, 9095) if f":{each} " in listening]


def another_than(pod):
    return next(other for other in PODS if other != pod)


def evict(release, pod):
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    path = f"/api/v1/namespaces/{release.namespace}/pods/{pod}/eviction"
    release.kubectl("create", "--raw", path, "--filename=-", stdin=json.dumps(eviction))
