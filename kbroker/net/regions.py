"""Read or send a file region (a byte range of a file in a response), one piece at a time."""

from __future__ import annotations

import errno
import sys
from collections.abc import Callable
from typing import Final

from kbroker.net.buffers import Buffers
from kbroker.net.streams import PORTION_BYTES, Plain, Stream
from kbroker.seams import Buffer, Threads
from kbroker.storage.segments.region import Region

# The minimum size for sending a piece of a file region from a memory map, which avoids a copy in user space. TLS
# connections never send from a map.
REGION_MAP_MIN: Final = 32 << 10
# A piece that starts within this many bytes of the end of its file is copied instead of mapped. The file grows, so each
# read near its end would need a new map.
UNMAPPED_END_BYTES: Final = PORTION_BYTES
# A file region of at least this size may be sent with sendfile.
REGION_SENDFILE_MIN: Final = PORTION_BYTES
_HAS_SENDFILE: Final[bool] = sys.platform == "linux"
# Errors of a file system that does not support sendfile.
_NO_SENDFILE: Final = frozenset({errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP})
# The number of threads that read from the disk for consumers. They form a separate pool, so that slow reads do not
# delay checkpoints.
READ_THREADS_MAX: Final = 6
# How many times in a row a read of a log waits for a thread to load batch headers into the page cache. If the headers are
# still not cached after that, the event loop reads them from the disk itself.
LOADS_MAX: Final = 8


def piece_in_memory(region: Region) -> Buffer | None:
    """Return the next bytes of `region` if they are in the broker's memory, or else None.

    Raises OSError if the log was truncated after the region was added to a response, because the bytes may have changed.
    `next_piece` and `send_piece` do not check for truncation, so call this function before them.
    """
    if region.archived is not None:
        return region.archived.piece(region.at, min(region.size, PORTION_BYTES))
    if region.stale:
        raise OSError("the file was truncated before the response was sent")
    # Limit the size, because the result may be a copy that has to be made again if the socket accepts only a part.
    return region.file.from_memory(region.at, min(region.size, PORTION_BYTES))


def next_piece(region: Region, stream: Stream, buffers: Buffers, taken: int) -> Buffer | None:
    """Return the next bytes of `region`, or None if they are not in the page cache.

    The bytes may be copied into the shared send buffer, so they are valid only until the next send. The copy starts at
    position `taken`, because earlier pieces of the same send may occupy the buffer up to there.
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
    """Return whether the region's next bytes can be sent with sendfile.

    The region must be safe from truncation (`is_final`), because sendfile does not copy the bytes. The socket keeps
    referring to the file's pages after the call returns.
    """
    if (
        not (_HAS_SENDFILE and region.is_final and isinstance(stream, Plain))
        or region.size < REGION_SENDFILE_MIN
    ):
        return False
    return region.file.map(region.at + region.size) is not None


def send_piece(region: Region, stream: Stream) -> int:
    """Send the region's next bytes with sendfile, and return the number sent, or -1 if they must be copied instead.

    `needs_no_copy` must be true for the region.
    """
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
    """Return the thread pool that reads from the disk for consumers."""
    return threads.pool("read", READ_THREADS_MAX)


def read_ahead(region: Region, stream: Stream) -> Callable[[], None]:
    """Return a function, to be run in a thread, that loads the next piece of `region` into the page cache."""
    file, at = region.file, region.at
    size = min(region.size, stream.piece_max)

    def read() -> None:
        file.read_into(memoryview(bytearray(size)), at, wait=True)

    return read
