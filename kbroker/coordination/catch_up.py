"""`CatchUp`: lets many callers wait for the cluster's log with few of its barriers, each of which all voters write."""

from __future__ import annotations

from collections.abc import Callable

from kbroker.cluster.log import ReplicatedLog
from kbroker.observe import logs
from kbroker.seams import Clock

logger = logs.get_logger("cluster")

# The least time between the end of one barrier and the next.
PAUSE_SECONDS = 0.02
# A barrier is given up after this time. A caller waits for two at most: the one under way, and its own.
BARRIER_SECONDS = 2.0


class CatchUp:
    """One barrier at a time, for all who have asked before it began."""

    def __init__(self, cluster: ReplicatedLog, clock: Clock) -> None:
        self._cluster = cluster
        self._clock = clock
        self._waiting: list[Callable[[bool], None]] = []  # for the next barrier
        self._busy = False

    def __call__(self, done: Callable[[bool], None]) -> None:
        """Call `done(True)` once all that is committed now is applied here, or `done(False)` if that is not known."""
        self._waiting.append(done)
        if not self._busy:
            self._begin()

    def _begin(self) -> None:
        waiting, self._waiting = self._waiting, []
        self._busy = bool(waiting)
        if waiting:
            self._clock.call_at(self._clock.monotonic() + BARRIER_SECONDS, lambda: self._end(waiting, False))
            self._cluster.barrier(lambda _, error: self._end(waiting, error is None))

    def _end(self, waiting: list[Callable[[bool], None]], caught_up: bool) -> None:
        if not waiting:  # it has ended before
            return
        callers, waiting[:] = waiting[:], []
        self._clock.call_at(self._clock.monotonic() + PAUSE_SECONDS, self._begin)
        for done in callers:
            try:
                done(caught_up)
            except Exception as error:  # a door: the other callers are told
                logger.exception("a caller that waited for the cluster's log failed", error)
