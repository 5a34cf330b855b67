"""Bytes of file regions, one piece after another, as a connection sends them. Knows no sockets."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kbroker.net.buffers import Buffers
from kbroker.net.streams import Stream
from kbroker.seams import Buffer, Threads
from kbroker.storage.segments.region import Region

# From this size on a piece of a region is sent from a memory map, without a copy of ours.
REGION_MAP_MIN: Final = 32 << 10
# Threads that read for consumers. They are a pool of their own, so that slow reads hold up no checkpoint.
READ_THREADS_MAX: Final = 6
# Times in a row that these threads load batch headers for one read. If they are still not cached, the loop reads them.
LOADS_MAX: Final = 8


def next_piece(region: Region, stream: Stream, buffers: Buffers, taken: int) -> Buffer | None:
    """Return the next bytes of `region`, valid until the next send. None: they are not in the page cache.

    `taken`: bytes of the send buffer that earlier pieces of this send may have.
    """
    if region.stale:
        # the log was truncated since the response's header was made: these bytes may be of another history
        raise OSError("the answer's file was truncated before it was sent")
    size = region.size
    if size >= REGION_MAP_MIN:
        size = min(size, stream.piece_max)
    elif (kept := region.file.from_memory(region.at, size)) is not None:
        return kept
    try:
        if size >= REGION_MAP_MIN and not stream.copies:
            mapped = region.file.map(region.at + size)
            if mapped is not None and region.file.is_cached(region.at, size):
                return mapped[region.at : region.at + size]
        scratch = buffers.send[taken : taken + size]
        count: int = region.file.read_into(scratch, region.at, wait=False)
    except BlockingIOError:
        return None
    if not count:
        raise OSError(f"{region.file.path} ends before byte {region.at + size}")
    return scratch if count == size else scratch[:count]


def read_threads(threads: Threads) -> Threads:
    """Return the threads that read from the disk what consumers ask for."""
    return threads.pool("read", READ_THREADS_MAX)


def read_ahead(region: Region, stream: Stream) -> Callable[[], None]:
    """Return the work of a thread that reads the next piece of `region` into the page cache."""
    file, at = region.file, region.at
    size = min(region.size, stream.piece_max)

    def read() -> None:
        file.read_into(memoryview(bytearray(size)), at, wait=True)

    return read
