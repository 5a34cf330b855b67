"""Finds records that are missing between a log's segments: a file was removed or shortened.

Recovery trusts closed segments. A replica must not: as a leader it would pass its loss on to its followers. Compaction
leaves gaps between segments too, so it lists their offsets in the file `compacted-gaps` before it makes them.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from contextlib import closing, suppress
from itertools import pairwise

from kbroker.cooperative import Work
from kbroker.seams import Disk
from kbroker.storage import retention, scan
from kbroker.storage.checkpoints import encode_epochs, read_epochs, replace_file
from kbroker.storage.index import OFFSET_ENTRY_SIZE, OffsetIndex
from kbroker.storage.segment import CLEANED, GAP_IN_SEGMENT_MAX, Segment, segment_name

GAPS_FILE = "compacted-gaps"  # rising pairs of numbers, in the format of the leader epochs

Gap = tuple[int, int]  # the first offset without a record, and the base offset of the next segment


def gaps_between(disk: Disk, segments: list[Segment], *, start: int) -> Work[list[Gap]]:
    """Return the offsets that no segment covers, from the log start offset `start` of the checkpoint on."""
    segments, gaps = segments[retention.below(segments, start) :], []
    if segments and start < segments[0].base:
        gaps.append((start, segments[0].base))
    for segment, following in pairwise(segments):
        yield 0
        if (end := _end_of_file(disk, *segment.paths[:2], segment.base)) < following.base:
            gaps.append((end, following.base))
    return gaps


def not_of_compaction(
    disk: Disk, folder: str, gaps: list[Gap], *, bases: list[int], unlisted_below: int
) -> list[Gap]:
    """Return the gaps of a compacted log that compaction has not made.

    A log without the list gets one: its gaps below `unlisted_below` count as made by compaction. A list that names the
    offsets of a segment as a gap would hide its loss, and is made anew too.
    """
    listed = _listed(disk, folder)
    covering = [(0, unlisted_below)] if listed is None else listed
    made = [gap for gap in gaps if any(low <= gap[0] and gap[1] <= high for low, high in covering)]
    too_wide = any(bisect_left(bases, low) < bisect_left(bases, high) for low, high in covering)
    if too_wide or (listed is None and unlisted_below):
        with suppress(OSError):  # a full disk: the next start writes it
            replace_file(disk, f"{folder}/{GAPS_FILE}", encode_epochs(_merged(made)), fsync=True)
    # a follower begins a segment behind a gap that the index cannot span
    return [gap for gap in gaps if gap[1] - gap[0] <= GAP_IN_SEGMENT_MAX and gap not in made]


def ensure_gaps_file(disk: Disk, folder: str, bases: list[int], unlisted_below: int) -> list[Gap]:
    """Return the listed gaps. A log without the list gets one, durably, with the gaps that it has below `unlisted_below`.

    Without a list, a start takes every gap below the compacted offset for one of compaction.
    """
    listed = _listed(disk, folder)
    if listed is None:
        listed = []
        for base, following in pairwise(each for each in bases if each <= unlisted_below):
            stem = f"{folder}/{segment_name(base)}"
            with suppress(FileNotFoundError):  # retention has deleted it meanwhile
                if (end := _end_of_file(disk, f"{stem}.log", f"{stem}.index", base)) < following:
                    listed.append((end, following))
        replace_file(disk, f"{folder}/{GAPS_FILE}", encode_epochs(listed), fsync=True)
    return listed


def list_gap(
    disk: Disk, folder: str, base: int, next_base: int, bases: list[int], unlisted_below: int
) -> None:
    """List, durably, the gap behind the `.cleaned` segment at `base`. Gaps that touch none of `bases` are dropped."""
    stem = f"{folder}/{segment_name(base)}"
    end = _end_of(last_batches(disk, f"{stem}.log{CLEANED}", f"{stem}.index{CLEANED}"), base)
    before = ensure_gaps_file(disk, folder, bases, unlisted_below)
    gaps = _merged([*before, (end, next_base)])
    gaps = [(low, high) for low, high in gaps if any(low <= each <= high for each in bases)]
    if gaps != before:
        replace_file(disk, f"{folder}/{GAPS_FILE}", encode_epochs(gaps), fsync=True)


def last_batches(disk: Disk, log_path: str, index_path: str) -> list[scan.BatchHeader]:
    """Return the headers of a segment's last two batches, without loading its index. Raises Damaged."""
    with closing(disk.open(log_path)) as file:
        with suppress(FileNotFoundError, scan.Damaged), closing(disk.open(index_path)) as index:
            entry, at = bytearray(OFFSET_ENTRY_SIZE), index.size - 2 * OFFSET_ENTRY_SIZE
            if at >= 0:
                index.read_into(memoryview(entry), at)
            position = max(0, OffsetIndex.parse(bytes(entry)).floor_position(file.size))
            last = deque(scan.walk(file, position, file.size), 2)
            if len(last) == 2 or not position:
                return list(last)
        return list(deque(scan.walk(file, 0, file.size), 2))  # the index alone may be wrong


def check_last_crc(disk: Disk, segment: Segment) -> None:
    """Raise Damaged unless a segment's last batch is whole."""
    with suppress(OSError):  # retention may delete what cannot be read
        for batch in last_batches(disk, *segment.paths[:2])[-1:]:
            next(scan.check(segment.file, batch.position, batch.position + batch.size))


def _end_of_file(disk: Disk, log_path: str, index_path: str, base: int) -> int:
    try:
        return _end_of(last_batches(disk, log_path, index_path), base)
    except scan.Damaged:
        return base


def _end_of(batches: list[scan.BatchHeader], base: int) -> int:
    return batches[-1].last + 1 if batches else base


def _listed(disk: Disk, folder: str) -> list[Gap] | None:
    with suppress(FileNotFoundError, ValueError):
        if disk.size(f"{folder}/{GAPS_FILE}"):
            return read_epochs(disk, f"{folder}/{GAPS_FILE}")
    return None


def _merged(gaps: list[Gap]) -> list[Gap]:
    merged: list[Gap] = []
    for low, high in sorted(gaps):
        if merged and low <= merged[-1][1]:
            merged[-1] = (merged[-1][0], max(high, merged[-1][1]))
        elif low < high:
            merged.append((low, high))
    return merged
