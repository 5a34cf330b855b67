"""Work as the broker runs it, on a clock that stands still: only its counts make it pause."""

from __future__ import annotations

from collections.abc import Iterator

from kbroker.cooperative import Job, Work
from tests.support.storage import ManualClock, scheduler_on


def in_steps(work: Work[object]) -> Iterator[None]:
    """Do the work, and yield at each of its pauses."""
    clock = ManualClock()
    job = Job(work, scheduler_on(clock).background, expected=())
    job.start()
    while not job.ended:
        yield
        clock.advance(0)


def pauses_of(work: Work[object]) -> int:
    return sum(1 for _ in in_steps(work))
