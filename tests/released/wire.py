"""Requests and responses by kio, record batches by kafka-python: implementations of the protocol that are not kbroker's.

Fields that a request leaves out are empty: `Wire(address).ask(3, 12, topics=[{"name": "orders"}])`.
"""

from __future__ import annotations

import dataclasses
import io
import socket
import warnings
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from typing import Any

from kio.index import load_request_schema, load_response_schema
from kio.serial import entity_reader, entity_writer
from kio.serial._implicit_defaults import primitive_implicit_defaults
from kio.serial._introspect import EntityField, EntityTupleField, classify_field, is_optional

with warnings.catch_warnings():
    # kafka-python loads its schemas by a call that Python has deprecated
    warnings.simplefilter("ignore", DeprecationWarning)
    from aiokafka.record.default_records import DefaultRecordBatch as AiokafkaBatch
    from kafka.codec import has_lz4
    from kafka.net.sasl.scram import ScramClient
    from kafka.record.default_records import DefaultRecordBatch, DefaultRecordBatchBuilder
    from kafka.record.memory_records import MemoryRecords

__all__ = ["DefaultRecordBatch", "MemoryRecords", "ScramClient", "Wire", "batch_of", "records_in"]

LIMIT_S = 60
EPOCH = datetime.fromtimestamp(0, UTC)


class Wire:
    """One connection to a broker at "host:port"."""

    def __init__(self, address: str) -> None:
        host, _, port = address.rpartition(":")
        self._socket = socket.create_connection((host.strip("[]"), int(port)), timeout=LIMIT_S)
        self._responses = self._socket.makefile("rb")

    def __enter__(self) -> Wire:
        return self

    def __exit__(self, *_: object) -> None:
        self._responses.close()
        self._socket.close()

    def ask(self, key: int, version: int, /, **fields: Any) -> Any:
        """Send a request, return its response."""
        request = build(load_request_schema(key, version), fields)
        header = build(type(request).__header_schema__, {"client_id": "released"})
        header = dataclasses.replace(header, request_api_key=key, request_api_version=version)
        out = io.BytesIO()
        entity_writer(type(header))(out, header)
        entity_writer(type(request))(out, request)
        received = self.exchange(out.getvalue())
        size = len(received)
        response = load_response_schema(key, version)
        _, used = entity_reader(response.__header_schema__)(received, 0)
        found, rest = entity_reader(response)(received, used)
        assert size == used + rest, f"{size - used - rest} bytes too many"
        return found

    def exchange(self, request: bytes) -> bytes:
        """Send an encoded request with its header, and return the encoded response."""
        self._socket.sendall(len(request).to_bytes(4, "big") + request)
        return self._take(int.from_bytes(self._take(4), "big"))

    def _take(self, size: int) -> bytes:
        taken = self._responses.read(size)
        if len(taken) < size:
            raise ConnectionError("the broker closed the connection")
        return taken


def build(cls: Any, given: dict[str, Any]) -> Any:
    """An entity of kio's with these values, and empty ones for the others."""
    names = {field.name for field in dataclasses.fields(cls)}
    made = {name: value for name, value in given.items() if name in names}
    return cls(**{field.name: _value(field, made) for field in dataclasses.fields(cls)})


def _value(field: Any, given: dict[str, Any]) -> Any:
    kind = classify_field(field)
    if field.name not in given:
        if field.default is not dataclasses.MISSING:
            return field.default
        if is_optional(field):
            return None
        if kind.is_array:
            return ()
        return build(kind.type_, {}) if isinstance(kind, EntityField) else _nothing(kind.type_)
    value = given[field.name]
    if value is None:
        return None
    if isinstance(kind, EntityTupleField):
        return tuple(build(kind.type_, each) for each in value)
    if isinstance(kind, EntityField):
        return build(kind.type_, value)
    if kind.is_array:
        return tuple(value)
    wanted = field.metadata["kafka_type"]
    if wanted.startswith("timedelta"):
        return timedelta(milliseconds=value)
    if wanted.startswith("datetime"):
        return EPOCH + timedelta(milliseconds=value)
    return value


def _nothing(cls: type) -> Any:
    return primitive_implicit_defaults.get(cls, primitive_implicit_defaults.get(cls.__bases__[0]))


Record = tuple[bytes | None, bytes | None, list[tuple[str, bytes | None]]]  # key, value, headers


def records_in(batch: DefaultRecordBatch) -> Iterable[Any]:
    """Return the records of a batch. aiokafka reads lz4 where kafka-python's codec has no wheel, as on Python 3.15."""
    if batch.compression_type == batch.CODEC_LZ4 and not has_lz4():
        return AiokafkaBatch(bytes(batch._buffer))
    return batch


def batch_of(*records: Record, timestamp: int, producer: tuple[int, int, int] = (-1, -1, -1)) -> bytes:
    """A record batch; `producer` is an idempotent one's id, epoch and first sequence number."""
    made = DefaultRecordBatchBuilder(2, 0, False, *producer, 1 << 20)
    for index, (key, value, headers) in enumerate(records):
        made.append(index, timestamp, key, value, headers)
    return bytes(made.build())
