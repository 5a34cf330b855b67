"""The memory of three brokers while topics, transactional ids, groups and connections come and go."""

from __future__ import annotations

import itertools
import time
from functools import partial

from confluent_kafka import Producer

from bench import client, librdkafka, machine
from bench.clusters import Cluster, running_cluster, until
from bench.common import MB, PARTITIONS, Bench
from bench.compaction import TOPIC

LASTING = "lasting"
RECORDS = 60
ABORTS = 3
ROUND_S = 1.0
LENGTH_TIMES = 600  # of --seconds: half an hour
SAMPLES = 10
CLIENT_S_MAX = 60
# All that a round leaves behind expires after a minute.
CONFIG = {
    "offsets.retention.minutes": "1",
    "offsets.retention.check.interval.ms": "10000",
    "transactional.id.expiration.ms": "60000",
    "transaction.remove.expired.transaction.cleanup.interval.ms": "10000",
    "producer.id.expiration.ms": "60000",
    "log.retention.check.interval.ms": "10000",
    "log.segment.delete.delay.ms": "60000",
}


def churn(bench: Bench, name: str) -> None:
    """Run a round each second, and compare each broker's memory at the end with that at half time."""
    with running_cluster(bench, name, fsync=True, config=CONFIG) as cluster:
        until(partial(cluster.creates, LASTING, replicas=3))
        compacted = {"cleanup.policy": "compact", "segment.ms": "60000"}
        client.alter(cluster.addresses[0], TOPIC, LASTING, compacted)
        numbers, began, samples = itertools.count(), time.monotonic(), []
        for sample in range(1, SAMPLES + 1):
            while (now := time.monotonic()) < began + bench.seconds * LENGTH_TIMES * sample / SAMPLES:
                _round(cluster, topic := f"short-{next(numbers)}")
                time.sleep(max(0.0, now + ROUND_S - time.monotonic()))
            samples.append([machine.memory(broker.pid).rss / MB for broker in cluster.brokers])
            bench.say(f"  after {topic}: {', '.join(f'{each:.1f}' for each in samples[-1])} MB")
    half, last = samples[SAMPLES // 2 - 1], samples[-1]
    bench.put(name, "churn_memory", max(last))
    bench.put(name, "churn_growth", max(100 * (b / a - 1) for a, b in zip(half, last, strict=True)))
    bench.told(name, "churn_memory", "churn_growth")


def _round(cluster: Cluster, topic: str) -> None:
    """Create a topic, write to it under a new transactional id, read it in a new group, and delete it.

    Further transactions are aborted in the lasting topic.
    """
    address = cluster.addresses[0]
    until(partial(cluster.creates, topic, PARTITIONS, replicas=3))
    cluster.until_in_sync(topic)
    producer = Producer({"bootstrap.servers": f"127.0.0.1:{address.port}", "transactional.id": topic})
    producer.list_topics(timeout=CLIENT_S_MAX)  # else it looks for its coordinator only after half a second
    producer.init_transactions(CLIENT_S_MAX)
    producer.begin_transaction()
    for number in range(RECORDS):
        producer.produce(topic, b"value", partition=number % PARTITIONS)
    producer.produce(LASTING, topic.encode(), key=b"newest")
    producer.commit_transaction(CLIENT_S_MAX)
    for _ in range(ABORTS):
        producer.begin_transaction()
        producer.produce(LASTING, b"aborted", key=b"newest")
        producer.flush(CLIENT_S_MAX)  # an abort drops what is not sent
        producer.abort_transaction(CLIENT_S_MAX)
    librdkafka.consume_by_group(address.port, topic, topic, records=RECORDS)
    client.delete_topics(address, [topic])
