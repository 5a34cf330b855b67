"""Checks a stretch of a segment file as it is on the disk: lengths, CRCs, offsets and leader epochs.

A stretch may name pages of the segment's aborted transactions instead, which are checked against their CRCs.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from kbroker.seams import Disk
from kbroker.storage.derived.epochs import EpochCache
from kbroker.storage.files.failures import passes
from kbroker.storage.segments.scan import Damaged, check_by, check_place

if TYPE_CHECKING:
    from kbroker.storage.derived.aborted_pages import Pages

# Bytes read at once. Their check holds the interpreter for about a millisecond where batches are smallest.
READ_BYTES = 64 << 10
STEP_BYTES_MAX = 4 << 20  # for one call of `verify`: a stop and the other checks wait for it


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
    pages: Pages = ()  # if there are any, they are checked in place of batches


class Verified(NamedTuple):
    """The place up to which the batches are whole, and why the next one is not."""

    position: int
    offset: int
    damage: str | None


def verify(disk: Disk, stretch: Stretch, size_min: int = 1) -> Verified:
    """Check batches until `size_min` bytes, STEP_BYTES_MAX or the segment are done.

    OSError if descriptors or memory are short.
    """
    path, position, offset, size, end, complete, gaps, epochs, closed, pages = stretch
    if pages:
        return Verified(position, offset, _damage_of_pages(disk, path.rpartition("/")[0], pages))

    def read(at: int, size: int) -> memoryview:
        return memoryview(disk.read_uncached(path, at, size))

    enough = position + min(size_min, STEP_BYTES_MAX)
    try:
        for at, length, base, last, epoch, _, _ in check_by(read, position, size, READ_BYTES, enough):
            noted = epochs.epoch_at(base)
            if base != offset or last >= end or epoch != noted:  # the call would cost small batches a tenth
                known = None if -1 in (epoch, noted) else noted
                check_place(at, base, last, epoch, expected=offset, end=end, gaps=gaps, epoch_noted=known)
            position, offset = at + length, last + 1
        # A file from before a compaction may begin with the same batches, and bring deleted keys back at the next start.
        if closed and position == size and disk.size(path) > size:
            raise Damaged(position, "the file is longer than expected")
        if position == size and complete and not gaps and offset < end:
            raise Damaged(position, "the last records are missing")
    except Damaged as error:
        return Verified(position, offset, error.why)
    except OSError as error:
        if passes(error):
            raise
        return Verified(position, offset, f"it cannot be read: {error.strerror}")
    return Verified(position, offset, None)


def _damage_of_pages(disk: Disk, folder: str, pages: Pages) -> str | None:
    from kbroker.storage.derived.aborted_pages import read_page

    try:
        for page in pages:
            read_page(disk, folder, page)
    except OSError as error:
        if passes(error):
            raise
        return str(error)
    return None
