"""Finds the ranges of a segment whose batches have a wrong CRC or wrong offsets. This module only reads.

`offset_rules` says which offsets are wrong, and where the search resumes after a damaged batch.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from kbroker.cooperative import ITEM_BYTES, Work
from kbroker.storage.segments import offset_rules, scan
from kbroker.storage.segments.index import OffsetIndex

if TYPE_CHECKING:
    from kbroker.seams import Disk
    from kbroker.storage.segments.segment import Segment

# The size of each read in the search for damage. It is small because the search starts a new read at every index entry
# inside a damaged range.
READ_BYTES = 64 << 10


class DamagedRange(NamedTuple):
    """Consecutive batches, of which at least one is damaged."""

    position: int
    end_position: int  # file position of the next intact batch, or the file's size
    offset: int  # the offset that follows the last intact batch before the range
    end: int  # the last offset of the next intact batch, or the segment's end offset
    why: str


def find(disk: Disk, segment: Segment, end: int, *, gaps: bool) -> Work[list[DamagedRange]]:
    """Return the damaged ranges of a segment that ends at offset `end`. With `gaps`, missing offsets are not damage."""
    found: list[DamagedRange] = []
    size, path = segment.file.size, segment.paths[1]
    index = OffsetIndex.parse(disk.read(path) if disk.exists(path) else b"")
    index.truncate_position(size)
    position, offset, indexed_last = 0, segment.base, None
    while damage := (yield from _next_damage(segment, position, offset, indexed_last, end, gaps=gaps)):
        resumed, indexed_last = offset_rules.resume_after_position(
            index, damage.position, base=segment.base, end=end
        )
        if found and found[-1].end_position == damage.position:
            damage = found.pop()
        # A segment whose first header is broken cannot be loaded, so no reader can get past that damage.
        if resumed is None or (not damage.position and not any(scan.walk_readable(segment.file, 0, size))):
            return [*found, damage._replace(end_position=size, end=end)]
        position, offset = resumed, damage.offset
        found.append(damage._replace(end_position=position, end=indexed_last))
        yield READ_BYTES // ITEM_BYTES
    return found


def _next_damage(
    segment: Segment, position: int, offset: int, indexed_last: int | None, end: int, *, gaps: bool
) -> Work[DamagedRange | None]:
    """Return the range from the next damaged batch to the segment's end, or None if there is no more damage.

    The batch at `position` is expected to begin at `offset`. If `position` comes from the offset index, the batch is
    instead expected to end at `indexed_last`.
    """
    file, buffer = segment.file, memoryview(bytearray(READ_BYTES))
    before = position, offset

    def read(at: int, size: int) -> memoryview:
        return buffer[: file.read_into(buffer[:size], at)]

    try:
        for at, length, base, last, epoch, _, _ in scan.check_by(
            read, position, file.size, READ_BYTES, file.size
        ):
            if indexed_last is not None:
                offset_rules.check_resumed_place(
                    at, base, last, expected=offset, indexed_last=indexed_last, end=end
                )
            elif offset_rules.blames_previous(base, offset, gaps=gaps):
                position, offset = before
                raise scan.Damaged(position, f"a batch with offset {base} follows one with a higher offset")
            else:
                offset_rules.check_place(at, base, last, epoch, expected=offset, end=end, gaps=gaps)
            before, indexed_last = (position, offset), None
            position, offset = at + length, last + 1
            yield length // ITEM_BYTES
    except scan.Damaged as error:
        return DamagedRange(position, file.size, offset, end, error.why)
    return None
