"""Prints records in the format of DefaultMessageFormatter, which Kafka's console consumer uses."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import BinaryIO

from kbroker.cli.common import Failure
from kbroker.cli.kafka_tools.flags import choose, is_true, with_defaults
from kbroker.cli.records.sinks import shown
from kbroker.client.consuming.batches import records_of
from kbroker.model import PartitionKey
from kbroker.protocol.records import Record, RecordBatch

_PACKAGE = "org.apache.kafka.common.serialization."
# Maps each supported deserializer class to the size of its integer in bytes, or to None for strings.
DESERIALIZERS = {
    f"{_PACKAGE}{name}Deserializer": size
    for name, size in (("String", None), ("Short", 2), ("Integer", 4), ("Long", 8))
}
_PARTS = ("headers", "key", "value")
DEFAULTS = {
    **{f"print.{name}": "false" for name in ("timestamp", "partition", "offset", "headers", "key")},
    "print.value": "true",
    "key.separator": "\t",
    "line.separator": "\n",
    "headers.separator": ",",
    "null.literal": "null",
    **{f"{part}.deserializer": f"{_PACKAGE}StringDeserializer" for part in _PARTS},
}


class Formatter:
    """Writes the records that a `Reader` fetches to `out`. With `safe`, control characters are escaped for a terminal."""

    def __init__(self, out: BinaryIO, properties: Mapping[str, str], *, safe: bool) -> None:
        options = with_defaults(properties, DEFAULTS)
        self._out, self._safe = out, safe
        self._enabled = {name for name, value in options.items() if is_true(value)}
        self._marks = {name: value.encode() for name, value in options.items()}
        self._integer_bytes = {
            part: choose(f"{part}.deserializer", options[f"{part}.deserializer"], DESERIALIZERS)
            for part in _PARTS
        }

    def batch(self, tp: PartitionKey, batch: RecordBatch, body: bytes) -> None:
        """Print all records of a batch."""
        self.some(tp, batch, records_of(batch, body))

    def some(self, tp: PartitionKey, batch: RecordBatch, records: list[Record]) -> None:
        """Print only `records`, which must belong to `batch`."""
        between, end = self._marks["key.separator"], self._marks["line.separator"]
        for record in records:
            if fields := list(self._fields(tp, batch, record)):
                self._out.write(between.join(fields) + end)

    def _fields(self, tp: PartitionKey, batch: RecordBatch, record: Record) -> Iterator[bytes]:
        if "print.timestamp" in self._enabled:
            yield (b"LogAppendTime:%d" if batch.is_log_append_time else b"CreateTime:%d") % record.timestamp
        if "print.partition" in self._enabled:
            yield b"Partition:%d" % tp[1]
        if "print.offset" in self._enabled:
            yield b"Offset:%d" % record.offset
        if "print.headers" in self._enabled:
            headers = [
                self._text(name.encode()) + b":" + self._part("headers", value)
                for name, value in record.headers
            ]
            yield self._marks["headers.separator"].join(headers) or b"NO_HEADERS"
        if "print.key" in self._enabled:
            yield self._part("key", record.key)
        if "print.value" in self._enabled:
            yield self._part("value", record.value)

    def _part(self, part: str, data: bytes | None) -> bytes:
        if data is None:
            return self._marks["null.literal"]
        size = self._integer_bytes[part]
        if size is None:
            return self._text(data)
        if len(data) != size:
            raise Failure(
                f"{part}.deserializer expects {size} bytes, but a record has {len(data)}. Choose another "
                "deserializer"
            )
        return b"%d" % int.from_bytes(data, signed=True)

    def _text(self, data: bytes) -> bytes:
        return shown(data) if self._safe else data
