"""The lines of `kcat -J`. They are JSON except for bytes that are not UTF-8, which kcat writes into strings as they are."""

from __future__ import annotations

import json
from typing import Annotated

import msgspec

# A record's key, value, headers, timestamp and partition.
Fields = tuple[bytes | None, bytes | None, list[tuple[str, bytes | None]], int | None, int | None]

_NULL = msgspec.Raw(b"null")


class NotStored(ValueError):
    """A line does not tell the record as it was stored."""


class _Names(msgspec.Struct):
    payload: msgspec.Raw
    value: msgspec.Raw = msgspec.Raw()


class _Line(msgspec.Struct, forbid_unknown_fields=True):
    payload: msgspec.Raw
    key: msgspec.Raw = _NULL
    # kcat's help shows an object; version 1.7 writes names and values in turn
    headers: list[msgspec.Raw] | dict[str, msgspec.Raw] = msgspec.field(default_factory=list)
    ts: Annotated[int, msgspec.Meta(ge=-1, le=(1 << 63) - 1)] | None = None
    partition: int | None = None
    topic: msgspec.Raw = _NULL
    offset: msgspec.Raw = _NULL
    tstype: msgspec.Raw = _NULL
    broker: msgspec.Raw = _NULL
    # only with -s
    key_error: str | None = None
    payload_error: str | None = None
    key_schema_id: int | None = None
    value_schema_id: int | None = None


_decode_names, _decode = msgspec.json.Decoder(_Names).decode, msgspec.json.Decoder(_Line).decode


def is_of_kcat(text: bytes) -> bool:
    """Tell whether a line is an object with a payload in place of a value. DecodeError if it is no JSON."""
    try:
        return not _decode_names(text).value
    except msgspec.ValidationError:
        return False


def is_utf8(text: bytes) -> bool:
    """Tell whether bytes are text."""
    try:
        text.decode()
    except UnicodeDecodeError:
        return False
    return True


def read(text: bytes) -> Fields:
    """Return the record of a line."""
    line = _decode(text)
    if {line.key_error, line.payload_error, line.key_schema_id, line.value_schema_id} != {None}:
        raise NotStored(
            "it contains data decoded by kcat's -s option instead of the original bytes. Run kcat without -s"
        )
    return _bytes_of(line.key), _bytes_of(line.payload), _headers_of(line.headers), line.ts, line.partition


def _headers_of(given: list[msgspec.Raw] | dict[str, msgspec.Raw]) -> list[tuple[str, bytes | None]]:
    if isinstance(given, dict):
        return [(name, _bytes_of(value)) for name, value in given.items()]
    if len(given) % 2 or any(bytes(name)[:1] != b'"' for name in given[::2]):
        raise NotStored(
            "in a line with a payload field, headers must be a list of alternating names and values, as in "
            '["name", "1"]'
        )
    names = [msgspec.json.decode(name, type=str) for name in given[::2]]
    return list(zip(names, map(_bytes_of, given[1::2]), strict=True))


def _bytes_of(raw: msgspec.Raw) -> bytes | None:
    """Return the bytes of a string, None for null, and any other JSON as it stands."""
    text = bytes(raw)
    if text[:1] != b'"':
        return None if text == b"null" else text
    string: str = json.loads(text.decode(errors="surrogateescape"))
    return string.encode(errors="surrogateescape")
