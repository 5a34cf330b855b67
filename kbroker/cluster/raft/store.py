"""`Store`: keeps a `Journal` in its file. One write is under way at a time, in a thread; changes meanwhile form the next.

A write that lacks space or a descriptor is tried again, and the broker is silent in Raft until it succeeds. Any other
failure, and every failed fsync, stops the store for good.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import NamedTuple

from kbroker.cluster.journal import RAFT_JOURNAL, is_local_file
from kbroker.cluster.raft import format
from kbroker.cluster.raft.journal import Journal
from kbroker.observe import logs
from kbroker.seams import Clock, Disk, NotOpened, Threads
from kbroker.storage.failures import FULL, cure_of, passes

logger = logs.get_logger("cluster")

RETRY_SECONDS = 0.5
# A file of this size is removed when the disk is full. That makes room for some thousand small commands, among them
# those that delete a topic or shorten its retention. It is written again once the disk has RESERVE_FREE_BYTES.
RESERVE_BYTES = 256 << 10
RESERVE_FREE_BYTES = 4 << 20
# Time for which the duration of the last write counts as the speed of the disk.
SPEED_KNOWN_SECONDS = 10.0


class _Job(NamedTuple):
    """One write: a new file, a frame to append, or both, where the frame serves if there is no room for the file."""

    version: int
    content: bytes | None
    frame: bytes | None


class _NoRoom(OSError):
    """A write lacked space or a descriptor. Nothing that was synced is in doubt."""


class Store:
    """The file of a `Journal`. The constructor reads it, and raises StartError if it is damaged."""

    def __init__(
        self,
        folder: str,
        *,
        disk: Disk,
        threads: Threads,
        clock: Clock,
        on_synced: Callable[[], None],
        on_failure: Callable[[str, BaseException], None],
    ) -> None:
        self.path = f"{folder}/{RAFT_JOURNAL}"
        self.size = 0  # bytes of the file that are synced
        self.appended_bytes = 0  # since the last snapshot
        self.synced_version = 0  # of the journal
        self._folder = folder
        self._reserve = f"{folder}/raft.reserve"
        self._disk = disk
        self._threads = threads
        self._clock = clock
        self._on_synced = on_synced
        self._on_failure = on_failure
        self._busy = False
        self._closed = False
        self._lacks_room = False
        self._last_write = (0.0, 0.0)  # when it began and ended
        self.journal = Journal(self._read())
        self._snapshot_index = self.journal.snapshot.index  # the last that was handed to a write

    @property
    def write_seconds(self) -> float:
        """The duration of the last write, if that is recent."""
        began, ended = self._last_write
        return ended - began if self._clock.monotonic() - ended < SPEED_KNOWN_SECONDS else 0.0

    def write(self) -> None:
        """Begin to write the journal's changes, unless a write is under way."""
        journal = self.journal
        compacted = journal.snapshot.index != self._snapshot_index
        if self._busy or not (compacted or journal.version > self.synced_version):
            return
        self._busy = True
        self._snapshot_index = journal.snapshot.index
        reset = journal.reset_version > self.synced_version
        frame = format.frame(journal.take_write())
        content = format.HEADER + format.frame(journal.head()) if compacted or reset else None
        self.appended_bytes = 0 if content else self.appended_bytes + len(frame)
        self._begin(_Job(journal.version, content, None if reset else frame))

    def compact(self, snapshot: format.Snapshot) -> None:
        """Let the next write begin a new file with this snapshot."""
        self.journal.compact(snapshot)
        self.appended_bytes = 0

    def close(self) -> None:
        """Begin no further write."""
        self._closed = True

    def _read(self) -> format.Stored | None:
        disk = self._disk
        if not disk.exists(self._folder):
            disk.mkdir(self._folder)
        # What is found may have survived in the page cache only; from here on it counts as durable.
        disk.sync_dir(self._folder.rpartition("/")[0] or "/")
        if not disk.exists(self.path):
            return None
        data = disk.read(self.path)
        stored = format.read(data, self.path)
        with closing(disk.open(self.path)) as file:
            if stored.end < len(data):
                logger.warning(
                    "unfinished write cut off the Raft journal", path=self.path, bytes=len(data) - stored.end
                )
                file.truncate(stored.end)
            file.sync()
        disk.sync_dir(self._folder)
        remove_local_log(disk, self._folder)
        self.size = stored.end
        self.appended_bytes = stored.end - len(stored.snapshot.data)
        return stored

    def _begin(self, job: _Job) -> None:
        if not self._closed:
            began = self._clock.monotonic()
            self._threads.run(lambda: self._work(job), lambda _, error: self._ended(job, began, error))

    def _ended(self, job: _Job, began: float, error: BaseException | None) -> None:
        if self._closed:
            return
        now = self._clock.monotonic()
        if error is None:
            self._busy = self._lacks_room = False
            self._last_write = began, now
            self.synced_version = job.version
            self._on_synced()
        elif isinstance(error, _NoRoom | NotOpened) and passes(error):
            if not self._lacks_room:
                logger.error(
                    "Raft journal not written; trying again",
                    path=self.path,
                    why=error.strerror,
                    cure=cure_of(error),
                )
            self._lacks_room = True
            self._clock.call_at(now + RETRY_SECONDS, lambda: self._begin(job))
        else:
            self._on_failure(f"the cluster log was not written: {error}", error)

    # In a thread -----------------------------------------------------------------------------------------------

    def _work(self, job: _Job) -> None:
        if self._closed:
            return
        try:
            self._write(job)
        except _NoRoom as error:
            if error.errno not in FULL or not self._disk.exists(self._reserve):
                raise
            self._disk.remove(self._reserve)
            self._write(job)
        else:
            with suppress(OSError):  # tried again after the next write
                self._keep_reserve()

    def _keep_reserve(self) -> None:
        disk, path = self._disk, self._reserve
        missing = RESERVE_BYTES - (disk.size(path) if disk.exists(path) else 0)
        if missing > 0 and disk.free_bytes(self._folder) >= RESERVE_FREE_BYTES:
            with closing(disk.open(path, create=True)) as file:
                file.append([bytes(missing)])
                file.sync()

    def _write(self, job: _Job) -> None:
        if job.content is not None:
            try:
                self._replace(job.content)
                return
            except _NoRoom as error:
                if job.frame is None:
                    raise
                logger.warning("cluster log not compacted; it goes on in the old journal", why=str(error))
                self._disk.sync_dir(self._folder)  # an earlier attempt may have ended after its rename
        assert job.frame is not None
        self._append(job.frame)

    def _append(self, frame: bytes) -> None:
        with closing(self._disk.open(self.path)) as file:
            if file.size < self.size:
                raise OSError(errno.EIO, "it was cut short or replaced", self.path)
            with _needing_room():
                if file.size > self.size:  # the rest of an attempt that failed
                    file.truncate(self.size)
                file.append([frame])
            file.sync()
        self.size += len(frame)

    def _replace(self, content: bytes) -> None:
        write_whole(self._disk, self.path, content)
        self.size = len(content)
        self._disk.sync_dir(self._folder)
        with suppress(OSError):  # the next start removes them
            remove_local_log(self._disk, self._folder)


def write_whole(disk: Disk, path: str, content: bytes) -> None:
    """Write and sync a file under another name, and rename it. The caller syncs the folder."""
    new = f"{path}.new"
    try:
        with _needing_room():
            if disk.exists(new):
                disk.remove(new)
            with closing(disk.open(new, create=True)) as file:
                file.append([content])
                file.sync()
            disk.rename(new, path)
    except _NoRoom:
        with suppress(OSError):
            disk.remove(new)
        raise


def remove_local_log(disk: Disk, folder: str) -> None:
    """Remove the files of the time when the broker ran alone. The Raft journal beside them holds their state."""
    names = [name for name in disk.list(folder) if is_local_file(name)]
    for name in names:
        disk.remove(f"{folder}/{name}")
    if names:
        disk.sync_dir(folder)


@contextmanager
def _needing_room() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if passes(error):
            raise _NoRoom(error.errno, error.strerror, error.filename) from error
        raise
