"""`ResponseFrame`: assembles one frame from a leader to a follower.

`FollowerSession` decides which partitions a frame contains, and this class collects their bytes. The frame is a list of
pieces, so that large batches reach the socket without being copied. Its header is written last, when the size is known.
"""

from __future__ import annotations

from typing import Any

from kbroker.net.regions import REGION_MAP_MIN
from kbroker.net.send_limits import GATHER_PIECES_MAX
from kbroker.replication.frames import INVITATION, PART_BYTES, RESPONSE_HEADER, SIZE, VERSION
from kbroker.storage.segments.region import Region


class ResponseFrame:
    """One response frame for a follower, while the frame is being assembled."""

    __slots__ = ("_invitations", "_pieces", "parts", "record_bytes", "room")

    def __init__(self, invitations: list[bytes], room: int) -> None:
        self._invitations = len(invitations)
        self._pieces: list[Any] = [b"", *invitations]
        self.parts = self.record_bytes = 0
        self.room = room  # the bytes that the frame still has for record batches

    def add(self, part: bytes, region: Region | None) -> None:
        """Add a PART entry and its record batches.

        Batches in memory and small file regions are read now, so that one system call sends them all. Other regions are
        read only when they are sent. If their log has been truncated by then, the connection is closed (rule 22).
        """
        self.parts += 1
        self._pieces.append(part)
        if region is not None:
            self.record_bytes += region.size
            self.room -= region.size
            if (batches := region.large_batches(GATHER_PIECES_MAX)) is not None:
                self._pieces += batches
            else:
                data = _read_now(region)
                self._pieces.append(region if data is None else data)

    def add_correction(self, part: bytes) -> None:
        """Add a PART entry that ends a fetch or reports the follower's lag. `part` includes any payload."""
        self.add(part, None)
        self.record_bytes += len(part) - PART_BYTES

    def extend(self, room: int) -> None:
        """Allow `room` more bytes of batches, however full the frame is."""
        self.room = room

    def frame(self) -> list[Any]:
        """Fill in the frame's header, and return the buffers and file regions to send, in order."""
        size = (
            RESPONSE_HEADER.size
            + self._invitations * INVITATION.size
            + self.parts * PART_BYTES
            + self.record_bytes
        )
        self._pieces[0] = SIZE.pack(size) + RESPONSE_HEADER.pack(VERSION, self._invitations, self.parts)
        return self._pieces


def _read_now(region: Region) -> bytes | memoryview | None:
    kept = region.file.from_memory(region.at, region.size)
    if kept is not None or region.size >= REGION_MAP_MIN:
        return kept
    view = memoryview(bytearray(region.size))
    try:
        return view if region.file.read_into(view, region.at, wait=False) == region.size else None
    except OSError:
        # Ignore the error here. The connection reads the region again in a thread, and reports any error then.
        return None
