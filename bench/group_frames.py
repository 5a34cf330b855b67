"""Requests of group members as bytes, and the few fields of their answers. As `frames`: by hand, built before the clock."""

from __future__ import annotations

import struct

from bench.frames import compact, frame, string

OFFSET_COMMIT, FIND_COORDINATOR, HEARTBEAT = 8, 10, 12
SESSION_MS = 1_800_000  # members that say nothing stay as long as a case lasts

NO_INSTANCE = struct.pack(">h", -1)
ERROR_AT = 4 + 4 + 4  # behind size, correlation id and throttle time


def find_coordinator(group: str) -> bytes:
    """FindCoordinator v2."""
    return frame(FIND_COORDINATOR, 2, string(group.encode()) + b"\0", flexible=False)


def assignment(topic: str, partition: int) -> bytes:
    """A member's assignment: one partition."""
    return struct.pack(">hi", 1, 1) + string(topic.encode()) + struct.pack(">iii", 1, partition, -1)


def heartbeat(group: str, generation: int, member_id: str) -> bytes:
    """Heartbeat v3."""
    body = string(group.encode()) + struct.pack(">i", generation) + string(member_id.encode()) + NO_INSTANCE
    return frame(HEARTBEAT, 3, body, flexible=False)


def error_of(response: bytes) -> int:
    """The error code of a Heartbeat v3 or FindCoordinator v2 answer."""
    return int(struct.unpack_from(">h", response, ERROR_AT)[0])


def offset_commit(group: str, generation: int, member_id: str, topic: str, partitions: int) -> bytes:
    """OffsetCommit v8 for the first `partitions` of a topic."""
    body = compact(group.encode()) + struct.pack(">i", generation) + compact(member_id.encode()) + b"\0"
    body += b"\x02" + compact(topic.encode()) + bytes([partitions + 1])
    body += b"".join(struct.pack(">iqi", p, 1_000 + p, 0) + compact(b"") + b"\0" for p in range(partitions))
    return frame(OFFSET_COMMIT, 8, body + b"\0\0", flexible=True)


def offset_commit_response(topic: str, partitions: int) -> bytes:
    """The OffsetCommit v8 answer without any error."""
    body = b"\0" + struct.pack(">i", 0) + b"\x02" + compact(topic.encode()) + bytes([partitions + 1])
    body += b"".join(struct.pack(">ih", p, 0) + b"\0" for p in range(partitions)) + b"\0\0"
    return struct.pack(">ii", len(body) + 4, 1) + body
