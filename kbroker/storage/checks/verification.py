"""Verifies a byte range (a stretch) of a segment file on disk: batch lengths, CRCs, offsets and leader epochs.

A stretch may instead list pages of the segment's aborted transactions, which are checked against their CRCs.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from kbroker.seams import Disk
from kbroker.storage.derived.epochs import EpochCache
from kbroker.storage.files.failures import passes
from kbroker.storage.segments.offset_rules import check_place
from kbroker.storage.segments.scan import Damaged, check_by

if TYPE_CHECKING:
    from kbroker.storage.derived.aborted_pages import Pages

# The size of one read. Checking that many bytes of the smallest batches holds the GIL for about a millisecond.
READ_BYTES = 64 << 10
# One call of `verify` stops at a batch boundary once it has checked about this many bytes. The limit exists because a
# shutdown and other checks must wait for the call.
STEP_BYTES_MAX = 4 << 20


class Stretch(NamedTuple):
    """A range of a segment file to verify, which begins at a batch, and the values that the log expects there."""

    path: str
    position: int
    offset: int  # the offset at which the batch at `position` is expected to begin
    size: int  # file position where the written batches end
    end: int  # the offsets of all batches must be below this
    complete: bool  # whether the last batch must reach `end`, unless there are `gaps`
    gaps: bool  # the log is or was compacted
    epochs: EpochCache  # a private copy, so that the thread can read it safely
    closed: bool = False  # whether the file must end at `size`

    # If not empty, these pages of the segment's `.txnindex` file are checked instead of the batches.
    pages: Pages = ()


class Verified(NamedTuple):
    """The position and offset up to which the batches are intact, and the damage that was found there, if any."""

    position: int
    offset: int
    damage: str | None


def verify(disk: Disk, stretch: Stretch, size_min: int = 1) -> Verified:
    """Verify batches until `size_min` bytes, STEP_BYTES_MAX or the end of the stretch is reached.

    Raises OSError for a temporary error, such as a shortage of descriptors or memory.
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
            # Skip `check_place` in the usual case, because the call would add a tenth to the cost of small batches.
            if base != offset or last >= end or epoch != noted:
                known = None if -1 in (epoch, noted) else noted
                check_place(at, base, last, epoch, expected=offset, end=end, gaps=gaps, epoch_noted=known)
            position, offset = at + length, last + 1
        # Treat a closed segment file that is too long as damaged. It may be an old version from before a compaction,
        # which begins with the same batches but would restore deleted keys at the next startup.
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
