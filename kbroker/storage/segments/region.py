"""`Region`, a byte range of a log that is read only when it is sent, and the functions that find such ranges."""

from __future__ import annotations

from bisect import bisect_right
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, Protocol

from kbroker.storage.segments.segment_file import SegmentFile

if TYPE_CHECKING:
    from kbroker.cooperative import Resume
    from kbroker.seams import File
    from kbroker.storage.segments.index_cache import IndexCache
    from kbroker.storage.segments.segment import Segment

# If batches are smaller than this on average, joining them costs less than passing each to the socket separately.
LARGE_BATCH_BYTES_MIN: Final = 8 << 10

_base_of = attrgetter("base")


class TruncatableLog(Protocol):
    """A log that counts its truncations, so that a region can detect that it is stale."""

    truncations: int

    def hole_met(self, segment: Segment, offset: int, next_base: int, stop: bool) -> None: ...


class Archived(Protocol):
    """An in-memory block from tiered storage that serves as a region's file.

    It may be evicted whenever the reader yields.
    """

    def piece(self, at: int, size: int) -> memoryview | None:
        """Return the bytes at position `at` without copying, or None if the block was evicted and needs `reload`."""

    def reload(self, done: Resume) -> None: ...

    def sent(self, at: int, size: int) -> None: ...

    def take_prepaid(self, size: int) -> int:
        """Consume up to `size` bytes of the quota that the reader was charged when the block was loaded.

        Return the number of bytes consumed, which must not be charged again.
        """

    def aborted_from(self, offset: int) -> list[Any]:
        """Return an `AbortedTxn` for each aborted transaction that overlaps the region from `offset` on."""


class Region:
    """A range of complete batches in a segment file or in a tiered block. The bytes are read when they are sent."""

    __slots__ = ("archived", "at", "file", "is_final", "is_full", "log", "size", "truncations")

    def __init__(self, log: TruncatableLog, file: File, at: int, size: int, *, is_full: bool = False) -> None:
        self.log = log
        self.file = file
        self.at = at
        self.size = size
        # Whether the region ends at one of the reader's limits or at the end of a closed segment, so that new records
        # would not extend it.
        self.is_full = is_full
        self.truncations = log.truncations
        self.is_final = False  # whether the bytes can never be truncated (see `mark_final`)
        self.archived: Archived | None = None

    def __len__(self) -> int:
        return self.size

    def mark_final(self) -> None:
        """Record that these bytes can never be truncated, because they are committed and the log has no other replica."""
        self.is_final = True

    def mark_archived(self, archived: Archived) -> None:
        """Record that the region's file is a block from tiered storage."""
        self.archived = archived

    def first_bytes(self, size: int) -> Region:
        """Return a region of the first `size` bytes."""
        region = Region(self.log, self.file, self.at, size)
        region.archived = self.archived
        return region

    def shorten_to(self, size: int) -> None:
        """Keep only the first `size` bytes, because of one of the reader's limits. The region then counts as full."""
        self.size, self.is_full = size, True

    def skip(self, size: int) -> None:
        """Drop the first `size` bytes, which have been sent."""
        if self.archived is not None:
            self.archived.sent(self.at, size)
        self.at += size
        self.size -= size

    def large_batches(self, count_max: int) -> list[bytes] | None:
        """Return the region's batches without copying, if they are all in the segment's write buffer.

        Return None otherwise, and also if the batches are small or there are more than `count_max`.
        """
        file = self.file
        if self.size < 2 * LARGE_BATCH_BYTES_MIN or not isinstance(file, SegmentFile) or self.stale:
            return None
        batches = file.from_buffer(self.at, self.size)
        return batches if 0 < len(batches) <= min(count_max, self.size // LARGE_BATCH_BYTES_MIN) else None

    @property
    def stale(self) -> bool:
        """Whether the log was truncated after the region was found. If so, its bytes may differ and must not be sent."""
        return self.truncations != self.log.truncations


def find_region(
    log: TruncatableLog,
    segments: list[Segment],
    indexes: IndexCache,
    offset: int,
    log_end: int,
    up_to: int,
    max_bytes: int,
    min_one: bool,
    wait: bool,
    stop_at_hole: bool,
) -> Region | None:
    """Find a range of complete batches in one segment, from the batch that contains `offset` to below `up_to`.

    All batches below `up_to` must be readable, although a thread may still be writing later ones, up to `log_end`.
    Raises Damaged if the log cannot be read at `offset`. With `stop_at_hole`, that includes a missing segment.
    """
    at = len(segments) - 1
    if offset < segments[at].base:
        at = max(bisect_right(segments, offset, key=_base_of) - 1, 0)
    while at < len(segments):
        segment = segments[at]
        at += 1
        if not wait and segment.index is None and (uncached := segment.uncached_indexes()) is not None:
            raise uncached
        if at == len(segments):
            end, limit = log_end, segment.file.size
            if limit > segment.size:  # a failed flush has left bytes in the file that cannot be trusted
                limit = segment.size
            if segment.index is None:
                segment.load()
        else:
            indexes.keep(segment)
            damage = segment.damage
            end, limit = segments[at].base, segment.size if damage is None else damage.position
        start, stop, is_cut = segment.span(
            offset, end, limit, up_to=up_to, max_bytes=max_bytes, min_one=min_one, wait=wait
        )
        if start < stop:
            is_full = is_cut or stop - start >= max_bytes or (stop == limit and at < len(segments))
            return Region(log, segment.file, start, stop - start, is_full=is_full)
        if start < limit:
            return None
        if segment.damage is not None:
            raise segment.damage
        if at < len(segments) and offset < end:
            log.hole_met(segment, offset, end, stop_at_hole)
    return None


def offset_after(region: Region, segments: list[Segment], offset: int, readable: int) -> int:
    """Return the offset that follows a region's last batch. `find_region` must have just found it for `offset`."""
    after = region.at + region.size
    if after == segments[-1].size and region.file is segments[-1].file:  # the reader is caught up
        return readable
    at = max(bisect_right(segments, offset, key=_base_of) - 1, 0)
    while segments[at].file is not region.file:
        at += 1
    if after < min(segments[at].size, region.file.size):
        return base_offset_at(region.file, after)
    return segments[at + 1].base if at + 1 < len(segments) else readable


def base_offset_at(file: File, position: int) -> int:
    """Return the base offset of the batch at a file position."""
    base = bytearray(8)
    file.read_into(memoryview(base), position)
    return int.from_bytes(base, "big")
