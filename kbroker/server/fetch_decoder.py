"""A compiled decoder for small Fetch requests in the versions that use topic ids.

The general decoders are generated at run time, so they are always interpreted. For a consumer that gets a record or two
with each request, interpreted decoding would take over a tenth of the CPU time.

This decoder never rejects a request. A request goes to the general decoder if it is large or malformed, or has tagged
fields, forgotten topics, or a length prefix of more than one byte. The classes in this module have the same field names as
the declared messages, so one handler serves both. Fields that the handler does not use are skipped.

The uncompiled build uses only the general decoder, which is faster there.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from kbroker import is_compiled
from kbroker.protocol.messages.fetch import (
    FetchPartition,
    FetchRequest,
    FetchTopic,
    ForgottenTopic,
    ReplicaState,
)
from kbroker.server.fetch_responses import FIRST_WITH_TOPIC_IDS

if TYPE_CHECKING:
    from mypy_extensions import i64  # a native integer in the compiled build

FIRST_WITH_REPLICA_STATE: Final = 15
# A later version may have another layout.
LAST_VERSION: Final = 18
# A larger request (above about 500 partitions) goes directly to the general decoder. This limits the work that is wasted
# if a request turns out to need that decoder.
REQUEST_BYTES_MAX: Final = 16 << 10
_TOPIC_ID_BYTES: Final = 16


class _Cursor:
    """Reads the fields of a request in order. Reading a number beyond the end raises IndexError."""

    __slots__ = ("_at", "_data", "is_usual")

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at: i64 = 0
        # Cleared when the request needs the general decoder. The values read must then be discarded.
        self.is_usual = True

    def integer(self, size: i64) -> i64:
        """Read a signed big-endian integer of `size` bytes."""
        data, start = self._data, self._at
        self._at += size
        value: i64 = data[start]
        if value > 0x7F:
            value -= 0x100
        for at in range(start + 1, self._at):
            value = value * 0x100 + data[at]
        return value

    def take(self, size: i64) -> bytes:
        """Read `size` bytes. If there are fewer, the next read of a number fails."""
        start = self._at
        self._at += size
        return self._data[start : self._at]

    def length(self) -> i64:
        """Read the length of a compact array or string."""
        length = self.integer(1) - 1
        if length < 0:  # null, or the first byte of a longer varint
            self.is_usual = False
        return length if self.is_usual else 0

    def expect_empty_array(self) -> None:
        """Read the length of an array, and clear `is_usual` unless the array is empty."""
        if self.length():
            self.is_usual = False

    def expect_no_tags(self) -> None:
        """Read the number of tagged fields at the end of a struct, and clear `is_usual` unless it is 0."""
        if self.integer(1):
            self.is_usual = False


class SmallPartition:
    """The equivalent of `FetchPartition`."""

    __slots__ = (
        "current_leader_epoch",
        "fetch_offset",
        "last_fetched_epoch",
        "partition",
        "partition_max_bytes",
    )

    def __init__(self, cursor: _Cursor) -> None:
        self.partition: int = cursor.integer(4)
        self.current_leader_epoch: int = cursor.integer(4)
        self.fetch_offset: int = cursor.integer(8)
        self.last_fetched_epoch: int = cursor.integer(4)
        cursor.integer(8)  # log_start_offset
        self.partition_max_bytes: int = cursor.integer(4)
        cursor.expect_no_tags()


class SmallTopic:
    """The equivalent of `FetchTopic`."""

    __slots__ = ("partitions", "topic", "topic_id")

    def __init__(self, cursor: _Cursor) -> None:
        self.topic = ""
        self.topic_id = cursor.take(_TOPIC_ID_BYTES)
        self.partitions = [SmallPartition(cursor) for _ in range(cursor.length())]
        cursor.expect_no_tags()


class SmallRequest:
    """The equivalent of `FetchRequest`."""

    __slots__ = (
        "forgotten_topics_data",
        "isolation_level",
        "max_bytes",
        "max_wait_ms",
        "min_bytes",
        "rack_id",
        "replica_id",
        "replica_state",
        "session_epoch",
        "session_id",
        "topics",
    )

    def __init__(self, cursor: _Cursor, version: int) -> None:
        self.replica_id: int = cursor.integer(4) if version < FIRST_WITH_REPLICA_STATE else -1
        self.replica_state: ReplicaState | None = None
        self.max_wait_ms: int = cursor.integer(4)
        self.min_bytes: int = cursor.integer(4)
        self.max_bytes: int = cursor.integer(4)
        self.isolation_level: int = cursor.integer(1)
        self.session_id: int = cursor.integer(4)
        self.session_epoch: int = cursor.integer(4)
        self.topics = [SmallTopic(cursor) for _ in range(cursor.length())]
        self.forgotten_topics_data: list[ForgottenTopic] = []
        cursor.expect_empty_array()
        self.rack_id = cursor.take(cursor.length()).decode()
        cursor.expect_no_tags()


AnyRequest = SmallRequest | FetchRequest
AnyTopic = SmallTopic | FetchTopic
AnyPartition = SmallPartition | FetchPartition
Decoder = Callable[[memoryview], AnyRequest]


def decode_small(body: memoryview, version: int) -> SmallRequest | None:
    """Decode a request with topic ids. Return None if it needs the general decoder."""
    if len(body) > REQUEST_BYTES_MAX:
        return None
    cursor = _Cursor(body.tobytes())
    try:
        request = SmallRequest(cursor, version)
    except (IndexError, UnicodeDecodeError):
        return None
    return request if cursor.is_usual else None


def fast_decoder_of(version: int, general: Decoder) -> Decoder:
    """Return the fastest decoder for one version of Fetch."""
    if not (is_compiled() and FIRST_WITH_TOPIC_IDS <= version <= LAST_VERSION):
        return general
    return lambda body: decode_small(body, version) or general(body)
