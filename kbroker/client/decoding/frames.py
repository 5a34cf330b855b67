"""Finds the schema id that Confluent's serializers write into a record, and defines how decoders look up schemas."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NamedTuple, Protocol, TypeVar
from uuid import UUID

from kbroker.client.decoding.decoded import Decoder, Undecodable
from kbroker.client.errors import RegistryDown
from kbroker.protocol.record import Record

T = TypeVar("T")
SchemaId = int | UUID

# A frame is a zero byte and a 4-byte schema id, or the byte 1 and a GUID. It precedes the content, or is in a header.
FRAME_BYTES, GUID_FRAME_BYTES = 5, 17
HEADERS = {"key": "__key_schema_id", "value": "__value_schema_id"}
HEADER_MARK = b"_schema_id"


class NotFetched(Exception):
    """A decoder or filter lacks data, usually a schema. Neither waits, so the caller awaits `fetch()` and tries again."""

    def __init__(self, fetch: Callable[[], Awaitable[None]]) -> None:
        self.fetch = fetch


class Blocked(NamedTuple):
    """The record at which a read must stop, because its schema is needed and no registry provides it now."""

    offset: int
    error: RegistryDown


class Schemas(Protocol):
    """The decoders of a registry's schemas."""

    def get(self, id: SchemaId, /) -> Decoder | None:
        """Return the decoder for a schema id. Raises NotFetched if the schema must be fetched first."""


class SchemasBySubject(Protocol):
    """The schemas of a registry. In a registry with contexts, the meaning of an id depends on the subject."""

    def of(self, subject: str, /) -> Schemas:
        """Return the decoders for the keys or values that belong to a subject."""


def subject_of(topic: str, part: str) -> str:
    """Return the subject that Confluent's serializers use by default for a topic's "key" or "value"."""
    return topic and f"{topic}-{part}"


async def with_schemas(decode: Callable[[], T]) -> T:
    """Return the result of `decode`. Whenever it raises NotFetched, fetch the missing schema and call it again."""
    while True:
        try:
            return decode()
        except NotFetched as missing:
            await missing.fetch()


def split(data: bytes) -> tuple[SchemaId, bytes]:
    """Return the schema id from Confluent's framing, and the content that follows it."""
    if len(data) >= FRAME_BYTES and data[0] == 0:
        return int.from_bytes(data[1:FRAME_BYTES]), data[FRAME_BYTES:]
    if len(data) >= GUID_FRAME_BYTES and data[0] == 1:
        return UUID(bytes=data[1:GUID_FRAME_BYTES]), data[GUID_FRAME_BYTES:]
    raise Undecodable("it does not begin with a zero byte and a schema id")


def in_header(record: Record, part: str) -> tuple[SchemaId, bytes] | None:
    """Return the schema id and Protobuf message indexes from the header for the "key" or "value", or None without one."""
    try:
        return split(dict(record.headers).get(HEADERS[part]) or b"")
    except Undecodable:
        return None


def frame_of(id: SchemaId) -> bytes:
    """Return the Confluent wire format prefix for a schema id or GUID."""
    return b"\0" + id.to_bytes(4) if isinstance(id, int) else b"\1" + id.bytes
