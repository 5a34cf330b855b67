"""Pages through a topic's records and searches them across partitions, in bounded memory."""

from __future__ import annotations

import asyncio
import heapq
import math
import time
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterator, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from kbroker.client.consuming.batches import Damaged, body_of, records_and_damage
from kbroker.client.consuming.log_reader import Kind, LogReader, Stretch
from kbroker.client.decoding.frames import NotFetched, with_schemas
from kbroker.client.decoding.records import DecodedRecord, RecordDecoder
from kbroker.client.search.record_filters import Filter
from kbroker.client.search.time_ranges import TimeRange
from kbroker.client.search.verdicts import Verdict
from kbroker.client.tasks import all_of, one_ahead
from kbroker.protocol.compression import CODEC_NAMES
from kbroker.protocol.markers import COMMIT, marker_in
from kbroker.protocol.records import Record, RecordBatch

# The bytes of a key or value, the number of headers, and the bytes of each header that a page keeps per record.
KEPT_BYTES, KEPT_HEADERS, KEPT_HEADER_BYTES = 4096, 20, 256
# A page ends early once its records reach this total size, so a page has only a few very large records.
PAGE_BYTES_MAX = 24 << 20
# The number of partitions that are read concurrently. Each read holds one response, or two in a search.
READS_MAX = 4
# A search reads one partition for this long before it switches to the partition that may have the next match. It also
# yields to other tasks at this interval.
TURN_SECONDS = 0.05
# If records are slow to decode, reading a partition stops after this time, even in the middle of a response.
TURN_SECONDS_MAX = 0.25
SEARCH_SPAN = 256

# For each partition, the offset that separates the read records from the unread records.
Cursor = dict[int, int]


class BatchHeader(NamedTuple):
    """The header fields of a record batch. Of batches that the broker withholds, only the offsets are known."""

    base_offset: int
    last_offset: int
    records: int
    size_bytes: int
    codec: str
    leader_epoch: int
    producer_id: int
    producer_epoch: int
    base_sequence: int
    transactional: bool

    @property
    def is_withheld(self) -> bool:
        """Whether the header stands for damaged batches that the broker does not send."""
        return not self.size_bytes


class Entry(NamedTuple):
    """A record with its partition and batch header. `record` may be truncated, but the sizes are the original sizes."""

    partition: int
    record: Record
    kind: Kind
    batch: BatchHeader
    key_bytes: int
    value_bytes: int
    header_count: int
    # "commit" or "abort" for a transaction marker ("emptied" if it is gone or damaged), or the error of a corrupt
    # record or batch.
    note: str = ""
    # For a truncated entry, the first bytes of each decoded part of the complete record.
    decoded: DecodedRecord | None = None

    def cut(self, decoder: RecordDecoder) -> Entry:
        """Return the entry with its key, value and headers truncated to the `KEPT_*` limits."""
        decoded = decoder.beginnings(self.record, KEPT_BYTES, KEPT_HEADERS, KEPT_HEADER_BYTES)
        offset, timestamp, key, value, headers = self.record
        kept = tuple(
            (name[:KEPT_HEADER_BYTES], data and data[:KEPT_HEADER_BYTES])
            for name, data in headers[:KEPT_HEADERS]
        )
        record = Record(offset, timestamp, key and key[:KEPT_BYTES], value and value[:KEPT_BYTES], kept)
        return self._replace(record=record, decoded=decoded)


class Found(NamedTuple):
    """A page of entries in reading order, and the cursor at which the next page begins."""

    entries: list[Entry]
    cursor: Cursor
    unjudged: int = 0  # the number of records before the cursor on which the filter could not be evaluated


class Counted(NamedTuple):
    """The number of entries that a count has passed, and the cursor at which it continues."""

    matches: int
    cursor: Cursor
    unjudged: int  # the number of records that were damaged, or on which the filter could not be evaluated


@dataclass(slots=True)
class _Lane:
    """The progress of one page or search in one partition."""

    partition: int
    at: int  # the offset at which reading continues
    time_ms: int | None = None  # the timestamp up to which the partition has been read
    waiting: deque[Entry] = field(default_factory=deque)
    # Offsets of records on which the filter could not be evaluated.
    unjudged: list[int] = field(default_factory=list)
    matches: int | None = None  # in a count, the number of entries, none of which is kept in `waiting`


class Browser:
    """Reads a topic in one direction. Transaction markers and aborted records are omitted unless `as_stored` is set.

    With `times`, records with other timestamps are omitted. Damage is never omitted, because it may hide any timestamp.
    """

    def __init__(
        self,
        reader: LogReader,
        *,
        backwards: bool = False,
        as_stored: bool = False,
        wanted: Filter | None = None,
        times: TimeRange | None = None,
        decoder: RecordDecoder | None = None,
    ) -> None:
        self._times = times
        self._reader, self._decoder = reader, decoder or RecordDecoder(reader.topic)
        self._backwards, self._as_stored, self._wanted = backwards, as_stored, wanted

    def ahead(self, partition: int, at: int) -> range:
        """Return the offsets of a partition that are left to read from offset `at`, in the browser's direction."""
        start, _, end = self._reader.bounds[partition]
        return range(start, min(at, end)) if self._backwards else range(max(at, start), end)

    def offsets_left(self, cursor: Mapping[int, int]) -> int:
        """Return the number of offsets that are left to read in all partitions."""
        return sum(len(self.ahead(partition, at)) for partition, at in cursor.items())

    async def page(
        self,
        cursor: Mapping[int, int],
        count: int,
        seconds: float = math.inf,
        *,
        deadline_min: float = -math.inf,
    ) -> Found:
        """Return up to `count` entries that are found within `seconds`, merged by timestamp.

        Each partition keeps its order. An entry is returned only after all other partitions have been read up to its
        timestamp, so later pages continue in order. The time limit starts after each partition has been read once, and
        does not expire before the monotonic time `deadline_min`.
        """
        lanes = {partition: _Lane(partition, at) for partition, at in cursor.items()}
        filled = [lane for lane in lanes.values() if self.ahead(lane.partition, lane.at)]
        reading = asyncio.Semaphore(READS_MAX)

        async def begin(lane: _Lane) -> None:
            async with reading:
                await self._read(lane, min(count, 2 * count // len(filled) + 1), 0)

        await all_of(map(begin, filled))
        deadline = max(time.monotonic() + seconds, deadline_min)
        heads = sorted(map(self._rank, filled))
        entries: list[Entry] = []
        size = 0
        while heads and len(entries) < count and size < PAGE_BYTES_MAX:
            lane = lanes[heapq.heappop(heads)[1]]
            if lane.waiting:
                entries.append(lane.waiting.popleft())
                size += entries[-1].key_bytes + entries[-1].value_bytes
            elif not self.ahead(lane.partition, lane.at):
                continue
            elif time.monotonic() >= deadline:
                break
            else:
                await self._read(lane, count - len(entries), TURN_SECONDS)
            heapq.heappush(heads, self._rank(lane))
        ends = {
            partition: self._before(lane.waiting[0].record) if lane.waiting else lane.at
            for partition, lane in lanes.items()
        }
        unjudged = 0
        for lane in filled:
            ahead = self.ahead(lane.partition, ends[lane.partition])
            unjudged += sum(offset not in ahead for offset in lane.unjudged)
        return Found(entries, ends, unjudged)

    async def count(self, cursor: Mapping[int, int], deadline: float) -> Counted:
        """Count entries until the monotonic time `deadline`. At least one response is read, even after the deadline."""
        lanes = [_Lane(partition, at, matches=0) for partition, at in cursor.items()]
        is_late = False
        for lane in lanes:
            while self.ahead(lane.partition, lane.at) and not is_late:
                await self._read(lane, SEARCH_SPAN, TURN_SECONDS)
                is_late = time.monotonic() >= deadline
        return Counted(
            sum(lane.matches or 0 for lane in lanes),
            {lane.partition: lane.at for lane in lanes},
            sum(len(lane.unjudged) for lane in lanes),
        )

    async def whole(
        self, partition: int, offsets: range, on_unjudged: Callable[[int, int], None] | None = None
    ) -> AsyncGenerator[Entry, None]:
        """Yield the entries in a range of offsets, without truncating their records.

        `on_unjudged` gets the partition and offset of each omitted record on which the filter could not be evaluated.
        """
        async with aclosing(self._stretches(partition, offsets, SEARCH_SPAN)) as stretches:
            async for stretch in stretches:
                pause_at = time.monotonic() + TURN_SECONDS
                for record, entry, is_judged in self._judged(partition, stretch):
                    if entry and not is_judged:
                        entry, is_judged = await self._judged_with_schemas(entry)
                    if entry:
                        yield entry
                    elif not is_judged and on_unjudged is not None:
                        on_unjudged(partition, record.offset)
                    if time.monotonic() >= pause_at:
                        await asyncio.sleep(0)
                        pause_at = time.monotonic() + TURN_SECONDS

    def entries_of(self, partition: int, stretch: Stretch) -> Iterator[Entry]:
        """Yield the entries of one Fetch response without truncating them. The filter must not depend on schemas."""
        return (entry for _, entry, _ in self._judged(partition, stretch) if entry)

    def _rank(self, lane: _Lane) -> tuple[float, int]:
        """Return a partition's sort key for the merge: the timestamp of its next entry, or else the last timestamp read."""
        time_ms = lane.waiting[0].record.timestamp if lane.waiting else lane.time_ms
        # Withheld batches have no timestamp, so their entry directly follows the partition's previous entry.
        if time_ms is None or (lane.waiting and lane.waiting[0].batch.is_withheld):
            return -math.inf, lane.partition
        return -time_ms if self._backwards else time_ms, lane.partition

    async def _read(self, lane: _Lane, count: int, seconds: float) -> None:
        """Queue up to `count` truncated entries in `lane.waiting`. At least one response is read, even after `seconds`."""
        until, size = time.monotonic() + seconds, 0
        span = count if self._wanted is None else SEARCH_SPAN
        offsets = self.ahead(lane.partition, lane.at)
        async with aclosing(self._stretches(lane.partition, offsets, span, until)) as stretches:
            async for stretch in stretches:
                overdue = None
                for record, entry, is_judged in self._judged(lane.partition, stretch):
                    # Start the timer at the first record. If it included decompression, a slow batch would end every
                    # read after one record.
                    overdue = overdue or time.monotonic() + TURN_SECONDS_MAX
                    if entry and not is_judged:
                        entry, is_judged = await self._judged_with_schemas(entry)
                    if not is_judged:
                        lane.unjudged.append(record.offset)
                    elif entry and lane.matches is not None:
                        if entry.note and entry.kind != Kind.MARKER:
                            lane.unjudged.append(record.offset)
                        else:
                            lane.matches += 1
                    elif entry:
                        lane.waiting.append(await with_schemas(partial(entry.cut, self._decoder)))
                        size += entry.key_bytes + entry.value_bytes
                    is_full = len(lane.waiting) == count or size >= PAGE_BYTES_MAX // READS_MAX
                    if is_full or time.monotonic() >= overdue:
                        if stretch.damage is None:
                            lane.at, lane.time_ms = self._after(record), record.timestamp
                        else:
                            lane.at = stretch.offsets.start if self._backwards else stretch.offsets.stop
                        return
                lane.at = stretch.offsets.start if self._backwards else stretch.offsets.stop
                # Ignore transaction markers, because their timestamps come from the broker's clock and are unrelated to
                # the records' timestamps.
                last = next((batch for batch, kind in stretch.batches[::-1] if kind != Kind.MARKER), None)
                if last is not None and (self._backwards or last.next_offset <= lane.at):
                    lane.time_ms = self._within_times(last.max_timestamp, lane)
                if time.monotonic() >= until:
                    return

    def _within_times(self, time_ms: int, lane: _Lane) -> int | None:
        """Return how far a partition has been read in time. A record outside the range says nothing about that."""
        return time_ms if self._times is None or self._times.has(time_ms) else lane.time_ms

    def _stretches(
        self, partition: int, offsets: range, span: int, until: float = math.inf
    ) -> AsyncGenerator[Stretch, None]:
        reader = self._reader
        stretches = (
            reader.backwards(partition, offsets, span)
            if self._backwards
            else reader.forwards(partition, offsets)
        )
        # A search prefetches the next response while it filters the current one.
        return stretches if self._wanted is None else one_ahead(_ending_at(until, stretches))

    def _judged(self, partition: int, stretch: Stretch) -> Iterator[tuple[Record, Entry | None, bool]]:
        """Yield (record, entry, is_judged) for each fetched record.

        `entry` is None unless the record passes the filter. `is_judged` is False if the filter could not be evaluated. If
        the filter needs a schema that has not been fetched, the entry is yielded with False, and the caller must pass the
        entry to `_judged_with_schemas`.
        """
        if stretch.damage is not None:
            first, last = stretch.offsets.start, stretch.damage.offsets[-1]
            record, unknown = (
                Record(first, -1, None, None),
                BatchHeader(first, last, 0, 0, "none", -1, -1, -1, -1, False),
            )
            yield record, Entry(partition, record, Kind.DATA, unknown, 0, 0, 0, str(stretch.damage)), True
        wanted = self._wanted
        for batch, kind in stretch.batches:
            if kind in (Kind.MARKER, Kind.ABORTED) and not self._as_stored:
                continue
            records, notes = self._records(batch, kind, stretch.offsets)
            damaged = () if kind == Kind.MARKER else notes
            header = None
            for record in records:
                is_judged = True
                try:
                    verdict: Verdict = (
                        wanted is None or record.offset in damaged or wanted.matches(partition, record)
                    )
                except NotFetched:
                    verdict, is_judged = True, False
                if verdict:
                    header = header or _header_of(batch)
                    sizes = len(record.key or b""), len(record.value or b""), len(record.headers)
                    note = notes.get(record.offset, "")
                    yield record, Entry(partition, record, kind, header, *sizes, note), is_judged
                else:
                    yield record, None, verdict is False

    async def _judged_with_schemas(self, entry: Entry) -> tuple[Entry | None, bool]:
        assert self._wanted is not None
        verdict = await with_schemas(partial(self._wanted.matches, entry.partition, entry.record))
        return entry if verdict else None, isinstance(verdict, bool)

    def _records(
        self, batch: RecordBatch, kind: Kind, offsets: range
    ) -> tuple[Iterator[Record], dict[int, str]]:
        """Return a batch's records within `offsets`, and the `Entry.note` texts by offset.

        A transaction marker or a corrupt record is returned as an empty record.
        """
        records: list[Record] = []
        notes: dict[int, str] = {}
        times = self._times
        if kind == Kind.MARKER:
            if times is not None and not times.has(batch.max_timestamp):
                return iter(()), notes
            marker = marker_in(batch.view)
            notes[batch.base_offset] = (
                "emptied" if marker is None else "commit" if marker.kind == COMMIT else "abort"
            )
        else:
            try:
                body = body_of(batch)
                is_earlier = times is not None and times.has_none(batch)
                if not is_earlier and (not self._wanted or self._wanted.may_match(body)):
                    records, damaged = records_and_damage(batch, body)
                    if times is not None and not times.has_all(batch, body):
                        records = [each for each in records if times.has(each.timestamp)]
                    notes = {each.offsets.start: str(each) for each in damaged}
            except Damaged as error:
                notes[batch.base_offset] = str(error)
        if notes:
            records += [Record(offset, batch.max_timestamp, None, None) for offset in notes]
            records.sort(key=lambda each: each.offset)
        ordered = reversed(records) if self._backwards else records
        return (record for record in ordered if record.offset in offsets), notes

    def _before(self, record: Record) -> int:
        return record.offset + self._backwards

    def _after(self, record: Record) -> int:
        return record.offset + (not self._backwards)


async def first_entry(reader: LogReader, partition: int, offsets: range, *, as_stored: bool) -> Entry | None:
    """Return the first entry in `offsets` without truncating its record, or None if the range has no records."""
    browser = Browser(reader, as_stored=as_stored)
    ahead = browser.ahead(partition, offsets.start)
    async with aclosing(
        browser.whole(partition, range(ahead.start, min(ahead.stop, offsets.stop)))
    ) as entries:
        return await anext(entries, None)


async def _ending_at(
    deadline: float, stretches: AsyncGenerator[Stretch, None]
) -> AsyncGenerator[Stretch, None]:
    """Yield at least one fetched range, but fetch no more after the deadline.

    A Fetch whose response is never used would still occupy the connection.
    """
    async with aclosing(stretches):
        async for stretch in stretches:
            yield stretch
            if time.monotonic() >= deadline:
                return


def _header_of(batch: RecordBatch) -> BatchHeader:
    return BatchHeader(
        batch.base_offset,
        batch.last_offset,
        batch.count,
        batch.size,
        CODEC_NAMES.get(batch.codec, f"codec {batch.codec}"),
        batch.epoch,
        batch.producer_id,
        batch.producer_epoch,
        batch.base_sequence,
        batch.is_transactional,
    )
