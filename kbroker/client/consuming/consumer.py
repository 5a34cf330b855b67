"""Reads assigned partitions with one Fetch in flight per leader. The next Fetch is sent while a response is processed.

The consumer yields complete batches as the broker stores them. The caller skips records before its offset, transaction
markers, and the batches in `Chunk.aborted`.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping, Set
from math import inf
from typing import NamedTuple

from kbroker.client.admin.isolation import READ_COMMITTED, READ_UNCOMMITTED
from kbroker.client.admin.tiers import may_be_remote
from kbroker.client.admin.topics_and_configs import EARLIEST, LATEST, offsets_at
from kbroker.client.cluster import PAUSE_SECONDS_MAX, Cluster
from kbroker.client.connection import Connection
from kbroker.client.consuming.damage import Withheld, damage_at
from kbroker.client.consuming.fetch_results import FetchPosition, FetchResult, Outcome, fetch_request
from kbroker.client.consuming.fetching import WAIT_MS, fetch
from kbroker.client.errors import ClientError, Disconnected, Unreachable
from kbroker.client.tasks import all_of, in_portions, until_one_ends
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol.records import RecordBatch

RESPONSE_BYTES = 16 << 20
PARTITION_BYTES = 4 << 20
# Fetching from a leader pauses while this many of its responses are unprocessed.
RESPONSES_MAX = 2
# A stall is reported if records have not arrived after this time. That is long enough for a damaged replica to hand
# over its leadership.
STALL_SECONDS = 10.0

_RETRY = frozenset(
    {ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.FENCED_LEADER_EPOCH, ErrorCode.UNKNOWN_LEADER_EPOCH}
)


class Chunk(NamedTuple):
    """Fetched batches of one partition.

    `start` is the fetch offset, so the caller skips earlier records in the first batch.
    """

    tp: PartitionKey
    start: int
    batches: list[RecordBatch]
    high_watermark: int
    aborted: Set[int]  # base offsets of batches of aborted transactions; none under read_uncommitted


class Gap(NamedTuple):
    """A range of deleted records: the consumer `wanted` an offset below the log start offset that it `found`."""

    tp: PartitionKey
    wanted: int
    found: int


class _UnprocessedResponse:
    """Counts a Fetch response's unprocessed chunks. After the last chunk, `room` is released to allow another Fetch."""

    __slots__ = ("chunks", "room")

    def __init__(self, room: asyncio.Semaphore) -> None:
        self.room = room
        self.chunks = 0


class Consumer:
    """Reads partitions from the given offsets until the caller stops iterating.

    `on_stall` is called with a message, once per offset, if tiered records do not arrive or a transaction stays open.
    `on_unreadable` is called with the partition, the offset and the damage if the leader withholds damaged batches there.
    It is called with None for the damage if the leader keeps failing to read its own log for another reason. Reading
    continues unless the callback raises.
    """

    def __init__(
        self,
        cluster: Cluster,
        positions: Mapping[PartitionKey, int],
        *,
        isolation: int = READ_UNCOMMITTED,
        on_stall: Callable[[str], None] | None = None,
        on_unreadable: Callable[[PartitionKey, int, Withheld | None], None] | None = None,
    ) -> None:
        self.positions = dict(positions)  # the next offset to yield in each partition
        self._cluster = cluster
        self._isolation = isolation
        self._asked = dict(positions)  # the next offset to fetch in each partition
        self._on_stall = on_stall
        self._on_unreadable = on_unreadable
        # The time since which each partition has returned no records although it has some. It is set to infinity once
        # the stall has been reported.
        self._empty_since: dict[PartitionKey, float] = {}
        self._ready: asyncio.Queue[tuple[Chunk | Gap | Exception, _UnprocessedResponse | None]] = (
            asyncio.Queue()
        )

    async def read(self) -> AsyncGenerator[Chunk | Gap, None]:
        """Yield batches and gaps, each of one partition, until an error is raised or the generator is closed."""
        running = asyncio.create_task(self._fetch_all(), name="fetching")
        try:
            while True:
                item, unprocessed = await self._ready.get()
                if isinstance(item, Exception):
                    raise item
                if isinstance(item, Chunk):
                    self.positions[item.tp] = item.batches[-1].next_offset
                yield item
                if unprocessed is not None:
                    unprocessed.chunks -= 1
                    if not unprocessed.chunks:
                        unprocessed.room.release()
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)

    async def _fetch_all(self) -> None:
        """Fetch from all leaders. After a retriable error, look up the leaders again and continue."""
        pause = 0.0
        try:
            while True:
                by_leader = await self._cluster.retry(self._partitions_by_leader)
                tasks = [
                    asyncio.create_task(self._fetch_from(node, tps), name=f"fetching from {node}")
                    for node, tps in by_leader.items()
                ]
                done = await until_one_ends(tasks)
                pause = min(max(2 * pause, 0.05), PAUSE_SECONDS_MAX)
                try:
                    for task in done:
                        task.result()
                except KafkaError as error:
                    if error.code not in _RETRY and not error.code.retriable:
                        raise
                except (Disconnected, Unreachable):
                    pass  # the broker may be restarting; `Cluster.retry` above raises if it stays unreachable
                self._cluster.forget()
                await asyncio.sleep(pause)
        except (KafkaError, ClientError) as error:
            self._ready.put_nowait((error, None))

    async def _partitions_by_leader(self) -> dict[int, list[PartitionKey]]:
        found = await self._cluster.by_leader(self._asked)
        await all_of(
            self._cluster.broker(node, patient=True) for node in found
        )  # check that each is reachable
        return found

    async def _fetch_from(self, node: int, tps: list[PartitionKey]) -> None:
        room = asyncio.Semaphore(RESPONSES_MAX)
        connection = await self._cluster.broker(node, patient=True)
        turn = 0
        while True:
            await room.acquire()
            turn += 1
            at = turn % len(tps)
            # Rotate the partitions, because the broker fills a response in request order and could starve the last
            # partitions.
            positions = {tp: FetchPosition(self._asked[tp]) for tp in tps[at:] + tps[:at]}
            request = fetch_request(
                positions,
                RESPONSE_BYTES,
                partition_bytes=PARTITION_BYTES,
                wait_ms=WAIT_MS,
                isolation=self._isolation,
            )
            parts = (await fetch(connection, request)).values()
            taken = _UnprocessedResponse(room)
            # A partition without records counts as stalled only if the entire response is empty, because other
            # partitions may have filled the response.
            is_empty = not any(part.records for part in parts)
            stalled = [part for part in parts if self._is_overdue(part) and (is_empty or part.error_code)]
            await in_portions(lambda part: self._report_stall(connection, part), stalled)
            gaps = {part.tp: EARLIEST for part in parts if part.outcome is Outcome.OUT_OF_RANGE}
            starts = await offsets_at(self._cluster, gaps) if gaps else {}
            # Handle storage errors last, so that a lost tiered object does not block the other partitions' records.
            for part in sorted(parts, key=lambda each: each.error_code == ErrorCode.KAFKA_STORAGE_ERROR):
                if part.outcome is Outcome.OUT_OF_RANGE:
                    self._skip_gap(part.tp, starts[part.tp].offset)
                elif part.outcome is Outcome.RECORDS:
                    self._queue_batches(part, taken)
                elif part.outcome is Outcome.ERROR:
                    await self._report_damage(connection, parts)
                    self._queue_batches(part, taken)
            if not taken.chunks:
                room.release()

    def _is_overdue(self, part: FetchResult) -> bool:
        if part.outcome is Outcome.EMPTY or part.error_code == ErrorCode.KAFKA_STORAGE_ERROR:
            now = time.monotonic()
            return now - self._empty_since.setdefault(part.tp, now) >= STALL_SECONDS
        if part.outcome is not Outcome.THROTTLED:
            self._empty_since.pop(part.tp, None)
        return False

    async def _report_stall(self, leader: Connection, part: FetchResult) -> None:
        tp = part.tp
        self._empty_since[tp], offset = inf, self._asked[tp]
        if self._on_stall is not None and not part.error_code and await self._is_held(tp, offset):
            listing = self._cluster.commands.line("transaction list")
            self._on_stall(
                f"waiting for offset {offset} of {name_of(tp)}: an open transaction holds it back. Run `{listing}`"
            )
        elif self._on_stall is not None and await may_be_remote(leader, tp, offset):
            why = (
                "its object in the bucket is missing or damaged. Run `kbroker backup verify URL`"
                if part.error_code
                else "the bucket is slow or does not respond. See the leader's log"
            )
            self._on_stall(f"waiting for offset {offset} of {name_of(tp)}: {why}")
        elif part.error_code and self._on_unreadable is not None:
            self._on_unreadable(tp, offset, None)

    async def _report_damage(self, leader: Connection, parts: Iterable[FetchResult]) -> None:
        for part in parts:
            if part.error_code == ErrorCode.KAFKA_STORAGE_ERROR and self._on_unreadable is not None:
                offset = self._asked[part.tp]
                if (damage := await damage_at(leader, part.tp, offset)) is not None:
                    self._on_unreadable(part.tp, offset, damage)

    async def _is_held(self, tp: PartitionKey, offset: int) -> bool:
        if self._isolation != READ_COMMITTED:
            return False
        stable = await offsets_at(self._cluster, {tp: LATEST}, isolation=READ_COMMITTED)
        return stable[tp].offset <= offset

    def _skip_gap(self, tp: PartitionKey, first: int) -> None:
        """After OFFSET_OUT_OF_RANGE, skip to the log start offset `first`.

        Raises ClientError if the offset is beyond the log's end.
        """
        wanted = self._asked[tp]
        if wanted >= first:
            raise ClientError(f"{name_of(tp)} has not reached offset {wanted} yet")
        self._asked[tp] = self.positions[tp] = first
        self._ready.put_nowait((Gap(tp, wanted, first), None))

    def _queue_batches(self, part: FetchResult, unprocessed: _UnprocessedResponse) -> None:
        """Queue the fetched batches of one partition for `read`, or raise the partition's error."""
        tp, start = part.tp, self._asked[part.tp]
        batches, aborted = part.split()
        batches = [batch for batch in batches if batch.next_offset > start]
        if not batches:
            return
        self._asked[tp] = batches[-1].next_offset
        unprocessed.chunks += 1
        self._ready.put_nowait((Chunk(tp, start, batches, part.high_watermark, aborted), unprocessed))


def unreadable_text(tp: PartitionKey, offset: int) -> str:
    """Return the message for a Fetch of a local offset that fails with KAFKA_STORAGE_ERROR, but must not be skipped."""
    return (
        f"{name_of(tp)} cannot be read at offset {offset}, because the leader has a storage error that may be "
        "temporary. Try again, or run `kbroker cluster status`. See docs/bad-disk.md"
    )


def name_of(tp: PartitionKey) -> str:
    """Return a partition's name in Kafka's form, such as "orders-0"."""
    return f"{tp[0]}-{tp[1]}"
