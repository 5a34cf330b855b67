"""Simulated `Threads`: work runs in one piece at a random later moment, and its result arrives later still."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

from kbroker.storage.flushing.flusher import FLUSH_THREADS_MAX
from tests.sim.world.scheduler import Process

COMMON_THREADS_MAX = 6


class Gate:
    """A point at which a test can hold work up."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._held = False
        self.waiting: list[Callable[[], None]] = []

    def hold(self) -> None:
        self._held = True

    def release(self) -> None:
        self._held = False
        waiting, self.waiting = self.waiting, []
        for call in waiting:
            self._process.call_soon(call)

    def enter(self, call: Callable[[], None]) -> None:
        if self._held:
            self.waiting.append(call)
        else:
            call()


class DiskQueue:
    """A device that serves its syncs in order, at a limited rate. A sync waits for all that came before it."""

    def __init__(self, now: Callable[[], float], synced_bytes: Callable[[], int]) -> None:
        self.bytes_per_second: float | None = None
        self._now = now
        self._synced_bytes = synced_bytes
        self._busy_until = 0.0

    def run(self, work: Callable[[], None]) -> float:
        """Do a thread's work. Return the seconds until the device has written what the work has synced."""
        before = self._synced_bytes()
        work()
        size = self._synced_bytes() - before
        if size <= 0 or self.bytes_per_second is None:
            return 0.0
        self._busy_until = max(self._busy_until, self._now()) + size / self.bytes_per_second
        return self._busy_until - self._now()


class SimThreads:
    """A pool of threads. `work` holds up work that has not run, `results` the results of work that has."""

    def __init__(
        self,
        process: Process,
        delay: Callable[[], float],
        threads_max: int = COMMON_THREADS_MAX,
        pools: dict[str, SimThreads] | None = None,
        disk_queue: DiskQueue | None = None,
    ) -> None:
        self._disk_queue = disk_queue or DiskQueue(float, int)
        self.pools = {"common": self} if pools is None else pools
        self.work = Gate(process)
        self.results = Gate(process)
        self._process = process
        self.delay = delay  # before the work, and again before its result
        self._free = threads_max
        self._queue: deque[Callable[[], None]] = deque()

    def pool(self, name: str, threads_max: int, *, low_priority: bool = False) -> SimThreads:
        if name not in self.pools:
            self.pools[name] = SimThreads(
                self._process, self.delay, threads_max, self.pools, self._disk_queue
            )
            if name == "journal-sync":  # one pair of gates holds up the flushes of both kinds
                own = self.pools[name]
                own.work, own.results = (shared := self.pool("sync", FLUSH_THREADS_MAX)).work, shared.results
        return self.pools[name]

    def run(self, work: Callable[[], Any], done: Callable[[Any, BaseException | None], None]) -> None:
        self._queue.append(partial(self._work, work, done))
        self._take_next()

    def _take_next(self) -> None:
        if self._free and self._queue:
            self._free -= 1
            self._process.call_later(self.delay(), self.work.enter, self._queue.popleft())

    def _work(self, work: Callable[[], Any], done: Callable[[Any, BaseException | None], None]) -> None:
        def attempt() -> None:
            nonlocal tell
            try:
                tell = partial(done, work(), None)
            except Exception as error:
                tell = partial(done, None, error)

        tell = None
        queued_seconds = self._disk_queue.run(attempt)
        self._process.call_later(queued_seconds + self.delay(), self.results.enter, partial(self._end, tell))

    def _end(self, tell: Callable[[], None]) -> None:
        self._free += 1
        self._take_next()
        tell()
