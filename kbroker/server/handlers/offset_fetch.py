"""OffsetFetch: the committed offsets of groups.

Lag exporters ask each group about every partition of the cluster. A topic in which the group has no offset is therefore
answered as a whole, without looking up its partitions or building their entries.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeVar

from kbroker.cooperative import ITEMS_PER_YIELD, SLICE, Steps, Work, wait_for_value
from kbroker.errors import ErrorCode
from kbroker.groups.events import FetchedOffsets, Fetcher, Offset
from kbroker.protocol.arrays import FrozenArray, UniformArray
from kbroker.protocol.encoder import UNIFORM_PER_STRUCT
from kbroker.protocol.messages.offsets import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopics,
    OffsetFetchResponse,
    OffsetFetchResponseGroup,
    OffsetFetchResponsePartition,
    OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic,
    OffsetFetchResponseTopics,
)
from kbroker.protocol.wire import ZERO_UUID, compile_builder
from kbroker.security.acls import Resource
from kbroker.server.call import Call
from kbroker.server.handlers.shared import TIMES_MAX, named_too_often, shown_topics
from kbroker.server.services import Services

P = TypeVar("P")
# A topic of a response: its id and name as the response has them, the resolved name (None for an unknown id), and the
# partition indexes.
_Wanted = tuple[bytes, str, str | None, list[int]]

NOTHING: Final = Offset(
    -1, -1, "", -1, -1, ZERO_UUID
)  # the result for a partition without a committed offset

# From this version on, the response has a top-level error. Earlier versions repeat the error in each partition.
ERROR_OF_ALL_FROM = 2
# Unlike in Kafka, each partition repeats these errors, up to the newest version that aiokafka sends. That client ignores
# the top-level error, treats a missing partition as having no committed offset, and would skip records.
REPEATED_ERRORS = (ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
REPEATED_ERRORS_UNTIL = 3
MANY_GROUPS_FROM = 8
TOPIC_IDS_FROM = 10

# Reading an enum's member is too slow for a loop over topics.
_TOPIC: Final = Resource.TOPIC
_NO_ERROR: Final = ErrorCode.NONE
# The structs of a response for one group, and of a response for many groups.
_PARTITION_FIELDS: Final = (
    "partition_index",
    "committed_offset",
    "committed_leader_epoch",
    "metadata",
    "error_code",
)
_partition_of: Final = compile_builder(OffsetFetchResponsePartition, *_PARTITION_FIELDS)
# This struct has no topic id. Its builder ignores that argument, so that both topic builders are called alike.
_topic_of: Final = compile_builder(OffsetFetchResponseTopic, "name", "topic_id", "partitions")
_group_partition_of: Final = compile_builder(OffsetFetchResponsePartitions, *_PARTITION_FIELDS)
_group_topic_of: Final = compile_builder(OffsetFetchResponseTopics, "name", "topic_id", "partitions")
# The models for the entries of partitions without an offset, with the values of `NOTHING`.
_absent: Final = FrozenArray([_partition_of(0, -1, -1, "", _NO_ERROR)])
_group_absent: Final = FrozenArray([_group_partition_of(0, -1, -1, "", _NO_ERROR)])
# A longer array is built entry by entry, because the encoder cannot pause within a `UniformArray`.
UNIFORM_MAX: Final = UNIFORM_PER_STRUCT * SLICE


def handle_offset_fetch(
    services: Services, call: Call, request: OffsetFetchRequest
) -> Steps[OffsetFetchResponse]:
    """OffsetFetch: v1-10.

    Returns the committed offset of each requested partition, or -1 without an error, even if the partition does not exist.
    A null topic list returns all of the group's offsets. A group gets INVALID_REQUEST if the request lists the group, or on
    average each of its partitions with an offset, more than `TIMES_MAX` times. If the request identifies a member of a
    consumer group, the member epoch must be current. With `require_stable`, a partition with an offset in an open
    transaction gets UNSTABLE_OFFSET_COMMIT.
    v2 null for all topics, top-level error · v5 leader epochs (KIP-320) · v6 flexible · v7 require stable (KIP-447) · v8
    many groups (KIP-709) · v9 member epochs (KIP-848) · v10 topic ids
    """
    if services.settings.cluster is not None and (yield from _asks_beyond_count(services, call, request)):
        # Another broker may have told the client about added partitions, in which the group is about to get offset 0.
        # If catching up fails, the response uses the metadata that this broker has.
        yield wait_for_value(services.catch_up)
    if call.version >= MANY_GROUPS_FROM:
        return (yield from _many_groups(services, call, request))
    return (yield from _one_group(services, call, request))


def _asks_beyond_count(services: Services, call: Call, request: OffsetFetchRequest) -> Work[bool]:
    """Return whether an authorized client asks for an index beyond the known partitions of an existing topic."""
    known, by_id = services.cluster.state.topics, call.version >= TOPIC_IDS_FROM
    for group in request.groups if call.version >= MANY_GROUPS_FROM else (request,):
        for asked in group.topics or ():
            name = (
                _name(services, by_id, asked) if isinstance(asked, OffsetFetchRequestTopics) else asked.name
            )
            topic = known.get(name or "")
            if (
                topic is not None
                and max(asked.partition_indexes, default=-1) >= len(topic.partitions)
                and call.shows(Resource.GROUP, group.group_id)
                and call.shows(Resource.TOPIC, topic.name)
            ):
                return True
            yield 1
    return False


def _many_groups(services: Services, call: Call, request: OffsetFetchRequest) -> Work[OffsetFetchResponse]:
    refused = named_too_often([asked.group_id for asked in request.groups])
    response = OffsetFetchResponse()
    for asked in request.groups:
        if asked.group_id in refused:
            group = OffsetFetchResponseGroup(group_id=asked.group_id, error_code=ErrorCode.INVALID_REQUEST)
        elif not call.allows(Resource.GROUP, asked.group_id):
            group = OffsetFetchResponseGroup(
                group_id=asked.group_id, error_code=ErrorCode.GROUP_AUTHORIZATION_FAILED
            )
        else:
            group = yield from _group(services, call, asked, stable=request.require_stable)
        response.groups.append(group)
        yield 1
    return response


def _one_group(services: Services, call: Call, request: OffsetFetchRequest) -> Work[OffsetFetchResponse]:
    asked = request.topics
    wanted: list[_Wanted] = [
        (ZERO_UUID, each.name, each.name, each.partition_indexes) for each in asked or ()
    ]
    used: set[str] = set()
    if not call.allows(Resource.GROUP, request.group_id):
        fetched = FetchedOffsets(ErrorCode.GROUP_AUTHORIZATION_FAILED, {})
    elif asked is None:
        fetched = yield from services.groups.fetching(request.group_id, None)
        by_topic = yield from _by_topic(call, fetched)
        wanted = [(ZERO_UUID, name, name, indexes) for name, indexes in by_topic]
        used = {name for name, _ in by_topic}
    else:
        used = services.groups.topics_with_offsets(request.group_id, _names(wanted))
        member = _fetcher(call, None, -1, stable=request.require_stable)
        fetched = yield from _fetch(services, request.group_id, _keys(wanted, used), member)
    error, of_each = fetched.error, ErrorCode.NONE
    if error is not ErrorCode.NONE:
        if call.version < ERROR_OF_ALL_FROM:
            error, of_each = ErrorCode.NONE, error
        elif call.version <= REPEATED_ERRORS_UNTIL and error in REPEATED_ERRORS:
            of_each = error
        else:
            return OffsetFetchResponse(error_code=error)
    if not request.require_stable:
        fetched = FetchedOffsets(fetched.error, fetched.offsets)
    topics = yield from _topics(call, wanted, used, fetched, of_each)
    return OffsetFetchResponse(topics=topics, error_code=error)


def _fetcher(call: Call, member_id: str | None, epoch: int, *, stable: bool) -> Fetcher:
    return Fetcher(member_id, epoch, call.client_id or "", call.client_host, stable)


def _names(wanted: list[_Wanted]) -> list[str]:
    return [name for _, _, name, _ in wanted if name is not None]


def _keys(wanted: list[_Wanted], used: set[str]) -> list[tuple[str, int]]:
    """Return the requested partitions of the topics in `used`."""
    return [
        (name, at) for _, _, name, indexes in wanted if name is not None and name in used for at in indexes
    ]


def _fetch(
    services: Services, group_id: str, asked: list[tuple[str, int]], member: Fetcher
) -> Work[FetchedOffsets]:
    """Return the committed offsets of `asked`, or INVALID_REQUEST if partitions are repeated too often.

    Repetitions are limited because each offset may have several KB of metadata.
    """
    fetched = yield from services.groups.fetching(group_id, asked, member)
    found, most = fetched.offsets, TIMES_MAX * len(fetched.offsets)
    if len(asked) > most > 0 and sum(where in found for where in asked) > most:
        return FetchedOffsets(ErrorCode.INVALID_REQUEST, {})
    return fetched


def _topic_error(call: Call, name: str | None) -> ErrorCode:
    """Return the error code for all partitions of a topic. `name` is None if the topic id is unknown."""
    if name is None:
        return ErrorCode.UNKNOWN_TOPIC_ID
    return _NO_ERROR if call.allows(_TOPIC, name) else ErrorCode.TOPIC_AUTHORIZATION_FAILED


def _by_topic(call: Call, fetched: FetchedOffsets) -> Work[list[tuple[str, list[int]]]]:
    """Return the partitions that have offsets, grouped by topic and sorted. Omit unauthorized topics."""
    topics: dict[str, list[int]] = {}
    for number, (name, index) in enumerate(fetched.offsets, 1):
        topics.setdefault(name, []).append(index)
        if number % SLICE == 0:
            yield SLICE
    yield len(fetched.offsets) % SLICE
    names = yield from shown_topics(call, topics)
    return [(name, sorted(topics[name])) for name in names]


def _group(
    services: Services, call: Call, asked: OffsetFetchRequestGroup, *, stable: bool
) -> Work[OffsetFetchResponseGroup]:
    by_id = call.version >= TOPIC_IDS_FROM
    member = _fetcher(call, asked.member_id, asked.member_epoch, stable=stable)
    wanted: list[_Wanted] = []
    if asked.topics is None:
        fetched = yield from services.groups.fetching(asked.group_id, None, member)
        by_topic = yield from _by_topic(call, fetched)
        used = {name for name, _ in by_topic}
        for name, indexes in by_topic:
            topic = services.cluster.state.topics.get(name) if by_id else None
            # A response with topic ids omits deleted topics, because they no longer have an id.
            if topic is not None or not by_id:
                wanted.append((ZERO_UUID if topic is None else topic.wire_id, name, name, indexes))
            yield 1
    else:
        for each in asked.topics:
            wanted.append((each.topic_id, each.name, _name(services, by_id, each), each.partition_indexes))
            yield 1
        used = services.groups.topics_with_offsets(asked.group_id, _names(wanted))
        fetched = yield from _fetch(services, asked.group_id, _keys(wanted, used), member)
    if fetched.error is not ErrorCode.NONE:
        return OffsetFetchResponseGroup(group_id=asked.group_id, error_code=fetched.error)
    if not stable:
        fetched = FetchedOffsets(fetched.error, fetched.offsets)
    topics = yield from _topics(call, wanted, used, fetched, _NO_ERROR)
    return OffsetFetchResponseGroup(group_id=asked.group_id, topics=topics)


def _name(services: Services, by_id: bool, asked: OffsetFetchRequestTopics) -> str | None:
    """Return the name of a requested topic; None if its id is unknown."""
    if not by_id:
        return asked.name
    topic = services.cluster.state.topics_by_wire_id.get(asked.topic_id)
    return None if topic is None else topic.name


def _topics(
    call: Call, wanted: list[_Wanted], used: set[str], fetched: FetchedOffsets, error: ErrorCode
) -> Work[list[Any]]:
    """Return a group's topics for the response.

    `used` has the topics in which the group may have committed offsets, and `error` applies to all partitions.
    """
    many = call.version >= MANY_GROUPS_FROM
    topic_of: Callable[..., Any] = _group_topic_of if many else _topic_of
    partition_of: Callable[..., Any] = _group_partition_of if many else _partition_of
    absent = _group_absent if many else _absent
    unstable = {name for name, _ in fetched.unstable}
    topics: list[Any] = []
    items = 0
    for topic_id, name, known_as, indexes in wanted:
        code = error or _topic_error(call, known_as)
        if code or known_as in used or known_as in unstable or len(indexes) > UNIFORM_MAX:
            partitions = yield from _partitions(partition_of, known_as or "", indexes, code, fetched)
            topics.append(topic_of(name, topic_id, partitions))
        else:
            topics.append(topic_of(name, topic_id, UniformArray(absent, indexes)))
            items += 1 + len(indexes) // UNIFORM_PER_STRUCT
            if items >= ITEMS_PER_YIELD:
                yield items
                items = 0
    if items:
        yield items
    return topics


def _partitions(
    build: Callable[[int, int, int, str, ErrorCode], P],
    topic: str,
    indexes: list[int],
    error: ErrorCode,
    fetched: FetchedOffsets,
) -> Work[list[P]]:
    """Return the response's entries for some partitions of a topic. If there is an `error`, they have no offsets."""
    found, unstable = fetched.offsets, fetched.unstable
    partition_responses: list[P] = []
    for index in indexes:
        if error:
            offset, code = NOTHING, error
        elif unstable and (topic, index) in unstable:
            offset, code = NOTHING, ErrorCode.UNSTABLE_OFFSET_COMMIT
        else:
            offset, code = found.get((topic, index), NOTHING), error
        partition_responses.append(build(index, offset.offset, offset.leader_epoch, offset.metadata, code))
        if len(partition_responses) % SLICE == 0:
            yield SLICE
    yield 1 + len(partition_responses) % SLICE
    return partition_responses
