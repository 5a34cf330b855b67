"""`RecordDecoder` decodes a topic's keys and values in the chosen formats. Bytes that do not match are shown as hex."""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

from kbroker.client.decoding import automatic, formats, frames, internal_topics
from kbroker.client.decoding.decoded import Decoded, Decoder, Form, Undecodable
from kbroker.client.decoding.names import AUTO
from kbroker.protocol.record import Record


class DecodedRecord(NamedTuple):
    """The parts of a record after decoding; None stands for null."""

    key: Decoded | None
    value: Decoded | None
    headers: list[tuple[str, Decoded | None]]


class RecordDecoder:
    """Decodes the parts of records. `key_as` and `value_as` are names in `FORMATS`.

    With `schemas`, each method that decodes a key or value may raise `frames.NotFetched`.
    """

    def __init__(
        self,
        topic: str = "",
        *,
        key_as: str = AUTO,
        value_as: str = AUTO,
        schemas: frames.SchemasBySubject | None = None,
    ) -> None:
        self.key_as, self.value_as = key_as, value_as
        self.topic, self._is_internal = topic, topic in internal_topics.TOPICS
        # True if the decoded text can differ from the stored bytes only for data with a Confluent schema id, or with a
        # byte pattern that `automatic` detects. A search can then skip decoding the batches that have neither.
        self.goes_by_marks = {key_as, value_as} <= {AUTO, "text", "json", "connect"} and not self._is_internal
        self.schemas = schemas
        self._schemas_by_part: dict[str, frames.Schemas] = {
            part: {} if schemas is None else schemas.of(frames.subject_of(topic, part))
            for part in ("key", "value")
        }
        self._key = _decoders(self._schemas_by_part["key"])[key_as]
        self._value = _decoders(self._schemas_by_part["value"])[value_as]
        self._header = self._value if value_as in ("text", "hex") else automatic.automatic_header
        if self._is_internal and key_as == AUTO:
            self._key = partial(internal_topics.key_of, topic)

    def key(self, record: Record) -> Decoded | None:
        """Decode the key."""
        if self.schemas and record.headers and (found := self._by_header(record, "key", self.key_as)):
            return found
        return _attempt(self._key, record.key)

    def value(self, record: Record) -> Decoded | None:
        """Decode the value."""
        if self._is_internal and self.value_as == AUTO:
            return _attempt(partial(internal_topics.value_of, self.topic, record.key), record.value)
        if self.schemas and record.headers and (found := self._by_header(record, "value", self.value_as)):
            return found
        return _attempt(self._value, record.value)

    def header(self, data: bytes | None) -> Decoded | None:
        """Decode a header value as text or hex if `value_as` is one of those formats, and otherwise detect its format."""
        return _attempt(self._header, data)

    def format_of(self, part: str) -> str:
        """Return the format that was chosen for the "key" or the "value"."""
        return self.key_as if part == "key" else self.value_as

    def beginnings(self, record: Record, size_bytes: int, headers: int, header_bytes: int) -> DecodedRecord:
        """Decode a record, and truncate its key and value to `size_bytes`.

        Only the first `headers` headers are kept, each truncated to `header_bytes`.
        """
        return DecodedRecord(
            _cut(self.key(record), size_bytes),
            _cut(self.value(record), size_bytes),
            [
                (name[:header_bytes], _cut(self.header(data), header_bytes))
                for name, data in record.headers[:headers]
            ],
        )

    def _by_header(self, record: Record, part: str, format: str) -> Decoded | None:
        """Decode a key or value whose schema id is in a header. Return None if there is no such header."""
        data = getattr(record, part)
        if self.schemas is None or data is None or format not in (AUTO, "confluent"):
            return None
        found = frames.in_header(record, part)
        return found and automatic.by_schema(found[0], found[1] + data, data, self._schemas_by_part[part])


def _decoders(schemas: frames.Schemas) -> dict[str, Decoder]:
    return {
        AUTO: partial(automatic.automatic, schemas=schemas),
        "json": formats.as_json,
        "text": formats.as_text,
        "hex": formats.as_hex,
        "int": formats.as_integer,
        "float": formats.as_float,
        "uuid": formats.as_uuid,
        "utf-16": automatic.as_utf_16,
        "msgpack": formats.as_msgpack,
        "gzip": partial(automatic.as_gzip, schemas=schemas),
        "confluent": partial(automatic.as_framed, schemas=schemas),
        "connect": formats.as_connect,
    }


def _attempt(decoder: Decoder, data: bytes | None) -> Decoded | None:
    if not data:
        return None if data is None else formats.as_text(data)
    try:
        return decoder(data)
    except Undecodable as error:
        return Decoded(Form.HEX, data, reason=str(error))


def _cut(decoded: Decoded | None, size_bytes: int) -> Decoded | None:
    return decoded and decoded.cut(size_bytes)
