"""One segment of a log: a `.log` file of batches, with its offset index and time index.

The indexes are caches. They are loaded on first use, saved from time to time, and rebuilt from the `.log` file if they
are missing or wrong.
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
# The largest allowed gap between a new segment's base offset and its first batch. Indexes store 32-bit relative
# offsets, so this leaves half of that range for records.
GAP_IN_SEGMENT_MAX: Final = INT32_MAX // 2
OFFSET_MAX: Final = 2**63 - 1
DELETED: Final = ".deleted"
CLEANED: Final = ".cleaned"
SWAP: Final = ".swap"
STRAY: Final = "-stray"
ABORTED: Final = ".txnindex"
# One file per partition, with the checksums of all its `.txnindex` files.
ABORTED_CHECKSUMS: Final = "aborted-checksums"
SNAPSHOT: Final = ".snapshot"
# The `first_timestamp` of a segment whose first batch has no timestamp. The value is so low that the segment always
# appears older than `segment.ms`. Each append then runs the full roll check, which uses the clock instead.
NO_TIMESTAMP: Final = -(2**62)

# A segment keeps the positions of its newest batches in memory, so that a consumer near the end needs no header scan.
# It keeps up to twice this many, at 16 bytes each, and then drops this many. Older batches are found through the index.
RECENT_BATCHES: Final = 32

# Shared placeholders for segments whose indexes are unloaded. They must stay empty.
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
    """The batches from offset `base` on. `size` counts all appended bytes, even those that are not written yet."""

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

    # `load` or `create` sets these fields. Until then, `index` is None and the others are unset.
    index: OffsetIndex | None
    times: TimeIndex
    recent_lasts: array[int]  # last offsets of the newest batches
    recent_positions: array[int]  # file positions of the same batches
    unindexed: int  # bytes from the start of the last indexed batch to the segment's end
    first_timestamp: int  # max timestamp of the first batch, from which `segment.ms` is measured
    max_timestamp: int
    max_timestamp_offset: int  # last offset of the batch with `max_timestamp`
    full: bool  # an index has no room for another entry
    _index_saved: int  # number of offset index entries that are already in the file
    _times_saved: int

    def __init__(self, disk: Disk, folder: str, base: int, size: int, config: IndexOptions) -> None:
        self._disk = disk
        self._stem = f"{folder}/{segment_name(base)}"
        self._file: SegmentFile | None = None
        self.base = base
        self.size = size
        self.interval = config.index_interval_bytes
        self.index_bytes_max = config.segment_index_bytes
        self.created_ms = 0  # 0 if this process did not create the segment
        self._written = (-1, 0)  # cache for `written_ms`: (segment size, file modification time)
        self.jitter_ms = 0  # the segment rolls this much earlier than `segment.ms`
        self.index = None
        # The damage found at load; nothing from its position on is readable.
        self.damage: scan.Damaged | None = None
        # Whether `max_timestamp` is set. It stays set when the indexes are unloaded.
        self.timestamps_known = False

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

        The log's derived state reads and writes the `.txnindex` file of aborted transactions. Most segments have none.
        """
        stem = self._stem
        return stem + ".log", stem + ".index", stem + ".timeindex", stem + ABORTED

    def written_ms(self) -> int | None:
        """Return when the last batch was written on this replica, or None if it is not in the file yet.

        Raises OSError if the file's modification time cannot be read.
        """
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
        """Load the indexes of a closed segment. If the segment is damaged, the batches before the damage stay readable."""
        if self.index is None:
            try:
                self._load_below(OFFSET_MAX)
            except scan.Damaged:
                self._load_from(OffsetIndex(), TimeIndex(), keep=True)

    def uncached_indexes(self) -> scan.NotCached | None:
        """Return a NotCached for a thread to `load` if loading the indexes would wait for the disk, or else None."""
        if self.index is not None or self.size <= self.interval:
            return None
        paths = self.paths[1:3]
        if scan.is_end_cached(self._disk, paths[0]) and scan.is_end_cached(self._disk, paths[1]):
            return None
        return scan.IndexesNotCached(self.file, self.size, self._disk, paths)

    def read_end(self) -> int:
        """Load the indexes and return the offset that follows the last batch. Raises Damaged."""
        if self.size <= self.interval:  # a segment within one index interval has no index entries
            return self._load_from(OffsetIndex(), TimeIndex())[0]
        return self.load()

    def recover_below(self, offset: int) -> tuple[int, int]:
        """Load the indexes for the batches below `offset`, stopping at any damage.

        Return the offset and the file position at which the loaded batches end. The caller must check the following
        batches and pass them to `note_batch`.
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
        """Force an index entry for the next batch, regardless of the index interval."""
        self.unindexed = self.interval + 1

    def _load_below(self, offset: int) -> tuple[int, int]:
        index = OffsetIndex.parse(self._read(self.paths[1]))
        times = TimeIndex.parse(self._read(self.paths[2]))
        index.truncate_position(self.size)  # drop entries that point beyond the end of the `.log` file
        if offset < OFFSET_MAX:
            index.truncate(offset - self.base)
        times.truncate(index.offsets[-1] + 1 if len(index) else 0)
        try:
            return self._load_from(index, times, below=offset)
        except scan.Damaged:
            # The index may be wrong, so scan without it. If the `.log` file itself is damaged, this raises again.
            return self._load_from(OffsetIndex(), TimeIndex(), below=offset)

    def unload(self) -> None:
        """Free the memory of the indexes. The next load rebuilds any unsaved entries from the `.log` file."""
        if self.index is None:
            return
        self.index = None
        self.times, self.recent_lasts, self.recent_positions = _NO_TIMES, _NONE, _NONE

    def append(self, last: int, size: int, max_timestamp: int) -> None:
        """Add a batch with last offset `last` to the segment's size and indexes. The caller writes its bytes."""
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
        """Return the file range of the complete batches from the one that contains `offset` to below offset `up_to`.

        `end` is the segment's end offset, and `limit` is the file position at which its written batches end. The result
        is (start, stop, whether `max_bytes` ended the range), with start == stop for an empty range. With `min_one`,
        the first batch is included even if it exceeds `max_bytes`.
        """
        lasts, positions = self.recent_lasts, self.recent_positions
        count = len(lasts)
        # A reader that is caught up wants only the newest batch, which needs no search.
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
        """Compute `span` for an offset before the recent batches, using the offset index and a header scan."""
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
        # Scan headers for a closer boundary only if the range would otherwise be less than half of `max_bytes`.
        if known - start < max_bytes // 2:
            known = scan.boundary(file, known, limit, target, wait=wait)
        return start, known, True

    def _position_of(self, up_to: int, end: int, limit: int, wait: bool) -> int:
        """Return the file position at which the batches that are entirely below offset `up_to` end."""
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
        """Return the indexed file position of a batch at or before the batch that contains `offset`."""
        self.load()
        assert self.index is not None
        return self.index.floor(offset - self.base)

    def span_before(self, offset: int, size: int) -> tuple[int, int]:
        """Return the start and end file positions of about `size` bytes of batches just before `offset`.

        The indexes stay loaded only if they were loaded before the call.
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
        """Truncate the `.log` file to `size` bytes. Use `cut` to truncate the indexes."""
        self.file.truncate(size)
        self.size, self._written = size, (-1, 0)
        if fsync:
            self.file.sync()

    def drop_unwritten(self, offset: int) -> None:
        """Roll back a failed write, part of which may be in the file. `offset` is the first offset of that write."""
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
        """Make the segment end before the batch that contains `offset`, in memory only. The file is not changed."""
        self.unload()
        self.size = self.file.size
        _, self.size = self.boundary_of(offset)
        self.unload()

    def save(self, *, closing: bool = False) -> list[File]:
        """Write the new index entries to the index files. Return the written files, which are not synced.

        `closing` means that the segment gets no more batches. Its largest timestamp is then added to the time index, as
        in Kafka.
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
        """Return the complete contents of the offset index and time index files for a segment that is being closed."""
        assert self.index is not None
        self._add_last_timestamp()
        return self.index.encode(), self.times.encode()

    def _add_last_timestamp(self) -> None:
        if self.max_timestamp > self.times.last(self.base)[0]:
            self.times.add(self.max_timestamp, self.max_timestamp_offset - self.base)

    def mark_deleted(self, reserve: Reserve) -> list[str]:
        """Rename the segment's files to `.deleted`, and return the new paths. Reads in progress can continue."""
        disk, file, renamed = self._disk, self._file, []
        for path in self.paths:
            if not disk.exists(path):
                continue
            gone, number = path + DELETED, 0
            # Choose an unused name, because an earlier deleted file with the same name may still have readers.
            while disk.exists(gone):
                number += 1
                gone = f"{path}.{number}{DELETED}"
            reserve.spend(partial(disk.rename, path, gone))  # a longer name may need a new disk block
            renamed.append(gone)
            if file is not None and path == file.path:
                file.renamed(gone)
        return renamed

    def put_at(self, path: str, created_ms: int) -> None:
        """Open a newly compacted segment's `.log` file at its temporary `path`.

        `created_ms` is the creation time that the segment inherits from the segments that it replaces.
        """
        self._file = SegmentFile(self._disk.open(path))
        self.created_ms = created_ms

    def renamed(self, path: str) -> None:
        """Record that the `.log` file was renamed to `path`."""
        self.file.renamed(path)

    def release(self) -> None:
        """Close the descriptor and drop the memory map."""
        if self._file is not None:
            self._file.close()

    def give_up(self) -> None:
        """Close a segment whose files are about to be removed. Its write buffer is never written (rule J16)."""
        if self._file is not None:
            self._file.give_up_buffer(FileNotFoundError(errno.ENOENT, "removed", self._file.path))
            self._file.close()

    def moved(self, folder: str) -> None:
        """Update the segment's paths after the partition's folder was renamed to `folder`."""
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
        """Rename the `.log` file to `-stray`, so that it is kept but not served, and remove the indexes.

        Return the new path.
        """
        if self._file is not None:
            self._file.close()
        kept = self.stray_path()
        self._disk.rename(self.paths[0], kept)
        self.remove()
        return kept

    def stray_path(self) -> str:
        """Return an unused `-stray` path, for bytes of this segment that are kept but not served."""
        number = 0
        while self._disk.exists(path := f"{self.paths[0]}.{number}{STRAY}"):
            number += 1
        return path

    def _save(self, path: str, at: int, raw: Buffer) -> list[File]:
        file = self._disk.open(path, create=True)
        try:
            # Remove preallocated zeros, or the entries of truncated batches.
            if file.size != at:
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
            # Reserve one time index entry for the largest timestamp, which is added when the segment is closed.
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
        """Adopt the given indexes, and extend them by scanning the headers after the last entry, up to offset `below`.

        Return the (offset, file position) at which the scan ended. With `keep`, damage ends the scan and is stored in
        `damage` instead of being raised.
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
                # The CRC does not cover the base offset, so a torn batch can be valid except for that field.
                if batch.base < end or batch.last - self.base > INT32_MAX:
                    raise scan.Damaged(batch.position, f"offset {batch.base} comes after {end - 1}")
                # A batch that compaction has emptied keeps its max timestamp, but no record has that timestamp any more.
                newest = batch.max_timestamp if batch.records else -1
                self.note_batch(batch.last, batch.position, 12 + batch.length, newest)
                end = batch.last + 1
        except scan.Damaged as error:
            if end >= below:
                return end, error.position  # the damage is after the requested range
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
    """Count the segments that are entirely below offset `start`. The last segment is never counted."""
    count = 0
    while count + 1 < len(segments) and segments[count + 1].base <= start:
        count += 1
    return count
