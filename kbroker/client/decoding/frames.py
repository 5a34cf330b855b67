"""The place of a schema's id in a record, as Confluent's serializers write it, and the decoders of those ids."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol, TypeVar
from uuid import UUID

from kbroker.client.decoding.decoded import Decoder, Undecodable
from kbroker.protocol.record import Record

T = TypeVar("T")
SchemaId = int | UUID

# A frame is a zero and an id in four bytes, or a one and a GUID. It stands before the content, or in a header.
FRAME_BYTES, GUID_FRAME_BYTES = 5, 17
HEADERS = {"key": "__key_schema_id", "value": "__value_schema_id"}
HEADER_MARK = b"_schema_id"


class NotFetched(Exception):
    """A decoder needs a schema that has not come yet. Decoders never wait: the caller awaits `fetch()`, and tries again."""

    def __init__(self, fetch: Callable[[], Awaitable[None]]) -> None:
        self.fetch = fetch


class Schemas(Protocol):
    """The decoders of a registry's schemas."""

    def get(self, id: SchemaId, /) -> Decoder | None:
        """Return the decoder of the content behind an id. Raises NotFetched."""


async def with_schemas(decode: Callable[[], T]) -> T:
    """Call a function that decodes, until it has all its schemas."""
    while True:
        try:
            return decode()
        except NotFetched as missing:
            await missing.fetch()


def split(data: bytes) -> tuple[SchemaId, bytes]:
    """Return the id in a frame, and the content behind it."""
    if len(data) >= FRAME_BYTES and data[0] == 0:
        return int.from_bytes(data[1:FRAME_BYTES]), data[FRAME_BYTES:]
    if len(data) >= GUID_FRAME_BYTES and data[0] == 1:
        return UUID(bytes=data[1:GUID_FRAME_BYTES]), data[GUID_FRAME_BYTES:]
    raise Undecodable("it does not begin with a zero byte and a schema id")


def in_header(record: Record, part: str) -> tuple[SchemaId, bytes] | None:
    """Return the id that a header has for the "key" or "value", and the message indexes behind it."""
    try:
        return split(dict(record.headers).get(HEADERS[part]) or b"")
    except Undecodable:
        return None


def frame_of(id: SchemaId) -> bytes:
    """Return the frame of an id or a GUID."""
    return b"\0" + id.to_bytes(4) if isinstance(id, int) else b"\1" + id.bytes
