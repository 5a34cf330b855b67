"""A limit on the time of a block, whatever it waits for. Uses SIGALRM, so it works on the main thread only."""

from __future__ import annotations

import contextlib
import math
import signal
import time
from collections.abc import Iterator


class _Overdue(BaseException):
    """Passes the handlers inside the block, which retry or go on after an `Exception`."""


@contextlib.contextmanager
def limited(seconds: float) -> Iterator[None]:
    """End the block with TimeoutError after `seconds`. A limit around it that comes first ends the outer block."""
    began, outer_s = time.monotonic(), signal.getitimer(signal.ITIMER_REAL)[0]
    if seconds >= (outer_s or math.inf):
        yield
        return
    outer_handler = signal.signal(signal.SIGALRM, _ring)
    try:
        _ring_in(seconds)
        yield
    except _Overdue as overdue:
        raise TimeoutError(f"not done within {seconds:.0f} s") from overdue
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, outer_handler)
        if outer_s:
            _ring_in(outer_s - (time.monotonic() - began))


def _ring(*_: object) -> None:
    raise _Overdue


def _ring_in(seconds: float) -> None:
    signal.setitimer(signal.ITIMER_REAL, max(seconds, 0.001))  # 0 would switch the timer off
