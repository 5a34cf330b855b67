"""`LogCheck`: chooses the next byte range of a log to verify, and interprets the results. Its caller does the reads."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Generator
from contextlib import suppress
from math import inf
from typing import NamedTuple

from kbroker.storage.checks.verification import Stretch, Verified
from kbroker.storage.derived.epochs import EpochCache
from kbroker.storage.log import PartitionLog
from kbroker.storage.segments.region import base_offset_at
from kbroker.storage.segments.scan import Damaged
from kbroker.storage.segments.segment import Segment

# The maximum number of pages (blocks of entries) of a `.txnindex` file to verify in one call. That many pages total
# about STEP_BYTES_MAX.
STEP_PAGES_MAX = 120


class BatchLocation(NamedTuple):
    """The location of a batch in a log."""

    base: int  # the base offset of the batch's segment
    position: int
    offset: int


class LogCheck:
    """A check of about `size` bytes of a log, from `offset` up to the log's current end or the first damage.

    The caller repeatedly runs `verify` on `self.stretch`, the next byte range, in a thread, and passes the result to
    `go_on`. Damage is reported to the log, and a check that finds the entire log intact removes its damage mark.

    `hint` is the location of a batch at which to begin. If the check fails there, it restarts at the beginning of that
    segment. With `with_aborted`, each segment's index of aborted transactions is checked too.
    """

    def __init__(
        self,
        log: PartitionLog,
        offset: int,
        size: float = inf,
        hint: BatchLocation | None = None,
        *,
        with_aborted: bool = False,
    ) -> None:
        self._with_aborted = with_aborted
        self.whole: bool | None = None  # whether the log is intact, or None until the check has ended
        self.stretch: Stretch | None = None  # the next byte range to verify
        self.location = BatchLocation(0, 0, 0)  # where the next byte range to verify begins
        self._steps = self._check(log, offset, size, hint)
        self.go_on(None)

    def cancel(self) -> None:
        """Stop the check without a result."""
        self.stretch = None

    def go_on(self, found: Verified | None) -> None:
        """Process the result of verifying `self.stretch`, and set that to the next byte range, or to None at the end."""
        try:
            self.stretch = next(self._steps) if found is None else self._steps.send(found)
        except StopIteration as end:
            self.stretch, self.whole = None, end.value

    def _check(
        self, log: PartitionLog, offset: int, size: float, hint: BatchLocation | None
    ) -> Generator[Stretch, Verified, bool]:
        is_complete = offset <= log.start and size == inf and (hint is None or not hint.position)
        damage_reports = log.damage_reports
        is_whole = yield from self._stretches(log, offset, size, hint)
        if is_whole and is_complete:
            log.found_intact(damage_reports)
        return is_whole

    def _stretches(
        self, log: PartitionLog, offset: int, size: float, hint: BatchLocation | None
    ) -> Generator[Stretch, Verified, bool]:
        # Stop at the offset that is readable now. Otherwise the check might never end, because a log may grow faster
        # than it is checked.
        goal, suspected = log.readable, None
        while (offset := max(offset, log.start)) < min(goal, log.readable) and log.broken is None:
            segment, truncations = log.segments[segment_number(log, offset)], log.truncations
            first = BatchLocation(segment.base, 0, segment.base)
            if self._with_aborted:
                if not (yield from _check_pages(log, segment, first)):
                    return False
                if log.truncations != truncations or segment not in log.segments:
                    continue
            if hint is not None and hint.base == segment.base and hint.position <= segment.size:
                self.location = hint
            else:
                self.location = _location_before(segment, offset) or first
            while True:
                stretch = _stretch_at(log, segment, self.location)
                found = yield stretch
                hinted, hint = self.location is hint and hint != first, None
                if not _is_unchanged(log, segment, truncations):
                    break  # the segment changed during the read, so look it up again
                size -= found.position - stretch.position
                self.location = BatchLocation(segment.base, found.position, found.offset)
                if found.damage is None:
                    if size <= 0 or found.offset >= goal:
                        return True
                    if found.position >= stretch.size:
                        offset = stretch.end
                        break
                elif hinted:  # the hint may be wrong, so restart at the segment's beginning
                    self.location = first
                # Read once more, because a single bad read does not prove damage.
                elif suspected != self.location:
                    suspected = self.location
                else:
                    offsets = f"offsets {found.offset} to {max(found.offset, stretch.end - 1)} may be damaged"
                    log.damaged(Damaged(found.position, f"{stretch.path}: {found.damage}; {offsets}"))
                    return False
        return log.broken is None


def segment_number(log: PartitionLog, offset: int) -> int:
    """Return the index of the last segment that begins at or below `offset`, or 0 if there is none."""
    return max(bisect_right(log.segments, offset, key=lambda segment: segment.base) - 1, 0)


def _check_pages(
    log: PartitionLog, segment: Segment, location: BatchLocation
) -> Generator[Stretch, Verified, bool]:
    """Yield the pages of a segment's `.txnindex` file for verification. Return False if damage was reported."""
    transactions, truncations = log.transactions, log.truncations
    pages = (
        ()
        if transactions is None
        else tuple(each for each in transactions.pages if each.base == segment.base)
    )
    for at in range(0, len(pages), STEP_PAGES_MAX):
        found = yield _stretch_at(log, segment, location)._replace(pages=pages[at : at + STEP_PAGES_MAX])
        if not _is_unchanged(log, segment, truncations):
            break
        if found.damage is not None:
            log.damaged(Damaged(0, found.damage))
            return False
    return True


def _location_before(segment: Segment, offset: int) -> BatchLocation | None:
    """Return the location of an indexed batch before `offset`, or None if the index has none."""
    # Ignore errors and return None. The check then begins at the segment's start, and reports any damage itself.
    with suppress(Damaged, OSError):
        if offset > segment.base and (position := segment.indexed_position(offset - 1)):
            return BatchLocation(segment.base, position, base_offset_at(segment.file, position))
    return None


def _stretch_at(log: PartitionLog, segment: Segment, location: BatchLocation) -> Stretch:
    is_last = segment is log.segments[-1]
    # Check only the bytes that are already in the file. The check opens the file by its path, so it cannot see batches
    # in the in-memory write buffer (rule J11).
    in_file = segment.file.on_disk.size if is_last else segment.size
    complete = not is_last or (log.readable == log.end and in_file >= segment.size)
    return Stretch(
        segment.paths[0],
        location.position,
        location.offset,
        size=segment.size if complete else in_file,
        end=log.end if is_last else log.segments[segment_number(log, segment.base) + 1].base,
        complete=complete,
        gaps=log.may_have_gaps,
        epochs=EpochCache(log.epochs.pairs),
        closed=not is_last,
    )


def _is_unchanged(log: PartitionLog, segment: Segment, truncations: int) -> bool:
    """Return whether the segment's path still refers to the data that the log serves."""
    number = segment_number(log, segment.base)
    return (
        log.broken is None
        and log.truncations == truncations
        and log.installation is None
        and log.segments[number : number + 1] == [segment]
    )
