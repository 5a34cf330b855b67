"""The offset checkpoints of a log directory: recovery points, log start offsets, high watermarks, compacted offsets.

Recovery trusts that all batches, indexes and epochs below a recovery point are durable. So a recovery point is raised
only after they were synced, and is durably lowered before the log is truncated below it.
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
from kbroker.storage.checkpoints.expected_files import ExpectedFiles
from kbroker.storage.health import DirectoryHealth

logger = logs.get_logger("storage")

RECOVERY_FILE = "recovery-point-offset-checkpoint"
STARTS_FILE = "log-start-offset-checkpoint"
WATERMARKS_FILE = "replication-offset-checkpoint"
COMPACTED_FILE = "cleaner-offset-checkpoint"


class OffsetCheckpoints:
    """The four offset checkpoints of a directory, in memory and on the disk."""

    __slots__ = (
        "_checksums",
        "_files",
        "_fsync",
        "_lowering",
        "_recovery",
        "_starts",
        "_watermarks",
        "compacted",
        "expected",
    )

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
        # Whether the files are written with checksums. A cluster enables them, because a corrupted offset could spread
        # to other replicas.
        self._checksums = checksums
        self._fsync = fsync
        self._recovery = file(RECOVERY_FILE)
        # The recovery points that were lowered in memory, but may still be higher in the file.
        self._lowering: dict[TopicPartition, int] = {}
        self._starts = file(STARTS_FILE, frees_space=True)
        # The saved high watermarks are only hints. Each is capped at its log end offset when it is used.
        self._watermarks = file(WATERMARKS_FILE)
        # The files in the order in which they must be written. `save` explains why the start offsets come first.
        self._files = (self._starts, self._recovery, self._watermarks)
        self.compacted = CompactedOffsets(file(COMPACTED_FILE), clock=clock, health=health)
        self.expected = ExpectedFiles(folder, disk)

    @property
    def idle(self) -> bool:
        """Whether no checkpoint file is being written, ignoring `cleaner-offset-checkpoint`, which a shutdown skips."""
        return all(file.idle for file in self._files)

    @property
    def recovery(self) -> Mapping[TopicPartition, int]:
        """The recovery points in memory. The file may have a higher one until a `lower_in_background` has succeeded."""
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
        """The last saved high watermarks of the partitions that have several replicas."""
        return self._watermarks.offsets

    @property
    def had_checksums(self) -> bool:
        """Whether the checkpoint files had checksums at startup.

        Checksums are written only after the logs' `compacted-gaps` files are complete, so recovery can then trust
        those.
        """
        return any(file.had_checksum for file in self._files)

    def read(self) -> None:
        """Read the files. If the recovery points cannot be used, recovery checks each log from its beginning.

        Raises ValueError if the log start offsets of a single broker are damaged, because deleted records would
        reappear. A broker in a cluster ignores that damage, because each replica learns its start offset from its
        leader. Also raises ValueError if the file is missing although `rely_on_starts` was called.
        """
        self.expected.read()
        if self.expected.is_missing(STARTS_FILE):
            raise ValueError(f"{self._starts.path} is missing")
        for file in self._files:
            try:
                file.read()
            except ValueError as error:
                if file is self._starts and not self._checksums:
                    raise
                logger.warning("checkpoint not used", file=file.name, why=str(error))
        if not self._checksums and any(self.starts.values()):
            self.rely_on_starts()  # releases before 0.26 did not record this

    def named(self) -> set[TopicPartition]:
        """Return the partitions that have had records, according to their recovery points and start offsets."""
        return {
            tp for offsets in (self.recovery, self.starts) for tp, offset in offsets.items() if offset > 0
        }

    def reached(self, tp: TopicPartition) -> int:
        """Return the partition's highest checkpointed offset. Its log is known to have reached that offset."""
        return max(file.offsets.get(tp, 0) for file in self._files)

    # -- recovery points and watermarks

    def raise_point(self, tp: TopicPartition, point: int) -> None:
        """Set a recovery point after everything below it was synced. `save` writes it."""
        self._recovery.offsets[tp] = point

    def set_watermarks(self, watermarks: Mapping[TopicPartition, int]) -> None:
        """Replace the high watermarks. `save` writes them."""
        self._watermarks.replace(watermarks)

    def save(self, done: Done) -> None:
        """Write the recovery points and high watermarks in a thread. Call `done` once the recovery points are durable."""
        self._watermarks.write_in_background(_nothing_waits)
        # Write the start offsets first. A new recovery point with an old start offset would make recovery report
        # missing segments.
        if self._starts.behind:
            self._starts.write_in_background(partial(self._save_points, done))
        else:
            self._recovery.write_in_background(done)

    def _save_points(self, done: Done, error: BaseException | None) -> None:
        if error is None:
            self._recovery.write_in_background(done)
        else:
            done(error)

    def lower(self, tp: TopicPartition, offset: int) -> None:
        """Durably lower the recovery point to at most `offset`, before the log is truncated there."""
        before = self.recovery.get(tp, 0)
        if tp in self.recovery and (before > offset or tp in self._lowering):
            self._recovery.offsets[tp] = min(before, offset)
            try:
                self._recovery.write_now()
            except OSError:
                # Restore the old recovery point, so that a retry writes the file again.
                self._recovery.offsets[tp] = before
                raise
            self._lowering.clear()

    def lower_in_background(self, tp: TopicPartition, offset: int, done: Done) -> None:
        """Lower a recovery point as `lower` does; call `done` once it is on the disk. Many logs share one write."""
        if tp not in self.recovery:
            return done(None)
        # Write even if the point in memory is already low enough, because an earlier write may be unfinished or may
        # have failed.
        point = self._recovery.offsets[tp] = self._lowering[tp] = min(self.recovery[tp], offset)
        self._recovery.write_in_background(partial(self._lowered, tp, point, done))

    def _lowered(self, tp: TopicPartition, point: int, done: Done, error: BaseException | None) -> None:
        if error is None and self._lowering.get(tp) == point:
            del self._lowering[tp]
        done(error)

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

    def rely_on_starts(self) -> None:
        """Record that the saved start offsets hide records of a log that has no other replica to learn them from."""
        # Without fsync, a power cut could lose the file, and keep the record of it.
        if self._fsync:
            self.expected.add(STARTS_FILE)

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
        """Durably remove the entries of an earlier, deleted partition named `tp`, so that a new log cannot inherit them."""
        if any(tp in file.deleted for file in self._files):
            self.write_without_deleted()
        self.compacted.prepare_new(tp)

    def write_without_deleted(self) -> None:
        """Durably rewrite the files that may still list deleted partitions.

        Otherwise the next startup would find such a partition without a folder, and report it as lost.
        """
        for file in self._files:
            if file.deleted:
                file.write_now()

    # -- shutdown

    def write_all(self, ends: Mapping[TopicPartition, int]) -> None:
        """Write the files at a clean shutdown. The logs must already be saved and synced up to their `ends`."""
        self._recovery.offsets.update(ends)
        for file in self._files:
            file.write_now()

    def release(self) -> None:
        """Stop writing the files, because another broker may own them from now on."""
        for file in self._files:
            file.release()
        self.compacted.release()


def _nothing_waits(error: BaseException | None) -> None:
    """Ignore a write's result. `CheckpointFile` has already reported any error to the directory's health."""
