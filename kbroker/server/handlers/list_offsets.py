"""ListOffsets: the first and the last offset of a partition, and the offset of a timestamp."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from math import inf
from typing import Final

from kbroker.cooperative import SLICE, TIMED_OUT, Awaited, Steps, Work, fan_out, with_timeout
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopicResponse,
)
from kbroker.protocol.wire import compile_builder
from kbroker.replication.partition import Partition
from kbroker.replication.time_search import ARCHIVE_SECONDS_MAX
from kbroker.security.acls import Resource
from kbroker.server.call import Call
from kbroker.server.handlers.readable_end import WhenReadable, is_behind
from kbroker.server.needs import denial
from kbroker.server.quotas.loads import RequestMeter
from kbroker.server.readers import LOOKUP_PARTITIONS_MAX, LatestOffset
from kbroker.server.services import Services
from kbroker.storage.segments.lookup import OffsetAtTime, ends_before

LATEST: Final = -1
EARLIEST: Final = -2
MAX_TIMESTAMP: Final = -3  # v7, KIP-734
EARLIEST_LOCAL: Final = -4  # v8, KIP-405
LATEST_TIERED: Final = -5  # v9, KIP-1005
EARLIEST_PENDING_UPLOAD: Final = -6  # v11, KIP-1023
FIRST_VERSION_WITH = {MAX_TIMESTAMP: 7, EARLIEST_LOCAL: 8, LATEST_TIERED: 9, EARLIEST_PENDING_UPLOAD: 11}

FIRST_WITH_EPOCHS: Final = 4
FIRST_WITH_OFFSET_NOT_AVAILABLE = 5
READ_COMMITTED: Final = 1

UNKNOWN: Final = -1

# The cost of a search by timestamp that ends in its first step, in the scheduler's items of work.
SEARCH_ITEMS: Final = 10
# The most tiered partitions of one request that may wait for the bucket at the same time.
TIERED_AT_ONCE = 10
# The longest wait for the manifest that has the leader epoch of the earliest offset. After that, the offset is returned
# without an epoch (rule T12).
EPOCH_SECONDS_MAX = 0.5


# Special timestamps whose answer does not depend on the log's end.
NOT_OF_THE_END: Final = (EARLIEST, EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING_UPLOAD)

_TOPIC: Final = Resource.TOPIC  # reading an enum's member is too slow for a loop over partitions
_topic_response_of: Final = compile_builder(ListOffsetsTopicResponse, "name", "partitions")
_partition_response_of: Final = compile_builder(ListOffsetsPartitionResponse, "partition_index")


class _Searches:
    """The start time and the quota meter that the timestamp searches of one request share."""

    __slots__ = ("_call", "_services", "began", "meter")

    def __init__(self, services: Services, call: Call) -> None:
        self._services, self._call = services, call
        self.began = services.clock.monotonic()
        self.meter: RequestMeter | None = None

    def load_meter(self) -> RequestMeter:
        if self.meter is None:
            self.meter = RequestMeter(self._services.quotas, self._call, is_search=True)
        return self.meter


def handle_list_offsets(
    services: Services, call: Call, request: ListOffsetsRequest
) -> Steps[ListOffsetsResponse]:
    """ListOffsets: v1-11.

    LATEST returns the high watermark. A timestamp returns the first offset with that timestamp or a later one, or -1. For
    read_committed, the last stable offset replaces the high watermark. The request first waits briefly for the high
    watermark to reach the current log end, so that the result includes already acknowledged records.
    Searches cover tiered records, and get REQUEST_TIMED_OUT if the bucket does not respond. Loads from the bucket count
    towards `consumer_byte_rate`, but a request that began a load within that quota is allowed to finish.
    v2 isolation · v4 leader epochs (KIP-320) · v6 flexible · v7 max timestamp (KIP-734) · v8 earliest local (KIP-405) ·
    v9 latest tiered (KIP-1005) · v10 timeout (KIP-1075) · v11 earliest pending upload (KIP-1023)
    """
    behind: dict[Partition, None] = {}
    for topic in request.topics:
        for asked in topic.partitions if call.shows(_TOPIC, topic.name) else ():
            if (partition := _if_behind(services, topic.name, asked)) is not None:
                behind[partition] = None
            yield 1
        yield 1
    if behind:
        there: Awaited[BaseException | None] = Awaited()
        WhenReadable(services.turn, behind, lambda: there(None), there)
        yield from there
        if there.value is not None:
            raise there.value
    response = ListOffsetsResponse()
    searches = _Searches(services, call)
    tiered: list[Steps[None]] = []
    # The tiered partitions seen so far. The quota can refuse only a request's first read from the bucket. So a repeated
    # partition is rejected, or one request could cause unlimited reads.
    seen: set[tuple[str, int]] = set()
    for topic in request.topics:
        repeated = yield from _repeated(topic.partitions)
        name = topic.name
        partition_responses: list[ListOffsetsPartitionResponse] = []
        response.topics.append(_topic_response_of(name, partition_responses))
        for asked in topic.partitions:
            index = asked.partition_index
            double = index in repeated or (name, index) in seen
            partition_responses.append(partition_response := _partition_response_of(index))
            steps = _fill_partition(
                services, call, request, name, asked, partition_response, searches, double=double
            )
            if services.partitions.tiering is not None and _is_tiered(services, name, asked):
                seen.add((name, index))
                tiered.append(steps)
                yield 1
            else:
                yield from steps
        yield 1
    if tiered:
        queue = services.directory.queue.scheduler.requests
        try:
            yield fan_out(iter(tiered), min(len(tiered), TIERED_AT_ONCE), queue)
        finally:
            # After a cancellation, this keeps the remaining searches from starting.
            tiered.clear()
    if searches.meter is not None:
        searches.meter.searched()
    services.readers.note_lookup(call, _latest_offsets(services, request, response))
    return response


def _repeated(partitions: list[ListOffsetsPartition]) -> Work[set[int]]:
    """Return the partition indexes that are listed more than once."""
    listed: set[int] = set()
    repeated: set[int] = set()
    for number, asked in enumerate(partitions, 1):
        (repeated if asked.partition_index in listed else listed).add(asked.partition_index)
        if number % SLICE == 0:
            yield SLICE
    return repeated


def _latest_offsets(
    services: Services, request: ListOffsetsRequest, response: ListOffsetsResponse
) -> list[LatestOffset]:
    """Return the latest offsets among the first partitions of a request, so that a lag monitor causes little work."""
    found: list[LatestOffset] = []
    room = LOOKUP_PARTITIONS_MAX
    for topic, result in zip(request.topics, response.topics, strict=True):
        if (known := services.cluster.state.topics.get(topic.name)) is not None:
            topic_id = known.wire_id
            found += [
                (topic_id, partition_response.partition_index, partition_response.offset)
                for asked, partition_response in zip(topic.partitions[:room], result.partitions, strict=False)
                if asked.timestamp == LATEST and not partition_response.error_code
            ]
        room -= len(topic.partitions) or 1
        if room <= 0:
            break
    return found


def _is_tiered(services: Services, topic: str, asked: ListOffsetsPartition) -> bool:
    partition = _if_hosted(services, topic, asked)
    return partition is not None and partition.tier is not None


def _if_behind(services: Services, topic: str, asked: ListOffsetsPartition) -> Partition | None:
    """Return the partition if the result depends on its log end and the high watermark is below that end, or else None."""
    partition = None if asked.timestamp in NOT_OF_THE_END else _if_hosted(services, topic, asked)
    return partition if partition is not None and is_behind(partition) else None


def _if_hosted(services: Services, topic: str, asked: ListOffsetsPartition) -> Partition | None:
    try:
        return services.partitions.get(topic, asked.partition_index)
    except KafkaError:  # `_fill_partition` reports the error
        return None


def _fill_partition(
    services: Services,
    call: Call,
    request: ListOffsetsRequest,
    topic: str,
    asked: ListOffsetsPartition,
    partition_response: ListOffsetsPartitionResponse,
    searches: _Searches,
    *,
    double: bool,
) -> Steps[None]:
    try:
        if not call.allows(_TOPIC, topic):
            raise denial(_TOPIC)
        if double:
            raise KafkaError(ErrorCode.INVALID_REQUEST)
        partition = services.partitions.hosted(topic, asked.partition_index)
        partition.check_epoch(asked.current_leader_epoch)
        timestamp = asked.timestamp
        found: OffsetAtTime | None
        if timestamp in NOT_OF_THE_END:
            _check_version(timestamp, call.version)
            found = yield from _boundary(partition, timestamp, searches.began)
        else:
            services.partitions.check_lease(partition)
            _check_version(timestamp, call.version)
            end = _readable_end(request, partition, call.version)
            if timestamp == LATEST:
                found = end, UNKNOWN, partition.leader_epoch
            elif timestamp >= 0 and partition.tier is None and ends_before(partition.log, timestamp):
                found = None  # starting a search would cost more than all other work for this partition
            else:
                found = yield from _search(services, request, partition, timestamp, end, searches)
    except KafkaError as error:
        partition_response.error_code = error.code
    else:
        if found is not None:
            partition_response.offset, partition_response.timestamp, epoch = found
            if call.version >= FIRST_WITH_EPOCHS:
                partition_response.leader_epoch = epoch
    yield 1


def _check_version(timestamp: int, version: int) -> None:
    if timestamp < EARLIEST and version < FIRST_VERSION_WITH.get(timestamp, 1 << 15):
        raise KafkaError(ErrorCode.UNSUPPORTED_VERSION)


def _readable_end(request: ListOffsetsRequest, partition: Partition, version: int) -> int:
    """Return the offset up to which a consumer with the request's isolation level can read."""
    # A new leader's high watermark may still be below the previous leader's, so refuse to answer until it has caught up
    # (rule 20, KIP-207).
    if not partition.is_watermark_current:
        known = version >= FIRST_WITH_OFFSET_NOT_AVAILABLE
        raise KafkaError(ErrorCode.OFFSET_NOT_AVAILABLE if known else ErrorCode.LEADER_NOT_AVAILABLE)
    decided = request.isolation_level == READ_COMMITTED
    return partition.last_stable_offset if decided else partition.high_watermark


def _search(
    services: Services,
    request: ListOffsetsRequest,
    partition: Partition,
    timestamp: int,
    end: int,
    searches: _Searches,
) -> Steps[OffsetAtTime | None]:
    """Return offset, timestamp and leader epoch for `timestamp`; None if there is no such record below `end`."""
    time_searches = services.partitions.searches
    since = None if timestamp == MAX_TIMESTAMP else timestamp
    # As in Kafka, search up to the high watermark even for read_committed. A result at or beyond `end` is dropped below.
    up_to = partition.high_watermark if timestamp == MAX_TIMESTAMP else end
    if partition.tier is None:
        # A local search has no time limit, so it needs no job of its own.
        found = yield from time_searches.search(partition, since, up_to, searches)
        yield SEARCH_ITEMS
    else:
        search = partial(time_searches.find, partition, since, up_to, requester=searches)
        limit = request.timeout_ms * 0.001 if request.timeout_ms > 0 else inf
        seconds = searches.began + min(limit, ARCHIVE_SECONDS_MAX) - services.clock.monotonic()
        if seconds <= 0:
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT)
        outcome = yield with_timeout(services.clock, seconds, search)
        if outcome is TIMED_OUT:
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT)
        found = outcome
    return found if found is not None and found[0] < end else None


def _boundary(partition: Partition, timestamp: int, began: float) -> Steps[OffsetAtTime | None]:
    """Return the offset for one of the special timestamps in `NOT_OF_THE_END`.

    These ask for the log start offset, the local log start offset, the last tiered offset or the first offset to upload.
    """
    tier, offset = partition.tier, partition.start
    if timestamp in (LATEST_TIERED, EARLIEST_PENDING_UPLOAD):
        if tier is None:
            return None
        archive = tier.archive
        if timestamp == LATEST_TIERED:
            # As in Kafka, the offset of the last tiered record is returned even if that record was deleted, but then
            # without a leader epoch.
            return archive.sealed_end - 1, UNKNOWN, archive.last_epoch
        offset = archive.end
    elif timestamp == EARLIEST and tier is not None:
        with suppress(KafkaError):
            return (yield from tier.when_loaded(partial(_earliest, partition), began + EPOCH_SECONDS_MAX))
        partition.check_epoch(-1)
        return partition.start, UNKNOWN, UNKNOWN
    offset = max(offset, partition.log.start)
    return offset, UNKNOWN, partition.epoch_at(offset)


def _earliest(partition: Partition) -> OffsetAtTime:
    # Check again after the wait, because a replica that was removed meanwhile knows only its local start offset.
    partition.check_epoch(-1)
    return partition.start, UNKNOWN, partition.epoch_at(partition.start)
