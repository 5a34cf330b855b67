"""Checks a stretch of a segment file as it is on the disk: lengths, CRCs, offsets and leader epochs."""

from __future__ import annotations

from bisect import bisect_right
from typing import NamedTuple

from kbroker.seams import Disk
from kbroker.storage.derived.epochs import EpochCache
from kbroker.storage.failures import passes
from kbroker.storage.log import PartitionLog
from kbroker.storage.scan import Damaged, check_by, check_place
from kbroker.storage.segment import Segment

# Bytes read at once. Their check holds the interpreter for about a millisecond where batches are smallest.
READ_BYTES = 64 << 10


class Stretch(NamedTuple):
    """A place in a segment file where a batch begins, and what the log knows of the segment."""

    path: str
    position: int
    offset: int  # behind the batches before `position`
    size: int  # file position where the written batches end
    end: int  # all batches lie below this offset
    complete: bool  # the batch that ends at `size` ends at `end`, unless there are `gaps`
    gaps: bool  # the log is or was compacted
    epochs: EpochCache  # a copy that nothing changes
    closed: bool = False  # the file ends at `size`


class Verified(NamedTuple):
    """The place up to which the batches are whole, and why the next one is not."""

    position: int
    offset: int
    damage: str | None


def number_after(log: PartitionLog, offset: int) -> int:
    """Return the number of the first segment that begins above `offset`."""
    return bisect_right(log.segments, offset, key=lambda segment: segment.base)


def stretch_at(log: PartitionLog, segment: Segment, position: int, offset: int) -> Stretch:
    """Return all that a thread needs to `verify` a segment from a batch on."""
    is_last = segment is log.segments[-1]
    complete = not is_last or log.written == log.end
    return Stretch(
        segment.paths[0],
        position,
        offset,
        size=segment.size if complete else segment.file.size,
        end=log.end if is_last else log.segments[number_after(log, segment.base)].base,
        complete=complete,
        gaps=log.may_have_gaps,
        epochs=EpochCache(log.epochs.pairs),
        closed=not is_last,
    )


def is_unchanged(log: PartitionLog, segment: Segment, truncations: int) -> bool:
    """Tell whether the segment's file is still the one that the log serves under that name."""
    number = number_after(log, segment.base)
    return (
        log.broken is None
        and log.truncations == truncations
        and log.installation is None
        and log.segments[number - 1 : number] == [segment]
    )


def report(log: PartitionLog, stretch: Stretch, found: Verified) -> None:
    """Report the damage that `verify` has found, with its file and offsets."""
    offsets = f"offsets {found.offset} to {max(found.offset, stretch.end - 1)} are in doubt"
    log.damaged(Damaged(found.position, f"{stretch.path}: {found.damage}; {offsets}"))


def verify(disk: Disk, stretch: Stretch, size_min: int = 1) -> Verified:
    """Check batches until at least `size_min` bytes or the segment are done. OSError if descriptors or memory are short."""
    path, position, offset, size, end, complete, gaps, epochs, closed = stretch

    def read(at: int, size: int) -> memoryview:
        return memoryview(disk.read_uncached(path, at, size))

    try:
        for at, length, base, last, epoch, _, _ in check_by(
            read, position, size, READ_BYTES, position + size_min
        ):
            noted = epochs.epoch_at(base)
            if base != offset or last >= end or epoch != noted:  # the call would cost small batches a tenth
                known = None if -1 in (epoch, noted) else noted
                check_place(at, base, last, epoch, expected=offset, end=end, gaps=gaps, epoch_noted=known)
            position, offset = at + length, last + 1
        # A file from before a compaction may begin with the same batches, and bring deleted keys back at the next start.
        if closed and position == size and disk.size(path) > size:
            raise Damaged(position, "the file is longer than it was")
        if position == size and complete and not gaps and offset < end:
            raise Damaged(position, "the last records are missing")
    except Damaged as error:
        return Verified(position, offset, error.why)
    except OSError as error:
        if passes(error):
            raise
        return Verified(position, offset, f"it cannot be read: {error.strerror}")
    return Verified(position, offset, None)
