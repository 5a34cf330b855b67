"""`LogChecks`: reads logs on demand as the scrubber does: the source and the copy of a repair, and suspect stretches."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from kbroker.observe import logs
from kbroker.replication.partition import Partition
from kbroker.replication.throttle import PORTION_SECONDS, Throttle
from kbroker.seams import Clock
from kbroker.storage.checks.log_check import LogCheck
from kbroker.storage.checks.verification import STEP_BYTES_MAX, Stretch, Verified, verify
from kbroker.storage.directory import LogDirectory

logger = logs.get_logger("replication")

SUSPECT_BYTES = 4 << 20  # checked behind a suspect offset: more than a follower gets in one response
RETRY_SECONDS = 1.0  # after a step that lacked descriptors or memory


class _Queued(NamedTuple):
    check: LogCheck
    partition: Partition
    done: Callable[[], None]

    @property
    def stretch(self) -> Stretch | None:
        """The stretch to read next; None if the check is over."""
        return self.check.stretch if self.partition.gone is None else None

    @property
    def urgent(self) -> bool:
        """Whether producers wait for the check."""
        return self.partition.leading is not None and self.partition.leading.shortage is not None


class LogChecks:
    """The checks of one broker. They take turns in one thread."""

    def __init__(self, throttle: Throttle, directory: LogDirectory, clock: Clock) -> None:
        self._throttle = throttle
        self._directory = directory
        self._clock = clock
        self._waiting: deque[_Queued] = deque()
        self._busy = self._stopped = False

    def read_all(self, partition: Partition, done: Callable[[], None]) -> LogCheck:
        """Check a log from its start to its present end."""
        return self._add(LogCheck(partition.log, 0), partition, done)

    def read_from(self, partition: Partition, offset: int) -> None:
        """Check the batches around `offset` and behind it, unless the log is known to be damaged."""
        log = partition.log
        if offset < log.readable and not log.health.is_damaged(log.tp):
            self._add(LogCheck(log, offset, SUSPECT_BYTES), partition, lambda: None)

    def stop(self) -> None:
        """Begin no further step."""
        self._stopped = True

    def _add(self, check: LogCheck, partition: Partition, done: Callable[[], None]) -> LogCheck:
        if check.whole is not None:
            done()
        self._waiting.append(_Queued(check, partition, done))
        if not self._busy:
            self._step_in(0)
        return check

    def _step_in(self, seconds: float) -> None:
        self._busy = True
        self._clock.call_at(self._clock.monotonic() + seconds, self._step)

    def _step(self) -> None:
        while self._waiting and not self._stopped:
            queued = self._waiting.popleft()
            if queued.stretch is not None:
                self._waiting.append(queued)
                return self._read(queued, queued.stretch)
        self._busy = False

    def _read(self, queued: _Queued, stretch: Stretch) -> None:
        size = STEP_BYTES_MAX if queued.urgent else self._throttle.portion(self._clock.monotonic())
        if not size:
            self._waiting.rotate()  # it keeps its turn
            return self._step_in(PORTION_SECONDS)
        work = partial(verify, self._directory.disk, stretch, size)
        self._directory.threads.pool("repair", 1).run(work, partial(self._was_read, queued))

    def _was_read(self, queued: _Queued, found: Verified | None, error: BaseException | None) -> None:
        self._step_in(RETRY_SECONDS if found is None else 0)
        if found is None:
            logger.warning("log not checked now", partition=str(queued.partition.tp), error=str(error))
        elif queued.stretch is not None and not self._stopped:
            if not queued.urgent:
                self._throttle.take(found.position - queued.stretch.position, self._clock.monotonic())
            queued.check.go_on(found)
            if queued.check.whole is not None:
                queued.done()
