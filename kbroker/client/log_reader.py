"""`LogReader`: random access to a topic's batches, forwards and backwards, one Fetch at a time. Joins no group.

`Consumer` follows partitions at full speed. This reader holds one response at a time, and stops at given offsets.
An empty response ends a range, as after compaction. But a tiered partition also responds so while its records load from
the bucket: these are waited for, and never skipped.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Iterable
from enum import StrEnum
from typing import NamedTuple

from kbroker.client.admin import EARLIEST, LATEST, known_offsets
from kbroker.client.cluster import PAUSE_SECONDS, Cluster
from kbroker.client.consumer import TOPIC_NAMES, WAIT_MS
from kbroker.client.errors import ClientError, error_about, raise_error
from kbroker.client.isolation import READ_COMMITTED, READ_UNCOMMITTED, aborted_batches, aborted_in
from kbroker.client.tiers import may_be_remote
from kbroker.errors import ErrorCode, ProtocolError
from kbroker.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic, PartitionData
from kbroker.protocol.records import RecordBatch, split_batches

# The size of a response. A broker sends the first batch whole, however large it is.
FETCH_BYTES = 512 << 10
# Reading backwards aims at this share of a response. The rest is room for larger records.
FILLED_PERCENT = 96
# A read fails if tiered records do not arrive within this time.
REMOTE_SECONDS_MAX = 15.0


class Bounds(NamedTuple):
    """The offsets of a partition at one moment: its first, its last stable offset, and its end."""

    start: int
    stable: int
    end: int


class Kind(StrEnum):
    """The meaning of a batch for consumers."""

    DATA = "data"
    UNSTABLE = "unstable"  # of a transaction, at or after the last stable offset: it may yet be aborted
    ABORTED = "aborted"
    MARKER = "marker"


class Stretch(NamedTuple):
    """All batches that have offsets of a range, in the order of reading. The outer ones may reach beyond it."""

    offsets: range
    batches: list[tuple[RecordBatch, Kind]]


class LogReader:
    """Reads the partitions of one topic within the bounds that they had when it was opened."""

    def __init__(
        self, cluster: Cluster, topic: str, bounds: dict[int, Bounds], *, fetch_bytes: int = FETCH_BYTES
    ) -> None:
        self.topic = topic
        self.bounds = bounds  # without the partitions that did not tell theirs
        self._cluster, self._fetch_bytes = cluster, fetch_bytes
        self._spans: dict[int, int] = {}  # by partition: the span at which reading backwards has arrived

    @classmethod
    async def open(
        cls, cluster: Cluster, topic: str, partitions: Iterable[int], *, fetch_bytes: int = FETCH_BYTES
    ) -> LogReader:
        """Ask for the bounds of these partitions."""
        starts = await known_offsets(cluster, [(topic, each) for each in partitions], EARLIEST)
        stables = await known_offsets(cluster, starts, LATEST, isolation=READ_COMMITTED)
        ends = await known_offsets(cluster, stables, LATEST)
        bounds = {place[1]: Bounds(starts[place], stables[place], ends[place]) for place in sorted(ends)}
        return cls(cluster, topic, bounds, fetch_bytes=fetch_bytes)

    async def forwards(self, partition: int, offsets: range) -> AsyncGenerator[Stretch, None]:
        """Yield the batches of a range, the oldest first."""
        at = offsets.start
        while at < offsets.stop:
            stretch = await self._fetch(partition, range(at, offsets.stop))
            at = stretch.offsets.stop
            yield stretch

    async def backwards(self, partition: int, offsets: range, span: int) -> AsyncGenerator[Stretch, None]:
        """Yield the batches of a range, the newest first, beginning with the last `span` offsets.

        Fetch reads only forwards. The span grows while responses have room, which crosses the gaps of a compacted log in
        few requests. It shrinks when a response ends too early. A later call goes on with the span that this one reached.
        """
        span = self._spans.get(partition, span)
        at = offsets.stop
        low = offsets.start
        while at > low:
            stretch = await self._fetch(partition, range(max(low, at - span), at))
            low = min(max(low, self.bounds[partition].start), at)
            if stretch.offsets.stop < at:
                span = max(1, min(span // 2, at - stretch.offsets.stop))
                continue
            first = stretch.batches[0][0].base_offset if stretch.batches else at
            covered = range(max(low, min(first, stretch.offsets.start)), at)
            at, span = covered.start, max(span, self._span_that_fits(len(covered), stretch))
            self._spans[partition] = span
            yield Stretch(covered, stretch.batches[::-1])

    def _span_that_fits(self, offsets: int, stretch: Stretch) -> int:
        """Return the offsets that fill most of a response, judged by those of a stretch; four times these at most.

        A response is full however little of it is wanted, and one that ends too early is asked for again.
        """
        size = sum(batch.size for batch, _ in stretch.batches)
        if 4 * size <= self._fetch_bytes * 3 // 4:
            return 4 * offsets
        # The first offset of a span is anywhere in a batch, which comes whole.
        room = self._fetch_bytes - max(batch.size for batch, _ in stretch.batches)
        return offsets * room * FILLED_PERCENT // (100 * size)

    async def _fetch(self, partition: int, offsets: range) -> Stretch:
        """Return the stretch that one response has of a range: at least its first offset."""
        stable = self.bounds[partition].stable
        # Only a read_committed response names the aborted transactions, and it ends at the last stable offset.
        is_stable = offsets.start < stable
        stop = min(offsets.stop, stable) if is_stable else offsets.stop
        isolation = READ_COMMITTED if is_stable else READ_UNCOMMITTED
        part = await self._cluster.retry(lambda: self._ask(partition, offsets.start, isolation))
        if part.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:  # retention has come first
            place = (self.topic, partition)
            start = (await known_offsets(self._cluster, [place], EARLIEST)).get(place, stop)
            return Stretch(range(offsets.start, min(start, stop) if start > offsets.start else stop), [])
        if part.log_start_offset > self.bounds[partition].start:  # a batch may begin with deleted records
            self.bounds[partition] = self.bounds[partition]._replace(start=part.log_start_offset)
        try:
            batches = split_batches(memoryview(part.records or b""), cut_tail=True)  # type: ignore[arg-type]
        except ProtocolError as error:
            raise ClientError(f"{self.topic}-{partition} holds what cannot be read here: {error}") from None
        aborted = aborted_batches(batches, aborted_in(part))
        batches = [each for each in batches if each.next_offset > offsets.start]
        return Stretch(
            range(offsets.start, min(batches[-1].next_offset, stop) if batches else stop),
            [(each, _kind(each, aborted, is_stable)) for each in batches if each.base_offset < stop],
        )

    async def _ask(self, partition: int, offset: int, isolation: int) -> PartitionData:
        asked = FetchPartition(
            partition=partition, fetch_offset=offset, partition_max_bytes=self._fetch_bytes
        )
        request = FetchRequest(
            max_wait_ms=0,
            min_bytes=0,
            max_bytes=self._fetch_bytes,
            isolation_level=isolation,
            topics=[FetchTopic(topic=self.topic, partitions=[asked])],
        )
        deadline = time.monotonic() + REMOTE_SECONDS_MAX
        while True:
            leader = await self._cluster.leader(self.topic, partition)
            answer = await leader.ask(request, newest=TOPIC_NAMES)
            raise_error(answer)
            parts: list[PartitionData] = [part for topic in answer.responses for part in topic.partitions]
            if parts and parts[0].error_code not in (ErrorCode.NONE, ErrorCode.OFFSET_OUT_OF_RANGE):
                raise error_about(f"{self.topic}-{partition} cannot be read", parts[0].error_code)
            if parts and (parts[0].records or parts[0].error_code):
                return parts[0]
            if answer.throttle_time_ms or not parts:
                # A client above its quota gets an empty response (KIP-219), which says nothing about the log.
                await asyncio.sleep(max(answer.throttle_time_ms / 1000, PAUSE_SECONDS))
                deadline = time.monotonic() + REMOTE_SECONDS_MAX
            elif not await may_be_remote(leader, (self.topic, partition), offset):
                return parts[0]
            elif time.monotonic() < deadline:
                request.max_wait_ms, request.min_bytes = WAIT_MS, 1
            else:
                raise ClientError(
                    f"offset {offset} of {self.topic}-{partition} is tiered, and has not arrived from the bucket "
                    f"within {REMOTE_SECONDS_MAX:g} s: try again, or see the leader's log"
                )


def _kind(batch: RecordBatch, aborted: set[int], is_stable: bool) -> Kind:
    if batch.is_control:
        return Kind.MARKER
    if batch.base_offset in aborted:
        return Kind.ABORTED
    return Kind.UNSTABLE if batch.is_transactional and not is_stable else Kind.DATA
