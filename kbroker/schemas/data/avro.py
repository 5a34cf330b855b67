"""Avro data as Confluent's serializers write it: Avro's binary encoding, except that a top-level "bytes" is raw."""

from __future__ import annotations

from contextlib import suppress
from decimal import Decimal
from typing import Any

from kbroker.schemas.avro.types import Type
from kbroker.schemas.data import avro_writing
from kbroker.schemas.data.avro_reading import AvroReader
from kbroker.schemas.data.avro_types import logical_of
from kbroker.schemas.data.codec import BadData, Encoded, Readable, parsed, zigzag
from kbroker.schemas.errors import SchemaTooLarge


class AvroCodec:
    """Converts the keys or values of one Avro schema to and from JSON."""

    def __init__(self, schema: Type) -> None:
        self._schema = schema
        # If the whole schema is "bytes", Confluent's serializers omit Avro's length prefix.
        self._is_raw = schema.kind == "bytes" and logical_of(schema) is None
        try:
            self._reader = AvroReader(schema)
        except RecursionError:
            raise SchemaTooLarge("the schema's types are nested too deeply") from None

    def decode(self, data: bytes) -> Readable:
        """Return the JSON of a key or value."""
        return Readable(
            self._reader.json_of(zigzag(len(data)) + data if self._is_raw else data),
            self._reader.type_of(data),
        )

    def encode(self, text: str, message: str = "", *, decoded_as: str = "") -> Encoded:
        """Encode JSON text as Avro. If the whole schema is "string", unquoted text is accepted as the string itself."""
        value = _string_in(text) if self._schema.kind == "string" else parsed(text, Decimal)
        data = avro_writing.bytes_of(self._schema, value, len(text), decoded_as)
        return Encoded(value.encode("latin-1") if self._is_raw else data)


def _string_in(text: str) -> Any:
    if text.lstrip().startswith('"'):
        with suppress(BadData):
            return parsed(text)
    return text
