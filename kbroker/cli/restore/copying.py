"""`Copying` reads a topic's batches from a restore point, and passes them to `Sending`.

For a tiered topic, the tiered records (archives) are sent first, followed by the newer records from the backup of the
local log. Batches are read in extents, which are byte ranges of bucket objects.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import aclosing
from functools import partial

from msgspec.structs import replace

from kbroker.bucket.layout import Extent, PartitionEntry
from kbroker.bucket.restore import reads
from kbroker.bucket.restore.reads import Fault, Plan
from kbroker.bucket.restore.source import Source
from kbroker.bucket.restore.topic_archives import ArchiveReads
from kbroker.cli.restore.sending import Sending
from kbroker.client.cluster import Cluster
from kbroker.client.producing.topic_writer import TopicWriter
from kbroker.cluster.archive import Archive
from kbroker.protocol.messages.own import LostOffsets, RestoreRecordsResponse

Indexes = dict[str, tuple[Extent, ...]]  # the extents of index objects, by object name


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
        self._sending = Sending(cluster, target, [(entry.start, entry.end) for entry in entries])
        self._source = source
        self._entries = entries
        self._on_faults = on_faults

    @property
    def open_producer_ids(self) -> set[int]:
        """The producers that have an open transaction in some partition."""
        return {each for response in self._sending.responses.values() for each in response.open_producer_ids}

    async def plan(self, expired_before_ms: int = 0, indexes: Indexes | None = None) -> Plan:
        """Query each leader's log end offset, and return the bucket reads for the untiered records that are still missing.

        The reads of tiered records are prepared in `self.archives`, which also counts the bytes that are older than
        `expired_before_ms`. `indexes` has the indexes that are already downloaded.
        """
        wanted = list(zip(self._entries, await self._sending.log_ends(), strict=True))
        return await plan_reads(self._source, self.archives, wanted, expired_before_ms, indexes or {})

    async def copy(self, plan: Plan, on_progress: Callable[[int], None]) -> None:
        """Send all remaining batches. `on_progress` is called with the size in bytes of each acknowledged request."""
        async with self._sending.running(on_progress):
            await self._send_faults(plan)
            while archived := await self.archives.next_plan():
                await self._send_faults(archived)
                await self._send_reads(archived)
            await self._send_reads(plan)

    async def finish(
        self, committed_in: Callable[[PartitionEntry], Collection[int]]
    ) -> list[RestoreRecordsResponse]:
        """Finish the logs as `Sending.finish` does, and return the final response for each partition."""
        return await self._sending.finish(lambda partition: committed_in(self._entries[partition]))

    async def _send_faults(self, plan: Plan) -> None:
        self._on_faults(plan.faults)
        for fault in plan.faults:
            await self._sending.send_soon(fault.loss.partition, [], [_lost(fault)], 0)

    async def _send_reads(self, plan: Plan) -> None:
        async with aclosing(self._source.fetched(plan.reads)) as fetched:
            async for read, views, faults in fetched:
                self._on_faults(faults)
                for (entry, extent), view in zip(read.parts, views, strict=True):
                    lost = [_lost(each) for each in faults if each.loss.partition == entry.partition]
                    batches = self.archives.settled(extent, view)
                    await self._sending.send_soon(entry.partition, [batches], lost, extent.size)


async def plan_reads(
    source: Source,
    archives: ArchiveReads,
    wanted: Sequence[tuple[PartitionEntry, int]],
    expired_before_ms: int,
    indexes: Indexes,
) -> Plan:
    """Prepare `archives`, and return the reads of untiered records, for `wanted` pairs of an entry and a first offset.

    The downloaded indexes are added to `indexes`.
    """
    faults = await archives.survey(wanted, expired_before_ms)
    untiered = [
        (replace(entry, start=max(entry.start, archives.end_of(entry.partition))), offset)
        for entry, offset in wanted
    ]
    plan = await source.call(partial(reads.plan, wanted=untiered, indexes=indexes, exact=True))
    return Plan(plan.reads, faults + plan.faults)


def _lost(fault: Fault) -> LostOffsets:
    return LostOffsets(base=fault.loss.base, end=fault.loss.end)
