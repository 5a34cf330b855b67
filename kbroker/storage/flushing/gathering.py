"""`Gathering`: decides whether a leader's batches wait for the journal's next group, in place of beginning one. Pure.

A commit needs the followers' fsyncs, which begin later than the leader's could. A broker that also follows gets other
leaders' batches in that time, and then one sync serves both. If a follower reports first, the wait has cost time.
"""

from __future__ import annotations

from typing import Final

# Each group that would have served both earns one point, and each wait that has cost time loses so many.
POINTS_LOST: Final = 5
POINTS_MAX: Final = 3 * POINTS_LOST
POINTS_MIN: Final = -8 * POINTS_LOST


class Gathering:
    """The outcome of the last groups, as points."""

    __slots__ = ("_points",)

    def __init__(self) -> None:
        self._points = 0

    @property
    def pays(self) -> bool:
        """Whether a leader's batches should wait."""
        return self._points > 0

    def group_began(self, *, is_shared: bool, has_urgent: bool) -> None:
        """Take note of a group. A group of few logs means a light load, where waiting saves nothing."""
        if not is_shared:
            self._points = min(self._points, max(0, self._points - 1))
        elif has_urgent:
            self._points = min(self._points + 1, POINTS_MAX)

    def waited_in_vain(self) -> None:
        """Take note that a commit has waited for a leader's batches while they waited for a group."""
        self._points = max(self._points - POINTS_LOST, POINTS_MIN)
