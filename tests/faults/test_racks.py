"""A stock consumer with `client.rack` reads from the follower in its rack, and goes on when that one is killed."""

import json

import pytest
from confluent_kafka import Consumer, TopicPartition

from tests.faults.clusters import eventually, send

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]


def test_a_consumer_reads_in_its_rack_and_returns_to_the_leader(new_cluster):
    cluster = new_cluster(3, per_broker={each: {"broker.rack": f"rack-{each}"} for each in range(3)}).start()
    cluster.create_topic("t", replication_factor=3)
    near = (cluster.leader_of("t") + 1) % 3
    send(cluster, "t", b"first", [0])
    values, sources = [], [None]

    def note_source(statistics):
        partitions = json.loads(statistics)["topics"].get("t", {}).get("partitions", {})
        sources.append(partitions.get("0", {}).get("broker"))

    def read():
        values.extend(each.value() for each in consumer.consume(10, 0.1) if not each.error())
        return values

    consumer = Consumer(
        {
            "bootstrap.servers": cluster.bootstrap_servers,
            "group.id": "g",
            "enable.auto.commit": False,
            "auto.offset.reset": "error",
            "client.rack": f"rack-{near}",
            "statistics.interval.ms": 100,
            "stats_cb": note_source,
        }
    )
    try:
        consumer.assign([TopicPartition("t", 0, 0)])
        eventually(lambda: read() and sources[-1] == near, "the consumer reads from the follower")
        cluster.kill(near)
        send(cluster, "t", b"second", [0])
        eventually(lambda: len(read()) > 1, "the consumer reads on")
    finally:
        consumer.close()

    assert [b"first", b"second"] == values
