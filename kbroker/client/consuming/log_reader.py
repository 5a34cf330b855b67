"""`LogReader`: random access to a topic's batches, forwards and backwards, one Fetch at a time. Joins no group.

`Consumer` follows partitions at full speed. This reader holds one response at a time, and stops at given offsets.
An empty response ends a range, as after compaction. A tiered partition also returns empty responses while its records
load from the bucket, and the reader waits for those records.

A search reads much, and each response costs a round trip. So with `bulk_bytes`, a partition's first response serves as a
sample of its records' size, and the later ones are larger.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable
from enum import StrEnum
from typing import NamedTuple

from kbroker.client.admin.isolation import READ_COMMITTED, READ_UNCOMMITTED
from kbroker.client.admin.tiers import may_be_remote
from kbroker.client.admin.topics_and_configs import EARLIEST, LATEST, known_offset_results, known_offsets
from kbroker.client.cluster import Cluster
from kbroker.client.consuming.consumer import name_of, unreadable_text
from kbroker.client.consuming.damage import Withheld, damage_at
from kbroker.client.consuming.fetch_results import FetchResult, Outcome
from kbroker.client.consuming.fetching import read_partition
from kbroker.client.errors import error_about, naming_denial
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol.records import RecordBatch

# The maximum size of a Fetch response. A broker still sends the complete first batch if that batch is larger.
FETCH_BYTES = 512 << 10
# Reading backwards aims to fill this percentage of a response, which leaves room for records that are larger than
# estimated.
FILLED_PERCENT = 96
# The size of a search's Fetch responses, and the percentage to fill. The margin is larger because the estimate of the
# record size comes from a small sample.
BULK_BYTES, BULK_FILLED_PERCENT = 2 << 20, 75
# A read fails if tiered records do not arrive within this time.
REMOTE_SECONDS_MAX = 15.0


class Bounds(NamedTuple):
    """A snapshot of a partition's log start offset, last stable offset and high watermark."""

    start: int
    stable: int
    end: int


class Kind(StrEnum):
    """The meaning of a batch for consumers."""

    DATA = "data"
    UNSTABLE = "unstable"  # transactional and at or after the last stable offset, so it may still be aborted
    ABORTED = "aborted"
    MARKER = "marker"


class Stretch(NamedTuple):
    """The batches that overlap a range of offsets, in reading order.

    The first and last batch may extend beyond the range.
    """

    offsets: range
    batches: list[tuple[RecordBatch, Kind]]
    # Set if the leader withholds the entire range because it is damaged. `batches` is then empty.
    damage: Withheld | None = None


class LogReader:
    """Reads the partitions of one topic within the bounds that they had when it was opened."""

    def __init__(
        self,
        cluster: Cluster,
        topic: str,
        bounds: dict[int, Bounds],
        *,
        fetch_bytes: int = FETCH_BYTES,
        bulk_bytes: int = 0,
    ) -> None:
        self.topic = topic
        self.bounds = bounds  # omits partitions whose leaders did not report their offsets
        # The leader epochs in which `open` read the end offsets, if the leaders reported them.
        self.epochs: dict[int, int] = {}
        self.cluster, self._fetch_bytes = cluster, fetch_bytes
        # For each partition, the current number of offsets per backward Fetch.
        self._spans: dict[int, int] = {}
        # The size of the larger (bulk) Fetch responses that a search uses, or 0 to disable them.
        self._bulk_bytes = bulk_bytes
        # For each partition whose record size has been sampled, the number of offsets that fit in a Fetch of `_bulk_bytes`.
        self._bulk_spans: dict[int, int] = {}

    @classmethod
    async def open(
        cls,
        cluster: Cluster,
        topic: str,
        partitions: Iterable[int],
        *,
        fetch_bytes: int = FETCH_BYTES,
        bulk_bytes: int = 0,
    ) -> LogReader:
        """Look up the current offset bounds of these partitions, and return a reader for them."""
        starts = await known_offsets(cluster, [(topic, each) for each in partitions], EARLIEST)
        stables = await known_offsets(cluster, starts, LATEST, isolation=READ_COMMITTED)
        ends = await known_offset_results(cluster, stables, LATEST)
        bounds = {tp[1]: Bounds(starts[tp], stables[tp], ends[tp].offset) for tp in sorted(ends)}
        reader = cls(cluster, topic, bounds, fetch_bytes=fetch_bytes, bulk_bytes=bulk_bytes)
        reader.epochs = {tp[1]: end.leader_epoch for tp, end in ends.items() if end.leader_epoch >= 0}
        return reader

    async def forwards(self, partition: int, offsets: range) -> AsyncGenerator[Stretch, None]:
        """Yield the batches of a range, the oldest first."""
        at = offsets.start
        while at < offsets.stop:
            stretch = await self._fetch(partition, range(at, offsets.stop))
            at = stretch.offsets.stop
            self._sample(partition, len(stretch.offsets), stretch)
            yield stretch

    async def backwards(self, partition: int, offsets: range, span: int) -> AsyncGenerator[Stretch, None]:
        """Yield the batches of a range, the newest first, beginning with the last `span` offsets.

        Fetch reads only forwards, so each request starts `span` offsets earlier. The span grows while responses have
        room, which crosses the gaps of a compacted log in few requests. It shrinks when a response does not cover it.
        Later calls reuse the adjusted span. If a bulk response does not cover its span, bulk reads are disabled,
        because small segments or tiered blocks would cut most of them short.
        """
        span = self._spans.get(partition, span)
        at = offsets.stop
        low = offsets.start
        damaged: Stretch | None = None  # held back until its first offset is known
        while at > low:
            bulk_span = self._bulk_spans.get(partition, 0)
            stretch = await self._fetch(partition, range(max(low, at - max(span, bulk_span)), at))
            low = min(max(low, self.bounds[partition].start), at)
            if stretch.offsets.stop < at:
                if bulk_span:
                    self._bulk_bytes, self._bulk_spans = 0, {}
                else:
                    span = max(1, min(span // 2, at - stretch.offsets.stop))
                continue
            if stretch.damage is not None:
                at = stretch.offsets.start
                damaged = stretch._replace(offsets=range(at, (damaged or stretch).offsets.stop))
                continue
            if damaged is not None:
                yield damaged
                damaged = None
            first = stretch.batches[0][0].base_offset if stretch.batches else at
            covered = range(max(low, min(first, stretch.offsets.start)), at)
            at, span = covered.start, max(span, self._span_that_fits(len(covered), stretch))
            self._spans[partition] = span
            self._sample(partition, len(covered), stretch)
            yield Stretch(covered, stretch.batches[::-1])
        if damaged is not None:
            yield damaged

    def _sample(self, partition: int, offsets: int, stretch: Stretch) -> None:
        """Estimate a partition's offsets per Fetch of `_bulk_bytes`, from a `stretch` that covered `offsets` offsets."""
        if self._bulk_bytes and stretch.batches:
            span = _span_that_fills(self._bulk_bytes, BULK_FILLED_PERCENT, offsets, stretch)
            self._bulk_spans[partition] = max(1, span)

    def _span_that_fits(self, offsets: int, stretch: Stretch) -> int:
        """Estimate how many offsets fill most of a response, from a result that covered `offsets` offsets.

        The estimate is at most four times `offsets`. Too low an estimate wastes bytes, because the broker fills the
        response anyway. Too high an estimate makes the reader repeat the request.
        """
        size = sum(batch.size for batch, _ in stretch.batches)
        if 4 * size <= self._fetch_bytes * 3 // 4:
            return 4 * offsets
        return _span_that_fills(self._fetch_bytes, FILLED_PERCENT, offsets, stretch)

    async def _fetch(self, partition: int, offsets: range) -> Stretch:
        """Fetch once, and return the leading part of `offsets` that the response covers, which is at least one offset."""
        stable = self.bounds[partition].stable
        # Use read_committed below the last stable offset, because only such a response lists the aborted transactions. It
        # ends at that offset, so later records need read_uncommitted.
        is_stable = offsets.start < stable
        stop = min(offsets.stop, stable) if is_stable else offsets.stop
        isolation = READ_COMMITTED if is_stable else READ_UNCOMMITTED
        tp = (self.topic, partition)
        part = await self.cluster.retry(lambda: self._read(tp, offsets.start, isolation))
        if isinstance(part, Withheld):
            return Stretch(range(offsets.start, min(part.offsets.stop, offsets.stop)), [], part)
        if part.outcome is Outcome.OUT_OF_RANGE:  # retention has deleted these records
            start = (await known_offsets(self.cluster, [tp], EARLIEST)).get(tp, stop)
            return Stretch(range(offsets.start, min(start, stop) if start > offsets.start else stop), [])
        # Raise the start bound to the log start offset, because a batch may begin with deleted records.
        if part.start > self.bounds[partition].start:
            self.bounds[partition] = self.bounds[partition]._replace(start=part.start)
        batches, aborted = part.split()
        batches = [each for each in batches if each.next_offset > offsets.start]
        return Stretch(
            range(offsets.start, min(batches[-1].next_offset, stop) if batches else stop),
            [(each, _kind(each, aborted, is_stable)) for each in batches if each.base_offset < stop],
        )

    async def _read(self, tp: PartitionKey, offset: int, isolation: int) -> FetchResult | Withheld:
        part = await read_partition(
            self.cluster,
            tp,
            offset,
            self._bulk_bytes if tp[1] in self._bulk_spans else self._fetch_bytes,
            isolation=isolation,
            remote_seconds_max=REMOTE_SECONDS_MAX,
        )
        if part.error_code == ErrorCode.KAFKA_STORAGE_ERROR:
            leader = await self.cluster.leader(*tp)
            if (damage := await damage_at(leader, tp, offset)) is not None:
                return damage
            if not await may_be_remote(leader, tp, offset):
                raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, unreadable_text(tp, offset))
        if part.outcome is Outcome.ERROR:
            raise naming_denial(error_about(f"{name_of(tp)} cannot be read", part.error_code), tp[0])
        return part


def _span_that_fills(response_bytes: int, percent: int, offsets: int, stretch: Stretch) -> int:
    """Estimate how many offsets fill `percent` of a response, from a result that covered `offsets` offsets."""
    sizes = [batch.size for batch, _ in stretch.batches]
    # Reserve room for one batch, because a span may begin in the middle of a batch and the broker sends all of it.
    return offsets * (response_bytes - max(sizes)) * percent // (100 * sum(sizes))


def _kind(batch: RecordBatch, aborted: set[int], is_stable: bool) -> Kind:
    if batch.is_control:
        return Kind.MARKER
    if batch.base_offset in aborted:
        return Kind.ABORTED
    return Kind.UNSTABLE if batch.is_transactional and not is_stable else Kind.DATA
