"""Filters the batches that compaction has emptied out of a consumer's fetch response.

Compaction keeps batch headers without records, for replicas and for recovery. Some clients fail on them: aiokafka and
kafka-python on an emptied transaction marker, and kafka-go on two consecutive emptied batches.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from kbroker.protocol.records import HEADER_BYTES, LOG_OVERHEAD, RecordBatch, bare_header
from kbroker.storage.log import PartitionLog
from kbroker.storage.segments.region import Region
from kbroker.storage.segments.scan import NotCached

# The maximum number of bytes to copy in order to filter out the batches that compaction has emptied. If at least this
# many bytes precede the first emptied batch, they are sent straight from the file instead.
COPY_BYTES: Final = 128 * 1024
# The bytes to read at a time when searching for a batch that compaction has emptied. After a large batch, only the
# length field of the next batch is read.
SEARCH_BYTES: Final = 16 * 1024
# The maximum number of reads per fetch that find only batches emptied by compaction. After that many reads, or
# COPY_BYTES of such batches (a few milliseconds of work), the consumer gets one batch header without records. That
# header advances its position for the next fetch.
SKIPS_MAX: Final = 16
# The maximum number of batch headers to examine in one search for an emptied batch. Examining this many takes 10 ms in
# pure Python. The remaining batches are left to the next fetch.
HEADERS_MAX: Final = 10_000
# The cost of an emptied batch in `Sifted.headers`, where an ordinary batch costs 1. It is higher because the CRC is
# checked.
EMPTIED_HEADERS: Final = 4


class Sifted(NamedTuple):
    """The batches to send to a consumer, without those that compaction has emptied."""

    records: Region | bytes
    source: Region  # the part of the log that `records` came from

    # Whether waiting for new records would not enlarge the result, because it ends at a limit or was filtered.
    is_full: bool
    headers: int  # the cost of the read, as the number of batch headers examined
    is_last_header: bool = False  # whether `records` is only a header without records, which ends at `up_to`


def sift(
    log: PartitionLog, region: Region, *, up_to: int, max_bytes: int, min_one: bool, wait: bool
) -> Sifted | None:
    """Return the first non-empty batches from `region` on, or None if they do not fit. See `log.read` for the arguments.

    If there are only emptied batches below `up_to`, return a header without records, which advances the consumer's
    position.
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
            # The file is shorter than expected. Return the region unfiltered, so that sending it reports the error.
            if last is None:
                return Sifted(region, region, True, headers)
            skips, skipped = skips + 1, skipped + size
            if last.next_offset >= up_to or skips == SKIPS_MAX or skipped >= COPY_BYTES:
                return Sifted(bare_header(last), source, True, headers, last.next_offset >= up_to)
            found = log.read(
                last.next_offset, up_to=up_to, max_bytes=max_bytes, min_one=min_one, wait=wait, intact=True
            )
            if found is None:
                return Sifted(bare_header(last), source, True, headers) if min_one else None
            region = found
    except OSError as error:
        raise log.unreadable(error) from error


def _size_before_emptied(region: Region, wait: bool) -> tuple[int, int]:
    """Return the total size and the number of a region's batches before its first emptied batch.

    A long search stops early, at a header that is not in the page cache or after HEADERS_MAX headers.
    """
    data = b""  # the region's bytes from position `begin` on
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
            # Stop at a damaged batch and send it unfiltered. The broker has not found this damage yet.
            break
        at, count = at + size, count + 1
    return region.size, count


def _copy(region: Region, wait: bool) -> tuple[bytes, RecordBatch | None, int, int]:
    """Read a region's first batches, and filter out the emptied ones.

    Return the non-empty batches, the last emptied batch, the number of bytes consumed, and the cost in headers.
    """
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
    """Return the size of the batch at position `at`, or 0 if `data` does not contain its length field."""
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
