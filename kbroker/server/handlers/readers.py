"""DescribeReaders: who has fetched a topic from this broker, and when this broker's groups got their assignments."""

from __future__ import annotations

from contextlib import suppress
from math import inf

from kbroker.cooperative import Work
from kbroker.errors import ErrorCode, KafkaError
from kbroker.groups.classic.group import ClassicGroup
from kbroker.protocol.messages.own import (
    AssignedGroup,
    DescribeReadersRequest,
    DescribeReadersResponse,
    PartitionReading,
)
from kbroker.security.acls import Operation, Resource
from kbroker.server.call import Call
from kbroker.server.handlers.fetch import waiting_fetches
from kbroker.server.readers import Reading
from kbroker.server.recent_uses import NAME_CHARS_MAX
from kbroker.server.services import Services


def handle_describe_readers(
    services: Services, call: Call, request: DescribeReadersRequest
) -> Work[DescribeReadersResponse]:
    """DescribeReaders: v0.

    The first request for a topic finds the fetches that are waiting, and makes the broker record later fetches. A fetch
    outside the partition's offsets is omitted, because its client will look up its position again. The topic and the
    groups also need DESCRIBE. A group is omitted if the client may not describe it, or if it is not on this broker.
    """
    if not call.holds(Operation.DESCRIBE, Resource.TOPIC, request.topic, report=True):
        return DescribeReadersResponse(error_code=ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    topic, readers = services.cluster.state.topics.get(request.topic), services.readers
    if topic is None:
        return DescribeReadersResponse(error_code=ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    is_new = readers.watch(topic.name, topic.id.bytes)
    offsets = {}
    for index in range(len(topic.partitions)):
        if (partition := services.partitions.if_open(topic.name, index)) is not None:
            offsets[index] = range(partition.start, partition.log.end + 1)
            for fetching, entry, since in waiting_fetches(partition) if is_new else ():
                readers.note_fetch(fetching, [entry], since)
        yield 1
    groups = yield from _groups(services, call, request.groups)
    # All ages are measured at the same moment, so that the client can compare them.
    now = services.clock.monotonic()
    fetches = [
        each for each in readers.fetches(topic.id.bytes) if each.offset in offsets.get(each.partition, ())
    ]
    lookups = [
        each
        for each in readers.lookups(topic.id.bytes)
        if each.partition in offsets and each.offset > offsets[each.partition].start
    ]
    return DescribeReadersResponse(
        groups=[
            AssignedGroup(group_id=name, age_seconds=now - at, connected_members=connected)
            for name, at, connected in groups
        ],
        fetches=[_described(each, now) for each in fetches],
        lookups=[_described(each, now) for each in lookups],
    )


def _groups(services: Services, call: Call, names: list[str]) -> Work[list[tuple[str, float, list[str]]]]:
    """Return each group's id, the time of its latest assignment, and its connected members."""
    connected: dict[str, list[str]] = {}
    for connection in list(services.connections) if names else ():
        if connection.open:
            for name, member_id in connection.context.members or ():
                connected.setdefault(name, []).append(member_id)
        yield 1
    found = []
    for name in dict.fromkeys(names):
        with suppress(KafkaError):  # another broker is the group's coordinator
            if call.holds(Operation.DESCRIBE, Resource.GROUP, name) and (
                group := services.groups.group(name)
            ):
                # A classic group is stable once its leader has synced, but other members may not have their assignments.
                is_pending = isinstance(group, ClassicGroup) and not group.is_synced
                at = inf if is_pending else services.readers.assigned_at(name)
                found.append((name, at, connected.get(name[:NAME_CHARS_MAX], [])))
        yield 1
    return found


def _described(reading: Reading, now: float) -> PartitionReading:
    return PartitionReading(
        client_id=reading.client_id,
        client_host=reading.client_host,
        partition=reading.partition,
        offset=reading.offset,
        age_seconds=now - reading.at,
    )
