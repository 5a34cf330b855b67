"""`OtherBytes`: follows the used bytes of a disk that are in no log and no journal. Pure.

These are other programs' files, and the blocks of removed segments that a snapshot keeps.
"""

from __future__ import annotations

from collections import deque

# Other bytes count once they have stayed so long. A file system may show freed space that late, and the temporary files
# of compaction should cost no records.
LASTING_SECONDS = 40.0
# A file that grows during a deletion looks like a snapshot. So one more segment is tried after this time, and again
# whenever the time has doubled.
FIRST_TRIAL_SECONDS = 300.0


class OtherBytes:
    """The recent measurements, and whether removed segments have freed their space."""

    def __init__(self) -> None:
        self._measured: deque[tuple[float, int]] = deque()  # times and sizes
        self._unfreed = 0  # bytes of removed segments whose space has not returned
        self._size_before = 0  # their removal
        self._unfreed_since = 0.0
        self._trial_seconds = FIRST_TRIAL_SECONDS  # from `_unfreed_since` to the next trial
        self._is_trying = False

    @property
    def lasting(self) -> int:
        """The minimum of the recent measurements."""
        return min(size for _, size in self._measured)

    @property
    def deletions_free_nothing(self) -> bool:
        """Whether the space of removed segments is overdue."""
        return self._unfreed > 0 and self._unfreed_since < self._measured[0][0]

    def note(self, now: float, size: int, *, removed: int) -> None:
        """Take a measurement. `removed` is the size of the segments that have gone since the last one."""
        measured = self._measured
        if removed and measured:
            if not self._unfreed:
                (self._unfreed_since, self._size_before), self._unfreed = measured[-1], removed
            elif self._is_trying:
                self._size_before, self._unfreed, self._is_trying = measured[-1][1], removed, False
            elif not self.deletions_free_nothing:
                self._unfreed += removed
        if size < self._size_before + self._unfreed // 2:
            self._unfreed, self._trial_seconds, self._is_trying = 0, FIRST_TRIAL_SECONDS, False
        measured.append((now, size))
        while measured[0][0] < now - LASTING_SECONDS:
            measured.popleft()

    def begin_trial(self, now: float) -> bool:
        """Let the next removal alone show whether deletions free space. False: no trial is due."""
        waited = now - self._unfreed_since
        if waited < self._trial_seconds:
            return False
        self._trial_seconds, self._is_trying = 2 * waited, True
        return True
