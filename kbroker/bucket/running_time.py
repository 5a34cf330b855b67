"""`RunningTime`: the clock by which restore points age. No step of a wall clock moves it.

It begins at the wall time of a bucket's first point, and advances with the controller's monotonic clock. Points and sweeps
record it, and the next controller goes on from the last record. So the time between that record and the change of
controllers does not count: after a start, a long stop cannot be told from a wrong clock.
"""

from __future__ import annotations

from kbroker.bucket.offset_snapshot import OffsetSnapshot
from kbroker.bucket.points import OwnPoints
from kbroker.cluster.state import ClusterState
from kbroker.seams import Clock


class RunningTime:
    """The running time in one controller's term, in milliseconds."""

    def __init__(self, state: ClusterState, points: OwnPoints, clock: Clock) -> None:
        self._state = state
        self._points = points
        self._clock = clock
        self._offset_ms = state.backup.swept_ms - _ms(clock.monotonic())  # from the monotonic clock

    def now_ms(self) -> int:
        """Return the present time."""
        return self._at(self._clock.monotonic())

    def of_snapshot(self, snapshot: OffsetSnapshot) -> int:
        """Return the time for the point of an offset snapshot. A bucket's first point sets the clock."""
        if self._state.backup.swept_ms < 0:
            self._offset_ms = snapshot.time_ms - _ms(snapshot.began)
        return self._at(snapshot.began)

    def _at(self, monotonic: float) -> int:
        newest = self._points.newest
        recorded_ms = max(self._state.backup.swept_ms, -1 if newest is None else newest.summary.ages_from_ms)
        self._offset_ms = max(self._offset_ms, recorded_ms - _ms(self._clock.monotonic()))
        return self._offset_ms + _ms(monotonic)


def _ms(seconds: float) -> int:
    return int(seconds * 1000)
