"""`Description`: one form for groups of all kinds, and the request that describes each kind."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from kbroker.client.admin import Place
from kbroker.client.connection import Connection
from kbroker.client.errors import raise_error
from kbroker.errors import ErrorCode, ProtocolError
from kbroker.protocol.messages import consumer_protocol
from kbroker.protocol.messages.consumer_groups import ConsumerGroupDescribeRequest
from kbroker.protocol.messages.groups import DescribeGroupsRequest
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from kbroker.protocol.messages.share_groups import ShareGroupDescribeRequest
from kbroker.protocol.wire import Message

CLASSIC = "classic"
CONSUMER = "consumer"  # a kind, and the protocol type of consumers in both kinds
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
    endpoint: str | None  # for interactive queries


class Member(NamedTuple):
    """A member of a group. None: its kind of group has no such thing."""

    member_id: str
    group_instance_id: str | None
    client_id: str
    client_host: str
    assigned: Sequence[Place]  # sorted
    protocol: str | None = None  # that it speaks: a consumer group may have classic members
    epoch: int | None = None
    target: Sequence[Place] | None = None  # the partitions that it is to have
    tasks: Tasks | None = None


class Description(NamedTuple):
    """A group. None: its kind has no such thing."""

    group_id: str
    kind: str  # classic, consumer, share, streams
    group_state: str
    protocol_type: str
    protocol_data: str = ""  # the assignor
    members: Sequence[Member] = ()
    epoch: int | None = None
    target_epoch: int | None = None
    missing_topics: Sequence[str] | None = None  # of its topology
    repartition_topics: Sequence[str] | None = None


# Asks a group's coordinator. None: it has no group of this kind and name.
Describer = Callable[[Connection, str], Awaitable[Description | None]]


async def _classic(coordinator: Connection, group: str) -> Description | None:
    [found] = (await coordinator.ask(DescribeGroupsRequest(groups=[group]))).groups
    if found.error_code == ErrorCode.GROUP_ID_NOT_FOUND:
        return None
    raise_error(found)
    if found.group_state == DEAD:  # before v6 a broker says it so
        return None
    members = [
        Member(
            each.member_id,
            each.group_instance_id,
            each.client_id,
            each.client_host,
            _classic_places(each.member_assignment) if found.protocol_type == CONSUMER else [],
            CLASSIC,
        )
        for each in found.members
    ]
    return Description(group, CLASSIC, found.group_state, found.protocol_type, found.protocol_data, members)


def _classic_places(assignment: bytes) -> list[Place]:
    try:
        read = consumer_protocol.read(consumer_protocol.ConsumerProtocolAssignment, assignment)
    except ProtocolError:  # in a rebalance, or of a client with a format of its own
        return []
    return sorted((each.topic, index) for each in read.assigned_partitions for index in each.partitions)


async def _described(coordinator: Connection, request: Message) -> Any:
    """Return the one group of a request's answer. None if it is of another kind, or the broker lacks the API."""
    if not coordinator.offers(type(request)):
        return None
    [found] = (await coordinator.ask(request)).groups
    if found.error_code in _NOT_OF_THE_KIND:
        return None
    raise_error(found)
    return found


async def _consumer(coordinator: Connection, group: str) -> Description | None:
    found = await _described(coordinator, ConsumerGroupDescribeRequest(group_ids=[group]))
    if found is None:
        return None
    members = [
        Member(
            each.member_id,
            each.instance_id,
            each.client_id,
            each.client_host,
            _places(each.assignment.topic_partitions),
            _MEMBER_PROTOCOLS.get(each.member_type),
            each.member_epoch,
            _places(each.target_assignment.topic_partitions),
        )
        for each in found.members
    ]
    epochs = found.group_epoch, found.assignment_epoch
    return Description(group, CONSUMER, found.group_state, CONSUMER, found.assignor_name, members, *epochs)


async def describe_share_group(coordinator: Connection, group: str) -> Description | None:
    """Describe a share group: a `Describer`."""
    found = await _described(coordinator, ShareGroupDescribeRequest(group_ids=[group]))
    if found is None:
        return None
    members = [
        Member(
            each.member_id,
            None,
            each.client_id,
            each.client_host,
            _places(each.assignment.topic_partitions),
            SHARE,
            each.member_epoch,
        )
        for each in found.members
    ]
    epochs = found.group_epoch, found.assignment_epoch
    return Description(group, SHARE, found.group_state, SHARE, found.assignor_name, members, *epochs)


def _places(topics: Iterable[Any]) -> list[Place]:
    return sorted((each.topic_name, index) for each in topics for index in each.partitions)


async def _streams(coordinator: Connection, group: str) -> Description | None:
    from kbroker.protocol.messages.streams_groups import StreamsGroupDescribeRequest

    found = await _described(coordinator, StreamsGroupDescribeRequest(group_ids=[group]))
    if found is None:
        return None
    subtopologies = (found.topology and found.topology.subtopologies) or []
    inputs = {
        each.subtopology_id: [*each.source_topics, *(topic.name for topic in each.repartition_source_topics)]
        for each in subtopologies
    }
    names = {topic.name for each in subtopologies for topic in each.state_changelog_topics}.union(
        *inputs.values()
    )
    asked = [MetadataRequestTopic(name=name) for name in sorted(names)]
    topics = (await coordinator.ask(MetadataRequest(topics=asked, allow_auto_topic_creation=False))).topics
    counts = {topic.name: len(topic.partitions) for topic in topics}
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
        group, STREAMS, found.group_state, STREAMS, assignor, members, *epochs, missing, repartition
    )


def _inputs_of(
    tasks: Iterable[Any], inputs: Mapping[str, list[str]], counts: Mapping[str, int]
) -> list[Place]:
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


DESCRIBERS: tuple[Describer, ...] = (_classic, _consumer, describe_share_group, _streams)
