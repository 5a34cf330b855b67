"""Finds a log's offsets by timestamp, and the last batches of a segment.

A search scans batch headers, and decodes the records only of a batch that may match. A `Search` is a generator, so that
its caller can pause it and run its disk reads in a thread. If the log was truncated, or segments were deleted or
replaced during a pause, the search restarts.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import TYPE_CHECKING, Protocol, TypeVar, cast

from kbroker.cooperative import ITEM_BYTES, Steps, Work, as_long_as, run_now
from kbroker.errors import ErrorCode, KafkaError, ProtocolError
from kbroker.protocol import compression
from kbroker.protocol.records import RecordBatch, read_varint
from kbroker.protocol.walking import length_at, skip_older
from kbroker.seams import Disk, File
from kbroker.storage.segments import scan
from kbroker.storage.segments.index import OFFSET_ENTRY_SIZE, TIME_ENTRY_SIZE, OffsetIndex
from kbroker.storage.segments.segment import Segment, count_below

if TYPE_CHECKING:
    from kbroker.storage.segments.index_cache import IndexCache

T = TypeVar("T")

OffsetAtTime = tuple[int, int, int]  # offset, timestamp, leader epoch
Search = Steps[OffsetAtTime | None]

# How many batch headers, or how many records, a search reads between two pauses.
HEADERS_PER_STEP = 200
RECORDS_PER_STEP = 500
# A batch larger than this, compressed or not, is read and decompressed in a thread instead of on the event loop.
LOOP_BYTES_MAX = 256 * 1024
# A search does not yield after reading a batch of up to this size, because the yield would cost more than the read.
SMALL_BATCH_BYTES_MAX = 16 * 1024


class _Context(Protocol):
    @property
    def indexes(self) -> IndexCache: ...


class SearchedLog(Protocol):
    """The part of a `PartitionLog` that a search uses."""

    @property
    def truncations(self) -> int: ...
    @property
    def context(self) -> _Context: ...
    @property
    def segments(self) -> list[Segment]: ...
    @property
    def start(self) -> int: ...
    @property
    def readable(self) -> int: ...

    def damaged(self, error: scan.Damaged) -> KafkaError: ...
    def unreadable(self, error: OSError) -> KafkaError: ...


class Blocking(Protocol):
    """A function, supplied by the caller of a search, that runs work which may block on the disk."""

    def __call__(self, work: Callable[[], T], /) -> Steps[T]: ...


def find_now(log: SearchedLog, timestamp: int | None, up_to: int) -> OffsetAtTime | None:
    """Search as `find` does, without pauses and threads."""

    def on_loop(work: Callable[[], T]) -> Work[T]:
        yield 0
        return work()

    return run_now(cast("Work[OffsetAtTime | None]", find(log, timestamp, up_to, on_loop)))


def find(
    log: SearchedLog,
    timestamp: int | None,
    up_to: int,
    blocking: Blocking,
    decompressed_max: int = compression.DECOMPRESSED_BYTES_MAX,
    check: Callable[[], object] = lambda: None,
) -> Search:
    """Find the first record below offset `up_to` whose timestamp is at or after `timestamp`.

    If `timestamp` is None, find the first record with the largest timestamp. Raises KafkaError if the log cannot be
    read. `check` is called at the start and after each pause, and ends the search if it raises KafkaError.
    """
    while True:
        start, segments = log.start, log.segments[:]
        is_unchanged = partial(_is_unchanged, check, log, start, log.truncations, segments)
        searched, below = segments[count_below(segments, start) :], min(up_to, log.readable)
        if timestamp is None:
            search = _newest(log, searched, below, decompressed_max, blocking)
        else:
            search = _first_since(log, searched, timestamp, below, decompressed_max, blocking)
        try:
            found = yield from as_long_as(is_unchanged, search)
        except scan.Damaged as error:
            raise log.damaged(error) from error
        except OSError as error:
            raise log.unreadable(error) from error
        if found is not None or is_unchanged():
            # Raise the result's offset to the log start offset if necessary. The record with the largest timestamp may
            # already be deleted while its batch is still on disk.
            return (start, *found[1:]) if found is not None and found[0] < start else found


def ends_before(log: SearchedLog, timestamp: int) -> bool:
    """Return whether all records are known to be older than `timestamp`, so that `find` would find none.

    This reads nothing from the disk, and returns False if a segment's timestamps are not in memory.
    """
    for segment in reversed(log.segments):
        if not segment.timestamps_known or segment.max_timestamp >= timestamp:
            return False
    return True


def _is_unchanged(
    check: Callable[[], object], log: SearchedLog, start: int, truncations: int, segments: list[Segment]
) -> bool:
    check()
    return start == log.start and truncations == log.truncations and segments == log.segments[: len(segments)]


def _first_since(
    log: SearchedLog, segments: list[Segment], timestamp: int, up_to: int, bytes_max: int, blocking: Blocking
) -> Search:
    start = log.start
    for segment in segments:
        if segment.base >= up_to:
            break
        if not segment.timestamps_known:
            yield from load_indexes(log, segment, blocking)
        if segment.max_timestamp < timestamp:
            continue
        index = yield from load_indexes(log, segment, blocking)
        at = index.floor(max(segment.times.floor(timestamp), start - segment.base))
        while batch := (yield from _next_batch(segment.file, at, up_to, timestamp, blocking)):
            if batch.last >= start and (
                found := (yield from record_in(segment.file, batch, timestamp, start, bytes_max, blocking))
            ):
                return found if found[0] < up_to else None
            at = batch.position + batch.size
            yield 1
    return None


def _newest(
    log: SearchedLog, segments: list[Segment], up_to: int, bytes_max: int, blocking: Blocking
) -> Search:
    newest, offset, where = -1, -1, None
    for number, segment in enumerate(segments):
        if segment.base >= up_to:
            break
        if number + 1 < len(segments) and segments[number + 1].base <= up_to:
            if not segment.timestamps_known:
                yield from load_indexes(log, segment, blocking)
            timestamp, last = segment.max_timestamp, segment.max_timestamp_offset
        else:
            timestamp, last = yield from newest_below(log, segment, up_to, blocking)
        if timestamp > newest:
            newest, offset, where = timestamp, last, segment
    if where is None:
        return None
    at = (yield from load_indexes(log, where, blocking)).floor(offset - where.base)
    while batch := (yield from _next_batch(where.file, at, offset + 1, newest, blocking)):
        if batch.last == offset:
            return (yield from record_in(where.file, batch, newest, 0, bytes_max, blocking))
        at = batch.position + batch.size
        yield 1
    return None


def newest_below(
    log: SearchedLog, segment: Segment, up_to: int, blocking: Blocking
) -> Steps[tuple[int, int]]:
    """Return (largest timestamp, last offset of its batch) of the segment's batches below `up_to`."""
    at, last_indexed = (yield from load_indexes(log, segment, blocking)).below(up_to - segment.base)
    timestamp, offset = segment.times.last_up_to(last_indexed, segment.base)
    while (
        batch := (yield from _next_batch(segment.file, at, up_to, timestamp + 1, blocking))
    ) and batch.last < up_to:
        timestamp, offset, at = batch.max_timestamp, batch.last, batch.position + batch.size
        yield 1
    return timestamp, offset


def load_indexes(log: SearchedLog, segment: Segment, blocking: Blocking) -> Steps[OffsetIndex]:
    """Load the segment's indexes, and return its offset index. They may be unloaded again once the search yields."""
    if segment.index is None:
        if (files := segment.uncached_indexes()) is not None:
            yield from blocking(partial(_quietly, files.load))
        yield segment.size // (segment.interval + 1) * (OFFSET_ENTRY_SIZE + TIME_ENTRY_SIZE) // ITEM_BYTES + 5
    if segment is log.segments[-1]:
        segment.load()
    else:
        log.context.indexes.keep(segment)
    assert segment.index is not None
    return segment.index


def _next_batch(
    file: File, at: int, up_to: int, timestamp: int, blocking: Blocking
) -> Steps[scan.BatchHeader | None]:
    """Find the next batch from file position `at` that begins below `up_to` and has a record at or after `timestamp`."""
    loaded_at = -1
    while at < file.size:
        try:
            for count, batch in enumerate(scan.walk(file, at, file.size, wait=at == loaded_at), 1):
                if batch.base >= up_to:
                    return None
                if batch.max_timestamp >= timestamp and batch.records:
                    return batch
                at += batch.size
                if count == HEADERS_PER_STEP or batch.position == loaded_at:
                    yield count
                    break
        except scan.NotCached as headers:
            # Load the headers in a thread, and then retry at this position with a blocking read. If the thread's read
            # failed, the retry raises the error so that it is reported.
            loaded_at = at
            yield from blocking(partial(_quietly, headers.load))
    return None


def _quietly(load: Callable[[], None]) -> None:
    # Ignore errors in this read-ahead. If the file is still part of the log, the next read on the event loop raises the
    # same error and reports it.
    with suppress(OSError):
        load()


def record_in(
    file: File, header: scan.BatchHeader, timestamp: int, start: int, bytes_max: int, blocking: Blocking
) -> Search:
    """Find the first record in the batch, from offset `start` on, whose timestamp is at or after `timestamp`."""
    try:
        batch, records = yield from _opened(file, header, bytes_max, blocking)
        time_min = None if batch.is_log_append_time else timestamp - batch.base_timestamp
        found = yield from _first_record(records, batch.count, time_min, start - batch.base_offset)
    except (ProtocolError, KafkaError, IndexError, ValueError) as error:
        raise scan.Damaged(header.position, f"its records cannot be read: {error}") from error
    if found is None:
        return None
    time = batch.max_timestamp if batch.is_log_append_time else batch.base_timestamp + found[1]
    return batch.base_offset + found[0], time, header.epoch


def _opened(
    file: File, header: scan.BatchHeader, bytes_max: int, blocking: Blocking
) -> Steps[tuple[RecordBatch, memoryview]]:
    """Return a batch and its decompressed records. Uses a thread unless the batch is small and in the page cache."""
    if header.size <= LOOP_BYTES_MAX:
        try:
            opened = _open(file, header, LOOP_BYTES_MAX, wait=False)
        except BlockingIOError:
            pass
        except KafkaError as error:
            if error.code != ErrorCode.MESSAGE_TOO_LARGE:
                raise
        else:
            if len(opened[1]) > SMALL_BATCH_BYTES_MAX:
                yield len(opened[1]) // ITEM_BYTES
            return opened
    return (yield from blocking(partial(_open, file, header, bytes_max, wait=True)))


def _open(
    file: File, header: scan.BatchHeader, bytes_max: int, *, wait: bool
) -> tuple[RecordBatch, memoryview]:
    batch = RecordBatch(scan.read_batch(file, header, wait=wait))
    if not batch.crc_ok:
        raise scan.Damaged(header.position, "its CRC is wrong")
    if batch.codec == compression.NONE:
        return batch, batch.records
    return batch, memoryview(compression.decompress(batch.codec, batch.records, bytes_max))


def _first_record(
    records: memoryview, count: int, time_min: int | None, offset_min: int
) -> Work[tuple[int, int] | None]:
    """Return (offset delta, timestamp delta) of the first record whose deltas reach `offset_min` and `time_min`."""
    position = 0
    for done in range(0, count, RECORDS_PER_STEP):
        some, skipped = min(RECORDS_PER_STEP, count - done), 0
        if time_min is not None:
            position, skipped = skip_older(records, position, some, time_min)
        for _ in range(some - skipped):
            length, fields = length_at(records, position)
            time, at = read_varint(records, fields + 1)
            if (time_min is None or time >= time_min) and (
                offset := read_varint(records, at)[0]
            ) >= offset_min:
                return offset, time
            position = fields + length
        yield skipped // 10 + (some - skipped) // 2
    return None


def last_batches(disk: Disk, log_path: str, index_path: str) -> list[scan.BatchHeader]:
    """Return the headers of a segment's last two batches, without loading its index. Raises Damaged."""
    with closing(disk.open(log_path)) as file:
        return last_batches_in(file, disk, index_path)


def last_batches_in(file: File, disk: Disk, index_path: str) -> list[scan.BatchHeader]:
    """Return the headers as `last_batches` does, but read them from the already open `.log` file."""
    if disk.exists(index_path):  # a small segment has no index file
        with suppress(FileNotFoundError, scan.Damaged), closing(disk.open(index_path)) as index:
            entry, at = bytearray(OFFSET_ENTRY_SIZE), index.size - 2 * OFFSET_ENTRY_SIZE
            if at >= 0:
                index.read_into(memoryview(entry), at)
            position = max(0, OffsetIndex.parse(bytes(entry)).floor_position(file.size))
            last = deque(scan.walk(file, position, file.size), 2)
            if len(last) == 2 or not position:
                return list(last)
    # Scan the whole file, because the index is missing or may be wrong.
    return list(deque(scan.walk(file, 0, file.size), 2))


def check_last_crc(disk: Disk, segment: Segment) -> None:
    """Raise Damaged if a segment's last batch is incomplete or has a wrong CRC."""
    # An I/O error must not keep retention from deleting the segment.
    with suppress(OSError):
        for batch in last_batches(disk, *segment.paths[:2])[-1:]:
            next(scan.check(segment.file, batch.position, batch.position + batch.size))
