"""Pages and searches over the partitions of a topic, in bounded memory. Knows nothing of how records are shown."""

from __future__ import annotations

import asyncio
import heapq
import time
from collections import deque
from collections.abc import AsyncGenerator, Iterator, Mapping
from contextlib import aclosing
from typing import NamedTuple, Protocol

from kbroker.client.batches import ConsumedRecord, body_of, records_of
from kbroker.client.errors import ClientError
from kbroker.client.log_reader import Kind, LogReader, Stretch
from kbroker.client.tasks import all_of
from kbroker.errors import KafkaError
from kbroker.protocol.compression import CODEC_NAMES
from kbroker.protocol.markers import COMMIT, marker_in
from kbroker.protocol.records import RecordBatch

# An entry of a page keeps so much of its key and of its value, and so many headers of so many bytes.
KEPT_BYTES, KEPT_HEADERS, KEPT_HEADER_BYTES = 4096, 20, 256
# A page ends early when its records had this size: ten-megabyte records come a few at a time.
PAGE_BYTES_MAX = 24 << 20
# Partitions that are read at the same time. Each holds one response.
READS_MAX = 4
# Records that a filter looks at before other tasks get a turn.
RECORDS_PER_TURN = 500
# A search reads one partition for so long, and then the next one.
TURN_SECONDS = 0.05
SEARCH_SPAN = 256

Cursor = dict[int, int]  # for each partition, the offset between the records before and after


class Filter(Protocol):
    """A choice of records."""

    def may_match(self, body: bytes) -> bool:
        """Tell whether the decompressed records of a batch are worth decoding."""

    def matches(self, partition: int, record: ConsumedRecord) -> bool:
        """Tell whether a record is wanted."""


class BatchHeader(NamedTuple):
    """The header of a batch, without its bytes."""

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


class Entry(NamedTuple):
    """A record in its log. `record` may be cut; the sizes are those of the whole record."""

    partition: int
    record: ConsumedRecord
    kind: Kind
    batch: BatchHeader
    key_bytes: int
    value_bytes: int
    header_count: int
    note: str = ""  # "commit" or "abort" for a marker; the damage for a batch that cannot be read

    def cut(self) -> Entry:
        """Return the entry with a record of bounded size."""
        offset, timestamp, key, value, headers = self.record
        kept = tuple(
            (name[:KEPT_HEADER_BYTES], data and data[:KEPT_HEADER_BYTES])
            for name, data in headers[:KEPT_HEADERS]
        )
        record = ConsumedRecord(
            offset, timestamp, key and key[:KEPT_BYTES], value and value[:KEPT_BYTES], kept
        )
        return self._replace(record=record)


class Found(NamedTuple):
    """Entries in the order of reading, and the cursor from which reading goes on."""

    entries: list[Entry]
    cursor: Cursor


class Browser:
    """Reads a topic in one direction. Without `as_stored` it leaves out markers and aborted records."""

    def __init__(
        self,
        reader: LogReader,
        *,
        backwards: bool = False,
        as_stored: bool = False,
        wanted: Filter | None = None,
    ) -> None:
        self._reader = reader
        self._backwards, self._as_stored, self._wanted = backwards, as_stored, wanted

    def ahead(self, partition: int, at: int) -> range:
        """Return the offsets that are left to read from a cursor's offset."""
        start, _, end = self._reader.bounds[partition]
        return range(start, min(at, end)) if self._backwards else range(max(at, start), end)

    def offsets_left(self, cursor: Mapping[int, int]) -> int:
        """Return the number of offsets that are left to read in all partitions."""
        return sum(len(self.ahead(partition, at)) for partition, at in cursor.items())

    async def page(self, cursor: Mapping[int, int], count: int) -> Found:
        """Return the next entries, merged by time. Each partition keeps its order."""
        unread, reading = dict(cursor), asyncio.Semaphore(READS_MAX)
        queues: dict[int, deque[Entry]] = {partition: deque() for partition in cursor}
        heads: list[tuple[int, int]] = []

        async def offer_next(partition: int, most: int) -> None:
            if not queues[partition]:
                async with reading:
                    some, unread[partition] = await self._take(partition, unread[partition], most)
                queues[partition] += some
            if queues[partition]:
                sign = -1 if self._backwards else 1
                heapq.heappush(heads, (sign * queues[partition][0].record.timestamp, partition))

        filled = [partition for partition, at in cursor.items() if self.ahead(partition, at)]
        await all_of(offer_next(partition, min(count, 2 * count // len(filled) + 1)) for partition in filled)
        entries: list[Entry] = []
        size = 0
        while heads:
            _, partition = heapq.heappop(heads)
            entries.append(queues[partition].popleft())
            size += entries[-1].key_bytes + entries[-1].value_bytes
            if len(entries) == count or size >= PAGE_BYTES_MAX:
                break
            await offer_next(partition, count - len(entries))
        waiting = {partition: self._before(queue[0]) for partition, queue in queues.items() if queue}
        return Found(entries, unread | waiting)

    async def search(self, cursor: Mapping[int, int], count: int, seconds: float) -> Found:
        """Return the entries that are found within a time, `count` at most, merged by time."""
        unread, deadline = dict(cursor), time.monotonic() + seconds
        found: dict[int, list[Entry]] = {partition: [] for partition in cursor}
        turns = deque(partition for partition, at in cursor.items() if self.ahead(partition, at))
        share = max(1, count // max(len(turns), 1))  # of a turn: one partition does not fill the result
        while turns and count:
            partition = turns.popleft()
            most, until = min(share, count), time.monotonic() + TURN_SECONDS
            some, unread[partition] = await self._take(partition, unread[partition], most, until)
            found[partition] += some
            count -= len(some)
            if self.ahead(partition, unread[partition]):
                turns.append(partition)
            if time.monotonic() >= deadline:
                break
        merged = heapq.merge(
            *found.values(), key=lambda entry: entry.record.timestamp, reverse=self._backwards
        )
        return Found(list(merged), unread)

    async def whole(self, partition: int, offsets: range) -> AsyncGenerator[Entry, None]:
        """Yield the entries of a range with their whole records."""
        async with aclosing(self._stretches(partition, offsets, SEARCH_SPAN)) as stretches:
            async for stretch in stretches:
                async for entry in self._entries(partition, stretch):
                    yield entry

    async def _take(
        self, partition: int, at: int, count: int, until: float | None = None
    ) -> tuple[list[Entry], int]:
        """Return the next entries of one partition, cut, and the cursor's offset after them."""
        taken: list[Entry] = []
        size = 0
        span = count if self._wanted is None else SEARCH_SPAN
        async with aclosing(self._stretches(partition, self.ahead(partition, at), span)) as stretches:
            async for stretch in stretches:
                async with aclosing(self._entries(partition, stretch)) as entries:
                    async for entry in entries:
                        taken.append(entry.cut())
                        size += entry.key_bytes + entry.value_bytes
                        if len(taken) == count or size >= PAGE_BYTES_MAX // READS_MAX:
                            return taken, self._after(entry)
                at = stretch.offsets.start if self._backwards else stretch.offsets.stop
                if until is not None and time.monotonic() >= until:
                    break
        return taken, at

    def _stretches(self, partition: int, offsets: range, span: int) -> AsyncGenerator[Stretch, None]:
        if self._backwards:
            return self._reader.backwards(partition, offsets, span)
        return self._reader.forwards(partition, offsets)

    async def _entries(self, partition: int, stretch: Stretch) -> AsyncGenerator[Entry, None]:
        wanted, looked_at = self._wanted, 0
        for batch, kind in stretch.batches:
            if kind in (Kind.MARKER, Kind.ABORTED) and not self._as_stored:
                continue
            records, note = self._records(batch, kind, stretch.offsets)
            header = _header_of(batch)
            for record in records:
                looked_at += 1
                if looked_at % RECORDS_PER_TURN == 0:
                    await asyncio.sleep(0)
                is_damage = bool(note) and kind != Kind.MARKER
                if wanted is None or is_damage or wanted.matches(partition, record):
                    sizes = len(record.key or b""), len(record.value or b""), len(record.headers)
                    yield Entry(partition, record, kind, header, *sizes, note)

    def _records(
        self, batch: RecordBatch, kind: Kind, offsets: range
    ) -> tuple[Iterator[ConsumedRecord], str]:
        """Return a batch's records within a range. A marker and a damaged batch give one empty record and a note."""
        note = ""
        records = [ConsumedRecord(batch.base_offset, batch.max_timestamp, None, None, ())]
        if kind == Kind.MARKER:
            marker = marker_in(batch.view)
            note = "emptied" if marker is None else "commit" if marker.kind == COMMIT else "abort"
        else:
            try:
                body = body_of(batch)
                records = records_of(batch, body) if not self._wanted or self._wanted.may_match(body) else []
            except (ClientError, KafkaError) as error:
                note = str(error)
        ordered = reversed(records) if self._backwards else records
        return (record for record in ordered if record.offset in offsets), note

    def _before(self, entry: Entry) -> int:
        return entry.record.offset + self._backwards

    def _after(self, entry: Entry) -> int:
        return entry.record.offset + (not self._backwards)


async def first_entry(reader: LogReader, partition: int, offsets: range, *, as_stored: bool) -> Entry | None:
    """Return the first entry of a range with its whole record; None where the range has none."""
    browser = Browser(reader, as_stored=as_stored)
    ahead = browser.ahead(partition, offsets.start)
    async with aclosing(
        browser.whole(partition, range(ahead.start, min(ahead.stop, offsets.stop)))
    ) as entries:
        return await anext(entries, None)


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
