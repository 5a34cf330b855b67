"""`LogChecks`: reads logs on demand as the scrubber does: the source and the copy of a repair, and suspect stretches."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import inf
from typing import NamedTuple

from kbroker.cooperative import Event, JobGroup, Queue, Steps, in_thread, sleep
from kbroker.observe import logs
from kbroker.replication.partition import Partition
from kbroker.replication.throttle import PORTION_SECONDS, Throttle
from kbroker.storage.checks.log_check import LogCheck
from kbroker.storage.checks.verification import STEP_BYTES_MAX, Stretch, verify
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

    def __init__(self, throttle: Throttle, directory: LogDirectory, queue: Queue) -> None:
        self._throttle = throttle
        self._directory = directory
        self._clock = directory.clock
        self._waiting: deque[_Queued] = deque()
        self._added = Event(queue)
        self._jobs = JobGroup(queue)
        self._jobs.on_event(self._added, self._read_in_turns, lambda: RETRY_SECONDS if self._waiting else inf)

    def read_all(
        self, partition: Partition, done: Callable[[], None], *, with_aborted: bool = False
    ) -> LogCheck:
        """Check a log from its start to its present end; `with_aborted`, its pages of aborted transactions too."""
        return self._add(LogCheck(partition.log, 0, with_aborted=with_aborted), partition, done)

    def read_from(self, partition: Partition, offset: int) -> None:
        """Check the batches around `offset` and behind it, unless the log is known to be damaged."""
        log = partition.log
        if offset < log.readable and not log.health.is_damaged(log.tp):
            self._add(LogCheck(log, offset, SUSPECT_BYTES), partition, lambda: None)

    def stop(self) -> None:
        """Begin no further step."""
        self._jobs.cancel()

    def _add(self, check: LogCheck, partition: Partition, done: Callable[[], None]) -> LogCheck:
        if check.whole is not None:
            done()
        self._waiting.append(_Queued(check, partition, done))
        self._added.set()
        return check

    def _read_in_turns(self) -> Steps[None]:
        while self._waiting:
            queued = self._waiting[0]
            if queued.stretch is None:
                self._waiting.popleft()
            elif size := STEP_BYTES_MAX if queued.urgent else self._throttle.portion(self._clock.monotonic()):
                self._waiting.rotate(-1)
                yield from self._read(queued, queued.stretch, size)
            else:
                yield sleep(self._clock, PORTION_SECONDS)

    def _read(self, queued: _Queued, stretch: Stretch, size: int) -> Steps[None]:
        disk, threads = self._directory.disk, self._directory.threads.pool("repair", 1)
        try:
            found = yield in_thread(threads, verify, disk, stretch, size)
        except (OSError, MemoryError) as error:
            logger.warning("log not checked now", partition=str(queued.partition.tp), error=str(error))
            yield sleep(self._clock, RETRY_SECONDS)
            return
        if queued.stretch is not None:
            if not queued.urgent:
                self._throttle.take(found.position - queued.stretch.position, self._clock.monotonic())
            queued.check.go_on(found)
            if queued.check.whole is not None:
                queued.done()
