"""Iterates over the record batches of a segment file, by header only or with a CRC check. This module only reads."""

from __future__ import annotations

import errno
import struct
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from typing import Any, NamedTuple

from kbroker.observe import logs
from kbroker.protocol.crc import crc32c, crc32c_from
from kbroker.protocol.records import RecordBatch
from kbroker.seams import Disk, File

logger = logs.get_logger("storage")

HEADER_SIZE = 61
MAGIC_AT = 16
_HEADER = struct.Struct(">qiibIhiqqqhii")
_BOUNDS = struct.Struct(">qi4xb6xi")  # base offset, length, magic, last offset delta

# The header fields that a CRC scan reads: base offset, length, epoch, magic, CRC, attributes, last offset delta and max
# timestamp.
_CHECKED = struct.Struct(">qiibIhi8xq")
_PRODUCED = struct.Struct(">8xi4xb26xq")  # length, magic, producer id
_LENGTH_AT_LEAST = HEADER_SIZE - 12
_CRC_FROM = 21  # position of the attributes field, where the bytes that the CRC covers begin

# The read size for a scan of headers. It is small because the records between the headers are not needed.
_HEADERS_CHUNK = 8 * 1024
_CHECK_CHUNK = 1024 * 1024

# How many bytes of a log a scan reads between two pauses. That takes a few milliseconds, or tens of milliseconds if
# each batch holds one small record.
SLICE_BYTES = 1 << 20

# A function that takes a file position and a size, and returns at most that many bytes.
Read = Callable[[int, int], memoryview]
# A batch with a valid CRC: position, size, base offset, last offset, leader epoch, max timestamp (-1 if compaction has
# emptied the batch), and attributes. It is a plain tuple for speed, because recovery reads millions.
Checked = tuple[int, int, int, int, int, int, int]


class BatchHeader(NamedTuple):
    """A batch's header fields, and the batch's `position` in its file."""

    position: int
    base: int
    length: int
    epoch: int
    magic: int
    crc: int
    attributes: int
    last_offset_delta: int
    base_timestamp: int
    max_timestamp: int
    producer_id: int
    producer_epoch: int
    base_sequence: int
    records: int

    @property
    def size(self) -> int:
        """Size of the whole batch in bytes."""
        return 12 + self.length

    @property
    def last(self) -> int:
        """Offset of the batch's last record."""
        return self.base + self.last_offset_delta


class Damaged(Exception):
    """A segment file has no complete, valid batch at file position `position`."""

    def __init__(self, position: int, why: str) -> None:
        super().__init__(position, why)
        self.position = position
        self.why = why


class Missing(Damaged):
    """A segment ends at file position `position`, although the next segment begins only at offset `next_base`."""

    def __init__(self, position: int, offset: int, next_base: int) -> None:
        why = f"offsets {offset} to {next_base - 1} are missing: a segment was removed or shortened"
        super().__init__(position, why)
        self.next_base = next_base


class NotCached(Exception):
    """Batch headers are not in the page cache, and the caller did not want to wait for the disk."""

    def __init__(self, file: File, position: int, size: int = _HEADERS_CHUNK) -> None:
        super().__init__(file.path, position)
        self._file = file
        self._position = position
        self._size = size

    def load(self) -> None:
        """Read the headers into the page cache. A thread calls this."""
        self._file.read_into(memoryview(bytearray(self._size)), self._position)


class IndexesNotCached(NotCached):
    """A segment's index files are not in the page cache, and the caller did not want to wait for the disk."""

    def __init__(self, file: File, size: int, disk: Disk, index_paths: tuple[str, ...]) -> None:
        super().__init__(file, 0)
        self._size = size
        self._disk = disk
        self._index_paths = index_paths

    def load(self) -> None:
        """Read the indexes, and the segment's first and last headers, into the page cache. A thread calls this."""
        for path in self._index_paths:
            with suppress(FileNotFoundError):
                self._disk.read(path)
        super().load()
        NotCached(self._file, max(0, self._size - _HEADERS_CHUNK)).load()


def is_end_cached(disk: Disk, path: str) -> bool:
    """Return whether a file's last byte is in the page cache. An empty or missing file counts as cached."""
    try:
        with closing(disk.open(path)) as file:
            file.read_into(memoryview(bytearray(1)), max(0, file.size - 1), wait=False)
    except BlockingIOError:
        return False
    except FileNotFoundError:
        pass
    return True


def walk(
    file: File, at: int, end: int, *, chunk: int = _HEADERS_CHUNK, wait: bool = True
) -> Iterator[BatchHeader]:
    """Yield the headers of the batches between file positions `at` and `end`. Raises Damaged at an invalid one.

    Without `wait`, raises NotCached at a header that is not in the page cache.
    """
    unpack = _HEADER.unpack_from
    buffer = memoryview(bytearray(min(chunk, max(end - at, HEADER_SIZE))))
    from_, have = at, 0  # buffer[:have] is the file from position `from_` on
    while at < end:
        if at + HEADER_SIZE > end:
            raise Damaged(at, f"the batch header is incomplete: only {end - at} bytes remain")
        if at + HEADER_SIZE > from_ + have:
            from_ = at
            have = _read_headers(file, buffer[: min(len(buffer), end - at)], at, wait=wait)
            if have < HEADER_SIZE:
                raise Damaged(at, "the file is shorter than expected")
        batch = BatchHeader(at, *unpack(buffer, at - from_))
        _check_header(batch, end)
        yield batch
        at += 12 + batch.length


def walk_readable(file: File, at: int, end: int) -> Iterator[BatchHeader]:
    """Yield batch headers as `walk` does, but end at damage instead of raising Damaged."""
    try:
        yield from walk(file, at, end)
    except Damaged as error:
        logger.error("scan ended at damage", file=file.path, position=error.position, why=error.why)


def walk_produced(file: File, at: int, end: int) -> Iterator[BatchHeader]:
    """Yield the headers of the batches that have a producer id. Stops at the first damaged header."""
    return (batch for batch in walk_produced_in_slices(file, at, end) if batch is not None)


def walk_produced_in_slices(
    file: File, at: int, end: int, *, strict: bool = False
) -> Iterator[BatchHeader | None]:
    """Yield headers as `walk_produced` does, and None after every SLICE_BYTES so that the caller can pause.

    With `strict`, a damaged header raises Damaged instead of only ending the scan.
    """
    unpack = _PRODUCED.unpack_from
    stop = at + SLICE_BYTES
    buffer = memoryview(bytearray(min(_HEADERS_CHUNK, max(end - at, 0))))
    from_, have = at, 0
    while at + HEADER_SIZE <= end:
        start = at - from_
        if start + HEADER_SIZE > have:
            from_, start = at, 0
            have = file.read_into(buffer[: end - at], at)
            if have < HEADER_SIZE:
                break
            if at >= stop:
                yield None
                stop = at + SLICE_BYTES
        length, magic, producer_id = unpack(buffer, start)
        if magic != 2 or length < _LENGTH_AT_LEAST or at + 12 + length > end:
            logger.error("scan ended at damage", file=file.path, position=at)
            break
        if producer_id >= 0:
            yield BatchHeader(at, *_HEADER.unpack_from(buffer, start))
        at += 12 + length
    if strict and at < end:
        raise Damaged(at, "no complete batch begins here")


def seek(file: File, at: int, end: int, offset: int, *, wait: bool = True) -> tuple[int, int] | None:
    """Return the start and end file positions of the first batch whose last offset is at or beyond `offset`.

    The search begins at file position `at`, which comes from the offset index. Return None if there is no such batch.
    """
    unpack, indexed = _BOUNDS.unpack_from, at
    buffer = memoryview(bytearray(min(_HEADERS_CHUNK, max(end - at, 0))))
    from_, have = at, 0
    while at + HEADER_SIZE <= end:
        start = at - from_
        if start + HEADER_SIZE > have:
            from_, start = at, 0
            have = _read_headers(file, buffer[: end - at], at, wait=wait)
            if have < HEADER_SIZE:
                break
        base, length, magic, last_offset_delta = unpack(buffer, start)
        after = at + 12 + length
        if magic != 2 or length < _LENGTH_AT_LEAST or after > end:
            raise Damaged(
                at, f"invalid batch: magic {magic}, length {length} bytes, {end - at - 12} bytes available"
            )
        if base + last_offset_delta >= offset:
            # The index entry points too far, so the reader would miss the batches before it.
            if base > offset and at == indexed > 0:
                raise Damaged(
                    at,
                    f"the index points to this position for offset {offset}, but the batch here starts at {base}",
                )
            return at, after
        at = after
    if at < end:
        raise Damaged(at, f"the batch header is incomplete: only {end - at} bytes remain")
    return None


def boundary(file: File, at: int, end: int, target: int, *, wait: bool = True) -> int:
    """Return the last batch boundary at or before file position `target`, scanning from the boundary at `at`."""
    unpack = _BOUNDS.unpack_from
    buffer = memoryview(bytearray(min(_HEADERS_CHUNK, max(end - at, 0))))
    from_, have = at, 0
    while at + HEADER_SIZE <= end:
        start = at - from_
        if start + HEADER_SIZE > have:
            from_, start = at, 0
            have = _read_headers(file, buffer[: end - at], at, wait=wait)
            if have < HEADER_SIZE:
                break
        _, length, magic, _ = unpack(buffer, start)
        after = at + 12 + length
        if magic != 2 or length < _LENGTH_AT_LEAST or after > end:
            raise Damaged(
                at, f"invalid batch: magic {magic}, length {length} bytes, {end - at - 12} bytes available"
            )
        if after > target:
            break
        at = after
    return at


def _read_headers(file: File, view: memoryview, at: int, *, wait: bool) -> int:
    try:
        return file.read_into(view, at, wait=wait)
    except BlockingIOError:
        if wait:
            raise
        raise NotCached(file, at) from None


def check(file: File, at: int, end: int) -> Iterator[Checked]:
    """Check and yield the batches between two file positions. Raises Damaged at a torn batch or a wrong CRC."""
    buffer = memoryview(bytearray(min(_CHECK_CHUNK, max(end - at, 0))))
    return check_by(lambda at, size: buffer[: file.read_into(buffer[:size], at)], at, end, _CHECK_CHUNK, end)


def check_by(read: Read, at: int, end: int, chunk: int, enough: int) -> Iterator[Checked]:
    """Check and yield batches as `check` does, but read them by calling `read` for at most `chunk` bytes at a time.

    The scan stops before `end` if the next header is at or beyond position `enough` and would need another read.
    """
    return _whole_batches(read, at, end, chunk, enough, checked=True)


def batches(read: Read, end: int, chunk: int) -> Iterator[RecordBatch]:
    """Yield the batches up to file position `end`, without a check of their CRC. Raises Damaged at one that is torn."""
    return _whole_batches(read, 0, end, chunk, end, checked=False)


def _whole_batches(read: Read, at: int, end: int, chunk: int, enough: int, *, checked: bool) -> Iterator[Any]:
    """Yield a `Checked` for each batch if `checked` is set, and otherwise a `RecordBatch`.

    One loop produces both types, because wrapping it in a second generator would be slower.
    """
    unpack = _CHECKED.unpack_from
    data, from_, have = memoryview(b""), at, 0  # `data` is `have` bytes of the file from position `from_` on
    while at < end:
        start = at - from_
        if start + HEADER_SIZE > have:
            if at >= enough:
                return
            if at + HEADER_SIZE > end:
                raise Damaged(at, f"the batch header is incomplete: only {end - at} bytes remain")
            data = _at_least(HEADER_SIZE, read(at, min(chunk, end - at)), at)
            from_, start, have = at, 0, len(data)
        base, length, epoch, magic, crc, attributes, last_delta, max_timestamp = unpack(data, start)
        size = 12 + length
        after, following = start + size, at + size  # the batch's end in `data`, and in the file
        if magic != 2 or length < _LENGTH_AT_LEAST or following > end or base < 0 or last_delta < 0:
            raise Damaged(
                at,
                f"invalid batch: magic {magic}, size {size} bytes, {end - at} bytes available, "
                f"base offset {base}, last offset delta {last_delta}",
            )
        if checked:
            found = crc32c(data[start + _CRC_FROM : after])
            if after > have:
                done = from_ + have
                # Read in chunks, because a damaged length field may claim a gigabyte.
                while done < following:
                    piece = _at_least(1, read(done, min(chunk, following - done)), at)
                    found, done = crc32c_from(piece, found), done + len(piece)
            if found != crc:
                raise Damaged(at, "its CRC is wrong")
            yield (
                at,
                size,
                base,
                base + last_delta,
                epoch,
                max_timestamp if size > HEADER_SIZE else -1,
                attributes,
            )
        else:
            if after > have:
                data = _at_least(size, read(at, min(max(chunk, size), end - at)), at)
                from_, start, after, have = at, 0, size, len(data)
            yield RecordBatch(data[start:after])
        at = following


def check_written(file: File, at: int, end: int) -> None:
    """Raise OSError unless the batches written between two file positions are intact. A callback for `File.sync`."""
    try:
        for _ in check(file, at, end):
            pass
    except Damaged as error:
        raise OSError(errno.EIO, f"the disk has lost a write at byte {error.position}", file.path) from error


def read_batch(file: File, batch: BatchHeader, *, wait: bool = True) -> memoryview:
    """Read the whole batch. Without `wait`, raises BlockingIOError unless it is in the page cache."""
    view = memoryview(bytearray(batch.size))
    return _at_least(batch.size, view[: file.read_into(view, batch.position, wait=wait)], batch.position)


def _at_least(size: int, data: memoryview, at: int) -> memoryview:
    if len(data) < size:
        raise Damaged(at, "the file is shorter than expected")
    return data


def _check_header(batch: BatchHeader, end: int) -> None:
    if batch.magic != 2:
        raise Damaged(batch.position, f"magic {batch.magic} instead of 2")
    if batch.length < _LENGTH_AT_LEAST or batch.position + 12 + batch.length > end:
        raise Damaged(
            batch.position,
            f"a batch has a length of {batch.length} bytes, with {end - batch.position - 12} bytes available",
        )
    if batch.base < 0 or batch.last_offset_delta < 0 or batch.records < 0:
        raise Damaged(
            batch.position,
            f"offset {batch.base}, last delta {batch.last_offset_delta}, {batch.records} records",
        )
