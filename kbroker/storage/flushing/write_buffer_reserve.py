"""`WriteBufferReserve`: a file that reserves the disk space needed to write out the write buffers (rule J15).

The records in a buffer may be acknowledged, so writing them must succeed even on a full disk. Until they are written,
nothing can be deleted or truncated, and without space a startup could not replay them.

The file grows with the journal's traffic, so an idle broker does not have one. It does not grow while a slow disk is
saturated, because that would use up the disk time that a follower needs to catch up.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

from kbroker.cooperative import Job, Queue, Steps, in_thread
from kbroker.storage.files.failures import FULL
from kbroker.storage.files.reserve import Reserve

if TYPE_CHECKING:
    from kbroker.seams import Disk, Threads
    from kbroker.storage.health import DirectoryHealth
    from kbroker.storage.pacing.pacer import Pacer

T = TypeVar("T")

WRITE_BUFFER_RESERVE_FILE: Final = "tails.reserve"
# The limit for all write buffers together. Above it, batches are written directly to their segments.
WRITE_BUFFERS_BYTES_MAX: Final = 16 << 20
# The smallest amount of write buffer data for which the reserve file is sized.
WRITE_BUFFERS_BYTES_MIN: Final = 64 << 10
# Write buffers are enabled only under load: once the bytes journalled since the last checkpoint reach the journal's
# size divided by this number. That is 1 MiB by default.
BEGINS_AT_PART: Final = 256
# With less free disk space than this, write buffers are disabled. The reserve file cannot guarantee that they can be
# written, because a file system snapshot or a root process may get the blocks that it releases.
FREE_BYTES_MIN: Final = 64 << 20


class WriteBufferReserve:
    """Manages the file that reserves disk space for writing out the segments' in-memory write buffers.

    The *allowance* is the number of bytes that those buffers may hold, because the file has reserved space for them.
    """

    def __init__(
        self,
        path: str,
        *,
        disk: Disk,
        threads: Threads,
        queue: Queue,
        pacer: Pacer,
        health: DirectoryHealth,
        journal_bytes: int,
    ) -> None:
        self._folder = path
        self._path = f"{path}/{WRITE_BUFFER_RESERVE_FILE}"
        self._disk = disk
        self._threads = threads
        self._queue = queue
        self._pacer = pacer
        self._health = health
        # The file is synced as it grows, because the system would otherwise write all of it in one burst.
        self._reserve = Reserve(disk, self._path)
        self._bytes_max = self._configured_bytes_max = min(WRITE_BUFFERS_BYTES_MAX, journal_bytes)
        self._begins_at = journal_bytes // BEGINS_AT_PART
        self._wanted = 0  # the bytes of write buffers that the file is sized to cover
        self._journalled = 0  # bytes journalled since the last checkpoint
        self._allowance = 0
        self._unfilled = 0  # bytes by which the file still has to grow

        # While True, no batch may be added to a write buffer. It stays True until the reserve file has been deleted, so
        # that it can be created again. Any thread may set this.
        self._suspended = False
        self.idle = True  # False while a thread writes or removes the file

    @property
    def allowance(self) -> int:
        """The bytes that all in-memory write buffers together may hold, because disk space is reserved for them."""
        return 0 if self._suspended else self._allowance

    @property
    def size_bytes(self) -> int:
        """The reserve file's target size, which is a quarter more than the write buffers may hold.

        The margin is needed because a full disk gets the reserved space back in portions, and the write that needs the
        space does not receive every portion.
        """
        return self._wanted + self._wanted // 4

    def limit(self, size_bytes: int) -> None:
        """Limit the reserve file to `size_bytes`."""
        self._bytes_max = min(self._configured_bytes_max, size_bytes * 4 // 5)

    def note_journalled(self, size: int) -> None:
        """Count `size` bytes written to the journal, and grow the reserve file if the load requires it.

        The reserve file sets aside disk space, so that the in-memory write buffers can be written out even on a full
        disk. It grows until the buffers may hold twice the bytes journalled since the last checkpoint, up to a limit.
        """
        self._journalled += size
        if self._wanted < self._bytes_max and self._journalled >= max(self._wanted, self._begins_at):
            self._grow()

    def _grow(self) -> None:
        if self.idle and not self._suspended and self._pacer.can_afford(self._bytes_max):
            before = self._wanted
            wanted = self._wanted = min(self._bytes_max, max(2 * self._journalled, WRITE_BUFFERS_BYTES_MIN))
            self._reserve.resize(self.size_bytes)
            self._unfilled, self.idle = wanted - before + (wanted - before) // 4, False
            Job(self._growth(wanted), self._queue, partial(self._grown, wanted)).start()

    def _growth(self, wanted: int) -> Steps[None]:
        yield from self._pacer.run(self._fill_some, self._is_unfilled)
        is_whole = yield in_thread(self._threads, self._fill, sys.maxsize)
        if is_whole and wanted == self._wanted:
            self._allowance = wanted

    def _is_unfilled(self) -> bool:
        return self._unfilled > 0 and not self._suspended

    def _fill_some(self, step_bytes: int) -> Steps[int]:
        self._unfilled -= step_bytes
        yield in_thread(self._threads, self._fill, step_bytes)
        return step_bytes

    def _fill(self, bytes_max: int) -> bool:
        if self._disk.free_bytes(self._folder) >= self._reserve.missing + FREE_BYTES_MIN:
            self._reserve.refill(bytes_max)
        return not self._reserve.missing

    def _grown(self, wanted: int, error: BaseException | None) -> None:
        self.idle = True
        # The reserve file could not grow, so disable the write buffers until a checkpoint deletes the file.
        if self._allowance != wanted:
            self._suspended = True

    def check_space(self) -> bool:
        """Disable the write buffers if the disk is nearly full. Return False if they are disabled. Safe in any thread."""
        with suppress(OSError):  # if the directory is gone, another check will fail it soon
            if self.allowance and self._disk.free_bytes(self._folder) < FREE_BYTES_MIN:
                self._suspended = True
        return not self._suspended

    def spend(self, write: Callable[[], None]) -> None:
        """Call `write`, and retry it with space from the reserve files while the disk is full. Safe in any thread."""
        try:
            return write()
        except OSError as error:
            if error.errno not in FULL:
                raise
        self._suspended = True
        self._reserve.resize(0)
        self._health.reserve.spend(partial(self._reserve.spend, write), keep=0.5)

    def spend_on_replay(self, write: Callable[[], T]) -> T:
        """Call `write` during a journal replay. While the disk is full, release reserved space and retry.

        The space comes first from the `tails.reserve` file that the previous run left, and then from the directory's
        general reserve file.
        """
        return self._health.reserve.spend(partial(self._reserve.spend, write))

    def checkpoint(self, *, has_buffers: bool) -> None:
        """At a checkpoint, disable the write buffers if the journal was hardly used or the reserve file has shrunk.

        The reserve file is then deleted too, unless `has_buffers` says that some buffers are still unwritten.
        """
        is_unused, self._journalled = self._journalled <= self._begins_at, 0
        if self._wanted and self.idle and (is_unused or self._suspended or self._reserve.missing):
            self._allowance = 0
            self._suspended = True
            if not has_buffers:
                self._threads.run(self.remove, self._removed)
                self.idle = False

    def _removed(self, _: None, error: BaseException | None) -> None:
        self.idle, self._suspended, self._wanted = True, False, 0

    def remove(self) -> None:
        """Delete the reserve file. No write buffer or journal replay may still need it. Raises OSError on failure."""
        self._reserve.resize(0)
        if self._disk.exists(self._path):
            self._disk.remove(self._path)

    def release(self) -> None:
        """Disable the write buffers and stop growing the reserve file, but leave that file on the disk."""
        self._reserve.resize(0)
        self._suspended, self._wanted = True, 0
