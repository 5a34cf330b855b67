"""`Copying` sends a topic's batches from a restore point to the leaders of the target topic.

Each partition resumes at its log end offset. For a tiered topic, the tiered records (archives) are sent first, followed
by the newer records from the backup of the local log. A leader rejects batches while it frees disk space, and the copy
retries them indefinitely.

Each partition has at most one request in flight. Batches are read in extents, which are byte ranges of bucket
objects. A low-traffic tiered topic has one small extent per segment. To save round trips, an extent is appended to
its partition's last request if that request has not been sent yet.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from msgspec.structs import replace

from kbroker.bucket.layout import PartitionEntry
from kbroker.bucket.restore import reads
from kbroker.bucket.restore.reads import Fault, Plan
from kbroker.bucket.restore.source import Source
from kbroker.bucket.restore.topic_archives import ArchiveReads
from kbroker.cli.restore.wish import notice
from kbroker.client.cluster import Cluster
from kbroker.client.producing.topic_writer import TopicWriter
from kbroker.client.tasks import all_of
from kbroker.cluster.archive import Archive
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.own import LostOffsets, RestoreRecordsResponse

# Limits on the requests that are queued or in flight. Reading from the bucket pauses when either limit is reached.
SENDING_BYTES_MAX = 32 << 20
SENDING_REQUESTS_MAX = 64
# Extents are combined into one request up to this size. A larger extent is sent separately, which avoids a memory copy.
JOINED_BYTES_MAX = 1 << 20


@dataclass(slots=True)
class _Request:
    """A RestoreRecords request with consecutive batches of one partition, and the task that sends the request."""

    views: list[memoryview]
    lost: list[LostOffsets]
    size_bytes: int
    is_sent: bool = False
    task: asyncio.Task[None] = field(init=False)

    def take_records(self) -> memoryview | None:
        """Return the batches to send, and mark the request as sent so that no more batches are added to it."""
        views, self.views, self.is_sent = self.views, [], True
        return memoryview(b"".join(views)) if len(views) > 1 else next(iter(views), None)


class Copying:
    """Copies the records of one topic. Call `plan`, `copy` and `finish`, in that order.

    `on_faults` is called with the offset ranges that are unreadable in the backup, before any log skips over them.
    It may raise an exception to stop the copy.
    """

    def __init__(
        self,
        cluster: Cluster,
        source: Source,
        target: TopicWriter,
        entries: list[PartitionEntry],
        on_faults: Callable[[list[Fault]], None],
        archives: Mapping[int, Archive] | None = None,
    ) -> None:
        self.archives = ArchiveReads(source, archives or {})
        self._is_waiting = False  # whether the user has been told that a leader is freeing disk space
        self._cluster = cluster
        self._source = source
        self._target = target
        self._entries = entries
        self._on_faults = on_faults
        self._responses: dict[int, RestoreRecordsResponse] = {}  # the latest response for each partition
        self._sending: deque[_Request] = deque()
        self._last: dict[int, _Request] = {}  # the most recently queued request for each partition
        self._on_progress: Callable[[int], None] = lambda size: None

    @property
    def open_producer_ids(self) -> set[int]:
        """The producers that have an open transaction in some partition."""
        return {each for response in self._responses.values() for each in response.open_producer_ids}

    async def plan(self, expired_before_ms: int = 0) -> Plan:
        """Query each leader's log end offset, and return the bucket reads for the untiered records that are still missing.

        The reads of tiered records are prepared in `self.archives`, which also counts the bytes that are older than
        `expired_before_ms`.
        """
        await self._ask_all(lambda entry: {})
        wanted = [(entry, self._responses[entry.partition].end_offset) for entry in self._entries]
        faults = await self.archives.survey(wanted, expired_before_ms)
        wanted = [
            (replace(entry, start=max(entry.start, self.archives.end_of(entry.partition))), offset)
            for entry, offset in wanted
        ]
        plan = await self._source.call(partial(reads.plan, wanted=wanted, indexes={}, exact=True))
        return Plan(plan.reads, faults + plan.faults)

    async def copy(self, plan: Plan, on_progress: Callable[[int], None]) -> None:
        """Send all remaining batches. `on_progress` is called with the size in bytes of each acknowledged request."""
        self._on_progress = on_progress
        try:
            await self._send_faults(plan)
            while archived := await self.archives.next_plan():
                await self._send_faults(archived)
                await self._send_reads(archived)
            await self._send_reads(plan)
            while self._sending:
                await self._until_oldest_ends()
        finally:
            for request in self._sending:
                request.task.cancel()
            await asyncio.gather(*(each.task for each in self._sending), return_exceptions=True)

    async def finish(
        self, committed_in: Callable[[PartitionEntry], Collection[int]]
    ) -> list[RestoreRecordsResponse]:
        """Tell each leader that the copy is complete, and return the final response for each partition.

        `committed_in` returns the producer ids whose open transactions must be committed in a partition. The leader
        aborts all other open transactions.
        """
        await self._ask_all(
            lambda entry: {"is_last": True, "committed_producer_ids": list(committed_in(entry))}
        )
        return [self._responses[entry.partition] for entry in self._entries]

    async def _send_faults(self, plan: Plan) -> None:
        self._on_faults(plan.faults)
        for fault in plan.faults:
            await self._send_soon(self._entries[fault.loss.partition], [], [fault], 0)

    async def _send_reads(self, plan: Plan) -> None:
        async with aclosing(self._source.fetched(plan.reads)) as fetched:
            async for read, views, faults in fetched:
                self._on_faults(faults)
                for (entry, extent), view in zip(read.parts, views, strict=True):
                    own = [each for each in faults if each.loss.partition == entry.partition]
                    batches = self.archives.settled(extent, view)
                    await self._send_soon(self._entries[entry.partition], [batches], own, extent.size)

    async def _ask_all(self, fields_of: Callable[[PartitionEntry], dict[str, Any]]) -> None:
        for at in range(0, len(self._entries), SENDING_REQUESTS_MAX):
            await all_of(
                self._ask(entry, **fields_of(entry))
                for entry in self._entries[at : at + SENDING_REQUESTS_MAX]
            )

    async def _send_soon(
        self, entry: PartitionEntry, views: list[memoryview], faults: list[Fault], size: int
    ) -> None:
        sending = self._sending
        while sending and (
            len(sending) >= SENDING_REQUESTS_MAX
            or sum(each.size_bytes for each in sending) + size > SENDING_BYTES_MAX
        ):
            await self._until_oldest_ends()
        lost = [LostOffsets(base=each.loss.base, end=each.loss.end) for each in faults]
        before = self._last.get(entry.partition)
        if before and not before.is_sent and not lost and before.size_bytes + size <= JOINED_BYTES_MAX:
            before.views += views
            before.size_bytes += size
            return
        request = self._last[entry.partition] = _Request(views, lost, size)
        request.task = asyncio.create_task(self._send_after(before, entry, request))
        sending.append(request)

    async def _until_oldest_ends(self) -> None:
        await self._sending[0].task
        self._sending.popleft()

    async def _send_after(self, before: _Request | None, entry: PartitionEntry, request: _Request) -> None:
        if before is not None:
            await before.task
        records = request.take_records()
        while True:
            try:
                # `_ask` retries only for a limited time. This loop keeps retrying for as long as the leader is
                # short of disk space.
                await self._ask(entry, records=records, lost=request.lost)
                break
            except KafkaError as error:
                if error.code is not ErrorCode.THROTTLING_QUOTA_EXCEEDED:
                    raise
                if not self._is_waiting:
                    notice(f"waiting: {error.message}")
                self._is_waiting = True
        self._is_waiting = False
        self._on_progress(request.size_bytes)

    async def _ask(self, entry: PartitionEntry, **fields: Any) -> None:
        before = self._responses.get(entry.partition)
        response = self._responses[entry.partition] = await self._target.send(
            self._cluster,
            entry.partition,
            start_offset=entry.start,
            end_offset=entry.end,
            reached_offset=0 if before is None else before.end_offset,
            **fields,
        )
        if before is not None and response.gaps:
            _keep_aborted(before, response)


def _keep_aborted(before: RestoreRecordsResponse, response: RestoreRecordsResponse) -> None:
    """Merge the aborted offset range of each gap from the leader's previous response, `before`, into `response`.

    A gap is an offset range that is missing from the backup. A leader no longer reports the aborted offsets once it
    has offloaded them to tiered storage.
    """
    known = {gap.base: gap for gap in before.gaps if gap.aborted_end}
    for gap in response.gaps:
        if old := known.get(gap.base):
            gap.aborted_base = min(each.aborted_base for each in (old, gap) if each.aborted_end)
            gap.aborted_end = max(old.aborted_end, gap.aborted_end)
