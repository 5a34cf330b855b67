"""One offset checkpoint of a log directory, such as `recovery-point-offset-checkpoint`, and how its file is replaced.

Invariants
----------
- Older content never replaces newer content. A thread writes and syncs a temporary file, and the loop renames it only
  if `write_now` has not been called meanwhile.
- `deleted` tracks the deleted partitions that the file may still list, so that they can be removed from the file before
  a new partition gets the same name.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from kbroker.cooperative import Done, Job, Queue, Steps, in_thread
from kbroker.model import TopicPartition
from kbroker.seams import Disk, NotOpened, Threads
from kbroker.storage.files.failures import FULL
from kbroker.storage.files.text_files import (
    TEMPORARY,
    encode_offsets,
    prepare_file,
    put_in_place,
    read_checked_offsets,
)
from kbroker.storage.health import DirectoryHealth
from kbroker.storage.job_failures import JobKind


class DeletedPartitions:
    """The deleted partitions that a checkpoint file on disk may still list."""

    __slots__ = ("_any", "_deletions", "_number")

    def __init__(self) -> None:
        self._number = 0  # the sequence number of the latest deletion
        self._deletions: dict[TopicPartition, int] = {}  # the sequence number of each deletion
        self._any = False  # true if the file could not be read, so that it may list any partition

    def __contains__(self, tp: TopicPartition) -> bool:
        return self._any or tp in self._deletions

    def __bool__(self) -> bool:
        return self._any or bool(self._deletions)

    def add(self, tp: TopicPartition) -> None:
        """Record the deletion of a partition that the file may list."""
        self._number += 1
        self._deletions[tp] = self._number

    def add_any(self) -> None:
        """Assume that the file may list any deleted partition, until it is rewritten."""
        self._any = True

    def begin(self) -> int:
        """Return the sequence number of the latest deletion, for a write of the file that is about to begin.

        Pass the number to `written` once that write is durable.
        """
        return self._number

    def written(self, mark: int) -> None:
        """Forget the deletions up to `mark`, because a file without those partitions is now durable."""
        self._any = False
        self._deletions = {tp: number for tp, number in self._deletions.items() if number > mark}


class CheckpointFile:
    """One checkpoint file, and its offsets by partition in memory."""

    __slots__ = (
        "_checksum",
        "_disk",
        "_failed",
        "_folder",
        "_frees_space",
        "_fsync",
        "_health",
        "_outdated",
        "_queue",
        "_released",
        "_threads",
        "_waiters",
        "_writing",
        "deleted",
        "had_checksum",
        "name",
        "offsets",
        "path",
    )

    def __init__(
        self,
        folder: str,
        name: str,
        *,
        disk: Disk,
        threads: Threads,
        queue: Queue,
        health: DirectoryHealth,
        fsync: bool,
        checksum: bool = False,
        # True if segments cannot be deleted until this file is written. On a full disk, it may then use a preallocated
        # spare file.
        frees_space: bool = False,
    ) -> None:
        self.name = name
        self.offsets: dict[TopicPartition, int] = {}
        self.deleted = DeletedPartitions()
        self._folder = folder
        self.path = f"{folder}/{name}"
        self._disk = disk
        self._threads = threads
        self._queue = queue
        self._health = health
        self._fsync = fsync
        self._checksum = checksum
        self._frees_space = frees_space
        self.had_checksum = False  # whether the file had a checksum when it was read
        self._writing: Job[None] | None = None  # the background write in progress
        self._failed = False  # the last write has failed

        # Whether `write_now` was called during the background write, whose content is then outdated.
        self._outdated = False
        self._waiters: list[Done] = []  # callbacks that wait for the next background write
        self._released = False  # set by `release`, after which another broker may own the file

    @property
    def idle(self) -> bool:
        """Whether no background write is in progress."""
        return self._writing is None

    @property
    def behind(self) -> bool:
        """Whether the file may be outdated, because a write is in progress or the last one has failed."""
        return self._writing is not None or self._failed

    def read(self) -> None:
        """Read the file. A missing file has no offsets. Raises ValueError if it is damaged, or OSError."""
        self.offsets = {}
        try:
            self.offsets, self.had_checksum = read_checked_offsets(self._disk, self.path)
        except (OSError, ValueError):
            self.deleted.add_any()
            raise

    def replace(self, offsets: Mapping[TopicPartition, int]) -> None:
        """Replace all offsets in memory. Partitions that are missing from `offsets` count as deleted."""
        for tp in self.offsets.keys() - offsets.keys():
            self.deleted.add(tp)
        self.offsets = dict(offsets)

    def remove(self, tp: TopicPartition) -> bool:
        """Remove a deleted partition from the offsets in memory, and return whether it was listed."""
        if self.offsets.pop(tp, None) is None:
            return False
        self.deleted.add(tp)
        return True

    def write_now(self) -> None:
        """Replace the file durably, in the calling thread. May raise OSError."""
        # Mark the file as failed and any background write as outdated before writing, because the rename below may take
        # effect even if this call raises.
        self._outdated = self._failed = True
        mark = self.deleted.begin()
        # Use a different suffix than background writes, because a thread may be writing its own temporary file.
        fresh = self._write_beside(self._content(), ".new")
        self._disk.rename(fresh, self.path)
        if self._fsync:
            self._disk.sync_dir(self._folder)
        self._failed = False
        self._health.job_failures.clear(JobKind.CHECKPOINT, self.name)
        self.deleted.written(mark)

    def write_in_background(self, done: Done) -> None:
        """Replace the file in a thread with the current offsets or newer ones, and then call `done`."""
        self._waiters.append(done)
        self._write_next()

    def release(self) -> None:
        """Stop background writes as a crash would. A write in progress is cancelled without calling its `done`."""
        self._released = True
        if self._writing is not None:
            self._writing.cancel()

    def _content(self) -> bytes:
        return encode_offsets(self.offsets, checksum=self._checksum)

    def _write_beside(self, content: bytes, suffix: str) -> str:
        """Write a temporary file, and return its path.

        On a full disk, the write uses the reserved disk space, because no data can be deleted until the checkpoints are
        written.
        """
        write = partial(prepare_file, self._disk, self.path, content, fsync=self._fsync, suffix=suffix)
        reserve, path = self._health.reserve, self.path + suffix
        try:
            return reserve.spend(write)
        except OSError as error:
            is_needed = self._frees_space or self.deleted
            if not (error.errno in FULL and is_needed and reserve.write_into_spare(path, content)):
                raise
        return path

    def _write_next(self) -> None:
        if self._waiters and self._writing is None and not self._released:
            served: list[Done] = []
            self._writing = Job(self._write(served), self._queue, partial(self._written, served))
            self._writing.start()

    def _write(self, served: list[Done]) -> Steps[None]:
        """Replace the file, and move the waiting callbacks that this write satisfies from `_waiters` to `served`."""
        try:
            while True:
                served += self._waiters
                self._waiters, self._outdated = [], False
                mark = self.deleted.begin()
                yield in_thread(self._threads, self._write_beside, self._content(), TEMPORARY)
                if not self._outdated:
                    break
            put_in_place(self._disk, self.path)
        except Exception as error:
            self._health.not_written(self.name, error)
            raise
        try:
            if self._fsync:
                yield in_thread(self._threads, self._disk.sync_dir, self._folder)
        except NotOpened as error:
            self._health.not_written(self.name, error)
            raise
        except Exception as error:
            self._health.fsync_failed(error)
            raise
        self.deleted.written(mark)

    def _written(self, served: list[Done], error: BaseException | None) -> None:
        self._writing, self._failed = None, error is not None
        self._health.job_failures.note_outcome(JobKind.CHECKPOINT, error, self.name)
        for done in served:
            done(error)
        self._write_next()
