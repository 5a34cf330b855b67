"""Reads batches from the segments in the trash, and checks them. Every function blocks on the disk.

Nothing recovers or scrubs the trash, so a read is the only chance to find damage before a restore copies it.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from contextlib import closing, suppress
from itertools import pairwise
from typing import TYPE_CHECKING

from kbroker.storage.segments import scan

if TYPE_CHECKING:
    from kbroker.seams import Disk, File
    from kbroker.storage.trash.extent import Extent

READ_BYTES = 1 << 20

Files = list[tuple[int, str]]  # the base offset and path of each segment, in order

# A compaction that the deletion interrupted may have left a `.log.swap` file in place of the segments that it replaces.
_SEGMENT = re.compile(r"(\d{20})\.log(?:\.swap)?")


def segments_in(disk: Disk, folder: str) -> Files:
    """Return the segments in a replica's folder. May raise OSError."""
    found: dict[int, str] = {}
    for match in filter(None, map(_SEGMENT.fullmatch, disk.list(folder))):
        found.setdefault(int(match[1]), f"{folder}/{match[0]}")
    return sorted(found.items())


def read_replica(
    disk: Disk, folder: str, extent: Extent, offset: int, position: int, *, early: Files
) -> tuple[bytes, int, int]:
    """Read from a deleted topic's replica as `read` does, and also raise Damaged where a segment is missing or cut.

    `early` has the segments that the log had deleted early. A power cut can return some of them to the folder.
    """
    files = sorted((dict(early) | dict(segments_in(disk, folder))).items())
    data, next_offset, next_position = read(disk, files, offset, position, extent.end)
    # Compaction also leaves offset gaps, so a gap at the end of a segment is damage only if bytes are missing. The
    # size of the segments below `first` is unknown, so a gap after one of them always counts as damage.
    if not data:
        closed = (path for (_, path), (end, _) in pairwise(files) if end > extent.first)
        if next_offset <= extent.first or sum(map(disk.size, closed)) < extent.closed_bytes:
            raise scan.Damaged(position, f"the records from offset {offset} to {next_offset - 1} are missing")
    return data, next_offset, next_position


def read(disk: Disk, files: Files, offset: int, position: int, end: int) -> tuple[bytes, int, int]:
    """Read about READ_BYTES of intact batches, from the one that contains `offset` to below `end`.

    `position` is 0, or the position that the previous call has returned. Return the batches, and the next offset and
    position. There are no batches if the segment has no more. Raises OSError, or Damaged if the first batch is damaged.
    """
    number = bisect_right(files, offset, key=lambda each: each[0]) - 1
    if number < 0:
        raise scan.Damaged(0, f"the segment with offset {offset} is missing")
    following = files[number + 1][0] if number + 1 < len(files) else None
    with closing(disk.open(files[number][1])) as file:
        start = _position_of(file, files[number][0], offset, position)
        if start is None:
            if following is None:
                raise scan.Damaged(file.size, f"the records end at offset {offset} instead of {end}")
            return b"", following, 0
        # A `.log.swap` file may also have the offsets of the next segments.
        batches = intact_batches(file, start, end, None if files[number][1].endswith(".swap") else following)
        at, size, _, last, *_ = batches[-1]
        data = bytearray(at + size - start)
        if file.read_into(memoryview(data), start) < len(data):
            raise scan.Damaged(start, "the file is shorter than expected")
    if following is not None and last + 1 >= following:
        return bytes(data), last + 1, 0
    return bytes(data), last + 1, at + size


def _position_of(file: File, base: int, offset: int, position: int) -> int | None:
    """Return the position of the first batch that ends at or after `offset`, or None if the segment has no such batch.

    Raises Damaged if a wrong header may hide that batch, because its offsets would look like a gap from compaction.
    """
    if position:
        return position if position < file.size else None
    found, previous, end, is_ordered = None, 0, base, True
    for batch in scan.walk(file, 0, file.size):
        is_ordered = is_ordered and batch.base >= end
        if batch.base + batch.last_offset_delta >= offset:
            found = batch
            break
        previous, end = batch.position, batch.base + batch.last_offset_delta + 1
    if found is not None and found.base == offset >= end:
        return found.position
    if not is_ordered:
        raise scan.Damaged(previous, "the offsets of two batches overlap")
    if found is None or found.base > offset:
        next(scan.check(file, previous, file.size), None)
    return None if found is None else found.position


def offset_after_damage(disk: Disk, files: Files, offset: int) -> int:
    """Return the offset of the batch after the damaged one at `offset`, or else of the next segment, or else 0."""
    number = bisect_right(files, offset, key=lambda each: each[0])
    following = files[number][0] if number < len(files) else 0
    if not number:
        return following
    with suppress(OSError, scan.Damaged), closing(disk.open(files[number - 1][1])) as file:
        if (found := scan.seek(file, 0, file.size, offset)) is not None:
            for _, _, base, *_ in scan.check(file, found[1], file.size):
                return base if offset < base and (not following or base < following) else following
    return following


def intact_batches(file: File, at: int, end: int, following: int | None) -> list[scan.Checked]:
    """Return the intact batches from position `at` on. Raises Damaged if the first batch is damaged."""
    batches: list[scan.Checked] = []
    try:
        for batch in scan.check(file, at, file.size):
            position, _, base, last, *_ = batch
            # The CRC does not cover the base offset, so a batch counts only if its neighbors leave room for it.
            if batches and base <= batches[-1][3]:
                batches.pop()
                raise scan.Damaged(position, "the offsets of two batches overlap")
            if following is not None and last >= following:
                raise scan.Damaged(position, "a batch has offsets of the next segment")
            if base >= end and not batches:
                raise scan.Damaged(position, f"a batch has offset {base}, but the records end at {end}")
            if base >= end or position - at >= READ_BYTES:
                break
            batches.append(batch)
    except scan.Damaged:
        if not batches:
            raise
    return batches


def intact_end(disk: Disk, folder: str, synced: int, end: int) -> int:
    """Return the offset, between `synced` and `end`, up to which a replica's unsynced records have survived a crash."""
    offset, position = synced, 0
    with suppress(OSError, scan.Damaged):
        files = segments_in(disk, folder)
        while offset < end:
            data, next_offset, position = read(disk, files, offset, position, end)
            if not data:
                break
            offset = next_offset
    return min(offset, end)


def segments_below(disk: Disk, folder: str, offset: int) -> tuple[list[str], int, int]:
    """Return the names and total size of the closed segments that end at or below `offset`, and the offset after them."""
    names, size_bytes, first = [], 0, 0
    for (_, path), (end, _) in pairwise(segments_in(disk, folder)):
        if end <= offset:
            names.append(path.rpartition("/")[2])
            size_bytes, first = size_bytes + disk.size(path), end
    return names, size_bytes, first
