"""One decoder for each format that needs no schema. None of them guesses: `automatic` chooses among them."""

from __future__ import annotations

import codecs
import json
import struct
import zlib
from datetime import datetime
from uuid import UUID

import msgspec

from kbroker import nesting
from kbroker.client.decoding import json_text
from kbroker.client.decoding.decoded import Decoded, Form, Undecodable
from kbroker.client.decoding.json_text import PARSED_BYTES_MAX

# The largest decompressed size of gzip data. Decompression stops there, so a gzip bomb costs only milliseconds.
UNPACKED_BYTES_MAX = 4 << 20
TOO_DEEP = "it is nested too deeply"
NOT_MSGPACK, NOT_UTF_16 = "it is not MessagePack, or cannot be converted to JSON", "it is not UTF-16"
TOO_LONG_WITH_NAN = (
    "JSON with NaN, Infinity or an unpaired surrogate cannot be decoded "
    f"if it exceeds {PARSED_BYTES_MAX >> 20} MiB"
)

UTF_16_MARKS = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
_FLOATS = {4: struct.Struct(">f"), 8: struct.Struct(">d")}


class _Envelope(msgspec.Struct, forbid_unknown_fields=True):
    schema: msgspec.Raw
    payload: msgspec.Raw


_envelope_in = msgspec.json.Decoder(_Envelope).decode
_skip_msgpack = msgspec.msgpack.Decoder(msgspec.Raw).decode


def as_hex(data: bytes) -> Decoded:
    """Leave the bytes as they are."""
    return Decoded(Form.HEX, data)


def as_text(data: bytes) -> Decoded:
    """Treat the bytes as UTF-8. Invalid bytes are escaped for display."""
    return Decoded(Form.TEXT, data)


def as_json(data: bytes) -> Decoded:
    """Take the bytes as JSON, with or without a byte-order mark."""
    data = data.removeprefix(codecs.BOM_UTF8)
    try:
        if not data.isascii():
            data.decode()
        json_text.check(data)
    except json_text.TooLong:
        raise Undecodable(TOO_LONG_WITH_NAN) from None
    except ValueError:
        raise Undecodable("it is not JSON") from None
    except RecursionError:
        raise Undecodable(TOO_DEEP) from None
    return Decoded(Form.JSON, data)


def as_connect(data: bytes) -> Decoded:
    """Return the `payload` field of the schema-and-payload envelope that Kafka Connect's JsonConverter writes."""
    try:
        envelope = _envelope_in(as_json(data).data)
    except (msgspec.DecodeError, RecursionError):
        raise Undecodable("expected a JSON object with exactly two fields, schema and payload") from None
    schema = bytes(envelope.schema)
    if schema != b"null" and not (schema.startswith(b"{") and b'"type"' in schema):
        raise Undecodable("its schema is not a Kafka Connect schema")
    return Decoded(Form.JSON, bytes(envelope.payload), ("connect",))


def as_integer(data: bytes) -> Decoded:
    """Read a signed big-endian integer, as Kafka's Short-, Integer- and LongSerializer write it."""
    if len(data) not in (1, 2, 4, 8):
        raise Undecodable(f"an integer must have 1, 2, 4 or 8 bytes, not {len(data):,}")
    return Decoded(Form.JSON, b"%d" % int.from_bytes(data, signed=True), (f"int{8 * len(data)}",))


def as_float(data: bytes) -> Decoded:
    """Read a big-endian IEEE 754 number, as Kafka's Float- and DoubleSerializer write it."""
    if len(data) not in _FLOATS:
        raise Undecodable(f"a floating-point number must have 4 or 8 bytes, not {len(data):,}")
    (number,) = _FLOATS[len(data)].unpack(data)
    if len(data) == 4:  # use the fewest digits that round-trip: 0.1, not 0.10000000149011612
        rounded = (float(f"{number:.{digits}g}") for digits in range(1, 10))
        number = next(
            (each for each in rounded if abs(each) < 3.4e38 and _FLOATS[4].pack(each) == data), number
        )
    return Decoded(Form.JSON, json.dumps(number).encode(), (f"float{8 * len(data)}",))


def as_uuid(data: bytes) -> Decoded:
    """Read the 16 bytes of a UUID."""
    if len(data) != 16:
        raise Undecodable(f"a UUID has 16 bytes, not {len(data):,}")
    return Decoded(Form.TEXT, str(UUID(bytes=data)).encode(), ("uuid",))


def as_msgpack(data: bytes) -> Decoded:
    """Convert MessagePack to JSON. Binary data becomes hex, and timestamps become ISO 8601."""
    check_parsed_size(data)
    try:
        _skip_msgpack(data)  # validate without allocating, so that a bogus length cannot use up memory
        nesting.check_value(value := msgspec.msgpack.decode(data))
        return json_of(value).inside("msgpack")
    except RecursionError:
        raise Undecodable(TOO_DEEP) from None
    except (msgspec.DecodeError, ValueError, TypeError, OverflowError):
        raise Undecodable(NOT_MSGPACK) from None


def from_utf_16(data: bytes) -> bytes:
    """Convert UTF-16 to UTF-8. Without a byte-order mark, the positions of the zero bytes determine the byte order."""
    is_big_endian = data[:256:2].count(0) > data[1:256:2].count(0)
    codec = "utf-16" if data.startswith(UTF_16_MARKS) else "utf-16-be" if is_big_endian else "utf-16-le"
    try:
        return data.decode(codec).encode()
    except UnicodeError:
        raise Undecodable(NOT_UTF_16) from None


def from_gzip(data: bytes) -> bytes:
    """Return the content of one gzip member."""
    unpacker = zlib.decompressobj(wbits=31)
    try:
        content = unpacker.decompress(data, UNPACKED_BYTES_MAX + 1)
    except zlib.error:
        raise Undecodable("it is not gzip, or is damaged") from None
    if len(content) > UNPACKED_BYTES_MAX:
        raise Undecodable(f"the gzip data decompresses to more than {UNPACKED_BYTES_MAX >> 20} MiB")
    if not unpacker.eof or unpacker.unused_data:
        raise Undecodable("the gzip data is truncated or has trailing bytes")
    return content


def check_parsed_size(data: bytes) -> None:
    """Raise Undecodable if the data is too large to parse into Python objects."""
    if len(data) > PARSED_BYTES_MAX:
        raise Undecodable(f"data in this format cannot be decoded if it exceeds {PARSED_BYTES_MAX >> 20} MiB")


def json_of(value: object) -> Decoded:
    """Write a value as JSON. Unlike msgspec, Python's json keeps NaN apart from null."""
    return Decoded(Form.JSON, json.dumps(value, ensure_ascii=False, default=_plain).encode())


def _plain(value: object) -> object:
    if isinstance(value, bytes | memoryview):
        return value.hex(" ")
    if isinstance(value, datetime):
        return value.isoformat()
    if isinstance(value, msgspec.msgpack.Ext):
        return {"ext": value.code, "data": bytes(value.data)}
    raise TypeError(type(value).__name__)
