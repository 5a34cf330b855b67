"""Lists, describes and deletes groups, and manages their committed offsets. `membership` implements joining a group."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from kbroker.client.admin import share_offsets
from kbroker.client.admin.group_kinds import CONSUMER, KINDS, Description, describe_as
from kbroker.client.admin.partial_changes import check_commits
from kbroker.client.cluster import Cluster
from kbroker.client.errors import error_about, error_of, raise_error
from kbroker.client.routing import TRANSIENT
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol.messages.groups import (
    DeleteGroupsRequest,
    ListedGroup,
    ListGroupsRequest,
)
from kbroker.protocol.messages.offsets import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetDeleteRequest,
    OffsetDeleteRequestPartition,
    OffsetDeleteRequestTopic,
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopic,
    OffsetFetchRequestTopics,
)

OFFSETS_TOPIC = "__consumer_offsets"
ONE_GROUP = 7  # the last OffsetFetch version that takes a single group
TOPIC_NAMES = 9  # the last OffsetCommit and OffsetFetch version that uses topic names


class Committed(NamedTuple):
    """A group's committed offset, with its metadata and leader epoch."""

    offset: int
    metadata: str
    leader_epoch: int


async def list_groups(cluster: Cluster) -> list[ListedGroup]:
    """Return the groups of all brokers that respond. Other brokers that may have groups are in `cluster.silent`."""
    await cluster.metadata([])

    async def groups_of(node: int) -> list[ListedGroup]:
        response = await cluster.send(ListGroupsRequest(), node)
        raise_error(response)
        return list(response.groups)

    silent_before = set(cluster.silent)
    found = await cluster.ask_each(list(cluster.brokers), groups_of)
    # A stopping broker refuses connections while Metadata still lists it. If other brokers have taken over its groups, the
    # list is complete without that broker.
    if (missing := cluster.silent.keys() - silent_before) and not await _may_coordinate(cluster, missing):
        for node in missing:
            del cluster.silent[node]
        # Ask again, because a group may have moved to its new coordinator after that broker's first response.
        found = await cluster.ask_each(cluster.brokers.keys() - missing, groups_of)
    for node, groups in found.items():
        cluster.note_coordinator(node, (group.group_id for group in groups))
    return sorted((group for groups in found.values() for group in groups), key=lambda group: group.group_id)


async def _may_coordinate(cluster: Cluster, nodes: set[int]) -> bool:
    """Return whether any of `nodes` may coordinate a group. False only if other brokers lead all of __consumer_offsets."""
    [topic] = (await cluster.metadata([OFFSETS_TOPIC])).topics
    leaders = {each.leader_id for each in topic.partitions}
    return not leaders or not leaders <= cluster.brokers.keys() - nodes


async def list_all_groups(cluster: Cluster) -> list[ListedGroup]:
    """Return the groups of all brokers, or raise the error of one that does not answer."""
    found = await list_groups(cluster)
    if cluster.silent:
        raise next(iter(cluster.silent.values()))
    return found


def is_of_consumers(group: ListedGroup) -> bool:
    """Return whether a group is a consumer group of either protocol, or only stores committed offsets."""
    return group.protocol_type in ("", CONSUMER)


async def describe_group(cluster: Cluster, group: str) -> Description:
    """Return the state and members of a group of any type. Raises KafkaError if the group does not exist.

    Each group type has its own describe API, so the APIs are tried in turn. For an unknown type, only the fields from
    ListGroups are returned.
    """
    if described := await _of_any_kind(cluster, group):
        return described
    for listed in await list_groups(cluster):
        if listed.group_id == group:
            return Description(group, listed.group_type.lower(), listed.group_state, listed.protocol_type)
    raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, f"there is no group {group!r}")


async def describe_listed(cluster: Cluster, listed: ListedGroup) -> Description | None:
    """Describe a group from ListGroups, usually with one request. Return None if it was deleted or has an unknown type."""
    return await _of_any_kind(cluster, listed.group_id, likely=listed.group_type.lower())


async def _of_any_kind(cluster: Cluster, group: str, *, likely: str = "") -> Description | None:
    for kind in sorted(KINDS, key=lambda kind: kind != likely):
        if described := await describe_as(cluster, kind, group):
            return described
    return None


async def delete_group(cluster: Cluster, group: str) -> None:
    """Delete an empty group and its offsets."""
    error = error_of((await cluster.send(DeleteGroupsRequest(groups_names=[group]))).results[0])
    if error is not None:
        raise KafkaError(error.code, f"there is no group {group!r}" if error.code == _NOT_FOUND else None)


_NOT_FOUND = ErrorCode.GROUP_ID_NOT_FOUND


async def committed(
    cluster: Cluster,
    group: str,
    tps: Iterable[PartitionKey] | None = None,
    *,
    require_stable: bool = False,
) -> dict[PartitionKey, Committed]:
    """Return a group's committed offsets for `tps`, or for all partitions. Partitions without one are left out.

    For a share group without `tps`, return the start offsets. `require_stable` waits for open transactions.
    """
    request = OffsetFetchRequest(group_id=group, topics=None if tps is None else _by_topic(tps))
    request.require_stable = require_stable and (await cluster.any()).version(OffsetFetchRequest) >= 7
    response = await cluster.send(request, oldest=2, newest=ONE_GROUP)
    raise_error(response)
    found = {}
    for topic in response.topics:
        for part in topic.partitions:
            if part.error_code:
                raise error_about(f"{topic.name}-{part.partition_index}", part.error_code)
            if part.committed_offset >= 0:
                found[topic.name, part.partition_index] = Committed(
                    part.committed_offset, part.metadata or "", part.committed_leader_epoch
                )
    if found or tps is not None or not await share_offsets.is_share_group(cluster, group):
        return found
    starts = (await share_offsets.start_offsets(cluster, group)).items()
    return {tp: Committed(at.offset, "", at.leader_epoch) for tp, at in starts if at.offset is not None}


async def pending_in_transactions(
    cluster: Cluster, group: str, tps: Iterable[PartitionKey]
) -> set[PartitionKey]:
    """Return those of `tps` in which an open transaction has sent an offset for the group."""
    request = OffsetFetchRequest(group_id=group, topics=_by_topic(tps), require_stable=True)
    pending = frozenset({ErrorCode.UNSTABLE_OFFSET_COMMIT})
    response = await cluster.send(request, oldest=ONE_GROUP, newest=ONE_GROUP, final=pending)
    raise_error(response)
    return {
        (topic.name, part.partition_index)
        for topic in response.topics
        for part in topic.partitions
        if part.error_code in pending
    }


def _by_topic(tps: Iterable[PartitionKey]) -> list[OffsetFetchRequestTopic]:
    topics: dict[str, list[int]] = defaultdict(list)
    for topic, partition in tps:
        topics[topic].append(partition)
    return [OffsetFetchRequestTopic(name=name, partition_indexes=parts) for name, parts in topics.items()]


async def committed_of_all(
    cluster: Cluster, groups: list[str], tps: Iterable[PartitionKey] | None = None
) -> dict[str, dict[PartitionKey, int]]:
    """Return the committed offsets of one coordinator's groups in `tps`, or in all partitions, with a single request.

    Groups with an error are omitted. The result is empty before Kafka 3.0, which cannot batch OffsetFetch.
    """
    if not groups or (await cluster.any()).version(OffsetFetchRequest) <= ONE_GROUP:
        return {}
    topics = None
    if tps is not None:
        topics = [
            OffsetFetchRequestTopics(name=each.name, partition_indexes=each.partition_indexes)
            for each in _by_topic(tps)
        ]
    request = OffsetFetchRequest(
        groups=[OffsetFetchRequestGroup(group_id=group, topics=topics) for group in groups]
    )
    found = {}
    for group in (await cluster.send(request, newest=TOPIC_NAMES, final=TRANSIENT)).groups:
        parts = [(topic.name, part) for topic in group.topics for part in topic.partitions]
        if not group.error_code and not any(part.error_code for _, part in parts):
            found[group.group_id] = {
                (topic, part.partition_index): part.committed_offset
                for topic, part in parts
                if part.committed_offset >= 0
            }
    return found


async def commit(
    cluster: Cluster,
    group: str,
    offsets: Mapping[PartitionKey, int],
    *,
    generation: int = -1,
    member_id: str = "",
    metadata: Mapping[PartitionKey, str] | None = None,
) -> None:
    """Commit offsets as a member, or without `member_id` to an empty group. For a share group, set its start offsets.

    Raises PartlyApplied if the coordinator accepts only some of the offsets.
    """

    def request(tps: list[PartitionKey]) -> OffsetCommitRequest:
        topics: dict[str, list[OffsetCommitRequestPartition]] = defaultdict(list)
        for tp in tps:
            text = "" if metadata is None else metadata[tp]
            topics[tp[0]].append(
                OffsetCommitRequestPartition(
                    partition_index=tp[1], committed_offset=offsets[tp], committed_metadata=text
                )
            )
        return OffsetCommitRequest(
            group_id=group,
            generation_id_or_member_epoch=generation,
            member_id=member_id,
            topics=[OffsetCommitRequestTopic(name=name, partitions=parts) for name, parts in topics.items()],
        )

    results = await cluster.send_each(
        offsets,
        request,
        lambda response, _: {
            (topic.name, part.partition_index): part for topic in response.topics for part in topic.partitions
        },
        newest=TOPIC_NAMES,
    )
    try:
        check_commits(group, results)
    except KafkaError as error:
        if member_id or error.code != _NOT_FOUND or not await share_offsets.is_share_group(cluster, group):
            raise
        await share_offsets.set_start_offsets(cluster, group, offsets)


async def delete_offsets(
    cluster: Cluster, group: str, tps: Iterable[PartitionKey]
) -> dict[PartitionKey, KafkaError | None]:
    """Delete committed offsets, and return the error of each partition. A share group deletes only whole topics."""
    tps = list(tps)
    topics: dict[str, list[OffsetDeleteRequestPartition]] = defaultdict(list)
    for topic, partition in tps:
        topics[topic].append(OffsetDeleteRequestPartition(partition_index=partition))
    request = OffsetDeleteRequest(
        group_id=group,
        topics=[OffsetDeleteRequestTopic(name=name, partitions=parts) for name, parts in topics.items()],
    )
    response = await cluster.send(request)
    if response.error_code != _NOT_FOUND or not await share_offsets.is_share_group(cluster, group):
        raise_error(response)
        return {
            (topic.name, part.partition_index): error_of(part)
            for topic in response.topics
            for part in topic.partitions
        }
    for topic, partition in (await committed(cluster, group)).keys() - set(tps):
        if topic in topics:
            why = f"a share group's offsets can only be deleted for whole topics. Specify {topic}-{partition} too"
            raise KafkaError(ErrorCode.INVALID_REQUEST, why)
    errors = await share_offsets.delete_start_offsets(cluster, group, topics)
    return {tp: errors[tp[0]] for tp in tps}
