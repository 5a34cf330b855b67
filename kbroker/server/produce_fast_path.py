"""The fast path of Produce: a codec that parses a typical request and encodes its response without message objects.

Parsing has no side effects and makes no decisions. It returns the same `Produce` as the general decoder and the handler
would build.
"""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from struct import error as struct_error
from typing import Final

from kbroker.cooperative import is_large
from kbroker.protocol.records import HEADER_BYTES
from kbroker.server.call import Call
from kbroker.server.handlers.produce import (
    FIRST_WITH_TOPIC_IDS,
    Batch,
    Encoder,
    Produce,
    ProduceContext,
    Topic,
)
from kbroker.server.services import Services

FIRST_WITH_LOG_START: Final = 5
FIRST_WITH_RECORD_ERRORS: Final = 8
FIRST_FLEXIBLE: Final = 9
LAST_VERSION: Final = 13  # a later version may have another layout
TOPIC_ID_BYTES: Final = 16
# A longer request header is not cached in a `RequestPrefix`, because its client id and tagged fields can fill a frame.
HEADER_KEPT_BYTES_MAX: Final = 512
CLIENT_ID_AT: Final = 8  # the client id's position, after the API key, version and correlation id

# The start of a request body: length of the transactional id, acks, timeout, number of topics.
_HEAD: Final = Struct(">hhii").unpack_from
_TOPICS_AT: Final = 8
_FLEXIBLE_HEAD: Final = Struct(">BhiB").unpack_from
_FLEXIBLE_TOPICS_AT: Final = 7
_COUNT: Final = Struct(">i").unpack_from
# A batch's partition and the size of its records. In flexible versions the size is a varint, of which three bytes are read.
_BATCH: Final = Struct(">ii").unpack_from
_FLEXIBLE_BATCH: Final = Struct(">iBBB").unpack_from

# A partition's response: partition, no error, base offset, append time, log start offset.
_PARTITION_RESPONSE: Final = "i2xqqq"
_PARTITION_RESPONSE_BYTES: Final = 30
# The response header: size and correlation id.
_RESPONSE_HEADER: Final = Struct(">ii").pack
_FLEXIBLE_RESPONSE_HEADER: Final = Struct(">iix").pack


def fast_path_of(services: Services, version: int) -> FastPath | None:
    """Return the fast path for a version of Produce, or None if there is none."""
    return FastPath(services, version) if version <= LAST_VERSION else None


class FastPath(Encoder):
    """The parser of Produce requests and encoder of their responses, for one API version."""

    __slots__ = (
        "_pack_partition",
        "_pack_single",
        "_partition_end",
        "_response_end",
        "_version",
        "_with_ids",
        "context",
        "flexible",
        "served",
    )

    def __init__(self, services: Services, version: int) -> None:
        self._version = version
        self.flexible = version >= FIRST_FLEXIBLE
        self._with_ids = version >= FIRST_WITH_TOPIC_IDS
        # The number of requests parsed without the general decoder.
        self.served = 0
        # The end of a partition's response: empty record errors, error message and tagged fields, if the version has them.
        self._partition_end = (
            b"\1\0\0"
            if self.flexible
            else b"\0\0\0\0\xff\xff"
            if version >= FIRST_WITH_RECORD_ERRORS
            else b""
        )
        layout = (
            f">{_PARTITION_RESPONSE}{len(self._partition_end)}s"
            if version >= FIRST_WITH_LOG_START
            else ">i2xqq"
        )
        self._pack_partition: Callable[..., bytes] = Struct(layout).pack
        # The end of a response is a throttle time of 0. Flexible versions have empty tagged fields before and after it.
        self._response_end = bytes(6 if self.flexible else 4)
        # Functions that pack a complete single-batch response, by the length of the topic's `heading`.
        self._pack_single: dict[int, Callable[..., bytes]] = {}
        self.context = ProduceContext(services, self)

    def read(self, call: Call, body: memoryview) -> Produce | None:
        """Parse the request in `body`. Return None if it is atypical or malformed, and so needs the general decoder."""
        try:
            request = self._read(call, body)
        except (IndexError, struct_error, UnicodeDecodeError):
            return None
        if request is not None:
            self.served += 1
        return request

    def _read(self, call: Call, body: memoryview) -> Produce | None:
        flexible = self.flexible
        id_size: int
        acks: int
        timeout_ms: int
        topics: int
        if flexible:
            id_size, acks, timeout_ms, topics = _FLEXIBLE_HEAD(body)
            if id_size or topics > 0x7F:
                return None
            topics -= 1
            repeated, at = _FLEXIBLE_TOPICS_AT, _FLEXIBLE_TOPICS_AT + 1
        else:
            id_size, acks, timeout_ms, topics = _HEAD(body)
            if id_size != -1:
                return None
            repeated, at = _TOPICS_AT, _TOPICS_AT + 4
        if topics <= 0:
            return None
        request = Produce(self.context, call, acks, timeout_ms, [])
        for _ in range(topics):
            repeated = at = self._read_topic(request, body, repeated, at)
            if at < 0 or (flexible and body[at]):
                return None
            if flexible:
                at += 1
        if flexible:
            return request if at + 1 == len(body) and not body[at] else None
        return request if at == len(body) else None

    def _read_topic(self, request: Produce, body: memoryview, repeated: int, at: int) -> int:
        """Add the batches of the topic at `at` to `request`. Return the position after them, or -1 if they are atypical.

        The bytes from `repeated` up to the topic's first partition are saved, because the response repeats them.
        """
        flexible = self.flexible
        if self._with_ids:
            name_end = at + TOPIC_ID_BYTES
        elif flexible:
            size = body[at]
            if not 0 < size <= 0x7F:
                return -1
            name_end = at + size
            at += 1
        else:
            size = body[at + 1]
            if body[at]:
                return -1
            at += 2
            name_end = at + size
        count: int
        if not flexible:
            count, first = _COUNT(body, name_end)[0], name_end + 4
        else:
            count, first = body[name_end] - 1, name_end + 1
            if count >= 0x7F:
                high = body[first]
                # The response copies this count from the request, so a padded varint must take the general path.
                if not 0 < high <= 0x7F:
                    return -1
                count += (high - 1) << 7
                first += 1
        if count <= 0 or is_large(len(request.batches) + 1 + count):
            return -1
        heading = body[repeated:first].tobytes()
        name = heading[at - repeated : name_end - repeated]
        topic = Topic(name if self._with_ids else name.decode(), count, heading)
        request.topics.append(topic)
        return self.read_batches(request, body, first, topic)

    def read_batches(self, request: Produce, body: memoryview, at: int, topic: Topic) -> int:
        """Add a topic's batches to `request`. Return the position after them, or -1 if they need the general decoder."""
        flexible, batches = self.flexible, request.batches
        index: int
        size: int
        middle: int
        high: int
        for _ in range(topic.count):
            if not flexible:
                index, size = _BATCH(body, at)
                at += 8
            else:
                index, size, middle, high = _FLEXIBLE_BATCH(body, at)
                if size <= 0x7F:
                    at += 5
                elif middle <= 0x7F:
                    size += (middle - 1) << 7
                    at += 6
                elif high <= 0x7F:
                    size += ((middle - 1) << 7) + ((high - 1) << 14)
                    at += 7
                else:  # 2 MiB or more
                    return -1
                size -= 1
            end = at + size
            if size < HEADER_BYTES or (flexible and body[end]):
                return -1
            batches.append(Batch(topic.key, index, body[at:end]))
            at = end + 1 if flexible else end
        return at

    def prefix_of(self, request: Produce, buffer: memoryview, start: int, body: int) -> RequestPrefix | None:
        """Return the `RequestPrefix` to cache for a request, or None if it has several batches or a long header.

        `start` and `body` are the positions of the request's header and body in `buffer`.
        """
        if len(request.batches) > 1 or body - start > HEADER_KEPT_BYTES_MAX:
            return None
        end = body + (_FLEXIBLE_TOPICS_AT if self.flexible else _TOPICS_AT) + len(request.topics[0].heading)
        return RequestPrefix(self, request, buffer[start + CLIENT_ID_AT : end].tobytes())

    def encode(self, topics: list[Topic], batches: list[Batch], correlation_id: int) -> bytes:
        """Encode a response that has no error and no throttle time, and return its frame."""
        pack, end, with_start = (
            self._pack_partition,
            self._partition_end,
            self._version >= FIRST_WITH_LOG_START,
        )
        if len(batches) == 1 and with_start:
            return self._encode_single(topics[0].heading, batches[0], correlation_id)
        parts = [b""]
        size, first = len(self._response_end), 0
        for topic in topics:
            parts.append(topic.heading)
            for batch in batches[first : first + topic.count]:
                appended = batch.appended
                if with_start:
                    parts.append(
                        pack(batch.index, appended.base, appended.append_time_ms, batch.log_start, end)
                    )
                else:
                    parts.append(pack(batch.index, appended.base, appended.append_time_ms))
            first += topic.count
            size += len(topic.heading) + topic.count * len(parts[-1])
        parts.append(self._response_end)
        if self.flexible:
            parts[0] = _FLEXIBLE_RESPONSE_HEADER(size + 5, correlation_id)
        else:
            parts[0] = _RESPONSE_HEADER(size + 4, correlation_id)
        return b"".join(parts)

    def _encode_single(self, heading: bytes, batch: Batch, correlation_id: int) -> bytes:
        end, appended = self._partition_end, batch.appended
        pack = self._pack_single.get(len(heading))
        if pack is None:
            header = ">iix" if self.flexible else ">ii"
            layout = f"{header}{len(heading)}s{_PARTITION_RESPONSE}{len(end)}s{len(self._response_end)}x"
            pack = self._pack_single[len(heading)] = Struct(layout).pack
        size = (
            (5 if self.flexible else 4)
            + len(heading)
            + _PARTITION_RESPONSE_BYTES
            + len(end)
            + len(self._response_end)
        )
        return pack(
            size,
            correlation_id,
            heading,
            batch.index,
            appended.base,
            appended.append_time_ms,
            batch.log_start,
            end,
        )


class RequestPrefix:
    """The bytes of a single-batch Produce from its client id up to its partition, with their parsed values.

    The connection's next request usually starts with the same bytes, so only the rest of it has to be parsed.
    """

    __slots__ = ("_acks", "_bytes", "_timeout_ms", "_topics", "fast_path")

    def __init__(self, fast_path: FastPath, request: Produce, prefix: bytes) -> None:
        self.fast_path = fast_path
        self._bytes = prefix
        self._acks = request.acks
        self._timeout_ms = request.timeout_ms
        self._topics = request.topics

    def read(self, call: Call, buffer: memoryview, start: int, end: int) -> Produce | None:
        """Parse the request in a frame. Return None if it has a different prefix, or if the rest is atypical."""
        at = start + CLIENT_ID_AT + len(self._bytes)
        if at >= end or buffer[start + CLIENT_ID_AT : at].tobytes() != self._bytes:
            return None
        fast_path = self.fast_path
        request = Produce(fast_path.context, call, self._acks, self._timeout_ms, self._topics)
        try:
            at = fast_path.read_batches(request, buffer, at, self._topics[0])
        except (IndexError, struct_error):
            return None
        # Flexible versions end with the tagged fields of the topic and the request, which must both be empty.
        if (at + 2 != end or buffer[at] or buffer[at + 1]) if fast_path.flexible else at != end:
            return None
        fast_path.served += 1
        return request
