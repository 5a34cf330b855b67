"""Opening a partition's folder: which segments are there, what must be checked, where a torn tail is cut.

After a clean stop all is trusted. Otherwise everything from the recovery point on is read and checked; what lies
before it was synced once and is never cut, however damaged.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from kbroker.cooperative import Work
from kbroker.observe import logs
from kbroker.protocol.records import TRANSACTIONAL
from kbroker.storage import retention, scan
from kbroker.storage.index import OffsetIndex, TimeIndex
from kbroker.storage.recovery.durable import drop_unwritten
from kbroker.storage.scan import SLICE_BYTES
from kbroker.storage.segment import (
    ABORTED,
    ABORTED_CHECKSUMS,
    CLEANED,
    DELETED,
    GAP_IN_SEGMENT_MAX,
    INT32_MAX,
    OFFSET_MAX,
    SNAPSHOT,
    SWAP,
    Segment,
)

if TYPE_CHECKING:
    from kbroker.config import TopicConfig
    from kbroker.seams import Disk, File

logger = logs.get_logger("storage")

_LEFT_OVER = (DELETED, CLEANED, ".tmp", ".rewrite")


@dataclass(slots=True)
class RecoveredLog:
    """A partition's log as it was found on the disk, and repaired."""

    segments: list[Segment]
    end: int = 0
    gaps: bool = False  # offsets may be missing between two batches: the topic is, or was, compacted
    gap_seen: bool = False  # offsets are missing between the checked batches
    checked: list[Segment] = field(default_factory=list)  # those read from the recovery point on
    written: list[File] = field(default_factory=list)  # index files made anew, not synced
    epochs: list[tuple[int, int]] = field(default_factory=list)  # as the checked batches begin them
    lost: bool = False  # something below the recovery point is gone or damaged
    snapshot: int = -1  # offset of the newest producer snapshot; -1: none
    aborted: list[int] = field(default_factory=list)  # offsets in the names of its `.txnindex` files
    had_aborted: bool = False  # the checksums of these files are there
    markers: bool = False  # transactions end, or go on, in the checked batches

    def note_loss(self) -> None:
        """Take note that the log lacks records which were once flushed."""
        self.lost = True


def open_clean(disk: Disk, folder: str, config: TopicConfig) -> RecoveredLog | None:
    """Find the log that a clean stop left, without checking its records. None when its last segment is damaged."""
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
    if end is None:
        return None
    found.end = end
    return found


def end_of(segment: Segment) -> int | None:
    """Return the offset behind a segment's last batch; None when the segment is damaged."""
    try:
        # most are, of ten thousand; their indexes say nothing, or are not there
        if segment.size <= segment.interval:
            return segment._load_from(OffsetIndex(), TimeIndex())[0]
        return segment.load()
    except scan.Damaged:
        return None
    finally:
        segment.unload()
        segment.release()


def recover(
    disk: Disk,
    folder: str,
    config: TopicConfig,
    *,
    point: int,
    start: int,
    fsync: bool,
    gaps: bool | None = None,
    compacted_to: int = OFFSET_MAX,
) -> Work[RecoveredLog]:
    """Check the log from its recovery point `point` on, cut a torn tail, and rebuild the indexes of what was checked.

    Segments below the log's `start` are left out.
    `gaps`: offsets may be missing between batches, as the log is or was compacted. `compacted_to`: no compaction
    went beyond this offset. A gap before a later segment means that a power cut took the end of the one before.
    """
    found = find_segments(disk, folder, config, known=max(point, start))
    found.gaps = config.compacted if gaps is None else gaps
    segments = found.segments
    if not segments:
        return found
    # an empty one says nothing: a roll that failed may have left it, and those before it went on
    first = max((at for at, each in enumerate(segments) if each.size and each.base <= point), default=0)
    first = max(first, retention.below(segments, start))  # some of those below were removed, perhaps
    found.end = segments[first].base
    at, taken_out = first, False
    while at < len(segments):
        segment = segments[at]
        # a follower begins a segment at its log's end, unless the index cannot span the gap
        may_skip = found.end < segment.base <= compacted_to or segment.base - found.end > GAP_IN_SEGMENT_MAX
        if at > first and segment.base != found.end and not (found.gaps and may_skip):
            why = f"its first offset is {segment.base}, {found.end} is next"
            _drop(disk, folder, segments, at, found.end, why)
            taken_out = True
            break
        found.gap_seen |= segment.base > found.end
        found.end = max(found.end, segment.base)
        found.checked.append(segment)
        try:
            short = found.gaps and at + 1 < len(segments)
            damage = yield from _check(disk if fsync else None, segment, found, point, may_end_short=short)
        except scan.Damaged as error:
            _keep_damaged(disk, folder, config, found, at, point, error)
            at += 1
            continue
        if damage is not None:
            _cut(disk, folder, segments, at, damage, found.end, fsync=fsync)
            taken_out = True
            break
        at += 1
    if fsync and (found.end > point or not segments[-1].size) and found.snapshot >= point:
        for offset in _offsets(disk.list(folder), SNAPSHOT):
            if offset >= point:
                yield from drop_unwritten(disk, f"{folder}/{offset:020d}{SNAPSHOT}")
    for segment in found.checked:
        yield 0
        if segment.index is not None:  # it is, of a damaged one
            found.written += segment.save_if_room(closing=segment is not segments[-1])
            segment.unload()
            segment.release()
    if fsync and taken_out:
        disk.sync_dir(folder)
    return found


def find_segments(disk: Disk, folder: str, config: TopicConfig, *, known: int = OFFSET_MAX) -> RecoveredLog:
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
    snapshots, aborted = (_offsets(names, suffix) for suffix in (SNAPSHOT, ABORTED))
    return RecoveredLog(
        segments,
        snapshot=snapshots[-1] if snapshots else -1,
        aborted=aborted,
        had_aborted=ABORTED_CHECKSUMS in names,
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


def _check(
    disk: Disk | None, segment: Segment, found: RecoveredLog, point: int, *, may_end_short: bool
) -> Work[scan.Damaged | None]:
    """Check one segment from `point` on. Returns what is wrong there; Damaged is raised for damage before it."""
    end, position = segment.recover_below(point)
    if end < point and segment.base < point and not may_end_short:
        raise scan.Damaged(position, f"it ends at offset {end}")
    if disk is not None:
        yield from drop_unwritten(disk, segment.paths[0], position)
    found.end = max(found.end, end)
    expected, newest, gaps = found.end, found.epochs[-1][0] if found.epochs else -1, found.gaps
    stop = position + SLICE_BYTES
    try:
        for at, size, base, last, epoch, max_timestamp, attributes in scan.check(
            segment.file, position, segment.size
        ):
            if base != expected:
                if not (gaps and base > expected and last - segment.base <= INT32_MAX):
                    return scan.Damaged(at, f"its offset is {base}, {expected} is next")
                found.gap_seen = True
            if epoch != newest:
                if epoch < newest:
                    return scan.Damaged(at, f"epoch {epoch} after epoch {newest}")
                found.epochs.append((epoch, base))
                newest = epoch
            if attributes & TRANSACTIONAL:
                found.markers = True
            segment.note_batch(last, at, size, max_timestamp)
            expected = last + 1
            if at >= stop:
                yield SLICE_BYTES
                stop = at + SLICE_BYTES
    except scan.Damaged as error:
        return error
    finally:
        found.end = expected
    return None


def _cut(
    disk: Disk, folder: str, segments: list[Segment], at: int, damage: scan.Damaged, end: int, *, fsync: bool
) -> None:
    """Cut a torn tail at the last whole batch. Durable before anything is written behind it."""
    segment = segments[at]
    bytes_cut = segment.size - damage.position
    segment.truncate(damage.position, fsync=fsync)
    logger.warning("torn tail cut", folder=folder, offset=end, bytes=bytes_cut, why=damage.why)
    if at + 1 < len(segments):
        _drop(disk, folder, segments, at + 1, end, "the segment before it was cut")


def _drop(disk: Disk, folder: str, segments: list[Segment], at: int, end: int, why: str) -> None:
    """Put the segments from number `at` on aside, the last one first: what they hold may be of use to somebody."""
    for segment in reversed(segments[at:]):
        kept = segment.put_aside() if segment.size else None
        if kept is None:
            segment.remove()
        logger.warning(
            "segment truncated",
            folder=folder,
            offset=end,
            base=segment.base,
            bytes=segment.size,
            why=why,
            kept=kept,
        )
    del segments[at:]


def _keep_damaged(
    disk: Disk,
    folder: str,
    config: TopicConfig,
    found: RecoveredLog,
    at: int,
    point: int,
    error: scan.Damaged,
) -> None:
    """Keep a segment that is damaged below the recovery point as it is. The log goes on in the next one, or a new one."""
    segments = found.segments
    segment = segments[at]
    logger.error(
        "log damaged below its recovery point",
        folder=folder,
        segment=segment.base,
        position=error.position,
        recovery_point=point,
        why=error.why,
    )
    found.lost = True
    if at + 1 < len(segments):
        found.end = segments[at + 1].base
        return
    found.end = max(point, segment.base + 1, found.end)  # its offsets are not given to other records
    fresh = Segment(disk, folder, found.end, 0, config)
    fresh.create(0)
    segments.append(fresh)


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
