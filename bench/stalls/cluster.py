"""The scene of three brokers. A row has the worst turn of those that run throughout it."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from bench import client, frames
from bench.clusters import NODES, Cluster
from bench.clusters import until as until_served
from bench.stalls.stage import (
    TIMEOUT_MS,
    TOPIC,
    Connection,
    Stage,
    Topic,
    alteration,
    description,
    production,
    scenes,
    until,
)
from bench.turns import Probe
from kbroker.errors import ErrorCode
from kbroker.protocol.messages import cluster as messages
from kbroker.protocol.messages import own, topics, voters

NAME = "replicated"
# A busy machine must not fence a broker. One that is killed is noticed by its closed connections.
CONFIG = {
    "broker.session.timeout.ms": "60000",
    "auto.leader.rebalance.enable": "false",
    "kbroker.scrub.bytes.per.second": "0",
}
METADATA_TOPIC = "__cluster_metadata"


@contextlib.contextmanager
def started(stage: Stage, config: dict[str, str]) -> Iterator[Cluster]:
    """Give three brokers with probes, which serve."""
    cluster = Cluster(stage.bench, stage.name, fsync=True, probe=stage.mode)
    try:
        for broker in cluster.brokers:
            broker.configure(CONFIG | config)
        cluster.launch()
        cluster.until_complete()
        yield cluster
    finally:
        cluster.end()


def three_brokers(stage: Stage) -> None:
    with started(stage, {}) as cluster:
        _play(stage, cluster)


def placed_creation(name: str, partitions: int, replicas: list[int]) -> topics.CreateTopicsRequest:
    placed = [
        topics.CreatableReplicaAssignment(partition_index=each, broker_ids=replicas)
        for each in range(partitions)
    ]
    asked = topics.CreatableTopic(name=name, num_partitions=-1, replication_factor=-1, assignments=placed)
    return topics.CreateTopicsRequest(topics=[asked], timeout_ms=TIMEOUT_MS)


def _play(stage: Stage, cluster: Cluster) -> None:
    controller = cluster.metadata("none").controller
    leader, follower = (node for node in NODES if node != controller)
    admin = stage.connect(cluster.addresses[controller])
    staying = [Probe(cluster.brokers[node].pid) for node in (controller, follower)]

    def everybody() -> list[Probe]:
        return [*staying, Probe(cluster.brokers[leader].pid)]

    def measure(what: str, request: object, **how: object) -> object:
        return stage.measure(
            f"{what}, three brokers".lstrip(", "), request, **{"on": admin, "probes": everybody()} | how
        )

    indexes, replicas = list(range(stage.size)), [leader, follower, controller]
    (created,) = measure("# partitions", placed_creation(NAME, stage.size, replicas)).topics
    request = production(Topic(NAME, created.topic_id, indexes), stage.batch(1))
    measure("the first record of # partitions", request, on=stage.connect(cluster.addresses[leader]))
    with stage.measuring("the leader of # partitions is killed", probes=staying):
        cluster.brokers[leader].kill()
        until_placed(admin, follower, in_sync=2)
    stage.connect(cluster.addresses[follower]).insist(request)
    with stage.measuring("that broker returns and catches up", probes=staying):
        cluster.brokers[leader].launch()
        until_served(lambda: bool(client.ask(cluster.addresses[leader], frames.api_versions())))
        returned = everybody()[-1]
        returned.report()  # of its start, when it serves nobody
        staying.append(returned)
        until_placed(admin, follower, in_sync=3)
    staying.pop()
    elected = [messages.TopicPartitions(topic=NAME, partitions=indexes)]
    measure("# partitions", messages.ElectLeadersRequest(topic_partitions=elected, timeout_ms=TIMEOUT_MS))
    measure("min.insync.replicas of # partitions", alteration(TOPIC, [NAME], {"min.insync.replicas": "2"}))
    quorum = [
        messages.TopicData(topic_name=METADATA_TOPIC, partitions=[messages.PartitionData(partition_index=0)])
    ]
    measure("", messages.DescribeQuorumRequest(topics=quorum))
    measure("a plan for # partitions", own.DescribeMovesRequest(balance=True, include_moves=True))
    measure("cancel", own.AlterMovesRequest(balance=True, cancel=True))
    measure(
        "an unknown one",
        messages.UnregisterBrokerRequest(broker_id=9),
        expected=[ErrorCode.BROKER_ID_NOT_REGISTERED],
    )
    measure(
        "an unknown one",
        voters.AddRaftVoterRequest(cluster_id=None, voter_id=9),
        expected=[ErrorCode.BROKER_ID_NOT_REGISTERED],
    )
    measure(
        "an unknown one",
        voters.RemoveRaftVoterRequest(cluster_id=None, voter_id=9),
        expected=[ErrorCode.VOTER_NOT_FOUND],
    )
    moved = [
        messages.ReassignablePartition(partition_index=each, replicas=[leader, follower]) for each in indexes
    ]
    reassigned = [messages.ReassignableTopic(name=NAME, partitions=moved)]
    measure(
        "# partitions lose a replica",
        messages.AlterPartitionReassignmentsRequest(topics=reassigned, timeout_ms=TIMEOUT_MS),
    )
    measure("all", messages.ListPartitionReassignmentsRequest(topics=None, timeout_ms=TIMEOUT_MS))
    with stage.measuring("the leader of # partitions stops", probes=staying):
        cluster.brokers[leader].stop()
        until_placed(admin, follower, in_sync=1)


def is_placed(admin: Connection, leader: int, *, in_sync: int) -> bool:
    (topic,) = admin.ask(description(NAME), expected=[ErrorCode.LEADER_NOT_AVAILABLE]).topics
    return {(leader, in_sync)} == {(each.leader_id, len(each.isr_nodes)) for each in topic.partitions}


def until_placed(admin: Connection, leader: int, *, in_sync: int) -> None:
    until(
        f"broker {leader} leads with {in_sync} in-sync replicas",
        lambda: is_placed(admin, leader, in_sync=in_sync),
    )


SCENES = scenes(three_brokers)
