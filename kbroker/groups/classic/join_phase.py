"""`JoinPhase` tracks how long a rebalance waits for members to join. The caller supplies the time.

The first rebalance of an empty group repeats the initial delay for as long as new members arrive, so that clients that
start together cause one generation instead of one each. Any other rebalance waits once, for the longest rebalance timeout
among the members.
"""

from __future__ import annotations

from kbroker.groups.classic.members import NEVER


class JoinPhase:
    """The deadline for members to join a rebalance, and the time by which it may still be extended."""

    __slots__ = ("_delay_ms", "_left_ms", "ends_at", "is_first", "newcomers")

    def __init__(self) -> None:
        self.ends_at = NEVER  # the deadline, in monotonic time
        self.is_first = False
        self.newcomers = False  # whether a new member has joined since the current delay began
        self._delay_ms = 0
        self._left_ms = 0  # the remaining time by which the deadline may be extended

    def begin_first(self, delay_ms: int, timeout_ms: int, monotonic: float) -> None:
        """Start an empty group's first join phase. It lasts `delay_ms`, and can be extended up to `timeout_ms`."""
        self.is_first = True
        self.newcomers = False
        self._delay_ms = delay_ms
        self._left_ms = max(timeout_ms - delay_ms, 0)
        self.ends_at = monotonic + delay_ms / 1000

    def begin(self, timeout_ms: int, monotonic: float) -> None:
        """Start a join phase that lasts at most `timeout_ms`."""
        self.is_first = False
        self.ends_at = monotonic + timeout_ms / 1000

    def shorten(self, timeout_ms: int, monotonic: float) -> None:
        """End the join phase at most `timeout_ms` from now."""
        self.ends_at = min(self.ends_at, monotonic + timeout_ms / 1000)

    def note_newcomer(self) -> None:
        """Record that a new member has joined during the current delay."""
        self.newcomers = True

    def extend(self, delay_ms: int, monotonic: float) -> bool:
        """Start another delay if new members joined during the one that just ended. Return whether one was started."""
        if not (self.is_first and self.newcomers and self._left_ms > 0):
            return False
        self.newcomers = False
        waited_ms = self._delay_ms
        self._delay_ms = min(delay_ms, self._left_ms)
        self._left_ms = max(self._left_ms - waited_ms, 0)
        self.ends_at = monotonic + self._delay_ms / 1000
        return True

    def postpone(self, seconds: float, monotonic: float) -> None:
        """Move the deadline to `seconds` from now. This is used when no member has rejoined yet."""
        self.ends_at = monotonic + seconds

    def end(self) -> None:
        """Clear the deadline, because the next generation is starting."""
        self.is_first = False
        self.ends_at = NEVER
