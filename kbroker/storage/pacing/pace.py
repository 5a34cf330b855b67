"""`Pace`: computes whether background writes are throttled, and at what rate. It does no I/O.

A disk serves its queue in order, so an fsync waits for all earlier writes. While producers wait for fsyncs, background
work therefore runs in small steps, and only as fast as is needed to keep up with the producers.
"""

from __future__ import annotations

from typing import Final

# The bytes that a throttled background job writes at a time. That takes 3 ms on a disk that writes 140 MB/s.
STEP_BYTES = 384 << 10
# A background job may write up to this many times STEP_BYTES at a time if syncs are slow, because it could not reach
# its target rate otherwise.
STEP_GROWTH_MAX: Final = 4
# The cost of one fsync, expressed in bytes. A network disk could write this much in the time of one I/O operation.
SYNC_BYTES: Final = 48 << 10
# Background work runs at RATE_TIMES the rate at which it accumulates, and at least at BYTES_PER_SECOND_MIN.
RATE_TIMES: Final = 2
BYTES_PER_SECOND_MIN = 8 << 20
# The bounds of the `seconds` by which `arising_rate` divides, when it computes how fast background work accumulates.
ARISING_SECONDS_MIN: Final = 1.0
ARISING_SECONDS_MAX: Final = 20.0
# The broker counts as busy for this long after the journal's last group commit.
BUSY_SECONDS: Final = 0.5
# The journal's rate is measured over this time.
WINDOW_SECONDS: Final = 0.25
# The bytes per step of bulk work, such as compaction, which has no target rate. After each step, the work pauses for as
# long as the step took, up to BULK_PAUSE_SECONDS_MAX.
BULK_STEP_BYTES: Final = 1 << 20
BULK_PAUSE_SECONDS_MAX: Final = 0.05
# Bulk work, such as compaction, runs at full speed while less than this fraction of the disk is free.
FREE_FRACTION_MIN: Final = 0.1


class Pace:
    """Derives the rate of background work from the journal's recent traffic. Times are monotonic seconds."""

    __slots__ = ("_busy_until", "_journal_rate", "_window_began", "_window_bytes")

    def __init__(self) -> None:
        self._busy_until = 0.0
        self._journal_rate = 0.0  # the journal's bytes per second in the last complete WINDOW_SECONDS
        self._window_began = 0.0
        self._window_bytes = 0

    def note_group(self, now: float, size: int) -> None:
        """Record that producers are waiting for the journal to sync `size` bytes."""
        self._busy_until = now + BUSY_SECONDS
        self._window_bytes += size
        if now - self._window_began >= WINDOW_SECONDS:
            self._journal_rate = self._window_bytes / (now - self._window_began)
            self._window_began, self._window_bytes = now, 0

    def is_busy(self, now: float) -> bool:
        """Return whether producers have recently waited for the journal, so that a burst of writes would delay them."""
        return now < self._busy_until

    def after_step(self, size: int, seconds: float, arising: float) -> tuple[float, int]:
        """Return (pause in seconds, size of the next write) after a background write of `size` bytes took `seconds`.

        `arising` is the rate at which the job's work accumulates, in bytes per second. The job's target rate is derived
        from that rate or from the journal's write rate, whichever is higher.
        """
        rate = max(RATE_TIMES * max(arising, self._journal_rate), float(BYTES_PER_SECOND_MIN))
        step_bytes = min(max(STEP_BYTES, int(rate * seconds)), STEP_GROWTH_MAX * STEP_BYTES)
        return max(0.0, size / rate - seconds), step_bytes


def bulk_pause(seconds: float) -> float:
    """Return how long bulk work should pause after working for `seconds`, to use about half of the disk's time."""
    return min(seconds, BULK_PAUSE_SECONDS_MAX)


def arising_rate(size: int, syncs: int, seconds: float) -> float:
    """Return the rate, in bytes per second, at which background work has accumulated.

    The work consists of `size` bytes and `syncs` fsyncs, and has accumulated over `seconds`.
    """
    return (size + SYNC_BYTES * syncs) / min(max(seconds, ARISING_SECONDS_MIN), ARISING_SECONDS_MAX)
