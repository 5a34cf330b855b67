"""`Decoding`: the sink of `--key-as` and `--value-as`, which hands records to another sink as readable text."""

from __future__ import annotations

import re

import click

from kbroker.cli.records.sinks import Json, Sink
from kbroker.client.admin import Place
from kbroker.client.batches import ConsumedRecord, body_of, records_of
from kbroker.client.consumer import name_of
from kbroker.client.decoding.decoded import Decoded, Form
from kbroker.client.decoding.names import AUTO
from kbroker.client.decoding.records import RecordDecoder
from kbroker.protocol.records import RecordBatch

# Records that are not decoded get so many lines on stderr. Later ones are hex without a word.
NOTICES_MAX = 5
_LINE_END = re.compile(r"[\r\n]\s*")  # in JSON, only between its tokens


class Decoding:
    """Decodes keys and values; None leaves them as they are. JSON lines also say which format each had."""

    def __init__(self, sink: Sink, topic: str, *, key_as: str | None, value_as: str | None) -> None:
        self._sink = sink
        decoder = RecordDecoder(topic, key_as=key_as or AUTO, value_as=value_as or AUTO)
        chosen = (("key", key_as, decoder.key), ("value", value_as, decoder.value))
        self._parts = [(name, decode) for name, form, decode in chosen if form is not None]
        self._notices = 0

    def batch(self, place: Place, batch: RecordBatch) -> None:
        """Write all records of a batch."""
        self.some(place, batch, records_of(batch, body_of(batch)))

    def some(self, place: Place, batch: RecordBatch, records: list[ConsumedRecord]) -> None:
        """Write these records, one at a time: each may unpack to megabytes."""
        for record in records:
            parts = {name: each for name, decode in self._parts if (each := decode(record)) is not None}
            for name, decoded in parts.items():
                self._report(place, record, name, decoded)
            readable = record._replace(
                key=_line(parts["key"]) if "key" in parts else record.key,
                value=_line(parts["value"]) if "value" in parts else record.value,
            )
            if isinstance(self._sink, Json):
                formats = {f"{name}_format": [*each.steps, each.form.value] for name, each in parts.items()}
                self._sink.one(place, readable, formats)
            else:
                self._sink.some(place, batch, [readable])

    def _report(self, place: Place, record: ConsumedRecord, name: str, decoded: Decoded) -> None:
        if not decoded.reason or self._notices == NOTICES_MAX:
            return
        self._notices += 1
        last = "; further ones are not named" * (self._notices == NOTICES_MAX)
        click.echo(
            f"{name_of(place)}: the {name} at offset {record.offset} is printed as {decoded.form}: {decoded.reason}{last}",
            err=True,
        )


def _line(decoded: Decoded) -> bytes:
    text = decoded.text
    return (_LINE_END.sub(" ", text.strip()) if decoded.form is Form.JSON else text).encode()
