"""`Copying`: sends the batches of a topic in a point to the leaders of the target, from where their logs end."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Collection
from contextlib import aclosing
from functools import partial
from typing import Any

from kbroker.bucket.layout import PartitionEntry
from kbroker.bucket.restore import reads
from kbroker.bucket.restore.reads import Fault, Plan
from kbroker.bucket.restore.source import Source
from kbroker.client.cluster import Cluster
from kbroker.client.tasks import all_of
from kbroker.client.topic_writer import TopicWriter
from kbroker.protocol.messages.own import LostOffsets, RestoreRecordsResponse

# Requests that are unanswered, or wait for the one before them in their partition. The bucket is read no faster.
SENDING_BYTES_MAX = 32 << 20
SENDING_REQUESTS_MAX = 64


class Copying:
    """One run. `on_faults` gets what the backup lacks before any log goes beyond that, and may raise."""

    def __init__(
        self,
        cluster: Cluster,
        source: Source,
        target: TopicWriter,
        entries: list[PartitionEntry],
        on_faults: Callable[[list[Fault]], None],
    ) -> None:
        self._cluster = cluster
        self._source = source
        self._target = target
        self._entries = entries
        self._on_faults = on_faults
        self._answers: dict[int, RestoreRecordsResponse] = {}  # the last one of each partition
        self._sending: deque[tuple[int, asyncio.Task[None]]] = deque()  # with the bytes of each
        self._last: dict[int, asyncio.Task[None]] = {}  # by partition
        self._on_progress: Callable[[int], None] = lambda size: None

    @property
    def open_producer_ids(self) -> set[int]:
        """The producers that have an open transaction in some partition."""
        return {each for answer in self._answers.values() for each in answer.open_producer_ids}

    async def plan(self) -> Plan:
        """Ask the leaders how far they are, and return the reads for the rest."""
        await self._ask_all(lambda entry: {})
        wanted = [(entry, self._answers[entry.partition].end_offset) for entry in self._entries]
        return await self._source.call(partial(reads.plan, wanted=wanted, indexes={}, exact=True))

    async def copy(self, plan: Plan, on_progress: Callable[[int], None]) -> None:
        """Send all batches. `on_progress` gets the bytes of each request that is committed."""
        self._on_progress = on_progress
        try:
            self._on_faults(plan.faults)
            for fault in plan.faults:
                await self._send_soon(self._entries[fault.loss.partition], None, [fault], 0)
            async with aclosing(self._source.fetched(plan.reads)) as fetched:
                async for read, views, faults in fetched:
                    self._on_faults(faults)
                    for (entry, extent), view in zip(read.parts, views, strict=True):
                        own = [each for each in faults if each.loss.partition == entry.partition]
                        await self._send_soon(entry, view, own, extent.size)
            while self._sending:
                await self._until_oldest_ends()
        finally:
            for _, task in self._sending:
                task.cancel()
            await asyncio.gather(*(task for _, task in self._sending), return_exceptions=True)

    async def finish(
        self, committed_in: Callable[[PartitionEntry], Collection[int]]
    ) -> list[RestoreRecordsResponse]:
        """End all logs. `committed_in` returns the producers whose open transactions are committed."""
        await self._ask_all(
            lambda entry: {"is_last": True, "committed_producer_ids": list(committed_in(entry))}
        )
        return [self._answers[entry.partition] for entry in self._entries]

    async def _ask_all(self, fields_of: Callable[[PartitionEntry], dict[str, Any]]) -> None:
        for at in range(0, len(self._entries), SENDING_REQUESTS_MAX):
            await all_of(
                self._ask(entry, **fields_of(entry))
                for entry in self._entries[at : at + SENDING_REQUESTS_MAX]
            )

    async def _send_soon(
        self, entry: PartitionEntry, view: memoryview | None, faults: list[Fault], size: int
    ) -> None:
        sending = self._sending
        while sending and (
            len(sending) >= SENDING_REQUESTS_MAX
            or sum(each for each, _ in sending) + size > SENDING_BYTES_MAX
        ):
            await self._until_oldest_ends()
        lost = [LostOffsets(base=each.loss.base, end=each.loss.end) for each in faults]
        before = self._last.get(entry.partition)
        task = self._last[entry.partition] = asyncio.create_task(
            self._send_after(before, entry, view, lost, size)
        )
        sending.append((size, task))

    async def _until_oldest_ends(self) -> None:
        await self._sending[0][1]
        self._sending.popleft()

    async def _send_after(
        self,
        before: asyncio.Task[None] | None,
        entry: PartitionEntry,
        view: memoryview | None,
        lost: list[LostOffsets],
        size: int,
    ) -> None:
        if before is not None:
            await before
        await self._ask(entry, records=view, lost=lost)
        self._on_progress(size)

    async def _ask(self, entry: PartitionEntry, **fields: Any) -> None:
        before = self._answers.get(entry.partition)
        self._answers[entry.partition] = await self._target.send(
            self._cluster,
            entry.partition,
            start_offset=entry.start,
            end_offset=entry.end,
            reached_offset=0 if before is None else before.end_offset,
            **fields,
        )
