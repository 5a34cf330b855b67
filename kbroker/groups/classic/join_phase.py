"""`JoinPhase`: the time that a rebalance waits for members to join. Knows no members and no clock.

The first rebalance of an empty group waits one delay after the other while new members come, so that a fleet that
starts makes one generation and not one per member. Any other waits once, for the longest rebalance timeout of its
members.
"""

from __future__ import annotations

from kbroker.groups.classic.members import NEVER


class JoinPhase:
    """The wait of a rebalance for members to join: its end, and by how much it may still be extended."""

    __slots__ = ("_delay_ms", "_left_ms", "ends_at", "is_first", "newcomers")

    def __init__(self) -> None:
        self.ends_at = NEVER  # monotonic
        self.is_first = False
        self.newcomers = False  # whether somebody came since the last delay began
        self._delay_ms = 0
        self._left_ms = 0  # by how much more it may be extended

    def begin_first(self, delay_ms: int, timeout_ms: int, monotonic: float) -> None:
        """Wait for `delay_ms`, and longer while members come, up to `timeout_ms`."""
        self.is_first = True
        self.newcomers = False
        self._delay_ms = delay_ms
        self._left_ms = max(timeout_ms - delay_ms, 0)
        self.ends_at = monotonic + delay_ms / 1000

    def begin(self, timeout_ms: int, monotonic: float) -> None:
        """Wait for `timeout_ms` at most."""
        self.is_first = False
        self.ends_at = monotonic + timeout_ms / 1000

    def note_newcomer(self) -> None:
        """Remember that somebody came since the last delay began."""
        self.newcomers = True

    def extend(self, delay_ms: int, monotonic: float) -> bool:
        """Begin another delay if new members came in the one that is over. Returns whether it did."""
        if not (self.is_first and self.newcomers and self._left_ms > 0):
            return False
        self.newcomers = False
        waited_ms = self._delay_ms
        self._delay_ms = min(delay_ms, self._left_ms)
        self._left_ms = max(self._left_ms - waited_ms, 0)
        self.ends_at = monotonic + self._delay_ms / 1000
        return True

    def postpone(self, seconds: float, monotonic: float) -> None:
        """Wait longer, since no member has joined yet."""
        self.ends_at = monotonic + seconds

    def end(self) -> None:
        """End the wait: the next generation begins."""
        self.is_first = False
        self.ends_at = NEVER
