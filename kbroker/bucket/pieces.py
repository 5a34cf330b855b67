"""Reads and verifies a leader's committed batches for an upload.

The event loop only locates the batches. Worker threads read and check their bytes.
"""

from __future__ import annotations

from contextlib import suppress
from mmap import mmap
from typing import NamedTuple

from kbroker.bucket import planner
from kbroker.bucket.layout import Key
from kbroker.bucket.pins import PinnedLogs
from kbroker.cooperative import Steps, in_thread
from kbroker.errors import KafkaError
from kbroker.protocol.crc import crc32c_from
from kbroker.protocol.records import HEADER, HEADER_BYTES, RecordBatch
from kbroker.seams import Threads
from kbroker.storage.derived.epochs import EpochCache
from kbroker.storage.segments import scan
from kbroker.storage.segments.offset_rules import check_place
from kbroker.storage.segments.region import Region

# The maximum number of times that one offset lookup asks a worker thread to load batch headers into the page cache.
# After that, the event loop reads the headers itself, and may block on the disk.
LOADS_MAX = 4
# The search for the end of a damaged range tries this many offsets one by one. Its step then grows with the distance,
# so that a large range needs few reads.
PROBES_IN_A_ROW = 1024

_COMPACTED = "compaction could not wait for its upload"


class Unreadable(Exception):
    """The batches that the backup needs cannot be read from the log. The message gives the reason."""


class Deleted(Unreadable):
    """The batches were deleted from the log after the backup had fixed its offsets."""


class LogDamaged(Unreadable):
    """The log's data is corrupt or missing."""


class Piece(NamedTuple):
    """Complete record batches that cover the offsets from `base` up to, but not including, `end`."""

    data: memoryview
    crc: int
    base: int
    end: int
    is_dense: bool
    max_timestamp: int = -1


class LogReader:
    """Reads a partition's log up to the backup's end offset. The methods raise Unreadable if they cannot."""

    def __init__(self, pins: PinnedLogs, key: Key, threads: Threads) -> None:
        found = pins.get(key)
        if found is None:
            raise Unreadable(_COMPACTED)
        self.partition, self.offsets = found
        self._pins = pins
        self._log = self.partition.log
        self._threads = threads
        self._check_unchanged()
        try:
            # Copy the leader epochs, so that they cannot change during the upload.
            self.epochs = EpochCache(self._log.epochs.pairs)
        except (OSError, scan.Damaged, KafkaError) as error:
            raise Unreadable(f"its leader epochs cannot be read: {error}") from error

    @property
    def log_bytes(self) -> int:
        """The size of the entire log in bytes."""
        return self._log.size

    def seen_from(self, offset: int) -> Steps[planner.Local]:
        """Return the log's leader epoch before `offset` and its size on either side of `offset`, for the upload planner."""
        log, beyond = self._log, 0
        region = None
        # Ignore damage here, because the upload will read the same batch again and handle the damage then.
        with suppress(LogDamaged):
            region = yield from self._find(offset, log.readable, 0, min_one=True)
        if region is not None:
            for segment in reversed(log.segments):
                beyond += segment.size
                if segment.file is region.file:
                    break
            beyond -= region.at
        return planner.Local(self._epoch_before(offset), log.size - beyond, beyond, log.may_have_gaps)

    def _epoch_before(self, offset: int) -> int:
        """Return the leader epoch of the record before `offset`, even if tiering has just removed it from the local log."""
        tier = self.partition.tier
        if (
            tier is not None
            and tier.archive.manifest is not None
            and offset == tier.archive.end == self._log.start
        ):
            return tier.archive.last_epoch
        return self.epochs.epoch_at(offset - 1)

    def read(self, offset: int, head: Piece | None = None, *, room: int = 0) -> Steps[Piece]:
        """Read batches, starting with the batch that contains `offset`.

        If `head` is given, the result is `head` followed by the next batches of the log. The result has at most `room`
        bytes, or CHUNK_BYTES_MAX by default, unless its first batch is larger.
        """
        end, room = self.offsets.end, room or planner.CHUNK_BYTES_MAX
        piece, buffer = head or Piece(memoryview(b""), 0, offset, offset, True), None
        while piece.end < end and len(piece.data) < room:
            used = len(piece.data)
            region = yield from self._find(piece.end, end, room - used, min_one=not used)
            if region is None and used:
                break
            if region is None:
                if not self._log.may_have_gaps:
                    raise LogDamaged(f"offsets {offset} to {end - 1} are missing in its log")
                return piece._replace(end=end, is_dense=False)
            # Use an anonymous mapping, because it consumes memory only for written pages, and returns that memory to
            # the operating system as soon as it is freed.
            if buffer is None:
                buffer = memoryview(mmap(-1, max(room, region.size)))
                buffer[:used] = piece.data
            piece = yield from self._add(piece, region, buffer)
        return piece

    def read_sound(self, offset: int) -> Steps[Piece]:
        """Read the batches from `offset` up to the first damaged batch, which is found by bisection."""
        piece, size = Piece(memoryview(b""), 0, offset, offset, True), planner.CHUNK_BYTES_MAX
        while size := size // 2:
            with suppress(LogDamaged):
                piece = yield from self.read(piece.end, piece, room=len(piece.data) + size)
        return piece

    def next_sound(self, damaged: int) -> Steps[int]:
        """Return the base offset of the first intact batch after `damaged`, or the backup's end offset if there is none."""
        end, offset, tried = self.offsets.end, damaged, None
        while (offset := offset + 1 + (offset - damaged) // PROBES_IN_A_ROW) < end:
            with suppress(LogDamaged):
                region = yield from self._find(offset, end, 0, min_one=True)
                is_new = region is not None and tried != (tried := (region.file, region.at))
                if is_new and (yield from self._sound_base(offset)) is not None:
                    break
            yield 1
        offset = min(offset, end)
        while offset - 1 > damaged and (base := (yield from self._sound_base(offset - 1))) is not None:
            offset = max(base, damaged + 1)
        return offset

    def unchecked_header(self, offset: int) -> Steps[RecordBatch | None]:
        """Return the header of the damaged batch at `offset`, or None if it is not found.

        Any of its fields may be wrong.
        """
        with suppress(LogDamaged, OSError):
            if (region := (yield from self._find(offset, self.offsets.end, 0, min_one=True))) is not None:
                header = memoryview(bytearray(HEADER_BYTES))
                yield in_thread(self._threads, region.file.read_into, header, region.at)
                self._check_unchanged()
                return RecordBatch(header) if RecordBatch(header).base_offset == offset else None
        return None

    def _sound_base(self, offset: int) -> Steps[int | None]:
        """Return the base offset of the batch that contains `offset`, or None if that batch is damaged."""
        try:
            piece = yield from self.read(offset, room=1)
        except LogDamaged:
            return None
        return min(RecordBatch(piece.data).base_offset, offset) if piece.data else offset

    def _check_unchanged(self) -> None:
        if self._pins.get(self.offsets.key) is None:
            raise Unreadable(_COMPACTED)
        if not self.partition.is_leader or self.partition.leader_epoch != self.offsets.leader_epoch:
            raise Unreadable(
                "its leader has changed" if self.partition.gone is None else "its replica is gone"
            )

    def _find(self, offset: int, up_to: int, max_bytes: int, *, min_one: bool) -> Steps[Region | None]:
        """Locate batches as `PartitionLog.read` does, but also below the log start offset if their segment still exists."""
        log, loads = self._log, 0
        while True:
            self._check_unchanged()
            if offset >= up_to:
                return None
            if not log.segments or offset < min(log.start, log.segments[0].base):
                raise Deleted("records were deleted before their upload")
            try:
                try:
                    return log.find(offset, up_to, max_bytes, min_one, loads == LOADS_MAX)
                except scan.NotCached as headers:
                    loads += 1
                    yield in_thread(self._threads, headers.load)
            except (OSError, scan.Damaged) as error:
                raise self._failure(error, offset) from error

    def _add(self, piece: Piece, region: Region, buffer: memoryview) -> Steps[Piece]:
        gaps = self._log.may_have_gaps
        try:
            yield from self._log.load_paced(region, self._threads)
            piece = yield in_thread(
                self._threads, _with_region, piece, region, buffer, self.epochs, self.offsets.end, gaps
            )
        except (OSError, scan.Damaged) as error:
            raise self._failure(error, piece.end) from error
        self._check_unchanged()
        return piece

    def _failure(self, error: OSError | scan.Damaged, offset: int) -> Unreadable:
        """Convert a read error to Unreadable, and report the damage or I/O error to the log.

        Nothing is reported if the records were deleted, or the leader or the log changed, during the read.
        """
        self._check_unchanged()
        log = self._log
        if offset < log.start:
            return Deleted("records were deleted before their upload")
        if isinstance(error, OSError):
            return Unreadable(log.unreadable(error).message or str(error))
        return LogDamaged(log.damaged(error).message or str(error))


def _with_region(
    piece: Piece, region: Region, buffer: memoryview, epochs: EpochCache, end: int, gaps: bool
) -> Piece:
    """Return `piece` extended by the batches of `region`, after verifying their checksums, offsets and epochs.

    These are the same checks that the scrubber makes (rule B1). Blocks.
    """
    used, first = len(piece.data), region.at
    data = buffer[used : used + region.size]
    data = data[: region.file.read_into(data, first)]
    offset, is_dense, stop = piece.end, piece.is_dense, first + region.size
    newest = piece.max_timestamp
    for at, _, base, last, epoch, timestamp, _ in scan.check_by(
        lambda at, size: data[at - first : at - first + size], first, stop, region.size, stop
    ):
        # The first batch may begin below the requested offset, as when the log start offset is inside that batch.
        # Expect its actual base offset in that case.
        if base < offset <= last and at == first and not used:
            offset = base
        noted = epochs.epoch_at(last)
        if base != offset or last >= end or epoch != noted:
            known = None if -1 in (epoch, noted) else noted
            check_place(at, base, last, epoch, expected=offset, end=end, gaps=gaps, epoch_noted=known)
        if gaps and is_dense:
            is_dense = HEADER.unpack_from(data, at - first)[-1] == last + 1 - offset
        if timestamp > newest:
            newest = timestamp
        offset = last + 1
    crc = crc32c_from(data, piece.crc)
    return Piece(buffer[: used + region.size], crc, piece.base, offset, is_dense, newest)
