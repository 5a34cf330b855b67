"""Implements `--key-as` and `--value-as`, which decode keys and values to readable text before they are printed.

A JSON line is also the input of `produce`, so it has more than the text for display. `json_lines` reads these fields
to reproduce each key or value, or to refuse the line.
"""

from __future__ import annotations

import re
from functools import partial
from typing import TYPE_CHECKING, Final

import click

from kbroker.cli.advice.fixes import say
from kbroker.cli.records.sinks import Json, Sink
from kbroker.cli.terminal.output import printable
from kbroker.client.consuming.consumer import name_of
from kbroker.client.decoding import plain
from kbroker.client.decoding.decoded import Decoded, Form
from kbroker.client.decoding.frames import Blocked, NotFetched, with_schemas
from kbroker.client.decoding.names import AUTO
from kbroker.client.decoding.records import RecordDecoder
from kbroker.client.errors import RegistryDown
from kbroker.model import PartitionKey
from kbroker.protocol.records import Record, RecordBatch

if TYPE_CHECKING:
    from kbroker.client.schemas.catalog import Catalog

# The maximum number of decoding failures reported on stderr. Later failures are printed as hex without a notice.
NOTICES_MAX = 5
# Decoded records are written once they exceed this size, because a compressed value may expand to megabytes.
HELD_BYTES_MAX: Final = 64 << 10
_LINE_END = re.compile(r"[\r\n]\s*")  # valid JSON has line breaks only between tokens, so they can be removed


class Decoding:
    """Decodes keys and values and passes the records to a sink. JSON output also names the detected formats.

    If `key_as` or `value_as` is None, that part of the record is left unchanged.
    """

    def __init__(
        self, sink: Sink, *, key_as: str | None, value_as: str | None, catalog: Catalog | None
    ) -> None:
        self._sink, self._key_as, self._value_as = sink, key_as, value_as
        self._catalog = catalog
        self._notices, self._has_hinted = 0, False

    async def write(self, tp: PartitionKey, batch: RecordBatch, records: list[Record]) -> Blocked | None:
        """Decode records, and pass them to the sink before returning. Stop at a record for which the registry fails."""
        # Each batch gets a new lookup, so that a schema that could not be fetched can be requested again.
        schemas = self._catalog.lookup(say, is_strict=True) if self._catalog else None
        decoder = RecordDecoder(
            tp[0], key_as=self._key_as or AUTO, value_as=self._value_as or AUTO, schemas=schemas
        )
        held: list[Record] = []
        held_bytes = 0
        for record in records:
            try:
                key, value = self._parts(decoder, record)
            except (NotFetched, RegistryDown):
                self._sink.some(tp, batch, held)  # the registry may be slow, or fail
                held, held_bytes = [], 0
                try:
                    key, value = await with_schemas(partial(self._parts, decoder, record))
                except RegistryDown as error:
                    return Blocked(record.offset, error)
            if key is not None:
                self._report(tp, record, "key", key)
            if value is not None:
                self._report(tp, record, "value", value)
            if isinstance(self._sink, Json):
                self._write_json(self._sink, tp, record, key, value)
                continue
            key_text = record.key if key is None else _line(key)
            value_text = record.value if value is None else _line(value)
            held.append(Record(record.offset, record.timestamp, key_text, value_text, record.headers))
            held_bytes += len(key_text or b"") + len(value_text or b"")
            if held_bytes > HELD_BYTES_MAX:
                self._sink.some(tp, batch, held)
                held, held_bytes = [], 0
        self._sink.some(tp, batch, held)
        return None

    def _parts(self, decoder: RecordDecoder, record: Record) -> tuple[Decoded | None, Decoded | None]:
        key = None if self._key_as is None else decoder.key(record)
        return key, None if self._value_as is None else decoder.value(record)

    def _write_json(
        self, sink: Json, tp: PartitionKey, record: Record, key: Decoded | None, value: Decoded | None
    ) -> None:
        key_text, value_text, has_registry = record.key, record.value, self._catalog is not None
        fields: dict[str, object] = {}
        if key is not None:
            key_text, fields = _for_json("key", key, key_text, has_registry=has_registry)
        if value is not None:
            value_text, described = _for_json("value", value, value_text, has_registry=has_registry)
            fields.update(described)
        sink.one(tp, Record(record.offset, record.timestamp, key_text, value_text, record.headers), fields)

    def _report(self, tp: PartitionKey, record: Record, name: str, decoded: Decoded) -> None:
        reason = decoded.reason
        if self._catalog is None and decoded.form is Form.HEX and not self._has_hinted and decoded.is_framed:
            self._has_hinted = True
            reason = f"it has schema id {decoded.schema_id}. Pass --schema-registry URL to decode it"
        if not reason or self._notices == NOTICES_MAX:
            return
        self._notices += 1
        last = "; further cases are not reported" * (self._notices == NOTICES_MAX)
        words = f"the {name} at offset {record.offset} is printed as {decoded.form}: {reason}"
        click.echo(printable(f"{name_of(tp)}: {words}{last}"), err=True)


def _for_json(
    part: str, decoded: Decoded, stored: bytes | None, *, has_registry: bool
) -> tuple[bytes | None, dict[str, object]]:
    """Return the text of the "key" or "value" (`part`) in a JSON line, and the fields that describe it."""
    fields: dict[str, object] = {f"{part}_format": [*decoded.steps, decoded.form.value]}
    if not decoded.steps and decoded.form is not Form.HEX:
        return stored, fields
    if decoded.type_name:
        fields[f"{part}_type"] = decoded.type_name
        fields[f"{part}_fingerprint"] = decoded.fingerprint
    if decoded.schema_name and decoded.reason:
        fields[f"{part}_incomplete"] = decoded.reason
    elif has_registry and decoded.is_framed and decoded.form is Form.JSON and not decoded.schema_name:
        fields[f"{part}_incomplete"] = "its schema could not be used, so its type is unknown"
    format = plain.format_among(decoded.steps)
    if format is not None and plain.bytes_of(decoded.text, format, part) != stored:
        fields[f"{part}_incomplete"] = "its NaN has a sign or a payload"
    # Escapes and line breaks are kept inside a schema id's frame, because `produce` sends JSON Schema data as it is.
    return decoded.data if decoded.is_framed and decoded.form is Form.JSON else _line(decoded), fields


def _line(decoded: Decoded) -> bytes:
    text = decoded.text
    if decoded.form is Form.JSON:
        text = text.strip()
        if "\n" in text or "\r" in text:
            text = _LINE_END.sub(" ", text)
    return text.encode()
