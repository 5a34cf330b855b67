"""Helpers for the tests of `kbroker trash` against real brokers."""

import asyncio
import re
import shlex

from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address
from kbroker.client.producing.transactional_producer import TransactionalProducer
from kbroker.protocol.records import record
from tests.support.raw_client import address_of

OPTIONS = {
    "kbroker.trash.keep.ms": 3_600_000,
    "num.partitions": 1,
    "group.initial.rebalance.delay.ms": 0,
}


def filled(broker, name="t", counts=(3, 2), **config):
    """Create a topic with this many records in each partition, each in a batch of its own."""
    broker.create_topic(name, len(counts), {key.replace("_", "."): value for key, value in config.items()})
    for partition, count in enumerate(counts):
        for offset in range(count):
            broker.produce(name, f"{partition}:{offset}", partition=partition)
    return contents(broker, name)


def contents(broker, name="t"):
    return sorted(
        (each.partition, each.offset, each.timestamp, each.value)
        for each in broker.records(name, isolation="read_committed")
    )


def overrides(broker, name="t"):
    return broker.call(lambda node: dict(node.cluster.state.topic_config(name)))


def commands_in(text):
    """Return the words of the commands that a message proposes on lines of their own."""
    return [shlex.split(each) for each in re.findall(r"(?m)^ +kbroker (.*)$", text)]


def with_client(broker, work):
    async def run():
        async with Cluster([Address(*address_of(broker.bootstrap_servers))]) as cluster:
            return await work(cluster)

    return asyncio.run(run())


def leave_open(broker, name, partition):
    """Write one record in a transaction that stays open."""

    async def begin(cluster):
        producer = TransactionalProducer(cluster, f"{name}-{partition}")
        await producer.start()
        await producer._add([(name, partition)])
        await producer.send((name, partition), [record(b"open")])

    with_client(broker, begin)
