"""`Freeing`: frees the blocks of large removed files in steps, because discarding a gigabyte at once delays fsyncs.

Each file is unlinked immediately and kept open while it shrinks, so only the gain in free space is delayed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from kbroker.cooperative import Job, Queue, Steps, in_thread, sleep

if TYPE_CHECKING:
    from kbroker.seams import Clock, Disk, RemovedFile, Threads
    from kbroker.storage.pacing.pacer import Pacer

# The limit for unlinked files that are kept open to be freed gradually, because each uses a file descriptor. Further
# files are freed at once. The limit is approximate, because several threads check it without a lock.
FILES_MAX = 64
# The time limit for shrinking a removed file gradually. After this long, the rest is freed at once, because the
# shrinking is not keeping up with the deletions.
SECONDS_MAX = 60.0
# The pause between two truncations of a removed file. It is fixed because a truncation's duration does not show its
# cost: the file system discards the blocks only after its sync has returned.
PAUSE_SECONDS = 0.02
# How long a call of `hurry` turns off the gradual freeing. Callers repeat the call while they are short of space.
HURRY_SECONDS = 5.0


class Freeing:
    """The unlinked files whose blocks have not been freed yet."""

    def __init__(self, *, disk: Disk, clock: Clock, threads: Threads, queue: Queue, pacer: Pacer) -> None:
        self._disk = disk
        self._clock = clock
        self._threads = threads.pool("free", 1)
        self._queue = queue
        self._pacer = pacer
        self._files: deque[tuple[RemovedFile, float]] = deque()  # (file, deadline), appended by threads
        self._is_running = False
        self._is_released = False
        self._hurried_until = 0.0

    @property
    def is_busy(self) -> bool:
        """Whether removed files still use disk space."""
        return bool(self._files)

    def hurry(self) -> None:
        """Free removed files at once for the next HURRY_SECONDS, because disk space is short.

        Otherwise their blocks would still count as used, and retention would delete more records than necessary.
        """
        self._hurried_until = self._clock.monotonic() + HURRY_SECONDS

    def remover(self) -> Callable[[str], None]:
        """Return a function that removes a file, either at once or gradually, depending on the current load.

        Run the function in a thread, and then call `go_on` on the event loop to start the gradual freeing.
        """
        if self._clock.monotonic() < self._hurried_until or not self._pacer.paces_bulk():
            return self._disk.remove
        return partial(self._remove, self._clock.monotonic() + SECONDS_MAX)

    def _remove(self, deadline: float, path: str) -> None:
        file = self._disk.remove_and_hold(path) if len(self._files) < FILES_MAX else None
        if file is None:
            with suppress(FileNotFoundError):
                self._disk.remove(path)
            return
        self._files.append((file, deadline))
        if self._is_released:
            file.close()

    def go_on(self) -> None:
        """Start freeing the files that were removed so far, unless that is already in progress."""
        if self._files and not (self._is_running or self._is_released):
            self._is_running = True
            Job(self._free_all(), self._queue).start()

    def _free_all(self) -> Steps[None]:
        while self._files:
            file, deadline = self._files[0]
            with suppress(OSError):  # after an error, closing the file frees the rest
                while file.size and self._hurried_until <= self._clock.monotonic() < deadline:
                    if not (yield from self._pacer.bulk_step(in_thread(self._threads, file.shrink))):
                        break
                    yield sleep(self._clock, PAUSE_SECONDS)
            yield in_thread(self._threads, file.close)
            self._files.popleft()
        self._is_running = False

    def release(self) -> None:
        """Free all files now, as the exit of the process would."""
        self._is_released = True
        for file, _ in self._files.copy():
            file.close()
