"""`kbroker mirror` between two clusters, in this process or in its own, and the clients that tests of it need."""

import asyncio
import json
import re
import shlex
import subprocess
import sys
from contextlib import closing
from unittest.mock import patch
from urllib.request import urlopen

from click.testing import CliRunner
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from kbroker.cli import main
from kbroker.client.admin import share_offsets
from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address
from kbroker.observe import logs
from tests.support.raw_client import address_of
from tests.support.routing import UNDER_WAY, until_coordinated
from tests.support.waiting import LIMIT_S, eventually

QUICK_CLEANER = {"log.cleaner.backoff.ms": 100, "log.initial.task.delay.ms": 100}
COMPACTED = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0, "internal.segment.bytes": 300}


def run(cluster, *words, code=0):
    """Run a subcommand in this process, and return click's result."""
    with patch.object(logs, "_outlet", logs.to_logging):
        result = CliRunner().invoke(
            main, [*map(str, words), "-b", cluster.bootstrap_servers], catch_exceptions=False
        )
    assert code in (result.exit_code, None), result.output
    return result


def paste(result):
    """Run the commands that a result proposes, as they stand. Return their subcommands."""
    commands = [shlex.split(each) for each in re.findall("`kbroker (.*?)`", result.stderr)]
    assert commands, result.stderr
    for words in commands:
        assert {"-b", "--command-config"} & {*words}, f"{words} names no cluster"
        done = CliRunner().invoke(main, words, catch_exceptions=False)
        assert 0 == done.exit_code, done.output
    return [words[1] for words in commands]


def transactional(cluster, name):
    """Return a producer whose transactions outlast a test, and that finds a restarted broker soon."""
    options = {"bootstrap.servers": cluster.bootstrap_servers, "transactional.id": name, "log_level": 0}
    producer = Producer(
        options
        | {"transaction.timeout.ms": 900_000, "reconnect.backoff.max.ms": 100, "retry.backoff.max.ms": 100}
    )
    producer.init_transactions(LIMIT_S)
    return producer


def begin(producer, *records):
    """Begin a transaction with these records, each as topic, value, key and partition."""
    producer.begin_transaction()
    for each in records:
        producer.list_topics(each[0], LIMIT_S)  # else a new topic waits for librdkafka's timer
        producer.produce(*each)
    assert 0 == producer.flush(LIMIT_S)


def committed(cluster, topic):
    return cluster.records(topic, isolation="read_committed")


def values(broker, topic="t"):
    return [each.value and each.value.decode() for each in committed(broker, topic)]


def states(mirror, kind="topic"):
    return {name: each["state"] for name, each in mirror.status(kind).items()}


def consumer(broker, group):
    return closing(
        Consumer(
            {"bootstrap.servers": broker.bootstrap_servers, "group.id": group, "enable.auto.commit": False}
        )
    )


def commit(broker, group, offset, topic="t", **more):
    def fetch_offset():
        try:
            client.committed([TopicPartition(topic, 0)], LIMIT_S)
        except KafkaException as error:
            if error.args[0].code() not in UNDER_WAY:
                raise
            return error.args[0].code()
        return 0

    with consumer(broker, group) as client:
        # Apache Kafka can respond with NOT_COORDINATOR just after it has created its offsets topic.
        until_coordinated(fetch_offset)
        client.commit(offsets=[TopicPartition(topic, 0, offset, **more)], asynchronous=False)


def join(member):
    member.subscribe(["t"])
    eventually(lambda: (member.poll(0.05), member.assignment())[1])


def start_share_group(broker, group, offset, topic="t"):
    async def start():
        async with Cluster([Address(*address_of(broker.bootstrap_servers))]) as cluster:
            await share_offsets.set_start_offsets(cluster, group, {(topic, 0): offset})

    asyncio.run(start())


def compact_away(broker, key):
    def keys():
        broker.produce("t", "filler", key="filler")
        return {each.key for each in broker.records("t")}

    eventually(keys, such_that=lambda found: key not in found)


def metrics(port):
    with urlopen(f"http://127.0.0.1:{port}/metrics", timeout=LIMIT_S) as page:
        return set(page.read().decode().splitlines())


class Mirrors:
    """The mirrors from `origin`, a value of --from. Their processes first run the code `prelude`."""

    def __init__(self, origin, target, folder, prelude=""):
        self.origin, self.target, self.running = str(origin), target, []
        self._log = folder / "mirrors.log"
        self._log.touch()
        self.prelude = prelude

    def __call__(self, subcommand, *words, code=0):
        return run(self.target, "mirror", subcommand, "--from", self.origin, *words, code=code)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()
        print(self.log()[-6000:])
        assert "Traceback" not in self.log()

    def status(self, kind="topic"):
        """Return the rows of the topics or of the groups, by name."""
        return {each[kind]: each for each in json.loads(self("status", "-o", "json").stdout)[f"{kind}s"]}

    def follow(self, *words):
        words = [
            "mirror",
            "follow",
            "--from",
            self.origin,
            "-b",
            self.target.bootstrap_servers,
            *map(str, words),
        ]
        code = f"{self.prelude}\nfrom kbroker.cli import main\nmain()"
        with self._log.open("ab") as log:
            self.running.append(
                subprocess.Popen([sys.executable, "-P", "-c", code, *words], stdout=log, stderr=log)
            )

    def kill(self, *processes):
        """Kill these processes, or all."""
        for each in processes or list(self.running):
            each.kill()
            each.wait(LIMIT_S)
            self.running.remove(each)

    def log(self):
        return self._log.read_text()
