"""Writes consumed records to stdout as values, key-value pairs, formatted text or JSON lines.

With `safe`, which is meant for terminals, control characters in the records are escaped.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import BinaryIO, Protocol

import msgspec

from kbroker.cli.records.formats import parse_format
from kbroker.cli.terminal.output import json_text, printable
from kbroker.client.consuming.batches import records_of, values_of
from kbroker.client.consuming.record_json import document
from kbroker.model import PartitionKey
from kbroker.protocol.records import Record, RecordBatch


class Sink(Protocol):
    """Writes consumed records in one output format."""

    def batch(self, tp: PartitionKey, batch: RecordBatch, body: bytes) -> None:
        """Write all records in a batch's decompressed `body`. If one cannot be decoded, raise Damaged and write none."""

    def some(self, tp: PartitionKey, batch: RecordBatch, records: list[Record]) -> None:
        """Write only `records`, which were already decoded from `batch`."""


class Values:
    """Writes each value as a line. Control characters are escaped on a terminal."""

    def __init__(self, out: BinaryIO, *, safe: bool) -> None:
        self._out, self._safe = out, safe

    def batch(self, tp: PartitionKey, batch: RecordBatch, body: bytes) -> None:
        """Write the batch's values. Keys and headers are not decoded, which is faster."""
        self._write(values_of(batch, body))

    def some(self, tp: PartitionKey, batch: RecordBatch, records: list[Record]) -> None:
        self._write([record.value for record in records])

    def _write(self, values: list[bytes | None]) -> None:
        lines = [b"" if value is None else value for value in values]
        if self._safe:
            lines = list(map(shown, lines))
        lines.append(b"")
        self._out.write(b"\n".join(lines))


class Pairs:
    """Writes each record as a line of key, separator and value."""

    def __init__(self, out: BinaryIO, separator: bytes, *, safe: bool) -> None:
        self._out, self._separator, self._safe = out, separator, safe

    def batch(self, tp: PartitionKey, batch: RecordBatch, body: bytes) -> None:
        self.some(tp, batch, records_of(batch, body))

    def some(self, tp: PartitionKey, batch: RecordBatch, records: list[Record]) -> None:
        pieces: list[bytes] = []
        for record in records:
            key, value = record.key or b"", record.value or b""
            pieces.append(shown(key) if self._safe else key)
            pieces.append(self._separator)
            pieces.append(shown(value) if self._safe else value)
            pieces.append(b"\n")
        self._out.write(b"".join(pieces))


class Formatted:
    """Writes each record according to a format string, without adding a separator."""

    def __init__(self, out: BinaryIO, text: str, *, safe: bool) -> None:
        self._out = out
        self._parts = parse_format(text, shown if safe else None)

    def batch(self, tp: PartitionKey, batch: RecordBatch, body: bytes) -> None:
        self.some(tp, batch, records_of(batch, body))

    def some(self, tp: PartitionKey, batch: RecordBatch, records: list[Record]) -> None:
        parts = self._parts
        pieces = [
            part if isinstance(part, bytes) else part(tp, record) for record in records for part in parts
        ]
        self._out.write(b"".join(pieces))


class Json:
    """Writes each record as a JSON line that `produce --input json` can read. Data that is not UTF-8 is base64-encoded."""

    def __init__(self, out: BinaryIO, *, safe: bool) -> None:
        self._out, self._safe = out, safe
        self._encode = msgspec.json.Encoder().encode

    def batch(self, tp: PartitionKey, batch: RecordBatch, body: bytes) -> None:
        self.some(tp, batch, records_of(batch, body))

    def some(self, tp: PartitionKey, batch: RecordBatch, records: list[Record]) -> None:
        encode = self._encode
        self._write([encode(document(tp, record)) for record in records])

    def one(self, tp: PartitionKey, record: Record, fields: Mapping[str, object]) -> None:
        """Write one record, and add `fields` to its JSON object."""
        found = document(tp, record)
        found.update(fields)
        self._write([self._encode(found)])

    def _write(self, lines: list[bytes]) -> None:
        if self._safe:
            lines = [json_text(line.decode()).encode() for line in lines]
        lines.append(b"")
        self._out.write(b"\n".join(lines))


def shown(data: bytes) -> bytes:
    """Escape control characters and invalid UTF-8, so that the bytes are safe to print on a terminal."""
    return printable(data.decode("utf-8", "backslashreplace")).encode()
