"""Leave the emptied batches of a compacted log out of what a consumer is sent. Knows no partition and no session.

Compaction keeps headers without records for replicas and for recovery. Clients break on some of them: aiokafka and
kafka-python on an emptied marker, kafka-go on two emptied batches in a row.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from kbroker.protocol.records import HEADER_BYTES, LOG_OVERHEAD, RecordBatch, bare_header
from kbroker.storage.log import PartitionLog
from kbroker.storage.segments.region import Region
from kbroker.storage.segments.scan import NotCached

# Batches around emptied ones are copied, so many bytes at most. A longer run without any goes out as a region.
COPY_BYTES: Final = 128 * 1024
# Read at once in the search for an emptied batch. Behind a larger batch only the next header is read.
SEARCH_BYTES: Final = 16 * 1024
# Reads in a row that find only emptied batches. After them, or after COPY_BYTES of such batches (some milliseconds),
# the consumer gets a bare header, and asks again from behind it.
SKIPS_MAX: Final = 16
# Headers that one search goes through: 10 ms without compilation. The batches behind them wait for the next read.
HEADERS_MAX: Final = 10_000
# Headers that an emptied batch counts for: its CRC is checked.
EMPTIED_HEADERS: Final = 4


class Sifted(NamedTuple):
    """Batches for a consumer."""

    records: Region | bytes
    source: Region  # the part of the log that they are from
    is_full: bool  # a later read from the same offset would not find more
    headers: int  # that were gone through: the cost of the read


def sift(
    log: PartitionLog, region: Region, *, up_to: int, max_bytes: int, min_one: bool, wait: bool
) -> Sifted | None:
    """Return the first batches with records from a region on; None if they do not fit. Arguments as for `log.read`.

    Where only emptied batches lie below `up_to`, return a bare header, by which the consumer reaches the end.
    """
    try:
        skips = skipped = headers = 0
        while True:
            size, searched = _size_before_emptied(region, wait)
            headers += searched
            if size == region.size:
                return Sifted(region, region, region.is_full, headers)
            if size >= COPY_BYTES:
                before = Region(log, region.file, region.at, size)
                return Sifted(before, before, True, headers)
            kept, last, size, copied = _copy(region, wait)
            headers += copied
            source = Region(log, region.file, region.at, size)
            if kept:
                return Sifted(kept, source, True, headers)
            if last is None:  # the file is shorter than it was: sending reports that
                return Sifted(region, region, True, headers)
            skips, skipped = skips + 1, skipped + size
            if last.next_offset >= up_to or skips == SKIPS_MAX or skipped >= COPY_BYTES:
                return Sifted(bare_header(last), source, True, headers)
            found = log.read(last.next_offset, up_to=up_to, max_bytes=max_bytes, min_one=min_one, wait=wait)
            if found is None:
                return Sifted(bare_header(last), source, True, headers) if min_one else None
            region = found
    except OSError as error:
        raise log.unreadable(error) from error


def _size_before_emptied(region: Region, wait: bool) -> tuple[int, int]:
    """Return size and number of a region's batches before the first emptied one.

    A long search ends earlier: at a header that is not cached, or after HEADERS_MAX.
    """
    data = b""  # the region from `begin` on
    begin = at = size = count = 0
    while at + HEADER_BYTES <= region.size:
        if at + LOG_OVERHEAD > begin + len(data):
            try:
                data = _read(region, at, SEARCH_BYTES if size < SEARCH_BYTES // 4 else LOG_OVERHEAD, wait)
            except NotCached:
                if at >= COPY_BYTES:
                    return at, count
                raise
            begin = at
        size = _size_at(data, at - begin)
        if size == HEADER_BYTES or count == HEADERS_MAX:
            return at, count
        if size < HEADER_BYTES:
            break  # damage: the consumer's checks find it, as in any other log
        at, count = at + size, count + 1
    return region.size, count


def _copy(region: Region, wait: bool) -> tuple[bytes, RecordBatch | None, int, int]:
    """Read a region's first batches. Return those with records, the last emptied one, and size and headers of all."""
    data = _read(region, 0, COPY_BYTES + HEADER_BYTES, wait)
    view = memoryview(data)
    parts: list[bytes] = []
    last: RecordBatch | None = None
    begin = at = headers = 0
    while HEADER_BYTES <= (size := _size_at(data, at)) <= len(data) - at:
        if size == HEADER_BYTES and (batch := RecordBatch(view[at : at + size])).crc_ok:
            parts.append(data[begin:at])
            begin, last = at + size, batch
            headers += EMPTIED_HEADERS - 1
        at, headers = at + size, headers + 1
    parts.append(data[begin:at])
    return b"".join(parts), last, at, headers


def _size_at(data: bytes, at: int) -> int:
    """Return the size of the batch that begins at `at`; 0 if its length is not in `data`."""
    if at + LOG_OVERHEAD > len(data):
        return 0
    return LOG_OVERHEAD + (data[at + 8] << 24 | data[at + 9] << 16 | data[at + 10] << 8 | data[at + 11])


def _read(region: Region, at: int, size: int, wait: bool) -> bytes:
    view = memoryview(bytearray(min(size, region.size - at)))
    try:
        filled = region.file.read_into(view, region.at + at, wait=wait)
        return bytes(view[:filled])
    except BlockingIOError:
        if wait:
            raise
        raise NotCached(region.file, region.at, min(region.size, COPY_BYTES + SEARCH_BYTES)) from None
