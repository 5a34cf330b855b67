"""Checks a stretch of a segment file as it is on the disk: lengths, CRCs, offsets and leader epochs."""

from __future__ import annotations

from bisect import bisect_right
from struct import Struct
from typing import NamedTuple

from kbroker.protocol.crc import crc32c, crc32c_from
from kbroker.seams import Disk
from kbroker.storage.derived.epochs import EpochCache
from kbroker.storage.failures import passes
from kbroker.storage.log import PartitionLog
from kbroker.storage.scan import HEADER_SIZE, Damaged, check_place
from kbroker.storage.segment import Segment

# Bytes read at once. Their check holds the interpreter for about a millisecond where batches are smallest.
READ_BYTES = 64 << 10

_HEADER = Struct(">qiibI2xi")  # base offset, length, leader epoch, magic, CRC, last offset delta
_CRC_FROM = 21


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
    check = _Check(disk, stretch)
    try:
        while check.position < min(stretch.size, stretch.position + size_min):
            check.read_and_check()
        # A file from before a compaction may begin with the same batches, and bring deleted keys back at the next start.
        if stretch.closed and check.position == stretch.size and disk.size(stretch.path) > stretch.size:
            raise Damaged(check.position, "the file is longer than it was")
    except Damaged as error:
        return Verified(check.position, check.offset, error.why)
    except OSError as error:
        if passes(error):
            raise
        return Verified(check.position, check.offset, f"it cannot be read: {error.strerror}")
    short = (
        check.position == stretch.size
        and stretch.complete
        and not stretch.gaps
        and check.offset < stretch.end
    )
    return Verified(check.position, check.offset, "the last records are missing" if short else None)


class _Check:
    """The progress of one call of `verify`."""

    def __init__(self, disk: Disk, stretch: Stretch) -> None:
        self._disk = disk
        self._stretch = stretch
        self.position = stretch.position
        self.offset = stretch.offset

    def read_and_check(self) -> None:
        """Check the batches whose headers lie in the next READ_BYTES."""
        first = self.position
        data = self._read(first, self._stretch.size)
        if len(data) < HEADER_SIZE:
            raise Damaged(first, f"{len(data)} bytes are no batch header")
        while (at := self.position - first) + HEADER_SIZE <= len(data):
            base, length, epoch, magic, crc, last_delta = _HEADER.unpack_from(data, at)
            after = self.position + 12 + length
            if magic != 2 or not self.position + HEADER_SIZE <= after <= self._stretch.size:
                raise Damaged(self.position, f"no batch: magic {magic}, length {length}")
            found, done = crc32c(data[at + _CRC_FROM : after - first]), first + len(data)
            while done < after:  # in pieces: a damaged length may name a gigabyte
                more = self._read(done, after)
                found, done = crc32c_from(more, found), done + len(more)
            if found != crc:
                raise Damaged(self.position, "its CRC is wrong")
            self._check_uncovered(base, base + last_delta, epoch)
            self.position, self.offset = after, base + last_delta + 1

    def _check_uncovered(self, base: int, last: int, epoch: int) -> None:
        """Check the fields that the CRC does not cover."""
        stretch = self._stretch
        noted = stretch.epochs.epoch_at(base)
        check_place(
            self.position,
            base,
            last,
            epoch,
            expected=self.offset,
            end=stretch.end,
            gaps=stretch.gaps,
            epoch_noted=None if -1 in (epoch, noted) else noted,
        )

    def _read(self, at: int, end: int) -> memoryview:
        data = self._disk.read_uncached(self._stretch.path, at, min(READ_BYTES, end - at))
        if not data:
            raise Damaged(self.position, "the file is shorter than it was")
        return memoryview(data)
