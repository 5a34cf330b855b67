"""Finds the segments in a partition's folder, and completes interrupted file operations. Does not check any records."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from kbroker.storage.damage_mark import MARK_FILE
from kbroker.storage.segments import scan
from kbroker.storage.segments.segment import (
    ABORTED,
    ABORTED_CHECKSUMS,
    CLEANED,
    DELETED,
    OFFSET_MAX,
    SNAPSHOT,
    SWAP,
    Segment,
)

if TYPE_CHECKING:
    from kbroker.config import TopicConfig
    from kbroker.seams import Disk, File

_LEFT_OVER = (DELETED, CLEANED, ".tmp", ".rewrite")


class FoundLog(NamedTuple):
    """The files of a partition's log, and the results of checking its batches above the recovery point."""

    folder: str
    segments: list[Segment]
    snapshots: Sequence[int] = ()  # the offsets of the producer snapshots, ascending
    aborted: Sequence[int] = ()  # base offsets of the segments that have a `.txnindex` file

    # Whether the folder has an `aborted-checksums` file. If so, the log may have aborted transactions, even if no
    # `.txnindex` file was found.
    had_aborted: bool = False
    has_damage_mark: bool = False
    end: int = 0
    trusted: int = 0  # indexes, epochs and transactions are saved up to this offset
    checked: bool = False  # whether the batches from `trusted` on were read
    written: Sequence[File] = ()  # rebuilt index files, which are not synced yet
    epochs: Sequence[tuple[int, int]] = ()  # (leader epoch, start offset) pairs from the checked batches
    markers: bool = False  # whether any checked batch is transactional
    gap_seen: bool = False  # compaction has left a gap between the checked batches
    damaged_at: int | None = None  # the offset of the last damaged range that was left in place
    ends_damaged: bool = False  # the last checked segment has damage


def after_clean_stop(disk: Disk, folder: str, config: TopicConfig) -> FoundLog | None:
    """Find a log's segments and end offset after a clean shutdown. Return None if its last segment is damaged."""
    found = find_segments(disk, folder, config)
    segments = found.segments
    if not segments:
        return found
    while len(segments) > 1 and not segments[-1].size:
        end = end_of(segments[-2])
        if end is None or end <= segments[-1].base:
            break
        # A failed roll left this empty segment, and appends continued in the previous segment.
        segments.pop().remove()
    last = segments[-1]
    end = end_of(last) if last.size else last.base
    return None if end is None else found._replace(end=end, trusted=end)


def roll_at(disk: Disk, found: FoundLog, offset: int, config: TopicConfig) -> FoundLog:
    """Durably start a new segment at `offset`. If the last segment is empty, remove it."""
    fresh = Segment(disk, found.folder, offset, 0, config)
    fresh.create(0)
    if not found.segments[-1].size:
        found.segments.pop().remove()
    disk.sync_dir(found.folder)
    found.segments.append(fresh)
    return found._replace(end=offset)


def end_of(segment: Segment) -> int | None:
    """Return the offset after a segment's last batch, or None if the segment is damaged."""
    try:
        return segment.read_end()
    except scan.Damaged:
        return None
    finally:
        segment.unload()
        segment.release()


def find_segments(disk: Disk, folder: str, config: TopicConfig, *, known: int = OFFSET_MAX) -> FoundLog:
    """Find a folder's segments, in offset order, and its other files. Clean up after interrupted or failed operations.

    `known` is an offset that the log is known to have reached. If a power failure has emptied several segments, it
    determines in which of them the log continues.
    """
    names = tidy_up(disk, folder, config)
    bases = segment_bases(names)
    segments = [Segment(disk, folder, base, disk.size(f"{folder}/{base:020d}.log"), config) for base in bases]
    kept = _first_emptied(segments, known) or segments[-1:]
    for empty in [segment for segment in segments if not segment.size and segment not in kept]:
        empty.remove()  # left by a failed roll, so removing it creates no hole
        segments.remove(empty)
    return FoundLog(
        folder,
        segments,
        _offsets(names, SNAPSHOT),
        _offsets(names, ABORTED),
        ABORTED_CHECKSUMS in names,
        MARK_FILE in names,
    )


def tidy_up(disk: Disk, folder: str, config: TopicConfig) -> list[str]:
    """Complete interrupted compaction swaps, and remove leftover files.

    Return the names in the folder, which may still include the removed files.
    """
    names = disk.list(folder)
    swapped = False
    for name in names:
        path = f"{folder}/{name}"
        if name.endswith(_LEFT_OVER):
            if disk.exists(path):  # completing a swap may already have renamed the file
                disk.remove(path)
        elif name.endswith(f".log{SWAP}"):
            _complete_swap(disk, folder, name, config)
            swapped = True
        elif name.endswith(SWAP):
            disk.remove(path)  # a swapped index, which will be rebuilt
    return disk.list(folder) if swapped else names


def segment_bases(names: list[str]) -> list[int]:
    """Return the base offsets of the segments among a folder's file names, in ascending order."""
    return sorted(_offsets(names, ".log"))


def _offsets(names: list[str], suffix: str) -> list[int]:
    """Return the offsets in the file names that end with `suffix`, in the order of `names`."""
    return [
        int(name.removesuffix(suffix))
        for name in names
        if name.endswith(suffix) and name.removesuffix(suffix).isdigit()
    ]


def _first_emptied(segments: list[Segment], known: int) -> list[Segment]:
    """Return the empty segment in which the log continues, if a power failure lost all records from offset `known` on.

    The result is a list of one segment, or an empty list. `known` is an offset that the log is known to have reached.
    It is needed because the files do not show where the log ended: a power failure can bring back deleted segments, and
    can leave later segments empty.
    """
    at = next((at for at, segment in enumerate(segments) if segment.base >= known), len(segments))
    if at == len(segments) or segments[at].size:
        return []
    before = [segment for segment in segments[:at] if segment.size][-1:]
    end = end_of(before[0]) if before else known
    return [segments[at]] if end is not None and end <= segments[at].base else []


def _complete_swap(disk: Disk, folder: str, name: str, config: TopicConfig) -> None:
    """Complete an interrupted swap, by replacing the old segments with their compacted segment."""
    base = int(name.removesuffix(f".log{SWAP}"))
    swap = disk.open(f"{folder}/{name}")
    last = base
    for batch in scan.walk_readable(swap, 0, swap.size):
        last = batch.last
    swap.close()
    for other in segment_bases(disk.list(folder)):
        # Remove only the old segments that begin within the compacted segment's offsets. An old segment that begins
        # later is harmless, because all its keys have newer records.
        if base <= other <= last:
            old = Segment(disk, folder, other, 0, config)
            if old.base == base:
                disk.remove(old.paths[0])
            else:
                old.remove()
    _, index, times, aborted = Segment(disk, folder, base, 0, config).paths
    for path in (index, times):
        # Remove the existing index so that it is rebuilt, because it may belong to the old segment.
        if disk.exists(path):
            disk.remove(path)
    # Install the compacted segment's transaction index if it still has the `.cleaned` suffix. If it does not, keep the
    # existing `.txnindex` file. Should that file belong to the old segment, loading the transactions detects it.
    if disk.exists(aborted + CLEANED):
        disk.rename(aborted + CLEANED, aborted)
    # The removals must be durable first, so that no old file can appear next to the new segment after a crash.
    disk.sync_dir(folder)
    disk.rename(f"{folder}/{name}", f"{folder}/{base:020d}.log")
    disk.sync_dir(folder)
