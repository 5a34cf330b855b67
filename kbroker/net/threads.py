"""Thread pools for blocking work, whose results are delivered on the event loop."""

from __future__ import annotations

import os
import queue
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from kbroker.cooperative import Resume
from kbroker.observe import logs
from kbroker.seams import Net

logger = logs.get_logger("net")

# How long shutdown waits for threads that are stuck in a system call.
STOP_SECONDS_MAX = 5.0
# The increase in the nice value of low-priority threads, which gives them a fifth of the event loop's CPU weight. The
# value is not higher because an increase of 12 costs a producer at full speed a fifth of its throughput.
LOW_PRIORITY_NICE = 7


class Bell:
    """A descriptor that threads write to in order to wake the event loop, which watches it like a socket.

    asyncio's `call_soon_threadsafe` needs a Handle and a full pass through asyncio, which costs more than all the other
    work of completing a flush.
    """

    __slots__ = ("_lock", "_read_fd", "_write_fd")

    def __init__(self) -> None:
        self._lock = threading.Lock()
        if sys.platform == "linux":
            self._read_fd = self._write_fd = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        else:
            self._read_fd, self._write_fd = os.pipe()
            os.set_blocking(self._read_fd, False)
            os.set_blocking(self._write_fd, False)

    def fileno(self) -> int:
        """Return the descriptor to watch for reading."""
        return self._read_fd

    def ring(self) -> None:
        """Wake the loop. Safe in any thread."""
        # Lock out `close`, because a closed descriptor's number may be reused for another file.
        with self._lock:
            if self._write_fd >= 0:
                try:
                    os.write(self._write_fd, b"\1\0\0\0\0\0\0\0")
                except BlockingIOError:
                    pass  # the descriptor is full, so the loop will wake anyway

    def heard(self) -> None:
        """Reset the descriptor, which is then not readable until the next `ring`."""
        try:
            os.read(self._read_fd, 1024)
        except BlockingIOError:
            pass  # there was no `ring` since the last reset

    def close(self) -> None:
        """Close the descriptor; a later `ring` does nothing. Idempotent."""
        with self._lock:
            for fd in {self._read_fd, self._write_fd} - {-1}:
                os.close(fd)
            self._read_fd = self._write_fd = -1


class _Pool:
    """A queue of work and its daemon threads, which are started when needed."""

    def __init__(self, owner: LoopThreads, name: str, threads_max: int, *, low_priority: bool) -> None:
        self._owner = owner
        self._name = name
        self._threads_max = threads_max
        self._low_priority = low_priority
        self.threads: list[threading.Thread] = []
        self._work: queue.SimpleQueue[tuple[Callable[[], Any], Resume] | None] = queue.SimpleQueue()
        # One entry per queued or running task. A deque serves as the counter because its updates are thread-safe.
        self._unfinished: deque[None] = deque()

    def run(self, work: Callable[[], Any], done: Resume) -> None:
        """Run `work` in a thread, then `done(result, error)` on the loop."""
        pool = self
        if len(self.threads) < min(len(self._unfinished) + 1, self._threads_max):
            try:
                self._start_one()
            except RuntimeError:
                # The OS allows no more threads (ulimit -u, or a container's pids.max), so use a pool that has some.
                pool = next((each for each in (self, *self._owner.pools.values()) if each.threads), self)
                if not pool.threads:
                    raise
        pool._unfinished.append(None)
        pool._work.put((work, done))

    def pool(self, name: str, threads_max: int, *, low_priority: bool = False) -> _Pool:
        """Return the pool of this name."""
        return self._owner.pool(name, threads_max, low_priority=low_priority)

    def _start_one(self) -> None:
        name = f"kbroker-{self._name}-{len(self.threads)}"
        thread = threading.Thread(target=self._serve, name=name, daemon=True)
        thread.start()
        self.threads.append(thread)

    def _serve(self) -> None:
        # Lower the priority only on Linux, because elsewhere the nice value applies to the entire process.
        if sys.platform == "linux" and self._low_priority:
            with suppress(OSError):  # a sandbox may forbid the call
                os.nice(LOW_PRIORITY_NICE)
        while (item := self._work.get()) is not None:
            work, done = item
            result: Any = None
            error: BaseException | None = None
            try:
                result = work()
            except BaseException as raised:  # noqa: BLE001 - an error boundary: `done` receives the error
                error = raised
            self._unfinished.pop()
            self._owner.work_ended(done, result, error)
            del item, work, done, result, error

    def stop(self) -> None:
        """Drop the work that has not begun, and let each thread end after its current work."""
        with suppress(queue.Empty):
            while True:
                self._work.get_nowait()
        for _ in self.threads:
            self._work.put(None)


class LoopThreads:
    """Thread pools for blocking work. One wake-up of the event loop delivers all results that are ready."""

    def __init__(self, net: Net, *, threads_max: int = 6) -> None:
        self._net = net
        self.pools: dict[str, _Pool] = {}
        self._common = self.pool("common", threads_max)
        self._ended: deque[tuple[Resume, Any, BaseException | None]] = deque()
        # Whether a wake-up is pending. A race between two threads is harmless, because it only causes an extra wake-up.
        self._rung = False
        self._bell = Bell()
        self.running = True
        net.watch(self._bell, self._deliver)

    def run(self, work: Callable[[], Any], done: Resume) -> None:
        """Run `work` in a thread of the common pool, then `done(result, error)` on the loop."""
        self._common.run(work, done)

    def pool(self, name: str, threads_max: int, *, low_priority: bool = False) -> _Pool:
        """Return the pool of this name, which has a queue of its own."""
        if name not in self.pools:
            self.pools[name] = _Pool(self, name, threads_max, low_priority=low_priority)
        return self.pools[name]

    def work_ended(self, done: Resume, result: Any, error: BaseException | None) -> None:
        """Have the loop call `done`. Called in the thread that did the work."""
        self._ended.append((done, result, error))
        if not self._rung:
            self._rung = True
            self._bell.ring()

    def _deliver(self) -> None:
        """Call `done` for all work that has ended. Runs on the loop."""
        self._bell.heard()
        # Clear the flag before reading the queue, so that work that finishes from now on wakes the loop again.
        self._rung = False
        ended = self._ended
        # Leave results that arrive during this loop for the next wake-up, so that sockets are not starved.
        for _ in range(len(ended)):
            done, result, error = ended.popleft()
            try:
                done(result, error)
            except Exception as raised:  # an error boundary: the other callbacks must still run
                logger.exception("the end of blocking work failed", raised)

    def stop(self) -> None:
        """End the threads after their current work. Work that has not begun is dropped, and no result is delivered."""
        if not self.running:
            return
        self.running = False
        for pool in self.pools.values():
            pool.stop()
        deadline = time.monotonic() + STOP_SECONDS_MAX
        for pool in self.pools.values():
            for thread in pool.threads:
                thread.join(timeout=max(0.0, deadline - time.monotonic()))
        self._net.forget(self._bell)
        self._bell.close()
