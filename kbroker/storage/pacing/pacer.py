"""`Pacer`: runs the background writes of one log directory, one small step at a time.

A job is paced only while producers wait for fsyncs and nothing waits for the job. An idle broker sets no timer here.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from kbroker.cooperative import Awaited, Resume, Steps, Wait
from kbroker.observe import logs
from kbroker.storage.pacing import pace

if TYPE_CHECKING:
    from kbroker.seams import Clock, Timer
    from kbroker.storage.pacing.admission import Admission

logger = logs.get_logger("storage")

# A function that does one portion of a background job. It submits about the given number of bytes to the disk, waits
# for completion, and returns the cost in bytes.
Step = Callable[[int], Steps[int]]


class Pacer:
    """Throttles background disk writes, so that they do not delay the fsyncs that producers wait for.

    Each job writes in small portions (steps), and pauses after each. Only one job runs a step at a time.
    """

    def __init__(self, clock: Clock, admission: Admission, free_fraction: Callable[[], float]) -> None:
        self._admission = admission
        self._free_fraction = free_fraction  # returns the fraction of the disk that is free
        self._bulk_due = 0.0
        self._clock = clock
        self._pace = pace.Pace()
        self._is_stepping = False
        self._is_stopped = False
        self._waiting: list[Awaited[None]] = []  # the waiting jobs, oldest first
        self._timers: list[Timer] = []
        self.steps = 0  # the number of throttled writes (steps) since startup

    @property
    def burst_bytes_max(self) -> int:
        """The most bytes that a background job may submit to the disk at once, even when it is not throttled.

        The limit exists because the fsyncs of Raft votes and offset commits queue behind those bytes.
        """
        return self._admission.limit_bytes

    def can_afford(self, size_bytes: int) -> bool:
        """Return whether optional work may begin: the disk is not saturated, or can write `size_bytes` within a second."""
        return not self._admission.is_saturated or size_bytes <= self._admission.bytes_per_second

    def note_group(self, size: int) -> None:
        """Record that producers are waiting for the journal to sync `size` bytes."""
        self._pace.note_group(self._clock.monotonic(), size)

    def run(self, step: Step, goes_on: Callable[[], bool], arising: float = 0.0) -> Steps[None]:
        """Call `step` repeatedly, with pauses, while the broker is busy and `goes_on` returns True.

        The caller must do any remaining work at full speed afterwards. `goes_on` must return False once the work is
        done or has become urgent. Call `wake` to have it checked during a pause. `arising` is the rate at which the
        job's work accumulates, in bytes per second.
        """
        step_bytes, due = pace.STEP_BYTES, 0.0
        while self._is_busy(began := self._clock.monotonic()) and not self._is_stopped and goes_on():
            if self._is_stepping or began < due:
                yield from self._wait(due)
                continue
            self._is_stepping = True
            try:
                size = yield from step(step_bytes)
            except Exception:
                self._step_ended()
                raise
            self._step_ended()
            now = self._clock.monotonic()
            pause, step_bytes = self._pace.after_step(size, now - began, arising)
            due = now + pause

    def _is_busy(self, now: float) -> bool:
        """Return whether producers have recently waited for a journal sync, or the disk is saturated.

        A saturated disk is checked separately, because its journal syncs may be too far apart to count as recent.
        """
        return self._pace.is_busy(now) or self._admission.is_saturated

    def paces_bulk(self) -> bool:
        """Return whether bulk work, such as compaction, must currently run in throttled steps."""
        return (
            self._pace.is_busy(self._clock.monotonic())
            and not self._is_stopped
            and self._free_fraction() >= pace.FREE_FRACTION_MIN
        )

    def bulk_step(self, work: Wait) -> Steps[bool]:
        """Run `work` once no other background job is using the disk and the last pause is over, and return True.

        If bulk work is not being throttled, return False without running `work`.
        """
        while self.paces_bulk():
            if not self._is_stepping and self._clock.monotonic() >= self._bulk_due:
                yield partial(self._begin_bulk, work)
                return True
            yield from self._wait(self._bulk_due)
        return False

    def _begin_bulk(self, work: Wait, resume: Resume) -> None:
        began, self._is_stepping = self._clock.monotonic(), True

        # This callback runs even if the job was cancelled, so the other background jobs are always woken.
        def ended(result: object, error: BaseException | None) -> None:
            now = self._clock.monotonic()
            self._bulk_due = now + pace.bulk_pause(now - began)
            self._step_ended()
            resume(result, error)

        work(ended)

    def _wait(self, due: float) -> Awaited[None]:
        if not self._is_stepping:
            self._timers.append(self._clock.call_at(due, self.wake))
        self._waiting.append(Awaited())
        return self._waiting[-1]

    def _step_ended(self) -> None:
        self._is_stepping = False
        self.steps += 1
        self.wake()

    def wake(self) -> None:
        """Wake the waiting jobs, so that they check whether they may continue or have become urgent."""
        for woken in self._take_waiting():
            try:
                woken(None)
            except Exception as error:  # error boundary: the other jobs and the caller continue
                logger.exception("a paced job failed", error)

    def stop(self) -> None:
        """Let all jobs run at full speed from now on, because the broker's shutdown is waiting for the disk."""
        self._is_stopped = True
        self.wake()

    def release(self) -> None:
        """Leave the waiting jobs unfinished, as a crash would."""
        self._is_stopped = True
        self._take_waiting()

    def _take_waiting(self) -> list[Awaited[None]]:
        for timer in self._timers:
            timer.cancel()
        waiting, self._waiting, self._timers = self._waiting, [], []
        return waiting
