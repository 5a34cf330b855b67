"""Kafka's replication throttles (KIP-73): which replicas a topic names, and a broker's rate. Pure: knows no clock."""

from __future__ import annotations

from collections.abc import Callable
from math import inf

# Throttled records move in portions of this much of the rate, and are tried again after this time.
PORTION_SECONDS = 0.1
PORTION_BYTES_MAX = 1 << 30


def names(replicas: tuple[str, ...], partition: int, broker: int) -> bool:
    """Tell whether a topic's list of throttled replicas has this one."""
    return bool(replicas) and (replicas[0] == "*" or f"{partition}:{broker}" in replicas)


class Throttle:
    """A rate in bytes per second. A batch is never split: what exceeds a portion is paid for by a longer wait."""

    __slots__ = ("_free_at", "_rate", "_rate_of")

    def __init__(self, rate_of: Callable[[], int]) -> None:
        self._rate_of = rate_of
        self._rate = rate_of()
        self._free_at = -inf

    def portion(self, now: float) -> int:
        """Return the bytes that may move now; 0: none."""
        rate = self._rate_of()
        if rate != self._rate:
            self._rate, self._free_at = rate, -inf
        if now < self._free_at or not rate:
            return 0
        return min(int(rate * PORTION_SECONDS) + 1, PORTION_BYTES_MAX)

    def take(self, size: int, now: float) -> None:
        """Count bytes that have moved."""
        self._free_at = max(self._free_at, now - 2 * PORTION_SECONDS) + size / max(self._rate, 1)
