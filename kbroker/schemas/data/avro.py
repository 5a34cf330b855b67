"""Avro data as Confluent's serializers write it: Avro's binary encoding, except that a top-level "bytes" is raw."""

from __future__ import annotations

from contextlib import suppress
from decimal import Decimal
from typing import Any

from kbroker.protocol.records import varint
from kbroker.schemas.avro.types import Type
from kbroker.schemas.data import avro_evolution, avro_reading, avro_writing
from kbroker.schemas.data.avro_nodes import Node, graph_of
from kbroker.schemas.data.codec import BadData, Encoded, Readable, parsed
from kbroker.schemas.data.conversion import fingerprint_of


class AvroCodec:
    """Converts the keys or values of one Avro schema to and from JSON."""

    def __init__(self, schema: Type) -> None:
        self._schema = graph_of(schema)
        # If the whole schema is "bytes", Confluent's serializers omit Avro's length prefix.
        self._is_raw = schema.kind == "bytes" and self._schema.logical is None

    def decode(self, data: bytes) -> Readable:
        """Return the JSON of a key or value."""
        text, type_name = avro_reading.json_of(
            self._schema, varint(len(data)) + data if self._is_raw else data
        )
        return Readable(text, type_name)

    def fingerprint(self, type_name: str) -> str:
        """Return the hash of a type, which is the same whether the type is the whole schema or a branch of it."""
        found = self._type(type_name)
        return fingerprint_of(found and avro_evolution.outline_of(found.type))

    def conversion_from(self, original: AvroCodec, type_name: str) -> Node | None:
        """Return the original type if its JSON must be converted."""
        old, new = original._type(type_name), self._type(type_name)
        return old if old and (new is None or avro_evolution.needs_conversion(old.type, new.type)) else None

    def encode(self, text: str, message: str = "", *, decoded_as: str = "", original: Any = None) -> Encoded:
        """Encode JSON text as Avro. If the whole schema is "string", unquoted text is accepted as the string itself."""
        is_text = self._schema.kind == "string" and original is None
        value = _string_in(text) if is_text else parsed(text, Decimal)
        data = avro_writing.bytes_of(self._schema, value, len(text), decoded_as, original)
        if self._is_raw:  # the length prefix ends with the first byte below 0x80
            data = data[next(at for at, byte in enumerate(data, 1) if byte < 0x80) :]
        return Encoded(data)

    def _type(self, name: str) -> Node | None:
        types = self._schema.inner if self._schema.kind == "union" else [self._schema]
        return next((each for each in types if each.label == name), None)


def _string_in(text: str) -> Any:
    if text.lstrip().startswith('"'):
        with suppress(BadData):
            return parsed(text)
    return text
