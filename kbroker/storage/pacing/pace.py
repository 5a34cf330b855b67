"""`Pace`: decides whether background writes are paced, and at which rate. Pure.

A disk serves its queue in order, so an fsync waits for all that the disk was given before. While producers wait for
fsyncs, background work therefore goes in small steps, and only as fast as it must to keep up with them.
"""

from __future__ import annotations

from typing import Final

# The disk gets this much at a time: 3 ms of a disk that writes 140 MB a second.
STEP_BYTES = 384 << 10
# Steps grow up to so many times that size if syncs are slow. Small ones could not keep the rate there.
STEP_GROWTH_MAX: Final = 4
# A sync counts as so many bytes more: a network disk writes them in the time of one operation.
SYNC_BYTES: Final = 48 << 10
# Background work goes so many times as fast as it arises, and no slower than this.
RATE_TIMES: Final = 2
BYTES_PER_SECOND_MIN = 8 << 20
# Work that has arisen in a shorter or longer time counts as if it had taken these seconds.
ARISING_SECONDS_MIN: Final = 1.0
ARISING_SECONDS_MAX: Final = 20.0
# The broker counts as idle this long after the journal's last group.
BUSY_SECONDS: Final = 0.5
# The journal's rate is measured over this time.
WINDOW_SECONDS: Final = 0.25
# Bulk work has no rate of its own. It goes in steps of this size, and pauses as long as a step took, up to a limit.
BULK_STEP_BYTES: Final = 1 << 20
BULK_PAUSE_SECONDS_MAX: Final = 0.05
# Bulk work is not paced while less than this share of the disk is free.
FREE_SHARE_MIN: Final = 0.1


class Pace:
    """The journal's recent traffic. Times are monotonic seconds."""

    __slots__ = ("_busy_until", "_journal_rate", "_window_began", "_window_bytes")

    def __init__(self) -> None:
        self._busy_until = 0.0
        self._journal_rate = 0.0  # bytes a second, in the last whole window
        self._window_began = 0.0
        self._window_bytes = 0

    def note_group(self, now: float, size: int) -> None:
        """Take note that producers wait for a group of `size` bytes."""
        self._busy_until = now + BUSY_SECONDS
        self._window_bytes += size
        if now - self._window_began >= WINDOW_SECONDS:
            self._journal_rate = self._window_bytes / (now - self._window_began)
            self._window_began, self._window_bytes = now, 0

    def is_busy(self, now: float) -> bool:
        """Tell whether a burst would delay a producer."""
        return now < self._busy_until

    def after_step(self, size: int, seconds: float, arising: float) -> tuple[float, int]:
        """Return the pause in seconds and the bytes of the next step, after a step of `size` bytes has taken `seconds`.

        `arising` is the rate at which the job's work arises, in bytes a second. The journal's rate counts if it is higher.
        """
        rate = max(RATE_TIMES * max(arising, self._journal_rate), float(BYTES_PER_SECOND_MIN))
        step_bytes = min(max(STEP_BYTES, int(rate * seconds)), STEP_GROWTH_MAX * STEP_BYTES)
        return max(0.0, size / rate - seconds), step_bytes


def bulk_pause(seconds: float) -> float:
    """Return the pause after a step of bulk work, which so gets half of the disk's time."""
    return min(seconds, BULK_PAUSE_SECONDS_MAX)


def arising_rate(size: int, syncs: int, seconds: float) -> float:
    """Return the rate of work that has arisen within `seconds`: `size` bytes in so many files."""
    return (size + SYNC_BYTES * syncs) / min(max(seconds, ARISING_SECONDS_MIN), ARISING_SECONDS_MAX)
