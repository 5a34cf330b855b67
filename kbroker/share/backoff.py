"""`Backoff`: the pause before a record of a share group is delivered again. Pure."""

from __future__ import annotations

from typing import NamedTuple

# The part by which chance lengthens a pause, so that records which fail at nearly the same time return apart.
JITTER = 0.2


class Backoff(NamedTuple):
    """The pauses that begin at one moment. Times are seconds."""

    now: float
    first: float
    longest: float
    chance: float  # from 0 to 1. Records that fail together share it, and return in one fetch

    def due(self, deliveries: int) -> float:
        """Return the end of the pause after so many deliveries. A pause lies between the first and the longest."""
        doubled = self.first * 2.0 ** min(deliveries - 1, 32)
        least = max(self.first, min(doubled, self.longest / (1 + JITTER)))  # the longest has its jitter too
        return self.now + min(least * (1 + JITTER * self.chance), self.longest)
