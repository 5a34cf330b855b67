"""`TierRetention`: applies local and total retention to one tiered partition, on its leader.

`local.retention.*` deletes local segments, but only below the committed end of the archive (rule T1), and only once
`evidence` has found their records in the bucket (rule T31). If a segment's timestamp is in the future, its write time
is used instead, which is safe because the archive keeps the records. A disk above its usage limit deletes local
segments through the same code.

An expired active segment is rolled, so that the next backup archives it. Archiving costs bucket requests, so the active
segment's age counts from its last write, regardless of its timestamps. Only the periodic retention check rolls it, so
that archiving one segment cannot trigger the roll of the next.

`retention.*` deletes records permanently, whether or not they are archived, and does not check that the bucket has
them. The new start offset is committed to the metadata log first, and the local log follows (rule T6). The bucket's
garbage collection deletes the objects later. The manifest is read only if the archive's first blocks have expired or
are not known, and not at all if the entire archive has expired (rule T19).
"""

from __future__ import annotations

from functools import lru_cache
from itertools import dropwhile

from msgspec.structs import replace

from kbroker.bucket.archive.manifest import Block
from kbroker.bucket.store import BucketError
from kbroker.cluster.archive import Archive, Trim
from kbroker.config import TopicConfig
from kbroker.config.tiering import AS_TOTAL
from kbroker.cooperative import Steps, as_long_as, in_thread, wait
from kbroker.errors import KafkaError
from kbroker.observe import logs
from kbroker.replication import record_deletion
from kbroker.replication.deletion_limits import Held
from kbroker.replication.partition import Partition
from kbroker.storage.expiry import Cause
from kbroker.storage.job_failures import JobKind
from kbroker.storage.retention import expired_to
from kbroker.tiering import expiry
from kbroker.tiering.context import TieringContext
from kbroker.tiering.evidence import OffloadHold
from kbroker.tiering.expiry import Cutoff
from kbroker.tiering.requests import HANGS

logger = logs.get_logger("tiering")

# One check of the bucket covers about this many bytes of segments, so that a large backlog is offloaded in steps.
CHECKED_BYTES = 1 << 30
# The maximum number of an archive's first blocks that are cached once it has begun to expire. Without this cache, each
# retention check would cost two bucket requests.
KNOWN_BLOCKS_MAX = 16
# When local segments cannot be deleted for a disk above its usage limit, the reason is reported for this long. A broker
# that still needs space asks again several times a second, which restarts this time.
ROOM_HOLD_SECONDS = 10.0


class TierRetention:
    """Applies local and total retention to one tiered partition that this broker leads."""

    __slots__ = (
        "_context",
        "_first_blocks",
        "_has_failed",
        "_is_expiring",
        "_is_making_room",
        "_is_retaining",
        "_local_hold",
        "_partition",
        "_revision",
        "_room_end",
        "_room_hold",
    )

    def __init__(self, context: TieringContext, partition: Partition) -> None:
        self._context = context
        self._partition = partition
        # A cache of the archive's first blocks, in order. Some may have been deleted by retention since.
        self._first_blocks: list[Block] = []
        self._revision = 0  # the archive revision from which `_first_blocks` was read
        self._is_expiring = False
        # Whether the last expiry failed, so that repeated failures are logged only once.
        self._has_failed = False
        # Whether an offload for `local.retention.*` is running.
        self._is_retaining = False
        # Whether an offload for a disk above its usage limit is running.
        self._is_making_room = False
        # The highest local start offset that `make_room` has requested.
        self._room_end = 0
        # The reason why the last offload for disk space was blocked, and the time at which that reason expires.
        self._room_hold = "", 0.0
        # The reason why the last offload for `local.retention.*` was blocked, and the leader epoch at that time.
        self._local_hold = "", -1

    @property
    def hold(self) -> str:
        """The reason why archived records may not be deleted from the local disk, or "" if nothing prevents that."""
        limit = self._partition.deletion_limits().offloading
        if limit.held is Held.LOST:
            return f"the controller reports missing objects from offset {limit.offset} on. Run `kbroker backup now`"
        is_offloading = self._is_retaining or self._is_making_room
        return self._last_hold or (HANGS if is_offloading and self._context.evidence.is_hanging else "")

    def apply(self, archive: Archive, now_ms: int, *, urgent: bool) -> None:
        """Delete the local segments that exceed total retention, and start the archive's expiry and local offloading."""
        partition, log = self._partition, self._partition.log
        if not self._is_expiring:
            self._start(self._expire(archive, now_ms))
        if (start := min(archive.start, partition.high_watermark)) > log.start:
            # Ignore a failure to save the log start offset, because the log reports it. The deleted records cannot
            # reappear, because the same start offset is already committed to the metadata log.
            log.delete_before(start, lambda error: None, Cause.TIERED_START)
        log.retain(
            now_ms, partition.deletion_limits().offloading.offset, urgent=urgent, config=self._total_limits()
        )
        self._start(self._offload_expired(urgent=urgent))

    def roll_if_expired(self, now_ms: int) -> None:
        """Roll the active segment if local retention would delete it once it is archived."""
        partition, log, limits = self._partition, self._partition.log, self._local_limits()
        if partition.config.remote_log_copy_disable or log.health.refusing or log.start == log.end:
            return
        written_ms = log.segments[-1].written_ms() if log.segments else None
        if written_ms is None or now_ms - written_ms <= limits.retention_ms:
            limits = _limits(-1, limits.retention_bytes)
        if expired_to(log, now_ms, partition.high_watermark, limits, by_write=True) == log.end:
            log.roll()

    def make_room(self, start: int) -> None:
        """Start deleting the local copies of archived segments below `start`, because a disk is above its usage limit."""
        self._room_end = max(self._room_end, start)
        self._start(self._offload_for_room())

    def _start(self, steps: Steps[None]) -> None:
        partition, epoch = self._partition, self._partition.leader_epoch
        self._context.queue.add(
            as_long_as(lambda: partition.is_leader and partition.leader_epoch == epoch, steps)
        )

    # -- Deleting the local copies of archived segments

    def _offload_expired(self, *, urgent: bool) -> Steps[None]:
        if self._is_retaining:
            return
        self._is_retaining = True
        try:
            yield from self._offload(for_room=False, urgent=urgent)
        finally:
            self._is_retaining = False

    def _offload_for_room(self) -> Steps[None]:
        if self._is_making_room:
            return
        self._is_making_room = True
        try:
            yield from self._offload(for_room=True)
        finally:
            self._is_making_room, self._room_end = False, 0

    def _offload(self, *, for_room: bool, urgent: bool = False) -> Steps[None]:
        """Delete local copies of archived segments until none is due, or a check of the bucket forbids it.

        With `for_room`, the target is the offset from `make_room`, and otherwise that of `local.retention.*`. The two
        run separately, so that a full disk never waits for local retention.
        """
        partition, log, hold = self._partition, self._partition.log, None
        try:
            # Repeat until nothing is due, because the archive may grow during a check.
            while partition.tier is not None:
                start, end = log.start, min(self._due_end(for_room=for_room, urgent=urgent), self._step_end())
                if end <= start:
                    break
                if hold := (
                    yield from self._context.evidence.check(
                        partition.tier.archive, start, end, for_room=for_room
                    )
                ):
                    break
                self._delete_checked(end, for_room=for_room, urgent=urgent)
                if log.start == start:
                    break
        except (KafkaError, OSError) as error:
            hold = OffloadHold(str(error))
        self._note_hold(hold, for_room=for_room)

    def _due_end(self, *, for_room: bool, urgent: bool) -> int:
        limit, now_ms = self._partition.deletion_limits().offloading.offset, self._context.clock.wall_ms()
        if for_room:
            return min(self._room_end, limit)
        return expired_to(
            self._partition.log, now_ms, limit, self._local_limits(), urgent=urgent, by_write=True
        )

    def _delete_checked(self, end: int, *, for_room: bool, urgent: bool) -> None:
        """Delete local segments below `end`, but recheck the limits, which may have changed during the bucket check."""
        partition, log, now_ms = self._partition, self._partition.log, self._context.clock.wall_ms()
        if (end := min(end, partition.deletion_limits().offloading.offset)) <= log.start:
            return
        if for_room:
            # The callback ignores errors, because the log reports them itself.
            record_deletion.delete_local(partition, end, lambda start, error: None, 0, Cause.DISK_USAGE)
        else:
            log.retain(now_ms, end, urgent=urgent, config=self._local_limits(), by_write=True)
            partition.log_moved()
            partition.call_watchers()

    def _note_hold(self, hold: OffloadHold | None, *, for_room: bool) -> None:
        why = "" if hold is None else hold.why
        if hold is not None and not (hold.is_shared or self._last_hold):
            logger.warning("sealed records stay on the disk", partition=str(self._partition.tp), why=why)
        if for_room:
            self._room_hold = why, self._context.clock.monotonic() + ROOM_HOLD_SECONDS
        else:
            self._local_hold = why, self._partition.leader_epoch

    @property
    def _last_hold(self) -> str:
        (room, until), (local, epoch) = self._room_hold, self._local_hold
        if room and self._context.clock.monotonic() < until:
            return room
        return local if epoch == self._partition.leader_epoch else ""

    def _step_end(self) -> int:
        """Return the highest offset that one check of the bucket may cover, about CHECKED_BYTES into the log."""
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

    # -- Deleting records permanently, according to retention.ms and retention.bytes

    def _expire(self, archive: Archive, now_ms: int) -> Steps[None]:
        self._is_expiring = True
        failures, tp = self._partition.log.health.job_failures, self._partition.tp
        try:
            start, position = yield from self._new_start(archive, now_ms)
            if archive.trimmed(start, position) != archive:
                trim = Trim(*archive.key, self._partition.leader_epoch, start, position)
                yield wait(self._context.trims.add, trim)
                config = self._partition.config
                logger.info(
                    "tiered records expired",
                    partition=str(tp),
                    start=start,
                    retention_ms=config.retention_ms,
                    retention_bytes=config.retention_bytes,
                )
            self._has_failed = False
            failures.clear(JobKind.TIERED_RETENTION, tp)
        except Exception as error:
            if self._partition.gone is None:
                failures.add(JobKind.TIERED_RETENTION, tp)
            if not isinstance(error, BucketError | KafkaError | OSError):
                raise
            if not self._has_failed:
                logger.warning("retention failed", partition=str(tp), error=str(error))
            self._has_failed = True
        finally:
            self._is_expiring = False

    def _new_start(self, archive: Archive, now_ms: int) -> Steps[tuple[int, int]]:
        """Return the start offset after total retention, and the byte position of its archive block or 0 if unknown."""
        partition, log = self._partition, self._partition.log
        config = self._total_limits()
        unsealed = sum(each.size for each in log.segments if each.base >= archive.end)
        trusted_ms = now_ms - self._context.expiry_delay.lag_ms(config.retention_ms)
        cutoff = expiry.cutoff_of(config, archive, now_ms=trusted_ms, unsealed_bytes=unsealed)
        first = yield from self._first_kept(archive, cutoff)
        # Delete nothing if the retention configs changed while the manifest was being read.
        if config is not self._total_limits():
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
