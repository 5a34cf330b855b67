"""Checks a log's batches from its recovery point on, rebuilds their indexes, and truncates a torn tail.

A *fault* is a batch that is corrupt or has the wrong offset or epoch. A fault below `kept_below` is *damage* to flushed
data, so its bytes stay and the check resumes at the next intact batch. Any other fault is a torn write, and ends the
log. The bytes after it are saved in a stray file if they may contain an intact batch.
"""

from __future__ import annotations

import re
from contextlib import closing, suppress
from functools import partial
from itertools import islice

from kbroker.cooperative import ITEM_BYTES, Work
from kbroker.observe import logs
from kbroker.protocol.records import TRANSACTIONAL
from kbroker.seams import Disk
from kbroker.storage.files.durable import drop_unwritten
from kbroker.storage.files.failures import FULL
from kbroker.storage.files.reserve import Reserve
from kbroker.storage.recovery.listing import FoundLog
from kbroker.storage.recovery.verdict import Expected
from kbroker.storage.segments import scan
from kbroker.storage.segments.offset_rules import check_place
from kbroker.storage.segments.scan import HEADER_SIZE, SLICE_BYTES, Damaged
from kbroker.storage.segments.segment import (
    GAP_IN_SEGMENT_MAX,
    INT32_MAX,
    SNAPSHOT,
    Segment,
    count_below,
    segment_name,
)

logger = logs.get_logger("storage")

# The most times that the check resumes after damage in one segment. A limit is needed because record data can contain
# any number of false batch headers.
RESUMPTIONS_MAX = 100
# The torn end of a segment is moved to a `-stray` file in pieces of at least this size, last piece first, so that free
# space for one piece is enough. The directory's reserve file has room for a piece of this size.
PIECE_BYTES_MIN = 128 << 10
PIECE_BYTES_MAX = 16 << 20


class TailCheck:
    """Checks one log, which must have at least one segment. Modifies the list of segments in `found`."""

    def __init__(
        self,
        disk: Disk,
        reserve: Reserve,
        found: FoundLog,
        expected: Expected,
        *,
        kept_below: int,
        fsync: bool,
        compared: dict[str, int],
    ) -> None:
        self._disk = disk
        self._reserve = reserve
        self._found = found
        self._expected = expected
        self._kept_below = kept_below
        self._fsync = fsync
        # For each segment path, the position from which the page cache is known to match the disk (rule S2). Each entry
        # is removed when it is used.
        self._compared = compared
        self._end = 0  # the offset after the last intact batch so far
        self._unchecked_end = expected.point  # the batches below this offset are trusted without a check
        self._checked: list[Segment] = []
        self._epochs: list[tuple[int, int]] = []
        self._markers = self._gap_seen = self._ends_damaged = False
        self._damaged_at: int | None = None
        self._misplaced = False  # whether the last fault was a wrong offset or epoch, despite a good CRC

    def run(self) -> Work[FoundLog]:
        """Check the segments, starting with the one that contains the recovery point. Skip those below the log start."""
        found, segments, point = self._found, self._found.segments, self._expected.point
        # Never start at an empty segment, because a failed roll may have left it while appends continued in the
        # previous one.
        first = max((at for at, each in enumerate(segments) if each.size and each.base <= point), default=0)
        # Skip the segments below the log start offset, because some of them may already be deleted.
        first = max(first, count_below(segments, self._expected.start))
        self._end = segments[first].base
        for at, segment in enumerate(segments[first:], first):
            if not self._follows(segment):
                self._put_aside_from(at, f"its first offset is {segment.base}, but {self._end} was expected")
                break
            self._checked.append(segment)
            if (torn := (yield from self._check_segment(segment))) is not None:
                yield from self._cut(segment, torn)
                self._put_aside_from(at + 1, "the previous segment was truncated")
                break
        if self._fsync and (self._end > point or not segments[-1].size):
            for offset in (each for each in found.snapshots if each >= point):
                yield from drop_unwritten(self._disk, f"{found.folder}/{segment_name(offset)}{SNAPSHOT}")
        written = []
        for segment in self._checked:
            yield 0
            written += segment.save_if_room(closing=segment is not segments[-1])
            segment.unload()
            segment.release()
        return found._replace(
            end=self._end,
            trusted=min(self._unchecked_end, self._end),
            checked=True,
            written=written,
            epochs=self._epochs,
            markers=self._markers,
            gap_seen=self._gap_seen,
            damaged_at=self._damaged_at,
            ends_damaged=self._ends_damaged,
        )

    def _follows(self, segment: Segment) -> bool:
        """Return whether `segment` continues the log, and if so, advance `_end` to its base offset."""
        expected = self._expected
        if segment.base != self._end:
            # The segment does not begin where the previous one ended. Accept that if compaction may have made the gap,
            # or if the gap is too large for a segment's index. In all other cases, a new segment begins exactly at the
            # log end offset.
            may_skip = self._end < segment.base <= expected.compacted_to
            if expected.gaps and (may_skip or segment.base - self._end > GAP_IN_SEGMENT_MAX):
                self._gap_seen = True
            elif self._end >= self._kept_below:  # a power failure lost the previous segment's end
                return False
            elif not self._ends_damaged:
                self._keep(
                    self._checked[-1],
                    Damaged(self._checked[-1].size, f"the next segment starts at offset {segment.base}"),
                )
        self._end, self._ends_damaged = segment.base, False
        return True

    def _check_segment(self, segment: Segment) -> Work[Damaged | None]:
        """Check a segment from the recovery point on. Return the fault at which it must be truncated, or None."""
        self._end, position = segment.recover_below(self._expected.point)
        if position:
            # Trust the rest of a batch that the recovery point falls into. Without fsync, the recovery point can be the
            # log start offset, which may be inside a batch.
            self._unchecked_end = max(self._unchecked_end, self._end)
        if self._fsync and position < self._compared.pop(segment.log_path, position + 1):
            yield from drop_unwritten(self._disk, segment.log_path, position)
        for resumptions in range(RESUMPTIONS_MAX):
            fault = yield from self._check_batches(segment, position, resumes=resumptions > 0)
            if fault is None or self._end >= self._kept_below:
                return fault
            self._keep(segment, fault)
            if (following := (yield from _next_header(segment, fault.position, self._end))) is None:
                break
            position = following
            segment.index_next_batch()  # the index entry lets readers skip the damage
        return None

    def _check_batches(self, segment: Segment, position: int, *, resumes: bool) -> Work[Damaged | None]:
        """Check and index the batches from `position` on, and return the first fault, or None.

        `resumes` means that `position` follows damage, so that offsets may be missing before the first batch.
        """
        found, stop = self._found, position + SLICE_BYTES
        # Allow offset gaps in a compacted log, except across the recovery point in the last segment. A batch ends
        # exactly at that point, so a gap there means that a batch has a wrong offset.
        gaps = self._expected.gaps and (
            self._end >= self._expected.point or segment is not found.segments[-1]
        )
        expected, newest = self._end, self._epochs[-1][0] if self._epochs else -1
        self._misplaced = False
        try:
            for at, size, base, last, epoch, max_timestamp, attributes in scan.check(
                segment.file, position, segment.size
            ):
                if base != expected or epoch != newest:
                    self._misplaced, skips = True, resumes and at == position
                    end = segment.base + INT32_MAX + 1
                    check_place(
                        at,
                        base,
                        last,
                        epoch,
                        expected=expected,
                        end=end,
                        gaps=gaps or skips,
                        epoch_before=newest,
                    )
                    self._misplaced = False
                    self._gap_seen |= base > expected and not skips
                    if epoch != newest:
                        self._epochs.append((epoch, base))
                        newest = epoch
                if attributes & TRANSACTIONAL:
                    self._markers = True
                segment.note_batch(last, at, size, max_timestamp)
                expected = last + 1
                if at >= stop:
                    yield SLICE_BYTES // ITEM_BYTES
                    stop = at + SLICE_BYTES
        except Damaged as fault:
            return fault
        finally:
            self._end = expected
        return None

    def _keep(self, segment: Segment, damage: Damaged) -> None:
        found = self._found
        if not self._ends_damaged:
            logger.error(
                "log damaged below its recovery point",
                folder=found.folder,
                segment=segment.base,
                position=damage.position,
                recovery_point=self._expected.kept_below,
                why=damage.why,
            )
        self._damaged_at, self._ends_damaged = self._end, True

    def _cut(self, segment: Segment, torn: Damaged) -> Work[None]:
        """Truncate a segment after its last intact batch. With fsync, this is durable before anything new is appended."""
        size, kept = segment.size - torn.position, None
        if self._misplaced or (yield from _next_header(segment, torn.position, self._end)) is not None:
            kept = segment.stray_path()
            try:
                yield from self._move_tail(segment, torn.position, kept)
            except OSError as error:
                if error.errno not in FULL:
                    raise
                # Truncate anyway, because none of these records is known to be flushed, and a broker that cannot start
                # cannot free disk space.
                logger.error("no room to put a torn tail aside whole", file=kept, error=str(error))
        if segment.size > torn.position:
            segment.truncate(torn.position, fsync=self._fsync)
        folder, why = self._found.folder, torn.why
        logger.warning("torn tail cut", folder=folder, offset=self._end, bytes=size, why=why, kept=kept)

    def _move_tail(self, segment: Segment, position: int, path: str) -> Work[None]:
        """Move a segment's bytes from `position` on into a new file."""
        disk, folder, spend = self._disk, self._found.folder, self._reserve.spend
        with closing(spend(partial(disk.open, path, create=True))) as stray:
            disk.sync_dir(folder)
            while segment.size > position:
                size = max(PIECE_BYTES_MIN, min(PIECE_BYTES_MAX, disk.free_bytes(folder) // 2))
                at = max(position, segment.size - size)
                piece = memoryview(bytearray(segment.size - at))
                segment.file.read_into(piece, at)
                write = partial(stray.write_at, [piece], at - position)
                try:
                    spend(write)
                except OSError as error:
                    if error.errno not in FULL:
                        raise
                    # The disk is full, so truncate the piece from the segment first, and write the copy in memory to
                    # the freed space.
                    segment.truncate(at, fsync=self._fsync)
                    write()
                stray.sync()
                segment.truncate(at, fsync=self._fsync)
                yield len(piece) // ITEM_BYTES

    def _put_aside_from(self, number: int, why: str) -> None:
        """Take the segments from index `number` on out of the log, last one first. Keep non-empty ones as stray files."""
        found = self._found
        gone, found.segments[number:] = found.segments[number:], []
        for segment in reversed(gone):
            kept = segment.put_aside() if segment.size else None
            if kept is None:
                segment.remove()
            logger.warning(
                "segment truncated",
                folder=found.folder,
                offset=self._end,
                base=segment.base,
                bytes=segment.size,
                why=why,
                kept=kept,
            )
        if gone and self._fsync:
            self._disk.sync_dir(found.folder)


def _next_header(segment: Segment, position: int, offset: int) -> Work[int | None]:
    """Search after the bad batch at `position` for a plausible batch header with a base offset of at least `offset`.

    Return the header's position, or None.
    """
    # First try the bad batch's length field, because a byte search could find a batch that is embedded in a record.
    with suppress(Damaged):
        for batch in islice(scan.walk(segment.file, position, segment.size), 1, 2):
            if batch.base >= offset:
                return batch.position
    # The pattern starts at the magic byte, because searching for one byte is fast. It then looks back at the base
    # offset, the length and the leader epoch.
    high = b"|".join(re.escape(each.to_bytes(4, "big")) for each in (offset >> 32, (offset >> 32) + 1))
    header = re.compile(rb"\x02(?<=(?:%s).{4}[\x00-\x7f].{7}\x02).{4}\x00.[\x00-\x7f]" % high, re.DOTALL)
    for at in range(position + 1, segment.size, SLICE_BYTES):
        data = bytearray(min(SLICE_BYTES + HEADER_SIZE, segment.size - at))
        segment.file.read_into(memoryview(data), at)
        for match in header.finditer(data):
            start = match.start() - scan.MAGIC_AT
            base, length = (int.from_bytes(data[start + a : start + b], "big") for a, b in ((0, 8), (8, 12)))
            if base >= offset and 12 + length >= HEADER_SIZE:
                return at + start
        yield len(data) // ITEM_BYTES
    return None
