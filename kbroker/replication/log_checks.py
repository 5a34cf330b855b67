"""`LogChecks`: reads logs on demand as the scrubber does: the source and the copy of a repair, and suspect stretches."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator
from contextlib import suppress
from functools import partial
from math import inf

from kbroker.observe import logs
from kbroker.replication.partition import Partition
from kbroker.replication.throttle import PORTION_SECONDS, Throttle
from kbroker.seams import Clock, Threads
from kbroker.storage.log import PartitionLog
from kbroker.storage.region import base_offset_at
from kbroker.storage.scan import Damaged
from kbroker.storage.segment import Segment
from kbroker.storage.verification import (
    Stretch,
    Verified,
    is_unchanged,
    number_after,
    report,
    stretch_at,
    verify,
)

logger = logs.get_logger("replication")

STEP_BYTES_MAX = 4 << 20  # read in one step, for which a stop and the other checks wait
SUSPECT_BYTES = 4 << 20  # checked behind a suspect offset: more than a follower gets in one response
RETRY_SECONDS = 1.0  # after a step that lacked descriptors or memory


class LogCheck:
    """The check of one log. Damage is reported to the log."""

    def __init__(self, partition: Partition, offset: int, size: float, done: Callable[[], None]) -> None:
        self.partition = partition
        self.whole: bool | None = None  # None until the check has ended
        self._done = done
        self._steps = _stretches(partition.log, offset, size)
        self.stretch: Stretch | None = None  # the next to read
        self.go_on(None)

    def cancel(self) -> None:
        """Read no more."""
        self.stretch = None

    def go_on(self, found: Verified | None) -> None:
        """Take the result of the last stretch, and find the next."""
        try:
            self.stretch = next(self._steps) if found is None else self._steps.send(found)
        except StopIteration as end:
            self.stretch, self.whole = None, end.value
            self._done()


class LogChecks:
    """The checks of one broker. They take turns in one thread."""

    def __init__(self, throttle: Throttle, clock: Clock) -> None:
        self._throttle = throttle
        self._clock = clock
        self._waiting: deque[LogCheck] = deque()
        self._threads: Threads | None = None
        self._busy = self._stopped = False

    def read_all(self, partition: Partition, done: Callable[[], None]) -> LogCheck:
        """Check a log from its start to its present end."""
        return self._add(LogCheck(partition, 0, inf, done))

    def read_from(self, partition: Partition, offset: int) -> None:
        """Check the batches around `offset` and behind it, unless the log is known to be damaged."""
        log = partition.log
        if offset < log.written and not log.health.is_damaged(log.tp):
            self._add(LogCheck(partition, offset, SUSPECT_BYTES, lambda: None))

    def stop(self) -> None:
        """Begin no further step."""
        self._stopped = True

    def _add(self, check: LogCheck) -> LogCheck:
        self._waiting.append(check)
        if not self._busy:
            self._step_in(0)
        return check

    def _step_in(self, seconds: float) -> None:
        self._busy = True
        self._clock.call_at(self._clock.monotonic() + seconds, self._step)

    def _step(self) -> None:
        while self._waiting and not self._stopped:
            check = self._waiting.popleft()
            if check.stretch is not None and check.partition.gone is None:
                self._waiting.append(check)
                return self._read(check, check.stretch)
        self._busy = False

    def _read(self, check: LogCheck, stretch: Stretch) -> None:
        size = STEP_BYTES_MAX if _is_urgent(check) else self._throttle.portion(self._clock.monotonic())
        if not size:
            self._waiting.rotate()  # it keeps its turn
            return self._step_in(PORTION_SECONDS)
        context = check.partition.log.context
        if self._threads is None:
            self._threads = context.threads.pool("repair", 1)
        work = partial(verify, context.disk, stretch, min(size, STEP_BYTES_MAX))
        self._threads.run(work, partial(self._was_read, check))

    def _was_read(self, check: LogCheck, found: Verified | None, error: BaseException | None) -> None:
        self._step_in(RETRY_SECONDS if found is None else 0)
        if found is None:
            logger.warning("log not checked now", partition=str(check.partition.tp), error=str(error))
        elif check.stretch is not None and check.partition.gone is None and not self._stopped:
            if not _is_urgent(check):
                self._throttle.take(found.position - check.stretch.position, self._clock.monotonic())
            check.go_on(found)


def _is_urgent(check: LogCheck) -> bool:
    """Tell whether producers wait for the check."""
    return check.partition.leading is not None and check.partition.leading.shortage is not None


def _stretches(log: PartitionLog, offset: int, size: float) -> Generator[Stretch, Verified, bool]:
    """Yield about `size` bytes of stretches from `offset` on. Return whether all were whole."""
    goal, suspected = log.written, None
    while (offset := max(offset, log.start)) < min(goal, log.written) and log.broken is None:
        segment, truncations = log.segments[max(0, number_after(log, offset) - 1)], log.truncations
        place = _place_before(segment, offset)
        while True:
            stretch = stretch_at(log, segment, *place)
            found = yield stretch
            if not is_unchanged(log, segment, truncations):
                break  # the segment that has taken its place is read
            size, place = size - (found.position - place[0]), (found.position, found.offset)
            if found.damage is not None:
                if suspected == place:
                    report(log, stretch, found)
                    return False
                suspected = place  # one wrong read proves nothing of the disk
            elif size <= 0 or found.offset >= goal:
                return True
            elif found.position >= stretch.size:
                offset = stretch.end
                break
    return log.broken is None


def _place_before(segment: Segment, offset: int) -> tuple[int, int]:
    """Return the position and the offset of a batch before `offset`."""
    with suppress(Damaged, OSError):  # the check from the segment's start reports it
        if offset > segment.base and (position := segment.indexed_position(offset - 1)):
            return position, base_offset_at(segment.file, position)
    return 0, segment.base
