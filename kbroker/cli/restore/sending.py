"""`Sending` sends a topic's batches to the leaders of the target topic, with a bounded amount of memory.

Each partition resumes at its log end offset, and has at most one request in flight. A leader rejects batches while it
frees disk space, and they are retried indefinitely.

A source may supply small pieces, such as one for each segment of a low-traffic tiered topic. To save round trips, a piece
is appended to its partition's last request if that request has not been sent yet.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

from kbroker.cli.restore.goal import notice
from kbroker.client.cluster import Cluster
from kbroker.client.producing.topic_writer import TopicWriter
from kbroker.client.tasks import in_portions
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.own import LostOffsets, RestoreRecordsResponse

# Limits on the requests that are queued or in flight. Reading from the source pauses when either limit is reached.
SENDING_BYTES_MAX = 32 << 20
SENDING_REQUESTS_MAX = 64
# Pieces are combined into one request up to this size. A larger piece is sent separately, which avoids a memory copy.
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


class Sending:
    """Sends the records of one topic. Call `log_ends`, then `send_soon` inside `running`, and then `finish`.

    `bounds` has the start and end offset of each partition in the source.
    """

    def __init__(self, cluster: Cluster, target: TopicWriter, bounds: Sequence[tuple[int, int]]) -> None:
        self.responses: dict[int, RestoreRecordsResponse] = {}  # the latest response for each partition
        self._cluster = cluster
        self._target = target
        self._bounds = bounds
        self._is_waiting = False  # whether the user has been told that a leader is freeing disk space
        self._sending: deque[_Request] = deque()
        self._last: dict[int, _Request] = {}  # the most recently queued request for each partition
        self._on_progress: Callable[[int], None] = lambda size: None

    async def log_ends(self) -> list[int]:
        """Return the log end offset of each partition of the target."""
        return [each.end_offset for each in await self._ask_all(lambda partition: {})]

    @asynccontextmanager
    async def running(self, on_progress: Callable[[int], None]) -> AsyncIterator[None]:
        """Wait after the block until all its batches are acknowledged. `on_progress` gets each request's size in bytes."""
        self._on_progress = on_progress
        try:
            yield
            while self._sending:
                await self._until_oldest_ends()
        finally:
            for request in self._sending:
                request.task.cancel()
            await asyncio.gather(*(each.task for each in self._sending), return_exceptions=True)

    async def send_soon(
        self, partition: int, views: list[memoryview], lost: list[LostOffsets], size: int
    ) -> None:
        """Queue a partition's next batches, and the offsets that are lost before or between them. Waits for room."""
        sending = self._sending
        while sending and (
            len(sending) >= SENDING_REQUESTS_MAX
            or sum(each.size_bytes for each in sending) + size > SENDING_BYTES_MAX
        ):
            await self._until_oldest_ends()
        before = self._last.get(partition)
        if before and not before.is_sent and not lost and before.size_bytes + size <= JOINED_BYTES_MAX:
            before.views += views
            before.size_bytes += size
            return
        request = self._last[partition] = _Request(views, lost, size)
        request.task = asyncio.create_task(self._send_after(before, partition, request))
        sending.append(request)

    def retarget(self, target: TopicWriter, bounds: Sequence[tuple[int, int]]) -> None:
        """Use the target's new mark, and new offsets of the source, in all later requests."""
        self._target, self._bounds = target, bounds

    async def finish(self, committed_in: Callable[[int], Collection[int]]) -> list[RestoreRecordsResponse]:
        """Tell each leader that the copy is complete, and return the final response for each partition.

        `committed_in` returns the producer ids whose open transactions must be committed in a partition. The leader
        aborts all other open transactions.
        """
        return await self._ask_all(
            lambda partition: {"is_last": True, "committed_producer_ids": list(committed_in(partition))}
        )

    async def _ask_all(self, fields_of: Callable[[int], dict[str, Any]]) -> list[RestoreRecordsResponse]:
        return await in_portions(
            lambda at: self._ask(at, **fields_of(at)), range(len(self._bounds)), at_once=SENDING_REQUESTS_MAX
        )

    async def _until_oldest_ends(self) -> None:
        oldest = self._sending[0]
        await oldest.task
        if self._sending and self._sending[0] is oldest:  # several callers may have waited for it
            self._sending.popleft()

    async def _send_after(self, before: _Request | None, partition: int, request: _Request) -> None:
        if before is not None:
            await before.task
        records = request.take_records()
        while True:
            try:
                # `_ask` retries only for a limited time. This loop keeps retrying for as long as the leader is
                # short of disk space.
                await self._ask(partition, records=records, lost=request.lost)
                break
            except KafkaError as error:
                if error.code is not ErrorCode.THROTTLING_QUOTA_EXCEEDED:
                    raise
                if not self._is_waiting:
                    notice(f"waiting: {error.message}")
                self._is_waiting = True
        self._is_waiting = False
        self._on_progress(request.size_bytes)

    async def _ask(self, partition: int, **fields: Any) -> RestoreRecordsResponse:
        before, (start, end) = self.responses.get(partition), self._bounds[partition]
        response = self.responses[partition] = await self._target.send(
            self._cluster,
            partition,
            start_offset=start,
            end_offset=end,
            reached_offset=0 if before is None else before.end_offset,
            **fields,
        )
        if before is not None and response.gaps:
            _keep_aborted(before, response)
        return response


def _keep_aborted(before: RestoreRecordsResponse, response: RestoreRecordsResponse) -> None:
    """Merge the aborted offset range of each gap from the leader's previous response, `before`, into `response`.

    A gap is an offset range that is missing from the source. A leader no longer reports the aborted offsets once it
    has offloaded them to tiered storage.
    """
    known = {gap.base: gap for gap in before.gaps if gap.aborted_end}
    for gap in response.gaps:
        if old := known.get(gap.base):
            gap.aborted_base = min(each.aborted_base for each in (old, gap) if each.aborted_end)
            gap.aborted_end = max(old.aborted_end, gap.aborted_end)
