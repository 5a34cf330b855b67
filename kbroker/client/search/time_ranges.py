"""Selects records by their timestamps, and finds the offset at which a range of times ends in each partition.

Producers set the timestamps, so they need not increase with the offsets. ListOffsets returns the first record at or
after a time. No record of a range precedes the offset of the range's start, but any number may follow the offset of
its end. A reader therefore checks each record against the `TimeRange`, and reads up to the offset from `range_ends`.

Only reading the rest of the partition would prove that it has no earlier record. `range_ends` instead looks for a
*window*, which is about one Fetch, that has only later records. If timestamps are in order, the first window is such a
window. Otherwise it samples windows at doubling distances and then bisects, so that a large partition costs few
requests. It reads uncommitted records too, so it never waits for a transaction.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from contextlib import aclosing
from typing import NamedTuple

from kbroker.client.admin.positions import BEGINNING, END, Position
from kbroker.client.cluster import Cluster
from kbroker.client.consuming.batches import Damaged, body_of, records_and_damage
from kbroker.client.consuming.log_reader import FETCH_BYTES, Bounds, Kind, LogReader
from kbroker.client.tasks import in_portions
from kbroker.model import PartitionKey
from kbroker.protocol.fast_records import has_negative_timestamp_delta
from kbroker.protocol.records import RecordBatch

# A response also ends with its segment. A window is therefore extended until it has this size, with at most this many
# requests.
WINDOW_BYTES_MIN, WINDOW_FETCHES_MAX = FETCH_BYTES // 2, 16
# The number of partitions that are examined concurrently. Each holds one response.
PARTITIONS_AT_ONCE = 8
# The number of offsets that are checked at the end of a partition. The last one may be a transaction marker.
TAIL_OFFSETS = 2


class TimeRange(NamedTuple):
    """The timestamps from `from_ms` up to, but not including, `until_ms`. None leaves that side open."""

    from_ms: int | None
    until_ms: int | None

    def has(self, timestamp: int) -> bool:
        """Return whether a timestamp is in the range."""
        from_ms, until_ms = self
        return (from_ms is None or timestamp >= from_ms) and (until_ms is None or timestamp < until_ms)

    def has_all(self, batch: RecordBatch, body: bytes) -> bool:
        """Return True if a batch is known to be in the range without decoding its decompressed records (`body`)."""
        return self.has(batch.max_timestamp) and (self.from_ms is None or _is_from(batch, body, self.from_ms))

    def has_none(self, batch: RecordBatch) -> bool:
        """Return True if a batch's header shows that all its records are before the range."""
        return self.from_ms is not None and batch.max_timestamp < self.from_ms


def time_range(first: Position | None, last: Position | None) -> TimeRange | None:
    """Return the range between two positions, or None if neither is a time."""
    times = [None if each is None or each in (BEGINNING, END) else each.time_ms for each in (first, last)]
    return None if times == [None, None] else TimeRange(*times)


class RangeEnd(NamedTuple):
    """The end of a range of times in one partition."""

    offset: int  # the offset at which reading can stop
    # Whether timestamps were out of order, and some offsets were not examined. Those may have records of the range.
    is_uncertain: bool


async def range_ends(
    cluster: Cluster, rests: Mapping[PartitionKey, range], until_ms: int
) -> dict[PartitionKey, RangeEnd]:
    """Find how far each partition must be read for the records before `until_ms`.

    `rests` has each partition's offsets from the first record at or after `until_ms` to the end of the log.
    """

    async def end_of(tp: PartitionKey) -> RangeEnd:
        rest = rests[tp]
        # With no stable offset, the reader reads uncommitted records.
        reader = LogReader(cluster, tp[0], {tp[1]: Bounds(rest.start, rest.start, rest.stop)})
        return await _Probe(reader, tp[1], rest, until_ms).end()

    tps = list(rests)
    return dict(zip(tps, await in_portions(end_of, tps, at_once=PARTITIONS_AT_ONCE), strict=True))


class _Probe:
    """The search for the end of a range in one partition."""

    def __init__(self, reader: LogReader, partition: int, rest: range, until_ms: int) -> None:
        self._reader, self._partition, self._rest, self._until_ms = reader, partition, rest, until_ms
        self._end = rest.start  # the offset before which earlier records have been seen, or may be
        self._first_later: float = math.inf  # the offset of the first later record that has been seen

    async def end(self) -> RangeEnd:
        low, stop = self._rest.start, self._rest.stop
        # The window before `low` did not end the range. `high` is a window that does, or the end of the log.
        high, window, distance = range(stop, stop), range(0), 0
        while low < high.start:
            is_near = high.start - low <= len(window)
            at = low if is_near else min(low + distance, (low + high.start) // 2)
            window, is_later = await self._window(range(at, stop))
            if is_later:
                high = window
            else:
                self._end = max(self._end, at)  # the skipped offsets may have earlier records
                low, distance = window.stop, 2 * distance + len(window)
        end = self._end
        if high.stop < stop:
            # Old records that were loaded after newer ones are often the last records.
            await self._window(range(max(high.stop, stop - TAIL_OFFSETS), stop))
        return RangeEnd(end, high.stop < stop and self._first_later < self._end)

    async def _window(self, offsets: range) -> tuple[range, bool]:
        """Read the first window of `offsets`. Return its offsets, and whether it has records but only later ones."""
        seen: set[bool] = set()
        size = fetches = 0
        async with aclosing(self._reader.forwards(self._partition, offsets)) as stretches:
            async for stretch in stretches:
                for batch, kind in stretch.batches:
                    size += batch.size
                    # A marker has the broker's time, which says nothing about the records around it.
                    if kind != Kind.MARKER and batch.count:
                        seen.update(self._note(batch, offsets))
                fetches += 1
                if size >= WINDOW_BYTES_MIN or fetches == WINDOW_FETCHES_MAX:
                    break
        return range(offsets.start, stretch.offsets.stop), seen == {True}

    def _note(self, batch: RecordBatch, offsets: range) -> Iterator[bool]:
        """Remember where a batch has earlier and later records within `offsets`, and yield whether each run is later."""
        for run, is_later in _runs_in(batch, self._until_ms):
            if run.stop <= offsets.start:
                continue
            if is_later:
                self._first_later = min(self._first_later, run.start)
            else:
                self._end = max(self._end, run.stop)
            yield is_later


def _runs_in(batch: RecordBatch, until_ms: int) -> list[tuple[range, bool]]:
    """Split a batch into ranges of offsets, each with whether its records are at or after `until_ms`."""
    whole = range(batch.base_offset, batch.next_offset)
    if batch.max_timestamp < until_ms:
        return [(whole, False)]
    try:
        body = body_of(batch)
        if not _is_from(batch, body, until_ms):
            records, _ = records_and_damage(batch, body)
            return [(range(each.offset, each.offset + 1), each.timestamp >= until_ms) for each in records]
    except Damaged:  # damage after the end of a range must not fail the read
        pass
    return [(whole, True)]


def _is_from(batch: RecordBatch, body: bytes, time_ms: int) -> bool:
    """Return True if all records of a batch are known to be at or after a time, without decoding them."""
    if batch.is_log_append_time:
        return batch.max_timestamp >= time_ms
    return batch.base_timestamp >= time_ms and not has_negative_timestamp_delta(body)
