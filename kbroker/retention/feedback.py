"""`Feedback`: decides how many bytes of records a broker deletes next, based on disk measurements. Does no I/O.

The space that a deletion frees cannot be predicted. A deleted byte frees three bytes if three replicas share a volume,
less than one if the file system compresses, and none if a file system snapshot retains it. Meanwhile other programs
write, and a storage pool may change its size. A deletion cannot be undone, so the broker deletes in small *steps* and
measures the freed space after each. It continues only while the disk is above its usage limit and the steps free space.

Three figures are computed from the measurements (`Reading`):

- The *freed ratio* is the space freed per deleted byte in recent steps. It is 1 before the first step.
- The *excess* is the used space above the usage limit.
- The *lasting excess* omits recent growth of other files, which may be temporary. For each reading of the last 40 s,
  it computes what the excess would be now if only the broker's own segments had changed since, and takes the lowest
  result. A broker that has just restarted does not know the age of other files, and treats them as new.

The first row that applies decides:

| state of the disk                                           | verdict      | deletes                               |
|-------------------------------------------------------------|--------------|---------------------------------------|
| no excess                                                   | BELOW        | nothing                               |
| the caller has not searched for deletable segments          | ABOVE        | nothing yet                           |
| deleting all deletable segments would still leave an excess | TOO_FEW      | nothing                               |
| the step that a later row chooses would free far too much   | TOO_LARGE    | nothing                               |
| no space was freed for 40 s, or the freed ratio is too low  | NO_HELP      | one segment, at increasing intervals  |
| no lasting excess                                           | OTHERS       | nothing                               |
| the space of the last step has not been freed yet           | AWAITS_SPACE | the logs' growth since that step      |
| any other state                                             | STEP         | that growth, and part of the excess   |

Until a step has freed space, STEP uses its minimum size. This limits the records that are deleted in vain under a file
system snapshot, where each restart of the broker costs one such step.

A step is rounded up to complete segments. A segment may be very large if it was written with a large `segment.bytes`
before the usage limit was set. Such a step is refused as TOO_LARGE only while the disk usage is less than halfway from
the limit to a full disk. In that range, recent growth of the broker's journal is also omitted from the lasting excess,
because the journal shrinks again after a burst of writes.

Two calls change the state, and each takes a reading: `decide`, and `accepted` once the leaders have carried out a step.

Invariant: at the measured freed ratio, no step frees more than the lasting excess, except for rounding up to a segment.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from enum import Enum, auto
from itertools import accumulate
from math import ceil
from typing import NamedTuple

from kbroker.retention.reading import Reading

# Space that other files use counts toward the usage limit only after this long, so that temporary files, such as
# those of compaction, do not cause deletions. A file system may also take this long to show freed space.
LASTING_SECONDS = 40.0
# If free space has not fallen for this long despite writes, deletions must have freed space. The time must be this long
# because a file system can take several seconds to account for a write.
HELD_SECONDS = 10.0
# If deletions seem to free no space, they stop. One segment is deleted as a test after this time, and again whenever the
# elapsed time has doubled, because another program's writes may only have hidden the freed space. The first test is
# immediate if the broker's own writes may have hidden that space, and have since stopped.
FIRST_TRIAL_SECONDS = 300.0
# Within the bounds below, a deletion step deletes only 1/STEPS_PER_EXCESS of the bytes that need deleting. This keeps a
# step from freeing too much, even if each deleted byte frees STEPS_PER_EXCESS bytes of disk space.
STEPS_PER_EXCESS = 8
# A deletion step covers between 1/512 and 1/32 of the logs' total size, plus their growth since the last step, unless
# less needs deleting. Without the lower bound, the steps would keep shrinking and never reach the usage limit.
STEPS_PER_LOGS_MIN, STEPS_PER_LOGS_MAX = 32, 512
# A deletion is refused as too large if it would overshoot the usage limit by more than both 1/OVERSHOOT_PARTS of the disk
# and OVERSHOOT_BYTES_MIN. The minimum lets segments of the default size be deleted even on the smallest volumes.
OVERSHOOT_PARTS, OVERSHOOT_BYTES_MIN = 4, 4 << 20
# Bounds for the bytes freed per deleted byte. Below the minimum, the space does not count as freed. Any rise in free
# space beyond the maximum is attributed to another program.
FREED_RATIO_MIN, FREED_RATIO_MAX = 1 / 32, 8.0


class Verdict(Enum):
    """The reason for deleting or not deleting segments. The table in the module's docstring defines each value."""

    BELOW = auto()
    ABOVE = auto()
    TOO_FEW = auto()
    TOO_LARGE = auto()
    NO_HELP = auto()
    OTHERS = auto()
    AWAITS_SPACE = auto()
    STEP = auto()


class Decision(NamedTuple):
    """The outcome of `Feedback.decide`, and the bytes of segments to delete now.

    If `verdict` is TOO_LARGE, `step_bytes` is the size of the refused deletion, and nothing may be deleted.
    """

    verdict: Verdict
    step_bytes: int = 0


class _Return(NamedTuple):
    at: float
    removed_bytes: int
    freed_bytes: float


class Feedback:
    """Decides how much to delete, from one disk's recent measurements and the space that recent deletions freed."""

    def __init__(self, first: Reading, *, restarted_with_percent: float | None = None) -> None:
        """Start with the `first` measurement of the disk.

        After a restart, pass the usage limit as `restarted_with_percent`. The age of other programs' files is unknown
        then, so their part of the excess is treated as new, and causes no deletion for LASTING_SECONDS.
        """
        self._readings = deque([first])
        if restarted_with_percent is not None:
            new_bytes = min(first.other_bytes, max(0, first.excess_bytes(restarted_with_percent)))
            self._readings.appendleft(first._replace(free_bytes=first.free_bytes + new_bytes))
        self._step_bytes = 0  # the bytes that the last decision chose to delete
        self._returns: deque[_Return] = deque()
        # The disk measurement from before the removal of the segments whose space has not shown up as free yet.
        self._before = first
        # The disk measurement with the least free space since the `_before` measurement.
        self._fullest = first
        # The size of the removed segments whose space has not yet shown up as free.
        self._awaited_bytes = 0
        self.awaited_since: float | None = None
        # The expected size of the logs after the last deletion. Anything beyond it counts as growth.
        self._kept_bytes_max = first.kept_bytes
        # The time since which deletions have been stopped because they seem to free no space, or None.
        self._stopped_at: float | None = None
        self._trial_seconds = FIRST_TRIAL_SECONDS  # the time from `_stopped_at` until the next trial deletion
        self._has_tried = False  # whether a trial deletion was made since `_stopped_at`

    @property
    def reading(self) -> Reading:
        """The newest reading."""
        return self._readings[-1]

    @property
    def freed_ratio(self) -> float:
        """The bytes of disk space that recent deletions freed per deleted byte, or 1.0 before any measurement."""
        removed = sum(each.removed_bytes for each in self._returns)
        return sum(each.freed_bytes for each in self._returns) / removed if removed else 1.0

    def decide(self, reading: Reading, percent: float, segments: Sequence[int] | None = None) -> Decision:
        """Record a `reading`, and decide how much to delete to bring disk usage down to `percent`.

        `segments` has the sizes of the deletable segments, the oldest first. Without it, the verdict is only ABOVE or
        BELOW. The same reading may be passed again.
        """
        if reading is not self.reading:
            self._note(reading)
        if reading.excess_bytes(percent) <= 0:
            self._awaited_bytes, self.awaited_since, self._stopped_at = 0, None, None
            return self._rest(Verdict.BELOW)
        if segments is None:
            return Decision(Verdict.ABOVE)
        verdict, self._step_bytes = self._next_step(percent, sum(segments))
        if self._step_bytes and self._is_too_large(percent, _rounded_up(self._step_bytes, segments)):
            # Refuse the deletion because it would free far too much. Also stop waiting for the space of earlier deletions
            # to show up, because new writes may have used that space, and no further deletion will follow to measure it
            # again.
            verdict, self._awaited_bytes, self.awaited_since = Verdict.TOO_LARGE, 0, None
        return Decision(verdict, self._step_bytes)

    def accepted(self, reading: Reading) -> None:
        """Record that the leaders accepted the last deletion, with a `reading` from after its files were removed."""
        self._kept_bytes_max = self.reading.kept_bytes - self._step_bytes
        self._note(reading)

    def _note(self, reading: Reading) -> None:
        """Record a reading, and check whether the space of removed segments has been freed."""
        if removed := reading.removed_bytes - self.reading.removed_bytes:
            if not self._awaited_bytes:
                self._before = self._fullest
            self._awaited_bytes += removed
            if self.awaited_since is None:
                self.awaited_since = reading.at
        if self._awaited_bytes and self._has_returned(reading):
            self._note_return(reading)
        if reading.freed_since(self._fullest) < 0 or not (self._awaited_bytes or reading.deleted_bytes):
            self._fullest = reading
        self._readings.append(reading)
        while self._readings[0].at < reading.at - LASTING_SECONDS:
            self._readings.popleft()

    def _has_returned(self, reading: Reading) -> bool:
        """Return whether removals have freed space: the free space has risen, or has stayed level despite writes.

        Written bytes are not added to the rise in free space. A compressing file system stores writes in less space
        than their size, and the difference would be mistaken for freed space.
        """
        fullest = self._fullest
        risen_bytes = reading.freed_since(fullest)
        if risen_bytes >= self._awaited_bytes * FREED_RATIO_MIN:
            return True
        has_held = risen_bytes >= 0 and reading.at - fullest.at >= HELD_SECONDS
        return has_held and 2 * reading.written_since(fullest) >= self._awaited_bytes

    def _note_return(self, reading: Reading) -> None:
        """Record how much space the removals freed, measured from the `_before` or the `_fullest` reading.

        Both results can be too low, so the larger is used. Measuring from `_fullest` misses freed space that writes had
        already used by then. Measuring from `_before` misses the space that other programs have used since.
        """
        removed, rate = self._awaited_bytes, self.freed_ratio
        freed = max(
            reading.freed_since(each) + rate * reading.written_since(each)
            for each in (self._before, self._fullest)
        )
        self._returns.append(_Return(reading.at, removed, min(freed, FREED_RATIO_MAX * removed)))
        while self._returns[0].at < reading.at - LASTING_SECONDS:
            self._returns.popleft()
        self._fullest, self._awaited_bytes, self.awaited_since = reading, 0, None

    def missing_bytes(self, percent: float) -> int:
        """Return by how many bytes usage will still exceed `percent` once the space of all deleted segments is freed."""
        coming = self.reading.deleted_bytes + (0 if self._is_overdue else self._awaited_bytes)
        return self.reading.excess_bytes(percent) - int(self.freed_ratio * coming)

    def enough_bytes(self, percent: float) -> int:
        """Return how many bytes of deletable segments `decide` needs to see at most, so that the search can stop there."""
        return max(1, ceil(self.missing_bytes(percent) / min(self.freed_ratio, 1.0)))

    def _next_step(self, percent: float, deletable_bytes: int) -> Decision:
        reading, rate, missing = self.reading, self.freed_ratio, self.missing_bytes(percent)
        # `rate` is the measured space freed per deleted byte. Use at least 1 when deciding that too few segments can be
        # deleted, because a lower value may be wrong, and only a further deletion can correct it.
        if deletable_bytes * max(rate, 1.0) < missing:
            return Decision(Verdict.TOO_FEW)
        if self._is_overdue or deletable_bytes * rate < missing:
            return Decision(Verdict.NO_HELP, self._trial_bytes())
        self._stopped_at = None
        kept = reading.kept_bytes
        needed = self._needed_bytes(percent)
        if needed <= 0:
            return self._rest(Verdict.AWAITS_SPACE if missing <= 0 else Verdict.OTHERS)
        growth = min(max(0, kept - self._kept_bytes_max), kept // STEPS_PER_EXCESS)
        if self._awaited_bytes:
            return Decision(Verdict.AWAITS_SPACE, min(needed, growth))
        part = kept // STEPS_PER_LOGS_MAX
        if self._returns:
            part = min(max(needed // STEPS_PER_EXCESS, part), kept // STEPS_PER_LOGS_MIN)
        return Decision(Verdict.STEP, min(needed, growth + max(part, 1)))

    def _needed_bytes(self, percent: float) -> int:
        """Return how many bytes of segments to delete to reach `percent`, ignoring recent growth of other files."""
        now, rate = self.reading, self.freed_ratio
        can_wait = now.can_wait(percent)

        def excess_by(earlier: Reading) -> float:
            temporary_bytes = now.journal_bytes - earlier.journal_bytes if can_wait else 0
            return earlier.excess_bytes(percent) / rate + now.kept_bytes - earlier.own_bytes - temporary_bytes

        return ceil(min(map(excess_by, self._readings)))

    def _is_too_large(self, percent: float, segment_bytes: int) -> bool:
        """Return whether deleting `segment_bytes` would free far too much, while the disk still has room to wait."""
        reading = self.reading
        beyond_bytes = segment_bytes * self.freed_ratio - self.missing_bytes(percent)
        bytes_max = max(reading.total_bytes // OVERSHOOT_PARTS, OVERSHOOT_BYTES_MIN)
        return segment_bytes > 0 and reading.can_wait(percent) and beyond_bytes > bytes_max

    @property
    def _is_overdue(self) -> bool:
        return self.awaited_since is not None and self.reading.at - self.awaited_since > LASTING_SECONDS

    def _rest(self, verdict: Verdict) -> Decision:
        self._kept_bytes_max = self.reading.kept_bytes
        return Decision(verdict)

    def _trial_bytes(self) -> int:
        """Return 1 if it is time to delete one segment to test whether deletions free space, or else 0.

        Starting such a trial resets `_awaited_bytes`, so that earlier removals do not affect its result.
        """
        now = self.reading.at
        if self._stopped_at is None:
            self._stopped_at, self._trial_seconds, self._has_tried = now, FIRST_TRIAL_SECONDS, False
        if now - self._stopped_at < self._trial_seconds and (self._has_tried or not self._is_space_hidden):
            return 0
        self._trial_seconds = max(2 * (now - self._stopped_at), FIRST_TRIAL_SECONDS)
        self._has_tried, self._awaited_bytes, self._fullest = True, 0, self.reading
        return 1

    @property
    def _is_space_hidden(self) -> bool:
        """Whether the broker's own writes may have used up the space that deletions freed, and have now nearly stopped."""
        written, lately = (self.reading.written_since(each) for each in (self._before, self._readings[0]))
        return 2 * lately < self._awaited_bytes <= 2 * written


def _rounded_up(step_bytes: int, segments: Sequence[int]) -> int:
    """Round `step_bytes` up to a sum of the first `segments` sizes. Return their total if they do not reach it."""
    return next((each for each in accumulate(segments) if each >= step_bytes), sum(segments))
