"""One offset checkpoint of a log directory, such as `recovery-point-offset-checkpoint`, and how its file is replaced.

Two rules hold. No older content takes the place of newer content: a thread writes and syncs a file beside it, the loop
renames that, unless `write_now` was called meanwhile. And it is known which deleted partitions the file may still name,
so that these can be taken out before a new partition gets such a name.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial

from kbroker.model import TopicPartition
from kbroker.seams import Disk, NotOpened, Threads
from kbroker.storage.checkpoints import (
    TEMPORARY,
    encode_offsets,
    prepare_file,
    put_in_place,
    read_checked_offsets,
)
from kbroker.storage.health import DirectoryHealth

Done = Callable[[BaseException | None], None]


class DeletedPartitions:
    """Deleted partitions that a file may still name."""

    __slots__ = ("_any", "_deletions", "_number")

    def __init__(self) -> None:
        self._number = 0  # of the newest deletion
        self._deletions: dict[TopicPartition, int] = {}  # partition -> number of its deletion
        self._any = False  # the file could not be read: it may name any partition

    def __contains__(self, tp: TopicPartition) -> bool:
        return self._any or tp in self._deletions

    def __bool__(self) -> bool:
        return self._any or bool(self._deletions)

    def add(self, tp: TopicPartition) -> None:
        """Take note that a partition was deleted which the file names."""
        self._number += 1
        self._deletions[tp] = self._number

    def add_any(self) -> None:
        """Take note that nobody knows which partitions the file names."""
        self._any = True

    def begin(self) -> int:
        """Return a mark for content that is made now, and names none of them."""
        return self._number

    def written(self, mark: int) -> None:
        """Take note that the content with this mark, or newer one, is on the disk."""
        self._any = False
        self._deletions = {tp: number for tp, number in self._deletions.items() if number > mark}


class CheckpointFile:
    """The offsets of a checkpoint by partition, and the file that holds them."""

    __slots__ = (
        "_checksum",
        "_disk",
        "_failed",
        "_folder",
        "_fsync",
        "_health",
        "_outdated",
        "_path",
        "_released",
        "_threads",
        "_waiters",
        "_writing",
        "deleted",
        "had_checksum",
        "name",
        "offsets",
    )

    def __init__(
        self,
        folder: str,
        name: str,
        *,
        disk: Disk,
        threads: Threads,
        health: DirectoryHealth,
        fsync: bool,
        checksum: bool = False,
    ) -> None:
        self.name = name
        self.offsets: dict[TopicPartition, int] = {}
        self.deleted = DeletedPartitions()
        self._folder = folder
        self._path = f"{folder}/{name}"
        self._disk = disk
        self._threads = threads
        self._health = health
        self._fsync = fsync
        self._checksum = checksum
        self.had_checksum = False  # when it was read
        self._writing = False  # in the background
        self._failed = False  # the last write has failed
        self._outdated = (
            False  # `write_now` was called since the content that is written in the background was made
        )
        self._waiters: list[Done] = []  # for the next write in the background
        self._released = False  # another broker may write the file now

    @property
    def idle(self) -> bool:
        """Whether nothing is written in the background."""
        return not self._writing

    @property
    def behind(self) -> bool:
        """Whether a write is in progress, or the last one has failed."""
        return self._writing or self._failed

    def read(self) -> None:
        """Read the file; there are no offsets when it is missing. Raises ValueError when it is damaged, OSError."""
        self.offsets = {}
        try:
            self.offsets, self.had_checksum = read_checked_offsets(self._disk, self._path)
        except (OSError, ValueError):
            self.deleted.add_any()
            raise

    def replace(self, offsets: Mapping[TopicPartition, int]) -> None:
        """Replace all offsets, in memory. Partitions that are not in them count as deleted."""
        for tp in self.offsets.keys() - offsets.keys():
            self.deleted.add(tp)
        self.offsets = dict(offsets)

    def remove(self, tp: TopicPartition) -> bool:
        """Remove a deleted partition, in memory. Returns whether it was there."""
        if self.offsets.pop(tp, None) is None:
            return False
        self.deleted.add(tp)
        return True

    def write_now(self) -> None:
        """Replace the file. Durable when this returns; raises OSError."""
        # even if this fails: the rename may have been done
        self._outdated = self._failed = True
        mark = self.deleted.begin()
        # a thread may be writing the other name
        fresh = self._write_beside(self._content(), ".new")
        self._disk.rename(fresh, self._path)
        if self._fsync:
            self._disk.sync_dir(self._folder)
        self._failed = False
        self.deleted.written(mark)

    def write_in_background(self, done: Done) -> None:
        """Replace the file in a thread, with the offsets of now or newer ones; then call `done`."""
        self._waiters.append(done)
        if not self._writing:
            self._prepare()

    def release(self) -> None:
        """Leave the file as it is, as a crash would: a write in the background ends without a call of its `done`."""
        self._released = True

    def _content(self) -> bytes:
        return encode_offsets(self.offsets, checksum=self._checksum)

    def _prepare(self) -> None:
        """Have a thread write the content of now beside the file."""
        if self._released:
            return
        self._writing, self._outdated = True, False
        waiters, self._waiters = self._waiters, []
        mark = self.deleted.begin()
        work = partial(self._write_beside, self._content(), TEMPORARY)
        self._threads.run(work, partial(self._prepared, waiters, mark))

    def _write_beside(self, content: bytes, suffix: str) -> str:
        """Write a temporary file, with the reserve if need be: nothing is deleted before the checkpoints say so."""
        write = partial(prepare_file, self._disk, self._path, content, fsync=self._fsync, suffix=suffix)
        return self._health.reserve.spend(write)

    def _prepared(self, waiters: list[Done], mark: int, _: str | None, error: BaseException | None) -> None:
        if self._released:
            return
        if error is None and self._outdated:
            self._waiters = waiters + self._waiters
            self._prepare()
            return
        if error is None:
            try:
                put_in_place(self._disk, self._path)
            except OSError as failed:
                error = failed
        if error is not None:
            self._health.not_written(self.name, error)
            self._end(waiters, mark, error)
        elif self._fsync:
            sync = partial(self._disk.sync_dir, self._folder)
            self._threads.run(sync, partial(self._synced, waiters, mark))
        else:
            self._end(waiters, mark, None)

    def _synced(self, waiters: list[Done], mark: int, _: None, error: BaseException | None) -> None:
        if self._released:
            return
        if isinstance(error, NotOpened):
            self._health.not_written(self.name, error)
        elif error is not None:
            self._health.fsync_failed(error)
        self._end(waiters, mark, error)

    def _end(self, waiters: list[Done], mark: int, error: BaseException | None) -> None:
        self._writing, self._failed = False, error is not None
        if error is None:
            self.deleted.written(mark)
        for done in waiters:
            done(error)
        if self._waiters and not self._writing:
            self._prepare()
