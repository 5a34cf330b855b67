"""`Freeing`: frees the blocks of large removed files in steps. A disk that discards a gigabyte at once delays each fsync.

Names go at once, so nothing waits for this but the free space.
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

# Each file that waits takes a descriptor. Beyond about so many, files are freed at once.
FILES_MAX = 64
# The rest of a file is freed at once so long after its removal: the steps do not keep up with the deletions then.
SECONDS_MAX = 60.0
# Between two steps. A file system discards blocks after its sync has returned, so a step's time does not show its cost.
PAUSE_SECONDS = 0.02
# `hurry` holds for this time. Its callers repeat it while they lack space.
HURRY_SECONDS = 5.0


class Freeing:
    """The removed files that still have blocks."""

    def __init__(self, *, disk: Disk, clock: Clock, threads: Threads, queue: Queue, pacer: Pacer) -> None:
        self._disk = disk
        self._clock = clock
        self._threads = threads.pool("free", 1)
        self._queue = queue
        self._pacer = pacer
        self._files: deque[tuple[RemovedFile, float]] = deque()  # with their deadlines; threads append
        self._is_running = False
        self._is_released = False
        self._hurried_until = 0.0

    def hurry(self) -> None:
        """Free files at once for a while: their blocks must not make retention delete further records."""
        self._hurried_until = self._clock.monotonic() + HURRY_SECONDS

    def remover(self) -> Callable[[str], None]:
        """Return the call with which a thread is to remove files now. `go_on` follows it on the loop."""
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
        """Free the files that were removed so far."""
        if self._files and not (self._is_running or self._is_released):
            self._is_running = True
            Job(self._free_all(), self._queue).start()

    def _free_all(self) -> Steps[None]:
        while self._files:
            file, deadline = self._files[0]
            with suppress(OSError):  # closing frees the rest
                while file.size and self._hurried_until <= self._clock.monotonic() < deadline:
                    if not (yield from self._pacer.bulk_step(in_thread(self._threads, file.shrink))):
                        break
                    yield sleep(self._clock, PAUSE_SECONDS)
            yield in_thread(self._threads, file.close)
            self._files.popleft()
        self._is_running = False

    def release(self) -> None:
        """Free all files now, as the end of the process would."""
        self._is_released = True
        for file, _ in self._files.copy():
            file.close()
