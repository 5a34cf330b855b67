"""One segment: a `.log` file of whole batches and its two indexes. Knows offsets and positions within itself only.

The indexes are caches: loaded on use, written now and then, rebuilt from the `.log` when missing or wrong.
"""

from __future__ import annotations

import errno
from array import array
from bisect import bisect_left, bisect_right
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from kbroker.storage.files.failures import FULL
from kbroker.storage.segments import scan
from kbroker.storage.segments.index import OFFSET_ENTRY_SIZE, TIME_ENTRY_SIZE, OffsetIndex, TimeIndex
from kbroker.storage.segments.segment_file import SegmentFile

if TYPE_CHECKING:
    from kbroker.seams import Buffer, Disk, File
    from kbroker.storage.files.reserve import Reserve

INT32_MAX: Final = 2**31 - 1
# Offsets that may be missing between the base of a new segment and its first batch. The rest of the index is for records.
GAP_IN_SEGMENT_MAX: Final = INT32_MAX // 2
OFFSET_MAX: Final = 2**63 - 1
DELETED: Final = ".deleted"
CLEANED: Final = ".cleaned"
SWAP: Final = ".swap"
STRAY: Final = "-stray"
ABORTED: Final = ".txnindex"
ABORTED_CHECKSUMS: Final = "aborted-checksums"  # one file in a partition's folder, for all of these
SNAPSHOT: Final = ".snapshot"
# of a first batch without one: older than anything, so that every append looks at the clock
NO_TIMESTAMP: Final = -(2**62)

# Positions of the newest batches kept in memory, so that a consumer near the end costs no header scan; between this and
# twice as many, 16 bytes each. Older ones are found by the index.
RECENT_BATCHES: Final = 32

# of a segment that is not loaded: empty for ever
_NO_TIMES: Final = TimeIndex()
_NONE: array[int] = array("q")


class IndexOptions(Protocol):
    """The settings of a topic's config that a segment needs."""

    @property
    def index_interval_bytes(self) -> int: ...

    @property
    def segment_index_bytes(self) -> int: ...


def segment_name(base: int) -> str:
    """Return the name of a segment's files, without the suffix."""
    return f"{base:020d}"


class Segment:
    """The batches from offset `base` on. `size` counts all appended bytes, written or not."""

    __slots__ = (
        "_disk",
        "_file",
        "_index_saved",
        "_stem",
        "_times_saved",
        "_written",
        "base",
        "created_ms",
        "damage",
        "first_timestamp",
        "full",
        "index",
        "index_bytes_max",
        "interval",
        "jitter_ms",
        "max_timestamp",
        "max_timestamp_offset",
        "recent_lasts",
        "recent_positions",
        "size",
        "times",
        "timestamps_known",
        "unindexed",
    )

    # what `load` (or `create`) sets; unset before
    index: OffsetIndex | None
    times: TimeIndex
    recent_lasts: array[int]  # last offsets of the newest batches...
    recent_positions: array[int]  # ... and where they lie
    unindexed: int  # bytes from the last indexed batch on
    first_timestamp: int  # largest timestamp of the first batch: rolling by time counts from it
    max_timestamp: int
    max_timestamp_offset: int  # last offset of the batch that has it
    full: bool  # an index has no room for another entry
    _index_saved: int  # entries that are in the file
    _times_saved: int

    def __init__(self, disk: Disk, folder: str, base: int, size: int, config: IndexOptions) -> None:
        self._disk = disk
        self._stem = f"{folder}/{segment_name(base)}"
        self._file: SegmentFile | None = None
        self.base = base
        self.size = size
        self.interval = config.index_interval_bytes
        self.index_bytes_max = config.segment_index_bytes
        self.created_ms = 0  # 0: not by this process
        self._written = (-1, 0)  # a size, and the file's time of modification at that size
        self.jitter_ms = 0  # it rolls that much before `segment.ms`
        self.index = None
        self.damage: scan.Damaged | None = None  # what follows from there on cannot be read
        self.timestamps_known = False  # `max_timestamp` is set, and stays when the indexes are unloaded

    @property
    def file(self) -> SegmentFile:
        """The `.log` file, opened on first use."""
        file = self._file
        if file is None:
            file = self._file = SegmentFile(self._disk.open(self._stem + ".log"))
        return file

    @property
    def log_path(self) -> str:
        """Path of the `.log` file."""
        return self._stem + ".log"

    @property
    def paths(self) -> tuple[str, str, str, str]:
        """Paths of the `.log`, `.index`, `.timeindex` and `.txnindex` files.

        The last one, of aborted transactions, is read and written by the log; most segments have none.
        """
        stem = self._stem
        return stem + ".log", stem + ".index", stem + ".timeindex", stem + ABORTED

    def written_ms(self) -> int | None:
        """Return when the last batch arrived at this replica; None while it is not in the file. OSError."""
        if self._written[0] != self.size:
            if self._file is not None and self._file.on_disk.size < self.size:
                return None
            self._written = self.size, self._disk.modified_ms(self.log_path)
        return self._written[1]

    def create(self, now_ms: int, jitter_ms: int = 0, *, is_first: bool = False) -> None:
        """Create an empty `.log`, and remove index files that an older segment of the same name has left."""
        disk = self._disk
        if not is_first:
            for path in self.paths[1:]:
                if disk.exists(path):
                    disk.remove(path)
        self._file = SegmentFile(disk.open(self.log_path, create=True))
        if self._file.size:
            self._file.truncate(0)
        self.created_ms, self.jitter_ms = now_ms, jitter_ms
        self._forget()

    def load(self) -> int:
        """Load the indexes into memory. Returns the end offset, or -1 when they were loaded already.

        Call it only while all appended bytes are readable. Raises Damaged when the `.log` is damaged.
        """
        return -1 if self.index is not None else self._load_below(OFFSET_MAX)[0]

    def load_closed(self) -> None:
        """Load the indexes of a segment that takes no more batches. Where it is damaged, the batches before can be read."""
        if self.index is None:
            try:
                self._load_below(OFFSET_MAX)
            except scan.Damaged:
                self._load_from(OffsetIndex(), TimeIndex(), keep=True)

    def uncached_indexes(self) -> scan.NotCached | None:
        """Return what a thread should read first, if loading the indexes would wait for the disk."""
        if self.index is not None or self.size <= self.interval:
            return None
        paths = self.paths[1:3]
        if scan.is_end_cached(self._disk, paths[0]) and scan.is_end_cached(self._disk, paths[1]):
            return None
        return scan.IndexesNotCached(self.file, self.size, self._disk, paths)

    def read_end(self) -> int:
        """Load the indexes and return the offset behind the last batch. Raises Damaged."""
        if self.size <= self.interval:  # a segment within one index interval has no index entries
            return self._load_from(OffsetIndex(), TimeIndex())[0]
        return self.load()

    def recover_below(self, offset: int) -> tuple[int, int]:
        """Load the indexes of the batches below `offset`, up to any damage. Returns their end: (offset, file position).

        The caller must check the next batches and give them to `note_batch`.
        """
        if offset <= self.base:
            self._forget()
            return self.base, 0
        try:
            return self._load_below(offset)
        except scan.Damaged:
            end = self._load_from(OffsetIndex(), TimeIndex(), below=offset, keep=True)
            self.damage = None
            return end

    def index_next_batch(self) -> None:
        """Give the next batch an entry in the index."""
        self.unindexed = self.interval + 1

    def _load_below(self, offset: int) -> tuple[int, int]:
        index = OffsetIndex.parse(self._read(self.paths[1]))
        times = TimeIndex.parse(self._read(self.paths[2]))
        index.truncate_position(self.size)  # what is newer than the log
        if offset < OFFSET_MAX:
            index.truncate(offset - self.base)
        times.truncate(index.offsets[-1] + 1 if len(index) else 0)
        try:
            return self._load_from(index, times, below=offset)
        except scan.Damaged:  # the index points beside a batch, or the log is damaged: then this raises again
            return self._load_from(OffsetIndex(), TimeIndex(), below=offset)

    def unload(self) -> None:
        """Free the memory of the indexes. Entries that the index files lack are read from the `.log` again."""
        if self.index is None:
            return
        self.index = None
        self.times, self.recent_lasts, self.recent_positions = _NO_TIMES, _NONE, _NONE

    def append(self, last: int, size: int, max_timestamp: int) -> None:
        """Count and index a batch of `size` bytes whose last offset is `last`. The log writes its bytes."""
        position = self.size
        self.size = position + size
        self.note_batch(last, position, size, max_timestamp)

    def note_batch(self, last: int, position: int, size: int, max_timestamp: int) -> None:
        """Index a batch that was appended, or read again, at file position `position`."""
        if max_timestamp > self.max_timestamp:
            self.max_timestamp = max_timestamp
            self.max_timestamp_offset = last
        if self.unindexed > self.interval:
            self._add_entry(last, position)
            self.unindexed = size
        else:
            self.unindexed += size
            if not position:
                self.first_timestamp = max_timestamp if max_timestamp >= 0 else NO_TIMESTAMP
        lasts = self.recent_lasts
        lasts.append(last)
        self.recent_positions.append(position)
        if len(lasts) > 2 * RECENT_BATCHES:
            del lasts[:RECENT_BATCHES], self.recent_positions[:RECENT_BATCHES]

    def span(
        self,
        offset: int,
        end: int,
        limit: int,
        *,
        up_to: int,
        max_bytes: int,
        min_one: bool,
        wait: bool = True,
    ) -> tuple[int, int, bool]:
        """Return the file positions between which whole batches lie, from the one that holds `offset`, all below `up_to`.

        `end`: the offset where its batches end. `limit`: the file position where the written ones do. Empty: (x, x).
        The third value tells whether `max_bytes` has ended the span.
        """
        lasts, positions = self.recent_lasts, self.recent_positions
        count = len(lasts)
        # a reader that keeps up needs no search
        if count > 1 and up_to >= end and offset == lasts[count - 2] + 1:
            start = positions[count - 1]
            if min_one or limit - start <= max_bytes:
                return start, limit, False
        at = bisect_left(lasts, offset)
        if at == count:
            return limit, limit, False
        start = positions[at]
        if not at and start:
            return self._old_span(offset, end, limit, up_to, max_bytes, min_one, wait)
        if up_to >= end:
            stop = limit
        else:
            beyond = bisect_left(lasts, up_to)
            stop = positions[beyond] if beyond < count else limit
        if stop - start > max_bytes:
            cut = bisect_right(positions, start + max_bytes) - 1
            if cut > at:
                return start, positions[cut], True
            if not min_one:
                return start, start, True
            return start, positions[at + 1] if at + 1 < count else limit, True
        return start, stop, False

    def _old_span(
        self, offset: int, end: int, limit: int, up_to: int, max_bytes: int, min_one: bool, wait: bool
    ) -> tuple[int, int, bool]:
        """Return the same values as `span` for batches that are not among the newest: by the index, then by headers."""
        index, file = self.index, self.file
        assert index is not None
        first = scan.seek(file, index.floor(offset - self.base), limit, offset, wait=wait)
        if first is None:
            return limit, limit, False
        start, after = first
        stop = self._position_of(up_to, end, limit, wait)
        if after > stop:
            return start, start, False
        target = start + max_bytes
        if target >= stop:
            return start, stop, False
        if after >= target:
            return start, after if min_one or after == target else start, True
        known = index.floor_position(target)
        if known < after:
            known = after
        if known - start < max_bytes // 2:  # a fuller answer is not worth reading headers for more
            known = scan.boundary(file, known, limit, target, wait=wait)
        return start, known, True

    def _position_of(self, up_to: int, end: int, limit: int, wait: bool) -> int:
        """Return the file position where the batches that lie whole below offset `up_to` end."""
        if up_to >= end:
            return limit
        lasts, positions = self.recent_lasts, self.recent_positions
        at = bisect_left(lasts, up_to)
        if at == len(lasts):
            return limit
        if at or not positions[0]:
            return positions[at]
        assert self.index is not None
        found = scan.seek(self.file, self.index.floor(up_to - self.base), limit, up_to, wait=wait)
        return found[0] if found is not None else limit

    def indexed_position(self, offset: int) -> int:
        """Return the file position of a batch at or before the one that holds `offset`, as the offset index knows it."""
        self.load()
        assert self.index is not None
        return self.index.floor(offset - self.base)

    def span_before(self, offset: int, size: int) -> tuple[int, int]:
        """Return the file positions of about `size` bytes of batches before `offset`.

        The indexes stay loaded only if they were before.
        """
        loaded = self.index is not None
        _, end = self.boundary_of(offset)
        assert self.index is not None
        start = self.index.floor_position(max(0, end - size))
        if not loaded:
            self.unload()
        return start, end

    def boundary_of(self, offset: int) -> tuple[int, int]:
        """Return (base offset, file position) of the batch that holds `offset`, or of the first one after it."""
        self.load()
        assert self.index is not None
        for batch in scan.walk(self.file, self.index.floor(offset - self.base), self.file.size):
            if batch.last >= offset:
                return batch.base, batch.position
        return offset, self.file.size

    def truncate(self, size: int, *, fsync: bool) -> None:
        """Truncate the `.log` to `size` bytes. `cut` does the same to the indexes."""
        self.file.truncate(size)
        self.size, self._written = size, (-1, 0)
        if fsync:
            self.file.sync()

    def drop_unwritten(self, offset: int) -> None:
        """Truncate the file to where it ended before a failed write, at `offset`: a part of the write may be there."""
        self.size = self.file.size
        self.file.truncate(self.size)
        self.cut(offset)

    def cut(self, offset: int) -> None:
        """Remove the batches from `offset` on from the indexes."""
        index = self.index
        if index is None:
            return
        index.truncate(offset - self.base)
        self.times.truncate(offset - self.base)
        saved = self._index_saved, self._times_saved
        self._load_from(index, self.times)
        self._index_saved, self._times_saved = min(saved[0], len(index)), min(saved[1], len(self.times))

    def end_before(self, offset: int) -> None:
        """End before the batch that holds `offset`, in memory only; the file is left alone."""
        self.unload()
        self.size = self.file.size
        _, self.size = self.boundary_of(offset)
        self.unload()

    def save(self, *, closing: bool = False) -> list[File]:
        """Write new entries into the index files. Returns the files that were written, and are not synced.

        `closing`: the segment takes no more batches; its last timestamp goes into the time index, as Kafka does it.
        """
        index = self.index
        if index is None:
            return []
        if closing:
            self._add_last_timestamp()
        written = []
        if self._index_saved < len(index) or closing:
            written += self._save(
                self.paths[1], self._index_saved * OFFSET_ENTRY_SIZE, index.encode(self._index_saved)
            )
            self._index_saved = len(index)
        if self._times_saved < len(self.times) or closing:
            raw = self.times.encode(self._times_saved)
            written += self._save(self.paths[2], self._times_saved * TIME_ENTRY_SIZE, raw)
            self._times_saved = len(self.times)
        return written

    def save_if_room(self, *, closing: bool) -> list[File]:
        """Save the indexes as `save` does. On a full disk their files are removed instead, and rebuilt when needed."""
        try:
            return self.save(closing=closing)
        except OSError as error:
            if error.errno not in FULL:
                raise
        self._index_saved = self._times_saved = 0
        for path in self.paths[1:3]:
            if self._disk.exists(path):
                self._disk.remove(path)
        return []

    def encode_closed(self) -> tuple[bytes, bytes]:
        """Return the whole content of both index files of a segment that takes no more batches."""
        assert self.index is not None
        self._add_last_timestamp()
        return self.index.encode(), self.times.encode()

    def _add_last_timestamp(self) -> None:
        if self.max_timestamp > self.times.last(self.base)[0]:
            self.times.add(self.max_timestamp, self.max_timestamp_offset - self.base)

    def mark_deleted(self, reserve: Reserve) -> list[str]:
        """Rename the segment's files to `.deleted`; reads in progress go on. Returns the new names."""
        disk, file, renamed = self._disk, self._file, []
        for path in self.paths:
            if not disk.exists(path):
                continue
            gone, number = path + DELETED, 0
            while disk.exists(gone):  # an older one of the name, still read by somebody
                number += 1
                gone = f"{path}.{number}{DELETED}"
            reserve.spend(partial(disk.rename, path, gone))  # a longer name may need a block
            renamed.append(gone)
            if file is not None and path == file.path:
                file.renamed(gone)
        return renamed

    def put_at(self, path: str, created_ms: int) -> None:
        """Open the `.log` under its temporary name `path`. The segment counts as old as those it replaces."""
        self._file = SegmentFile(self._disk.open(path))
        self.created_ms = created_ms

    def renamed(self, path: str) -> None:
        """Follow the `.log` to its new name."""
        self.file.renamed(path)

    def release(self) -> None:
        """Close the descriptor and drop the memory map."""
        if self._file is not None:
            self._file.close()

    def give_up(self) -> None:
        """Release a segment whose files are removed next. Its tail is never written (rule J16)."""
        if self._file is not None:
            self._file.give_up_tail(FileNotFoundError(errno.ENOENT, "removed", self._file.path))
            self._file.close()

    def moved(self, folder: str) -> None:
        """Follow the partition's folder to its new name."""
        self._stem = f"{folder}/{segment_name(self.base)}"
        if self._file is not None:
            self._file.renamed(self.paths[0])

    def remove(self) -> None:
        """Remove the segment's files."""
        self.give_up()
        for path in self.paths:
            if self._disk.exists(path):
                self._disk.remove(path)

    def put_aside(self) -> str:
        """Rename the `.log` to `-stray`: its data is kept, not served. Removes the indexes. Returns the new name."""
        if self._file is not None:
            self._file.close()
        kept = self.stray_path()
        self._disk.rename(self.paths[0], kept)
        self.remove()
        return kept

    def stray_path(self) -> str:
        """Return a free name for bytes of the segment that are kept and not served."""
        number = 0
        while self._disk.exists(path := f"{self.paths[0]}.{number}{STRAY}"):
            number += 1
        return path

    def _save(self, path: str, at: int, raw: Buffer) -> list[File]:
        file = self._disk.open(path, create=True)
        try:
            if file.size != at:  # zeros of a preallocated file, or entries of batches that are gone
                file.truncate(at)
            if raw:
                file.append([raw])
        finally:
            file.close()
        return [file]

    def _add_entry(self, last: int, position: int) -> None:
        index = self.index
        assert index is not None
        index.add(last - self.base, position)
        if self.max_timestamp > self.times.last(self.base)[0]:
            self.times.add(self.max_timestamp, self.max_timestamp_offset - self.base)
        self.full = (
            len(index) >= self.index_bytes_max // OFFSET_ENTRY_SIZE
            # one entry is kept for the last timestamp
            or len(self.times) >= self.index_bytes_max // TIME_ENTRY_SIZE - 1
        )

    def _forget(self) -> None:
        self.index, self.times = OffsetIndex(), TimeIndex()
        self.recent_lasts, self.recent_positions = array("q"), array("q")
        self.unindexed = 0
        self.first_timestamp = self.max_timestamp = self.max_timestamp_offset = -1
        self.timestamps_known = True
        self.full = False
        self._index_saved = self._times_saved = 0

    def _load_from(
        self, index: OffsetIndex, times: TimeIndex, *, below: int = OFFSET_MAX, keep: bool = False
    ) -> tuple[int, int]:
        """Trust these indexes, and read the headers from the last indexed batch on, up to offset `below`.

        Returns where that ended: (offset, file position). `keep`: end at damage, too, instead of raising Damaged.
        """
        self._forget()
        self.index, self.times = index, times
        self._index_saved, self._times_saved = len(index), len(times)
        at, expected, end = 0, -1, self.base
        try:
            if len(index):
                at, expected = index.positions[-1], self.base + index.offsets[-1]
                first = next(scan.walk(self.file, 0, self.size, chunk=scan.HEADER_SIZE))
                self.first_timestamp = first.max_timestamp if first.max_timestamp >= 0 else NO_TIMESTAMP
                self.max_timestamp, self.max_timestamp_offset = times.last(self.base)
            for batch in scan.walk(self.file, at, self.size):
                if expected >= 0 and batch.last != expected:
                    raise scan.Damaged(
                        at,
                        f"the index expects a batch ending at offset {expected} here, but the batch ends "
                        f"at {batch.last}",
                    )
                expected = -1
                if batch.base >= below:
                    return end, batch.position
                # a torn batch may be whole but for its offset, which the CRC does not cover either
                if batch.base < end or batch.last - self.base > INT32_MAX:
                    raise scan.Damaged(batch.position, f"offset {batch.base} comes after {end - 1}")
                # an emptied batch keeps the time of what it held, which no record has any more
                newest = batch.max_timestamp if batch.records else -1
                self.note_batch(batch.last, batch.position, 12 + batch.length, newest)
                end = batch.last + 1
        except scan.Damaged as error:
            if end >= below:
                return end, error.position  # it lies behind what was asked for
            if keep:
                self.damage = error
                return end, error.position
            self.unload()
            self.timestamps_known = False
            raise
        except BaseException:
            self.unload()
            self.timestamps_known = False
            raise
        return end, self.size

    def _read(self, path: str) -> bytes:
        try:
            return self._disk.read(path)
        except FileNotFoundError:
            return b""


def count_below(segments: list[Segment], start: int) -> int:
    """Count the segments that lie whole below offset `start`; the last one never does."""
    count = 0
    while count + 1 < len(segments) and segments[count + 1].base <= start:
        count += 1
    return count
