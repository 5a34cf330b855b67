"""Questions to the brokers of a `Cluster`, and waits for their answers."""

from __future__ import annotations

import re
from contextlib import closing
from functools import partial
from pathlib import Path

from confluent_kafka import Producer

from kbroker.protocol.messages.cluster import DescribeQuorumRequest, PartitionData, TopicData
from kbroker.protocol.messages.groups import FindCoordinatorRequest
from kbroker.protocol.messages.metadata import MetadataRequest
from kbroker.testing import Cluster
from tests.support import waiting
from tests.support.raw_client import Wire

WAIT_SECONDS = 90


eventually = partial(waiting.eventually, limit_s=WAIT_SECONDS, pause_s=0.1)


OPTIONS_OF_0_26 = (
    "kbroker.trash.keep.ms",
    "kbroker.internal.topics.protected",
    "kbroker.cluster.allow.plaintext",
)


def known_to_releases(options: dict[str, str]) -> dict[str, str]:
    """Return the options of a `Cluster` without those that earlier versions refuse."""
    newer = ("kbroker.demotion.enable", "kbroker.stop.notice.ms", *OPTIONS_OF_0_26)
    return {name: value for name, value in options.items() if name not in newer}


def alarms(cluster: Cluster) -> list[str]:
    """Return the log lines about brokers that were fenced, demoted or cut off."""
    lines = [line for broker in cluster.brokers for line in broker.log().splitlines()]
    return [line for line in lines if re.search("broker fenced|broker demoted|cut off from", line)]


def ask(broker, request, version):
    with closing(Wire((broker.host, broker.port()))) as wire:
        return wire.ask(request, version)


def metadata(broker):
    return ask(broker, MetadataRequest(topics=None, allow_auto_topic_creation=False), 8)


def quorum(broker) -> tuple[list[int], list[int]]:
    """Return the voters, and the brokers without a vote."""
    asked = TopicData(topic_name="__cluster_metadata", partitions=[PartitionData(partition_index=0)])
    part = ask(broker, DescribeQuorumRequest(topics=[asked]), 1).topics[0].partitions[0]
    return sorted(each.replica_id for each in part.current_voters), sorted(
        each.replica_id for each in part.observers
    )


def send(cluster: Cluster, topic: str, value: bytes, partitions=(0,)) -> None:
    """Have a stock producer write one record to each of the partitions."""
    running = ",".join(
        broker.bootstrap_servers for broker in cluster.brokers if broker.running and not broker.paused
    )
    producer = Producer({"bootstrap.servers": running, "log_level": 0, "enable.idempotence": True})
    producer.list_topics(topic, WAIT_SECONDS)
    errors = []
    for partition in partitions:
        producer.produce(topic, value, partition=partition, on_delivery=lambda error, _: errors.append(error))
    producer.flush(WAIT_SECONDS)
    assert [None] * len(partitions) == errors


def values(cluster: Cluster, topic: str, partition: int | None = None) -> list[bytes | None]:
    return [record.value for record in cluster.records(topic, partition)]


def folders(broker, topic: str) -> list[str]:
    return sorted(path.name for path in broker.data_dir.glob(f"{topic}-*"))


def contents(folder: Path) -> dict[Path, bytes]:
    """Return every file of a data directory but its lock."""
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file() and path.name != ".lock"}


def partition_of(broker, topic: str, partition: int = 0):
    """Return leader, replicas and in-sync set of a partition as one broker sees them."""
    [found] = [each for each in metadata(broker).topics if each.name == topic]
    return next(each for each in found.partitions if each.partition_index == partition)


def in_role(cluster: Cluster, role: str, topic: str = "t") -> list[int]:
    """Return the brokers with a role: for partition 0 of the topic, for the group of its name, or in the cluster."""
    leader, controller = cluster.leader_of(topic), cluster.controller()
    if role == "coordinator":
        return [ask(cluster[controller], FindCoordinatorRequest(key=topic), 2).node_id]
    follower = min({0, 1, 2} - {leader, controller})
    return {
        "leader": [leader],
        "follower": [follower],
        "controller": [controller],
        "majority": [leader, follower],
        "all": [0, 1, 2],
    }[role]
