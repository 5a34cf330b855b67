"""Finds records that are missing before a log's last segment: a file was removed or shortened. Changes nothing.

Recovery trusts closed segments. A replica must not: as a leader it would pass its loss on to its followers.
"""

from __future__ import annotations

from contextlib import closing
from itertools import pairwise

from kbroker.cooperative import Work
from kbroker.seams import Disk
from kbroker.storage import retention, scan
from kbroker.storage.index import OFFSET_ENTRY_SIZE, OffsetIndex
from kbroker.storage.recovery import end_of
from kbroker.storage.segment import Segment


def first_missing(disk: Disk, segments: list[Segment], *, start: int, point: int) -> Work[int | None]:
    """Return the offset from which records are missing in a log that was never compacted; None if it is whole.

    `start` and `point` are the log start offset and the recovery point of the checkpoints.
    """
    segments = segments[retention.below(segments, start) :]
    # A follower that begins anew lowers its recovery point first, and saves its new start last.
    if segments and start < min(segments[0].base, point):
        return start
    for segment, following in pairwise(segments):
        yield 0
        if _end_by_last_entry(disk, segment) != following.base:
            end = end_of(segment)  # the index alone may be wrong
            if end is None or end < following.base:
                return segment.base if end is None else end
    return None


def _end_by_last_entry(disk: Disk, segment: Segment) -> int | None:
    """Return the offset behind a segment's last batch, without loading its index. None: unknown."""
    entry = bytearray(OFFSET_ENTRY_SIZE)
    try:
        with closing(disk.open(segment.paths[1])) as index:
            index.read_into(memoryview(entry), max(0, index.size - OFFSET_ENTRY_SIZE))
        position = max(0, OffsetIndex.parse(bytes(entry)).floor_position(segment.size))
        return max(
            (batch.last + 1 for batch in scan.walk(segment.file, position, segment.size)), default=None
        )
    except (FileNotFoundError, scan.Damaged):
        return None
    finally:
        segment.release()
