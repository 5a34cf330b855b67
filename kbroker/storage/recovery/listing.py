"""Finds the segments in a partition's folder, and completes what was interrupted there. Checks no record."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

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
    """The files of a partition's log, and what the check of its tail has learned."""

    folder: str
    segments: list[Segment]
    snapshots: Sequence[int] = ()  # offsets of the producer snapshots, rising
    aborted: Sequence[int] = ()  # offsets in the names of its `.txnindex` files
    had_aborted: bool = False  # the checksums of these files are there
    end: int = 0
    trusted: int = 0  # indexes, epochs and transactions are saved up to this offset
    checked: bool = False  # the batches from there on were read
    written: Sequence[File] = ()  # index files made anew, not synced
    epochs: Sequence[tuple[int, int]] = ()  # as the checked batches begin them
    markers: bool = False  # transactions end, or go on, in the checked batches
    gap_seen: bool = False  # compaction has left a gap between the checked batches
    damaged_at: int | None = None  # the offset of the last damage that was kept
    ends_damaged: bool = False  # the last checked segment has damage


def after_clean_stop(disk: Disk, folder: str, config: TopicConfig) -> FoundLog | None:
    """Find the log that a clean stop left, and its end. None when its last segment is damaged."""
    found = find_segments(disk, folder, config)
    segments = found.segments
    if not segments:
        return found
    while len(segments) > 1 and not segments[-1].size:
        end = end_of(segments[-2])
        if end is None or end <= segments[-1].base:
            break
        # a roll that failed left it, and those before it went on
        segments.pop().remove()
    last = segments[-1]
    end = end_of(last) if last.size else last.base
    return None if end is None else found._replace(end=end, trusted=end)


def roll_at(disk: Disk, found: FoundLog, offset: int, config: TopicConfig) -> FoundLog:
    """Go on in a new segment at `offset`, durably. An empty last one goes."""
    fresh = Segment(disk, found.folder, offset, 0, config)
    fresh.create(0)
    if not found.segments[-1].size:
        found.segments.pop().remove()
    disk.sync_dir(found.folder)
    found.segments.append(fresh)
    return found._replace(end=offset)


def end_of(segment: Segment) -> int | None:
    """Return the offset behind a segment's last batch; None when the segment is damaged."""
    try:
        return segment.read_end()
    except scan.Damaged:
        return None
    finally:
        segment.unload()
        segment.release()


def find_segments(disk: Disk, folder: str, config: TopicConfig, *, known: int = OFFSET_MAX) -> FoundLog:
    """Find the segments in a folder, by base offset, and its other files. Tidies up after interrupted or failed operations.

    `known`: an offset that the log had reached. Where a power cut emptied the segments, it tells in which one the log
    goes on.
    """
    names = tidy_up(disk, folder, config)
    bases = segment_bases(names)
    segments = [Segment(disk, folder, base, disk.size(f"{folder}/{base:020d}.log"), config) for base in bases]
    kept = _first_emptied(segments, known) or segments[-1:]
    for empty in [segment for segment in segments if not segment.size and segment not in kept]:
        empty.remove()  # of a roll that failed: no hole
        segments.remove(empty)
    return FoundLog(
        folder, segments, _offsets(names, SNAPSHOT), _offsets(names, ABORTED), ABORTED_CHECKSUMS in names
    )


def tidy_up(disk: Disk, folder: str, config: TopicConfig) -> list[str]:
    """Complete interrupted swaps and remove files that are left over.

    Return the names in the folder. Those of the removed files may be among them.
    """
    names = disk.list(folder)
    swapped = False
    for name in names:
        path = f"{folder}/{name}"
        if name.endswith(_LEFT_OVER):
            if disk.exists(path):  # it may have been of use to a swap
                disk.remove(path)
        elif name.endswith(f".log{SWAP}"):
            _complete_swap(disk, folder, name, config)
            swapped = True
        elif name.endswith(SWAP):
            disk.remove(path)  # indexes: made anew
    return disk.list(folder) if swapped else names


def segment_bases(names: list[str]) -> list[int]:
    """Return the base offsets of the segments among the names in a folder, rising."""
    return sorted(_offsets(names, ".log"))


def _offsets(names: list[str], suffix: str) -> list[int]:
    """Return the offsets in the names that end with `suffix`, rising."""
    return [
        int(name.removesuffix(suffix))
        for name in names
        if name.endswith(suffix) and name.removesuffix(suffix).isdigit()
    ]


def _first_emptied(segments: list[Segment], known: int) -> list[Segment]:
    """Return the segment where the log goes on, when a power cut took all of its records from offset `known` on, or none.

    Deleted segments below the log's start may be back, and end anywhere: neither they nor the names of later segments
    tell where the log ended.
    """
    at = next((at for at, segment in enumerate(segments) if segment.base >= known), len(segments))
    if at == len(segments) or segments[at].size:
        return []
    before = [segment for segment in segments[:at] if segment.size][-1:]
    end = end_of(before[0]) if before else known
    return [segments[at]] if end is not None and end <= segments[at].base else []


def _complete_swap(disk: Disk, folder: str, name: str, config: TopicConfig) -> None:
    """Complete an interrupted swap: put a compacted segment in the place of those it replaces."""
    base = int(name.removesuffix(f".log{SWAP}"))
    swap = disk.open(f"{folder}/{name}")
    last = base
    for batch in scan.walk_readable(swap, 0, swap.size):
        last = batch.last
    swap.close()
    for other in segment_bases(disk.list(folder)):
        # one that lies behind all that stayed of it does no harm: later records of its keys follow
        if base <= other <= last:
            old = Segment(disk, folder, other, 0, config)
            if old.base == base:
                disk.remove(old.paths[0])
            else:
                old.remove()
    _, index, times, aborted = Segment(disk, folder, base, 0, config).paths
    for path in (index, times):
        if disk.exists(path):  # whichever segment's it is
            disk.remove(path)
    if disk.exists(aborted + CLEANED):  # otherwise it has its name, or is the old one's: that is found out
        disk.rename(aborted + CLEANED, aborted)
    disk.sync_dir(folder)  # none of them may be found beside the new one
    disk.rename(f"{folder}/{name}", f"{folder}/{base:020d}.log")
    disk.sync_dir(folder)
