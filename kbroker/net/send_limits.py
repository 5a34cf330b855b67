"""`SendLimits`: how much of a connection's responses is sent with one system call."""

from __future__ import annotations

from typing import Final

from kbroker.net.buffers import SEND_SIZE
from kbroker.net.regions import REGION_MAP_MIN
from kbroker.net.streams import PORTION_BYTES, REGION_PIECE_MAX

# One send gathers at most GATHER_PIECES_MAX buffers, which is the OS's limit. It also stops gathering once it has more
# than GATHER_BYTES_MAX, so the last buffer may exceed that size. `SendLimits` may set a higher byte threshold.
GATHER_BYTES_MAX: Final = 1 << 16
GATHER_PIECES_MAX: Final = 1 << 10
# The buffers of one send are joined if their average size is below this. Copying such small buffers costs less than
# passing each to the OS separately.
JOINED_PIECE_BYTES_MAX: Final = 2 << 10


class SendLimits:
    """The limits that differ between a plain socket and TLS."""

    __slots__ = ("frame_bytes", "portion_bytes", "small_region_bytes", "unjoined_region_bytes")

    def __init__(
        self, *, small_region_bytes: int, unjoined_region_bytes: int, portion_bytes: int, frame_bytes: int
    ) -> None:
        # File regions below this size are sent together in one call.
        self.small_region_bytes = small_region_bytes
        # A file region below this size may be sent as separate batches straight from the log's in-memory write buffer.
        self.unjoined_region_bytes = unjoined_region_bytes
        # A send in `ResponseQueue.serve_bulk` stops gathering once its small file regions exceed this many bytes. The
        # value is below SEND_SIZE, so that the send buffer has room for part of the region that crosses the threshold.
        self.portion_bytes = min(portion_bytes, SEND_SIZE - 1)
        # The threshold that replaces GATHER_BYTES_MAX on a connection from a partition leader to its follower.
        self.frame_bytes = frame_bytes


PLAIN_LIMITS: Final = SendLimits(
    small_region_bytes=128 << 10,
    unjoined_region_bytes=128 << 10,
    portion_bytes=PORTION_BYTES,
    frame_bytes=REGION_PIECE_MAX,
)
# TLS has lower limits, because it copies all pieces into one buffer and writes at most 256 KiB per call.
TLS_LIMITS: Final = SendLimits(
    small_region_bytes=REGION_MAP_MIN,
    unjoined_region_bytes=0,
    portion_bytes=GATHER_BYTES_MAX,
    frame_bytes=GATHER_BYTES_MAX,
)
