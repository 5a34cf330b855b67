"""Bytes of file regions, one piece after another, as a connection sends them. Knows no sockets."""

from __future__ import annotations

import errno
import sys
from collections.abc import Callable
from typing import Final

from kbroker.net.buffers import Buffers
from kbroker.net.streams import SHARE_BYTES, Plain, Stream
from kbroker.seams import Buffer, Threads
from kbroker.storage.segments.region import Region

# From this size on a piece of a region is sent from a memory map, without a copy of ours.
REGION_MAP_MIN: Final = 32 << 10
# The last bytes of a file are copied instead. The file grows, so each read near its end would need a new map.
UNMAPPED_END_BYTES: Final = SHARE_BYTES
# From this size on a region may be sent by sendfile.
REGION_SENDFILE_MIN: Final = SHARE_BYTES
_HAS_SENDFILE: Final[bool] = sys.platform == "linux"
# Errors of a file system that does not support sendfile.
_NO_SENDFILE: Final = frozenset({errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP})
# Threads that read for consumers. They are a pool of their own, so that slow reads hold up no checkpoint.
READ_THREADS_MAX: Final = 6
# Times in a row that these threads load batch headers for one read. If they are still not cached, the loop reads them.
LOADS_MAX: Final = 8


def piece_in_memory(region: Region) -> Buffer | None:
    """Return the next bytes of `region` if its file keeps them in memory. Called before each other function here.

    OSError if the log was truncated since the response's header was made: the bytes may be of another history.
    """
    if region.archived is not None:
        return region.archived.piece(region.at, min(region.size, SHARE_BYTES))
    if region.stale:
        raise OSError("the file was truncated before the response was sent")
    # One share: the bytes may be a copy, which is made again if the socket takes only a part.
    return region.file.from_memory(region.at, min(region.size, SHARE_BYTES))


def next_piece(region: Region, stream: Stream, buffers: Buffers, taken: int) -> Buffer | None:
    """Return the next bytes of `region`, valid until the next send. None: they are not in the page cache.

    `taken`: bytes of the send buffer that earlier pieces of this send may have.
    """
    size = region.size
    if size >= REGION_MAP_MIN:
        size = min(size, stream.piece_max)
    try:
        if size >= REGION_MAP_MIN and not stream.copies and region.file.size - region.at > UNMAPPED_END_BYTES:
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


def needs_no_copy(region: Region, stream: Stream) -> bool:
    """Tell whether `send_piece` may send the region's next bytes. They must be final: a socket refers to the page cache."""
    if (
        not (_HAS_SENDFILE and region.is_final and isinstance(stream, Plain))
        or region.size < REGION_SENDFILE_MIN
    ):
        return False
    return region.file.map(region.at + region.size) is not None


def send_piece(region: Region, stream: Stream) -> int:
    """Send the next bytes of a region that `needs_no_copy`, and return their number. -1: they must be copied."""
    assert isinstance(stream, Plain)
    size = min(region.size, stream.piece_max)
    if not region.file.is_cached(region.at, size):
        return -1
    try:
        sent = region.file.send_to(stream.fileno(), region.at, size)
    except OSError as error:
        if error.errno not in _NO_SENDFILE:
            raise
        return -1
    if not sent:
        raise OSError(f"{region.file.path} ends before byte {region.at + size}")
    return sent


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
