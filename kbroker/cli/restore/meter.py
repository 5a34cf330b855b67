"""Shows the progress of a restore's copy."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from kbroker.cli.restore.goal import notice
from kbroker.cli.terminal.progress import Progress
from kbroker.text.sizes import size_text

LINE_SECONDS = 5.0  # the interval between progress lines when stderr is not a terminal


@contextmanager
def metered(total_bytes: int) -> Iterator[Callable[[int], None]]:
    """Yield the function that counts the copied bytes."""
    with Progress("restoring", total_bytes=total_bytes) as progress:
        yield _Meter(progress, total_bytes).add


class _Meter:
    """Shows the progress of the copy as a progress bar on a terminal, and as periodic lines otherwise."""

    def __init__(self, progress: Progress, total_bytes: int) -> None:
        self._progress = progress
        self._total_bytes = total_bytes
        self._done_bytes = 0
        self._began = time.monotonic()
        self._line_at = float("inf") if sys.stderr.isatty() else self._began + LINE_SECONDS

    def add(self, size: int) -> None:
        self._done_bytes += size
        now = time.monotonic()
        rate = self._done_bytes / 1e6 / max(now - self._began, 0.001)
        words = f"{size_text(self._done_bytes)} of {size_text(self._total_bytes)}, {rate:,.0f} MB/s"
        self._progress.tell(words, self._done_bytes)
        if now >= self._line_at:
            self._line_at = now + LINE_SECONDS
            notice(words)
