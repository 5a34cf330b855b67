"""Changes the replication factor of topics with partition reassignments."""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Mapping, Sequence

from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError, raise_error
from kbroker.protocol.messages.cluster import (
    AlterPartitionReassignmentsRequest,
    ListPartitionReassignmentsRequest,
    ReassignablePartition,
    ReassignableTopic,
)
from kbroker.protocol.messages.metadata import MetadataResponsePartition, MetadataResponseTopic

Targets = dict[tuple[str, int], list[int]]  # replicas by topic and partition


def plan(
    topics: Sequence[MetadataResponseTopic],
    racks: Mapping[int, str | None],
    factor: int,
    moving: Targets,
    cordoned: Container[int] = (),
    *,
    rooms: Mapping[int, int] | None = None,
    sizes: Mapping[tuple[str, int], int] | None = None,
) -> Targets:
    """Return new replica lists for the partitions that neither have `factor` replicas nor are being moved to that many.

    `racks` has the rack of each live broker. In-sync replicas stay where they are. New replicas and preferred leaders
    are spread over racks and brokers, but `cordoned` brokers get no new replicas. Within a rack, brokers with enough
    free bytes in `rooms` for the partition's size are preferred.
    """
    targets: Targets = {}
    partitions = changing(topics, factor, moving)
    held = Counter(
        broker
        for each in partitions.values()
        if len(each.replica_nodes) < factor
        for broker in each.replica_nodes
    )
    led: Counter[int] = Counter()
    left = dict(rooms or {})
    for tp, partition in partitions.items():
        size = (sizes or {}).get(tp, 0)
        full = {broker for broker, room in left.items() if room < size}
        chosen = _choose(partition, racks, factor, held, cordoned, full)
        for broker in (left.keys() & chosen).difference(partition.replica_nodes):
            left[broker] -= size
        held.update(
            each
            for each in chosen
            if each not in partition.replica_nodes or len(partition.replica_nodes) >= factor
        )
        first = min(chosen, key=lambda each: (each not in racks, led[each], each != partition.leader_id))
        led[first] += 1
        targets[tp] = [first, *(each for each in chosen if each != first)]
    return targets


def changing(
    topics: Sequence[MetadataResponseTopic], factor: int, moving: Targets
) -> dict[tuple[str, int], MetadataResponsePartition]:
    """Return the partitions that neither have `factor` replicas nor are being moved to that many."""
    return {
        (topic.name or "", each.partition_index): each
        for topic in topics
        for each in topic.partitions
        if factor != len(moving.get((topic.name or "", each.partition_index), each.replica_nodes))
    }


def unchanged(topics: Sequence[MetadataResponseTopic], moving: Targets) -> Targets:
    """Return a reassignment that moves nothing, for one partition of each topic.

    Such a reassignment tells the controller that a user has specified the topic's replication factor.
    """
    firsts = {
        (topic.name or "", each.partition_index): each for topic in topics for each in topic.partitions[:1]
    }
    return {tp: moving.get(tp, each.replica_nodes) for tp, each in firsts.items()}


def _choose(
    partition: MetadataResponsePartition,
    racks: Mapping[int, str | None],
    factor: int,
    held: Counter[int],
    cordoned: Container[int],
    full: Container[int],
) -> list[int]:
    takers = [each for each in racks if each not in cordoned]
    candidates = sorted({*takers, *partition.replica_nodes})
    if factor > len(candidates):
        raise ClientError(
            f"{factor} replicas need {factor} running brokers, but the cluster has {len(takers)}"
            + " that are not cordoned" * (len(takers) < len(racks))
        )
    chosen: list[int] = []

    def cost(broker: int) -> tuple[int, ...]:
        in_rack = sum(racks.get(each) == racks.get(broker) for each in chosen)
        is_new = broker not in partition.replica_nodes
        return broker not in partition.isr_nodes, is_new, in_rack, is_new and broker in full, held[broker]

    while len(chosen) < factor:
        chosen.append(min((each for each in candidates if each not in chosen), key=cost))
    return chosen


async def reassign(cluster: Cluster, targets: Targets) -> None:
    """Start the reassignments. Raises KafkaError for the first that is rejected."""
    topics = {name: ReassignableTopic(name=name) for name, _ in targets}
    for (name, index), replicas in targets.items():
        topics[name].partitions.append(ReassignablePartition(partition_index=index, replicas=replicas))
    response = await cluster.send(AlterPartitionReassignmentsRequest(topics=list(topics.values())))
    for result in (response, *(each for topic in response.responses for each in topic.partitions)):
        raise_error(result)


async def moves(cluster: Cluster) -> Targets:
    """Return the target replicas of each partition that is being reassigned."""
    response = await cluster.send(ListPartitionReassignmentsRequest())
    raise_error(response)
    return {
        (topic.name, each.partition_index): [
            one for one in each.replicas if one not in each.removing_replicas
        ]
        for topic in response.topics
        for each in topic.partitions
    }
