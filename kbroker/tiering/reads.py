"""`ArchiveReads`: serves the records below the local start offsets of one broker's partitions (rules T12 to T16).

A read never waits. It returns batches from one cached block, or starts a load and raises `NotLoaded`. A client that
is over its quota gets only the blocks whose load was already charged to it. It cannot load any other block, or keep
one in the cache.

Read-ahead does not track clients. A request for the block after one that was just read counts as sequential, and each
such request prefetches more blocks. So a seek costs one bucket request, and nothing is prefetched for a reader that
pauses.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from operator import attrgetter

from msgspec.structs import replace

from kbroker.bucket.archive.manifest import BLOCK_BYTES_MAX, Block, Manifest
from kbroker.bucket.archive.store import ArchiveStore
from kbroker.cluster.archive import Archive, ObjectRef
from kbroker.config import Settings
from kbroker.cooperative import JobSemaphore, Queue, Resume
from kbroker.errors import NotLoaded
from kbroker.replication.partition import Partition
from kbroker.replication.throttle import Throttle
from kbroker.replication.tier import LoadMeter, ReadCounters
from kbroker.seams import Clock, Threads
from kbroker.storage.segments.region import Region
from kbroker.tiering.blocks import BlockFile, GapFile, LoadedBlock, load_block
from kbroker.tiering.cache import HOLD_SECONDS, THREADS, LoadCache, Source
from kbroker.tiering.finder import MANIFEST_EXPANSION, BlockFinder, Leadership, memory_bytes

# The memory budget for blocks that are loading, cached or being sent. Loads beyond it wait.
BLOCKS_BYTES_MAX = 32 << 20
# The memory budget for decoded manifests and indexes. A larger manifest is loaded only while no other is in use.
MANIFESTS_BYTES_MAX = 6 << 20
AHEAD_BLOCKS_MAX = 10
# The number of recently read blocks that are remembered to detect sequential reads. If a reader's last block is
# forgotten, its read-ahead starts again from zero.
RECENT_BLOCKS_MAX = 512


def key_of(block: Block) -> Block:
    """Return a block's cache key, which omits its aborted transactions because they would be slow to hash."""
    return replace(block, aborted=()) if block.aborted else block


def gap_until(partition: Partition, end: int, max_bytes: int, *, at_least_one: bool) -> Region | None:
    """Return a batch without records that moves a reader to offset `end`, or to the local start if that is lower."""
    file = GapFile(min(end, partition.log.start))
    return file.region(partition.log, 0, file.size) if at_least_one or file.size <= max_bytes else None


class ArchiveReads:
    """Reads archived records through one broker's block and manifest caches, with read-ahead."""

    def __init__(
        self, store: ArchiveStore, *, settings: Settings, clock: Clock, threads: Threads, queue: Queue
    ) -> None:
        self.counters = ReadCounters()
        self.blocks: LoadCache[Block, LoadedBlock] = LoadCache(
            Source(partial(load_block, store), attrgetter("size"), LoadedBlock.memory_bytes),
            BLOCKS_BYTES_MAX,
            counters=self.counters,
            clock=clock,
            threads=threads.pool("archive-blocks", THREADS),
            queue=queue,
            throttle=Throttle(lambda: settings.remote_log_manager_fetch_max_bytes_per_second),
        )
        self.manifests: LoadCache[ObjectRef, Manifest] = LoadCache(
            Source(store.read_manifest, attrgetter("size"), memory_bytes, MANIFEST_EXPANSION),
            MANIFESTS_BYTES_MAX,
            counters=self.counters,
            clock=clock,
            threads=threads.pool("archive-manifests", THREADS),
            queue=queue,
        )
        # Limits concurrent searches by timestamp, because each one keeps a manifest and a block in memory.
        self.searching = JobSemaphore(THREADS, queue)
        self._finder = BlockFinder(self.manifests, clock=clock, queue=queue)
        self._clock = clock
        # The recently read blocks, by partition and end position. Each has the time of its last read, and the number
        # of blocks that were prefetched after it.
        self._recent: dict[tuple[Leadership, int], tuple[float, int]] = {}

    def read(
        self,
        partition: Partition,
        archive: Archive,
        offset: int,
        wake: Resume,
        meter: LoadMeter,
        *,
        up_to: int,
        max_bytes: int,
        at_least_one: bool,
        aborts_max: int,
        optional: bool,
    ) -> Region | None:
        """Return batches from the archive block at `offset`, or an empty batch that skips a gap.

        If the block is not cached, raises NotLoaded, and calls `wake` after a load that it has started. An `optional`
        read starts a load only if the cache has spare room. Returns None if no batch fits the limits.
        """
        of = *archive.key, partition.leader_epoch, archive.revision
        block = self._find(of, archive, offset, wake, meter, optional=optional)
        if isinstance(block, int):
            return gap_until(partition, block, max_bytes, at_least_one=at_least_one)
        key = key_of(block)
        if meter.wait_seconds() > 0.0 and not self.blocks.prepaid(key, meter):
            raise NotLoaded(is_throttled=True)
        loaded = self.blocks.get(key, wake, optional=optional, meter=meter)
        if loaded is not None or not optional:
            self._read_ahead(of, archive, block, min(partition.log.start, archive.end), wake, meter)
        if loaded is None:
            raise self.blocks.not_loaded(key)
        at = loaded.position_of(offset)
        if at == loaded.size:
            self.blocks.release(key)
            return gap_until(partition, block.end, max_bytes, at_least_one=at_least_one)
        end = min(loaded.end_within(at, max_bytes, at_least_one=at_least_one), loaded.position_of(up_to))
        if end <= at:
            return None
        if 0 < aborts_max <= len(block.aborted):
            end = min(end, loaded.end_after_aborts(at, block.aborted, aborts_max))
        last = loaded.offset_before(end)
        file = BlockFile(self.blocks, key, block.aborted, size=loaded.size, last=last, meter=meter)
        return file.region(partition.log, at, end - at)

    def stop(self) -> None:
        """Start no more loads, and stop notifying readers of those that are running."""
        self.blocks.stop()
        self.manifests.stop()
        self._finder.stop()

    def _find(
        self, of: Leadership, archive: Archive, offset: int, wake: Resume, meter: LoadMeter, *, optional: bool
    ) -> Block | int:
        may_load = not optional or (not self._finder.is_busy and self.blocks.has_spare_room(BLOCK_BYTES_MAX))
        return self._finder.find(of, archive, offset, wake, meter, may_load=may_load)

    def _read_ahead(
        self, of: Leadership, archive: Archive, block: Block, end: int, wake: Resume, meter: LoadMeter
    ) -> None:
        # Stop prefetching if the next block's manifest or index is not loaded yet.
        with suppress(NotLoaded):
            for _ in range(self._blocks_ahead(of, block)):
                if block.end >= end:
                    return
                found = self._find(of, archive, block.end, wake, meter, optional=True)
                if isinstance(found, int) or meter.wait_seconds() > 0.0:
                    return
                block = found
                self.blocks.get(key_of(block), _ignore, optional=True, meter=meter)

    def _blocks_ahead(self, of: Leadership, block: Block) -> int:
        recent, now = self._recent, self._clock.monotonic()
        before = recent.get((of, block.end_position - block.size))
        is_next = before is not None and now < before[0] + HOLD_SECONDS
        count = min(2 * before[1] + 2, AHEAD_BLOCKS_MAX) if before and is_next else 0
        recent.pop((of, block.end_position), None)
        recent[of, block.end_position] = now, count
        if len(recent) > RECENT_BLOCKS_MAX:
            del recent[next(iter(recent))]
        return count


def _ignore(value: object, error: BaseException | None) -> None:
    """Do nothing. This is the load callback for a prefetched block, which no reader is waiting for."""
