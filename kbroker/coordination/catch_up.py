"""`CatchUp`: lets many callers wait for the cluster's log with few of its barriers, each of which all voters write."""

from __future__ import annotations

from collections.abc import Callable

from kbroker.cluster.log import ReplicatedLog
from kbroker.cooperative import Queue, Steps, result_or_error, sleep, with_timeout
from kbroker.observe import logs

logger = logs.get_logger("cluster")

# The least time between the end of one barrier and the next.
PAUSE_SECONDS = 0.02
# A barrier is given up after this time. A caller waits for two at most: the one under way, and its own.
BARRIER_SECONDS = 2.0


class CatchUp:
    """One barrier at a time, for all who have asked before it began."""

    def __init__(self, cluster: ReplicatedLog, queue: Queue) -> None:
        self._cluster = cluster
        self._queue = queue
        self._waiting: list[Callable[[bool], None]] = []  # for the next barrier
        self._busy = False

    def __call__(self, done: Callable[[bool], None]) -> None:
        """Call `done(True)` once all that is committed now is applied here, or `done(False)` if that is not known."""
        self._waiting.append(done)
        if not self._busy:
            self._busy = True
            self._queue.add(self._run())

    def _run(self) -> Steps[None]:
        clock = self._queue.scheduler.clock
        while self._waiting:
            callers, self._waiting = self._waiting, []
            failure = yield with_timeout(clock, BARRIER_SECONDS, result_or_error(self._cluster.barrier))
            for done in callers:
                try:
                    done(failure is None)
                except Exception as error:  # a door: the other callers are told
                    logger.exception("a caller that waited for the cluster's log failed", error)
            yield sleep(clock, PAUSE_SECONDS)
        self._busy = False
