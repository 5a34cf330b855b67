"""Detects the format of a key or value from byte patterns (marks) that rarely occur by chance.

Ambiguous bytes are shown as hex. A format that is added here also needs its mark in `client/search/text_matching.py`, which
skips batches without decoding them.
"""

from __future__ import annotations

import re
from contextlib import suppress

from kbroker.client.decoding import formats, frames
from kbroker.client.decoding.decoded import SCHEMA_STEP, Decoded, Form, Undecodable
from kbroker.client.decoding.frames import FRAME_BYTES, Schemas

GZIP_MARK = b"\x1f\x8b\x08"
# Matches a MessagePack map of up to 255 entries whose first key is a string.
MSGPACK_MARK = re.compile(rb"(?:[\x81-\x8f]|\xde\x00[\x10-\xff])[\xa1-\xbf\xd9]")
# Only this many bytes are checked for control characters. Later control characters are escaped for display.
SNIFFED_BYTES = 64 << 10
# The size of a 64-bit integer. A large one cannot be told from a schema id that is followed by three bytes.
LONG_BYTES = 8

_CONTROL = bytes(set(range(0x20)) - set(b"\t\n\r\x1b"))
_BEYOND_A_LIMIT = (formats.TOO_DEEP, formats.TOO_LONG_WITH_NAN)
_OPENS_JSON = re.compile(rb"(?:\xef\xbb\xbf)?\s*[\[{]")
_OPENS_ENVELOPE = re.compile(rb'\s*\{\s*"(?:schema|payload)"')
# Requires at least five characters, because a shorter match could be an integer.
_ASCII_IN_UTF_16 = re.compile(rb"(?:[\t\n\r -~]\x00){5,}+|(?:\x00[\t\n\r -~]){5,}+")


def automatic(data: bytes, schemas: Schemas) -> Decoded:
    """Detect the format of a key or value, and decode it."""
    return as_gzip(data, schemas) if data.startswith(GZIP_MARK) else _unpacked(data, schemas)


def automatic_header(data: bytes) -> Decoded:
    """Decode a header value. Headers have no Confluent schema id prefix, so eight bytes can be read as a timestamp.

    gzip is not decompressed, because a record can have any number of headers and each could expand to the size limit.
    """
    is_long = len(data) == 8 and data.startswith((b"\0\0\0", b"\0\0\1"))
    return formats.as_integer(data) if is_long else _unpacked(data, {})


def as_gzip(data: bytes, schemas: Schemas) -> Decoded:
    """Unpack gzip once, and decode its content."""
    return _unpacked(formats.from_gzip(data), schemas).inside("gzip")


def as_utf_16(data: bytes) -> Decoded:
    """Read text or JSON in UTF-16."""
    text = formats.from_utf_16(data)
    return (_json_in(text) or formats.as_text(text)).inside("utf-16")


def as_framed(data: bytes, schemas: Schemas) -> Decoded:
    """Decode data that begins with a Confluent schema id. Content other than JSON needs the decoder of its schema."""
    return by_schema(*frames.split(data), data, schemas)


def by_schema(id: frames.SchemaId, content: bytes, stored: bytes, schemas: Schemas) -> Decoded:
    """Decode `content` with the schema `id`. If that fails, return the `stored` bytes as hex, with the reason."""
    step, reason = f"{SCHEMA_STEP}{id}", ""
    if decoder := schemas.get(id):
        try:
            return decoder(content).inside(step)
        except Undecodable as error:
            reason = str(error)
    if content[:1] in (b"{", b"[", b'"'):
        with suppress(Undecodable):
            return formats.as_json(content).inside(step)
    return Decoded(Form.HEX, stored, (step,), reason)


def begins_with_schema_id(data: bytes) -> bool:
    """Tell whether bytes begin with a zero byte and a schema id that is small enough to be detected."""
    return len(data) >= FRAME_BYTES and data[:2] == b"\0\0" and any(data[2:FRAME_BYTES])


def is_text(data: bytes) -> bool:
    """Tell whether bytes are UTF-8 without control characters."""
    first = data[:SNIFFED_BYTES]
    if len(first.translate(None, _CONTROL)) < len(first):
        return False
    try:
        return data.isascii() or bool(data.decode())
    except UnicodeDecodeError:
        return False


def _unpacked(data: bytes, schemas: Schemas) -> Decoded:
    if found := _json_in(data):
        return found
    if is_text(data):
        return formats.as_text(data)
    if _is_integer(data):
        return formats.as_integer(data)
    if MSGPACK_MARK.match(data):
        return formats.as_msgpack(data)
    if data.startswith(formats.UTF_16_MARKS) or _ASCII_IN_UTF_16.fullmatch(data):
        return as_utf_16(data)
    if begins_with_schema_id(data):
        framed = as_framed(data, schemas)
        if len(data) not in (FRAME_BYTES, LONG_BYTES) or (framed.form is Form.JSON and schemas):
            return framed
        if len(data) == FRAME_BYTES:
            return Decoded(Form.HEX, data, reason=framed.reason)
        reason = (
            f"it could be either the integer {int.from_bytes(data)} "
            f"or data with schema id {int.from_bytes(data[:FRAME_BYTES])}"
        )
        return Decoded(Form.HEX, data, reason=f"{reason}; {framed.reason}" if framed.reason else reason)
    return formats.as_hex(data)


def _is_integer(data: bytes) -> bool:
    """Return whether the bytes are a small 4- or 8-byte integer. Typical floats and Confluent frames begin differently."""
    if len(data) == 4:
        return data.startswith((b"\0", b"\xff\xff"))
    return len(data) == 8 and data.startswith((bytes(FRAME_BYTES), b"\xff\xff"))


def _json_in(data: bytes) -> Decoded | None:
    if not _OPENS_JSON.match(data):
        return None
    if _OPENS_ENVELOPE.match(data):
        with suppress(Undecodable):
            return formats.as_connect(data)
    try:
        return formats.as_json(data)
    except Undecodable as error:
        return Decoded(Form.TEXT, data, reason=str(error)) if str(error) in _BEYOND_A_LIMIT else None
