"""`Description` represents a group of any type. This module also has the describe request for each type."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from kbroker.client.cluster import Cluster
from kbroker.client.errors import raise_error
from kbroker.client.routing import TRANSIENT
from kbroker.client.tasks import all_of
from kbroker.errors import ErrorCode, ProtocolError
from kbroker.model import PartitionKey
from kbroker.protocol.messages import consumer_protocol
from kbroker.protocol.messages.consumer_groups import ConsumerGroupDescribeRequest
from kbroker.protocol.messages.groups import DescribeGroupsRequest
from kbroker.protocol.messages.share_groups import ShareGroupDescribeRequest
from kbroker.protocol.wire import Message

CLASSIC = "classic"
CONSUMER = "consumer"  # a group type, and the protocol type of consumers in classic and consumer groups
SHARE = "share"
STREAMS = "streams"
DEAD = "Dead"
_NOT_OF_THE_KIND = (ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.UNSUPPORTED_VERSION, ErrorCode.INVALID_GROUP_ID)
_MEMBER_PROTOCOLS = {0: CLASSIC, 1: CONSUMER}


class Tasks(NamedTuple):
    """The tasks of a member of a streams group by their names, such as 0_3, and the process that runs them."""

    active: Sequence[str]
    standby: Sequence[str]
    process: str
    endpoint: str | None  # the host and port for interactive queries


class Member(NamedTuple):
    """A member of a group. Fields that do not apply to the group's type are None."""

    member_id: str
    group_instance_id: str | None
    client_id: str
    client_host: str
    assigned: Sequence[PartitionKey]  # sorted
    protocol: str | None = None  # the member's protocol, since a consumer group may have classic members
    epoch: int | None = None
    target: Sequence[PartitionKey] | None = None  # the member's target assignment
    tasks: Tasks | None = None


class Description(NamedTuple):
    """The description of a group. Fields that do not apply to the group's type are None."""

    group_id: str
    kind: str  # classic, consumer, share, streams
    group_state: str
    protocol_type: str
    protocol_data: str = ""  # the assignor
    members: Sequence[Member] = ()
    epoch: int | None = None
    target_epoch: int | None = None
    missing_topics: Sequence[str] | None = None  # topics that a streams topology needs but that do not exist
    repartition_topics: Sequence[str] | None = None


class _Api(NamedTuple):
    """The describe request for one group type, and the function that parses a group in its response."""

    request: Callable[[list[str]], Message]
    read: Callable[[Cluster, Any], Awaitable[Description | None]]
    not_of_the_kind: tuple[ErrorCode, ...] = _NOT_OF_THE_KIND


async def describe_as(cluster: Cluster, kind: str, group: str) -> Description | None:
    """Describe a group with the API for `kind`. Return None if the coordinator has no such group of that type."""
    api = _APIS[kind]
    for found in await _ask(cluster, api.request([group])):
        if found.error_code not in api.not_of_the_kind:
            raise_error(found)
            return await api.read(cluster, found)
    return None


async def describe_all_as(cluster: Cluster, kind: str, groups: list[str]) -> dict[str, Description]:
    """Describe one coordinator's groups with one request. Groups of another type, or with an error, are omitted."""
    api = _APIS[kind]
    told = [found for found in await _ask(cluster, api.request(groups), TRANSIENT) if not found.error_code]
    return {each.group_id: each for each in await all_of(api.read(cluster, found) for found in told) if each}


async def _ask(cluster: Cluster, request: Message, final: frozenset[ErrorCode] = frozenset()) -> list[Any]:
    response = await cluster.send_if_offered(request, final=final)
    return [] if response is None else list(response.groups)


async def _classic(cluster: Cluster, found: Any) -> Description | None:
    if found.group_state == DEAD:  # before v6, a broker reports an unknown group as Dead
        return None
    members = [
        Member(
            each.member_id,
            each.group_instance_id,
            each.client_id,
            each.client_host,
            _classic_partitions(each.member_assignment) if found.protocol_type == CONSUMER else [],
            CLASSIC,
        )
        for each in found.members
    ]
    return Description(
        found.group_id, CLASSIC, found.group_state, found.protocol_type, found.protocol_data, members
    )


def _classic_partitions(assignment: bytes) -> list[PartitionKey]:
    try:
        read = consumer_protocol.read(consumer_protocol.ConsumerProtocolAssignment, assignment)
    except ProtocolError:  # the group is rebalancing, or the client uses a custom format
        return []
    return sorted((each.topic, index) for each in read.assigned_partitions for index in each.partitions)


async def _consumer(cluster: Cluster, found: Any) -> Description:
    members = [
        Member(
            each.member_id,
            each.instance_id,
            each.client_id,
            each.client_host,
            _partitions_of(each.assignment.topic_partitions),
            _MEMBER_PROTOCOLS.get(each.member_type),
            each.member_epoch,
            _partitions_of(each.target_assignment.topic_partitions),
        )
        for each in found.members
    ]
    epochs = found.group_epoch, found.assignment_epoch
    return Description(
        found.group_id, CONSUMER, found.group_state, CONSUMER, found.assignor_name, members, *epochs
    )


async def _share(cluster: Cluster, found: Any) -> Description:
    members = [
        Member(
            each.member_id,
            None,
            each.client_id,
            each.client_host,
            _partitions_of(each.assignment.topic_partitions),
            SHARE,
            each.member_epoch,
        )
        for each in found.members
    ]
    epochs = found.group_epoch, found.assignment_epoch
    return Description(found.group_id, SHARE, found.group_state, SHARE, found.assignor_name, members, *epochs)


def _partitions_of(topics: Iterable[Any]) -> list[PartitionKey]:
    return sorted((each.topic_name, index) for each in topics for index in each.partitions)


def _streams_request(groups: list[str]) -> Message:
    from kbroker.protocol.messages.streams_groups import StreamsGroupDescribeRequest

    return StreamsGroupDescribeRequest(group_ids=groups)


async def _streams(cluster: Cluster, found: Any) -> Description:
    subtopologies = (found.topology and found.topology.subtopologies) or []
    inputs = {
        each.subtopology_id: [*each.source_topics, *(topic.name for topic in each.repartition_source_topics)]
        for each in subtopologies
    }
    names = {topic.name for each in subtopologies for topic in each.state_changelog_topics}.union(
        *inputs.values()
    )
    topics = (await cluster.metadata(sorted(names))).topics
    counts = {topic.name or "": len(topic.partitions) for topic in topics}
    members = [
        Member(
            each.member_id,
            each.instance_id,
            each.client_id,
            each.client_host,
            _inputs_of(each.assignment.active_tasks, inputs, counts),
            STREAMS,
            each.member_epoch,
            _inputs_of(each.target_assignment.active_tasks, inputs, counts),
            _tasks_of(each),
        )
        for each in found.members
    ]
    missing = [name for name in sorted(names) if not counts.get(name)]
    repartition = sorted({topic.name for each in subtopologies for topic in each.repartition_source_topics})
    epochs, assignor = (found.group_epoch, found.assignment_epoch), found.assignor_name or ""
    return Description(
        found.group_id, STREAMS, found.group_state, STREAMS, assignor, members, *epochs, missing, repartition
    )


def _inputs_of(
    tasks: Iterable[Any], inputs: Mapping[str, list[str]], counts: Mapping[str, int]
) -> list[PartitionKey]:
    """Return the partitions that tasks read. A topic may have fewer partitions than its subtopology has tasks."""
    return sorted(
        {
            (topic, index)
            for each in tasks
            for topic in inputs.get(each.subtopology_id, ())
            for index in each.partitions
            if index < counts.get(topic, 0)
        }
    )


def _tasks_of(member: Any) -> Tasks:
    def names(tasks: Iterable[Any]) -> list[str]:
        return [f"{each.subtopology_id}_{index}" for each in tasks for index in sorted(each.partitions)]

    held, at = member.assignment, member.user_endpoint
    endpoint = None if at is None else f"{at.host}:{at.port}"
    return Tasks(
        names(held.active_tasks), names(held.standby_tasks + held.warmup_tasks), member.process_id, endpoint
    )


_APIS = {
    CLASSIC: _Api(
        lambda groups: DescribeGroupsRequest(groups=groups), _classic, (ErrorCode.GROUP_ID_NOT_FOUND,)
    ),
    CONSUMER: _Api(lambda groups: ConsumerGroupDescribeRequest(group_ids=groups), _consumer),
    SHARE: _Api(lambda groups: ShareGroupDescribeRequest(group_ids=groups), _share),
    STREAMS: _Api(_streams_request, _streams),
}
KINDS = tuple(_APIS)
