"""The offset checkpoints of a log directory: recovery points, log start offsets, high watermarks, compacted offsets.

Everything below a recovery point (batches, indexes, epochs) is on the disk for good, and recovery trusts it. So it rises
only after all of that was synced, and is lowered, durably, before a log is cut below it.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from kbroker.cooperative import Done, Queue
from kbroker.model import TopicPartition
from kbroker.observe import logs
from kbroker.seams import Clock, Disk, Threads
from kbroker.storage.checkpoints.checkpoint_file import CheckpointFile
from kbroker.storage.checkpoints.compacted_offsets import CompactedOffsets
from kbroker.storage.health import DirectoryHealth

logger = logs.get_logger("storage")

RECOVERY_FILE = "recovery-point-offset-checkpoint"
STARTS_FILE = "log-start-offset-checkpoint"
WATERMARKS_FILE = "replication-offset-checkpoint"
COMPACTED_FILE = "cleaner-offset-checkpoint"


class OffsetCheckpoints:
    """The four offset checkpoints of a directory, in memory and on the disk."""

    __slots__ = ("_checksums", "_files", "_fsync", "_recovery", "_starts", "_watermarks", "compacted")

    def __init__(
        self,
        folder: str,
        *,
        disk: Disk,
        clock: Clock,
        threads: Threads,
        queue: Queue,
        health: DirectoryHealth,
        fsync: bool,
        checksums: bool = False,
    ) -> None:
        file = partial(
            CheckpointFile,
            folder,
            disk=disk,
            threads=threads,
            queue=queue,
            health=health,
            fsync=fsync,
            checksum=checksums,
        )
        self._checksums = checksums  # in a cluster, where a wrong offset could reach other replicas
        self._fsync = fsync
        self._recovery = file(RECOVERY_FILE)
        self._starts = file(STARTS_FILE, frees_space=True)
        self._watermarks = file(WATERMARKS_FILE)  # hints: min(this, log end)
        self._files = (self._starts, self._recovery, self._watermarks)  # the order of writes: see `save`
        self.compacted = CompactedOffsets(file(COMPACTED_FILE), clock=clock, health=health)

    @property
    def idle(self) -> bool:
        """Whether none of them is being written, but for the compacted offsets, which a stop does not write."""
        return all(file.idle for file in self._files)

    @property
    def recovery(self) -> Mapping[TopicPartition, int]:
        """The recovery points. The checkpoint file never has higher ones."""
        return self._recovery.offsets

    @property
    def recovery_behind(self) -> bool:
        """Whether the recovery points are being written, or their last write has failed."""
        return self._recovery.behind

    @property
    def starts(self) -> Mapping[TopicPartition, int]:
        """The log start offsets."""
        return self._starts.offsets

    @property
    def watermarks(self) -> Mapping[TopicPartition, int]:
        """High watermarks that partitions with several replicas had reached."""
        return self._watermarks.offsets

    @property
    def had_checksums(self) -> bool:
        """Whether the files had checksums at the start. Their writer has then listed the gaps of its compactions too."""
        return any(file.had_checksum for file in self._files)

    def read(self) -> None:
        """Read the files. Without recovery points, logs are checked from their beginning.

        Raises ValueError when a single broker's log starts are damaged: deleted records would come back. A replica
        learns them from its leader.
        """
        for file in self._files:
            try:
                file.read()
            except ValueError as error:
                if file is self._starts and not self._checksums:
                    raise
                logger.warning("checkpoint not used", file=file.name, why=str(error))

    def named(self) -> set[TopicPartition]:
        """Return the partitions that have had records, as far as the files tell."""
        return {
            tp for offsets in (self.recovery, self.starts) for tp, offset in offsets.items() if offset > 0
        }

    def reached(self, tp: TopicPartition) -> int:
        """Return an offset below which all offsets were once given to records."""
        return max(file.offsets.get(tp, 0) for file in self._files)

    # -- recovery points and watermarks

    def raise_point(self, tp: TopicPartition, point: int) -> None:
        """Set a recovery point after everything below it was synced. `save` writes it."""
        self._recovery.offsets[tp] = point

    def set_watermarks(self, watermarks: Mapping[TopicPartition, int]) -> None:
        """Replace the high watermarks. `save` writes them."""
        self._watermarks.replace(watermarks)

    def save(self, done: Done) -> None:
        """Write recovery points and watermarks in a thread; `done` when the recovery points are on the disk."""
        self._watermarks.write_in_background(_nothing_waits)
        if self._starts.behind:  # a new recovery point beside an old log start says that segments are missing
            self._starts.write_in_background(partial(self._save_points, done))
        else:
            self._recovery.write_in_background(done)

    def _save_points(self, done: Done, error: BaseException | None) -> None:
        if error is None:
            self._recovery.write_in_background(done)
        else:
            done(error)

    def lower(self, tp: TopicPartition, offset: int) -> None:
        """Let the recovery point be at most `offset`, to which the log is about to be cut. Durable when this returns."""
        before = self.recovery.get(tp, 0)
        if before > offset:
            self._recovery.offsets[tp] = offset
            try:
                self._recovery.write_now()
            except OSError:
                self._recovery.offsets[tp] = before  # so that the next try writes it too
                raise

    def lower_in_background(self, tp: TopicPartition, offset: int, done: Done) -> None:
        """Lower a recovery point as `lower` does; call `done` once it is on the disk. Many logs share one write."""
        if tp not in self.recovery:
            return done(None)
        # written even if it is low enough in memory: the write of an earlier call may not have ended, or have failed
        self._recovery.offsets[tp] = min(self.recovery[tp], offset)
        self._recovery.write_in_background(done)

    # -- log start offsets

    def move_start(self, tp: TopicPartition, start: int, done: Done) -> None:
        """Save the log's start offset; call `done` once it is on the disk."""
        self._starts.offsets[tp] = start
        if self._fsync:
            self._starts.write_in_background(done)
            return
        try:
            self._starts.write_now()
        except OSError as error:
            done(error)
            return
        done(None)

    def correct_start(self, tp: TopicPartition, start: int) -> None:
        """Replace a wrong start offset. Durable when this returns."""
        self._starts.offsets[tp] = start
        self._starts.write_now()

    # -- deleted partitions

    def remove(self, tp: TopicPartition) -> None:
        """Remove a deleted partition, in memory."""
        for file in self._files:
            file.remove(tp)
        self.compacted.remove(tp)

    def prepare_new(self, tp: TopicPartition) -> None:
        """Remove a deleted partition from all files before a new log gets its name. Durable when this returns."""
        if any(tp in file.deleted for file in self._files):
            self.write_without_deleted()
        self.compacted.prepare_new(tp)

    def write_without_deleted(self) -> None:
        """Write the files that may name deleted partitions. Durable when this returns.

        At a start, a partition that is named and has no folder counts as lost.
        """
        for file in self._files:
            if file.deleted:
                file.write_now()

    # -- a stop

    def write_all(self, ends: Mapping[TopicPartition, int]) -> None:
        """Write the files at a clean stop. All logs are saved and synced up to their `ends`."""
        self._recovery.offsets.update(ends)
        for file in self._files:
            file.write_now()

    def release(self) -> None:
        """Leave the files as they are: another broker may write them now."""
        for file in self._files:
            file.release()
        self.compacted.release()


def _nothing_waits(error: BaseException | None) -> None:
    """End a write that nobody waits for; the file has told the directory's health of an error."""
