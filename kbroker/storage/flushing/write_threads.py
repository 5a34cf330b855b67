"""Writes that leave the event loop, and the memory that they hold. One `WriteThreads` per log directory. Knows no logs."""

from __future__ import annotations

from collections.abc import Callable
from threading import Lock
from typing import Final

from kbroker.seams import Clock, File, Threads

# A flush of at least this many bytes is large. Large flushes have threads of their own, so no small one waits for them.
LARGE_BYTES_MIN: Final = 128 << 10

# Threads for large writes. More would take cores from the loop; with one, a single slow log would hold up all.
WRITE_THREADS_MAX = 2
# Writes of up to this size have as many threads of their own, and do not wait for room in the backlog.
SMALL_WRITE_BYTES_MAX = 16 << 10
# Bytes of all logs that wait for a thread or are being written by one. Beyond them producers wait (`when_room`).
BACKLOG_BYTES_MAX = 64 << 20


class Write:
    """One append to a file. A thread does it, unless the loop needs it first or cancels it."""

    __slots__ = (
        "_clock",
        "_file",
        "_lock",
        "_parts",
        "batches",
        "end",
        "error",
        "seconds",
        "size",
        "succeeded",
    )

    def __init__(
        self, file: File, parts: list[bytes | memoryview], *, size: int, end: int, clock: Clock
    ) -> None:
        self._file = file
        self._parts = parts  # empty once the write is over or cancelled
        # For the journal. Larger writes let go of their buffers as soon as they are over.
        self.batches = parts if size < LARGE_BYTES_MIN else []
        self._clock = clock
        self._lock = Lock()
        self.size = size
        self.end = end  # the offset behind its last batch
        self.succeeded = False
        self.error: BaseException | None = None
        self.seconds = 0.0

    def run(self) -> None:
        """Write, or wait for the thread that does. Safe in any thread."""
        with self._lock:
            parts, self._parts = self._parts, []
            if not parts:
                return
            began = self._clock.monotonic()
            try:
                self._file.append(parts)
                self.succeeded = True
            except Exception as error:  # noqa: BLE001 - raised again on the loop
                self.error = error
            self.seconds = self._clock.monotonic() - began

    def cancel(self) -> None:
        """Make sure that the file does not change any more: wait for a write that has begun, and drop one that has not."""
        with self._lock:
            self._parts = []


class WriteThreads:
    """The threads that write, and the bytes that wait for them."""

    __slots__ = ("_backlog_bytes", "_large_threads", "_small_threads", "_waiters")

    def __init__(self, threads: Threads) -> None:
        self._small_threads = threads.pool("write", WRITE_THREADS_MAX)
        self._large_threads = threads.pool("large-write", WRITE_THREADS_MAX, low_priority=True)
        self._backlog_bytes = 0
        self._waiters: list[Callable[[], None]] = []

    @property
    def idle(self) -> bool:
        """Whether nothing is being written or waits for a thread."""
        return not self._backlog_bytes

    @property
    def full(self) -> bool:
        """Whether the backlog is at its limit."""
        return self._backlog_bytes >= BACKLOG_BYTES_MAX

    def start(self, write: Write, done: Callable[[None, BaseException | None], None]) -> None:
        """Run `write` in a thread, then `done` on the loop."""
        threads = self._small_threads if write.size <= SMALL_WRITE_BYTES_MAX else self._large_threads
        threads.run(write.run, done)

    def count(self, size: int) -> None:
        """Add `size` bytes to the backlog, or take them out if negative."""
        self._backlog_bytes += size
        if self._waiters and not self.full:
            waiters, self._waiters = self._waiters, []
            for waiter in waiters:
                waiter()

    def when_room(self, waiter: Callable[[], None]) -> None:
        """Call `waiter` when the backlog is no longer `full`. It runs inside a log, and must not append."""
        self._waiters.append(waiter)
