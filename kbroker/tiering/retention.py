"""`TierRetention`: the two retentions of one tiered partition, at its leader.

`local.retention.*` deletes local segments, but only below the committed end of the archive (rule T1), and once the
`evidence` shows that the bucket still has them (rule T31). A timestamp in the future counts as the time of the write, since
no record is lost. A disk above its share offloads here too, and only a loss holds it.

A last segment that has expired is rolled, so that the next backup seals it. Each seal costs requests, so that segment's age
counts from its last write, whatever its timestamps, and only a periodic check rolls it: a seal must not cause the next.

`retention.*` deletes records for good, sealed or not, and needs no evidence. Its new start is committed first, and the
local log follows (rule T6). The sweep deletes the objects later. The manifest is read only if the archive's first blocks
have expired or are not known, and not at all if the complete archive has expired (rule T19).
"""

from __future__ import annotations

from functools import lru_cache
from itertools import dropwhile

from msgspec.structs import replace

from kbroker.bucket.archive.manifest import Block
from kbroker.bucket.store import LOSSES, BucketError
from kbroker.cluster.archive import Archive, Trim
from kbroker.config import TopicConfig
from kbroker.config.tiering import AS_TOTAL
from kbroker.cooperative import Steps, as_long_as, in_thread, wait
from kbroker.errors import KafkaError
from kbroker.observe import logs
from kbroker.replication import record_deletion
from kbroker.replication.partition import Partition
from kbroker.storage.retention import expired_to
from kbroker.tiering import expiry
from kbroker.tiering.context import TieringContext
from kbroker.tiering.expiry import Cutoff

logger = logs.get_logger("tiering")

# One check covers segments of about this size, so that a large backlog leaves the disk step by step.
CHECKED_BYTES = 1 << 30
# So many blocks are remembered once an archive has begun to expire. Each check would otherwise cost two requests.
KNOWN_BLOCKS_MAX = 16


class TierRetention:
    """Remembers the archive's first blocks between two checks."""

    __slots__ = (
        "_context",
        "_first_blocks",
        "_has_failed",
        "_has_offload_failed",
        "_is_expiring",
        "_is_making_room",
        "_is_offloading",
        "_partition",
        "_revision",
        "_room_end",
    )

    def __init__(self, context: TieringContext, partition: Partition) -> None:
        self._context = context
        self._partition = partition
        self._first_blocks: list[Block] = []  # consecutive; some may be trimmed by now
        self._revision = 0  # of the archive that had them
        self._is_expiring = self._is_offloading = self._is_making_room = False
        self._room_end = 0  # the local start that disks have asked for, until its check begins
        self._has_failed = self._has_offload_failed = False  # the last time, which is logged

    def apply(self, archive: Archive, now_ms: int, *, urgent: bool) -> None:
        """Delete the local segments that have expired for good, and begin to expire and to offload others."""
        partition, log = self._partition, self._partition.log
        if not self._is_expiring:
            self._start(self._expire(archive, now_ms))
        if (start := min(archive.start, partition.high_watermark)) > log.start:
            # The log reports a failure, and the archive has the start.
            log.delete_before(start, lambda error: None)
        log.retain(
            now_ms, partition.deletion_limits().offloading.offset, urgent=urgent, config=self._total_limits()
        )
        if not self._is_offloading:
            self._start(self._offload(urgent=urgent))

    def roll_if_expired(self, now_ms: int) -> None:
        """Close the last segment if local retention would delete it once it is sealed."""
        partition, log, limits = self._partition, self._partition.log, self._local_limits()
        if partition.config.remote_log_copy_disable or log.health.refusing or log.start == log.end:
            return
        written_ms = log.segments[-1].written_ms() if log.segments else None
        if written_ms is None or now_ms - written_ms <= limits.retention_ms:
            limits = _limits(-1, limits.retention_bytes)
        if expired_to(log, now_ms, partition.high_watermark, limits, by_write=True) == log.end:
            log.roll()

    def make_room(self, start: int) -> None:
        """Begin to offload below `start` for a disk above its share."""
        self._room_end = max(self._room_end, start)
        self._start(self._make_room())

    def _start(self, steps: Steps[None]) -> None:
        partition, epoch = self._partition, self._partition.leader_epoch
        self._context.queue.add(
            as_long_as(lambda: partition.is_leader and partition.leader_epoch == epoch, steps)
        )

    # -- offloading

    def _make_room(self) -> Steps[None]:
        partition, log = self._partition, self._partition.log
        if self._is_making_room:
            return
        self._is_making_room = True
        try:
            while True:
                end, self._room_end = min(self._room_end, partition.deletion_limits().offloading.offset), 0
                if end <= log.start or partition.tier is None:
                    return
                yield from self._context.evidence.check_for_loss(partition.tier.archive, log.start, end)
                if (end := min(end, partition.deletion_limits().offloading.offset)) > log.start:
                    # the log reports errors
                    record_deletion.delete_local(partition, end, lambda start, error: None, 0)
                    self._has_offload_failed = False
        except LOSSES as error:
            self._log_kept(error)
        finally:
            self._is_making_room, self._room_end = False, 0

    def _offload(self, *, urgent: bool) -> Steps[None]:
        self._is_offloading = True
        try:
            while (yield from self._offload_due(urgent=urgent)):  # a seal may have come during the check
                self._partition.log_moved()
                self._partition.call_watchers()
                self._has_offload_failed = False
        except (BucketError, KafkaError, OSError) as error:
            self._log_kept(error)
        finally:
            self._is_offloading = False

    def _log_kept(self, error: Exception) -> None:
        if not self._has_offload_failed:
            logger.warning(
                "sealed records stay on the disk", partition=str(self._partition.tp), why=str(error)
            )
        self._has_offload_failed = True

    def _offload_due(self, *, urgent: bool) -> Steps[bool]:
        """Offload the segments that are due, if the bucket passes its check. Return whether the log start has moved."""
        partition, log, context = self._partition, self._partition.log, self._context
        limit, local = partition.deletion_limits().offloading.offset, self._local_limits()
        end = expired_to(log, context.clock.wall_ms(), limit, local, urgent=urgent, by_write=True)
        if end <= log.start or partition.tier is None:
            return False
        end = min(end, self._step_end())
        if not (yield from context.evidence.check(partition.tier.archive, log.start, end)):
            return False
        start, limit = log.start, partition.deletion_limits(checked_end=end).checked.offset
        log.retain(context.clock.wall_ms(), limit, urgent=urgent, config=self._local_limits(), by_write=True)
        return log.start > start

    def _step_end(self) -> int:
        """Return the end of the segments that one check covers at most."""
        log, size = self._partition.log, 0
        for segment in log.segments:
            if size >= CHECKED_BYTES and segment.base > log.start:
                return segment.base
            size += segment.size
        return log.end

    def _local_limits(self) -> TopicConfig:
        config = self._partition.config
        age_ms, size_bytes = config.local_retention_ms, config.local_retention_bytes
        return _limits(
            config.retention_ms if age_ms == AS_TOTAL else age_ms,
            config.retention_bytes if size_bytes == AS_TOTAL else size_bytes,
        )

    # -- total retention

    def _expire(self, archive: Archive, now_ms: int) -> Steps[None]:
        self._is_expiring = True
        try:
            start, position = yield from self._new_start(archive, now_ms)
            if archive.trimmed(start, position) != archive:
                trim = Trim(*archive.key, self._partition.leader_epoch, start, position)
                yield wait(self._context.trims.add, trim)
            self._has_failed = False
        except (BucketError, KafkaError, OSError) as error:
            if not self._has_failed:
                logger.warning("retention failed", partition=str(self._partition.tp), error=str(error))
            self._has_failed = True
        finally:
            self._is_expiring = False

    def _new_start(self, archive: Archive, now_ms: int) -> Steps[tuple[int, int]]:
        """Return the first offset that stays, and the position of its block."""
        partition, log = self._partition, self._partition.log
        config = self._total_limits()
        unsealed = sum(each.size for each in log.segments if each.base >= archive.end)
        cutoff = expiry.cutoff_of(config, archive, now_ms=now_ms, unsealed_bytes=unsealed)
        first = yield from self._first_kept(archive, cutoff)
        if config is not self._total_limits():  # a user has changed them while the bucket was slow
            self._first_blocks = []
            return archive.start, 0
        if first is not None:
            position = first.end_position - first.size
            return (first.base if position > archive.start_position else archive.start), position
        expired = expired_to(log, now_ms, partition.deletion_limits().retention.offset, config)
        return max(archive.end, expired if expired > log.start else 0), 0

    def _total_limits(self) -> TopicConfig:
        config = self._partition.config
        deletes = "delete" in config.cleanup_policy and not config.kbroker_retention_suspended
        if deletes and self._partition.is_writable:
            return _limits(config.retention_ms, config.retention_bytes)
        return _limits(-1, -1)

    def _first_kept(self, archive: Archive, cutoff: Cutoff) -> Steps[Block | None]:
        if archive.manifest is None or cutoff.covers(archive):
            return None
        known = self._first_blocks if archive.revision == self._revision else []
        for block in dropwhile(lambda each: not _is_first(each, archive), known):
            if not cutoff.covers(block):
                return block
        read = self._context.store.read_manifest
        found: list[Block] = yield in_thread(
            self._context.threads, expiry.first_kept, archive.manifest, archive.start, cutoff, read
        )
        count = 1 if found and _is_first(found[0], archive) else KNOWN_BLOCKS_MAX
        self._first_blocks = [replace(each, aborted=()) for each in found[:count]]
        self._revision = archive.revision
        return self._first_blocks[0] if found else None


def _is_first(block: Block, archive: Archive) -> bool:
    return block.end > archive.start and block.end_position - block.size == archive.start_position


@lru_cache(maxsize=1024)
def _limits(retention_ms: int, retention_bytes: int) -> TopicConfig:
    return TopicConfig(retention_ms=retention_ms, retention_bytes=retention_bytes)
