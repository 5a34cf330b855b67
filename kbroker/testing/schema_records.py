"""Converts between a test's Python values and records with schemas, for `produce` and `records`.

This module runs in the test process, and only converts values to and from JSON. The registry's `RegistryCodecs`
convert between JSON and Avro, Protobuf or JSON Schema data in the broker process.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from decimal import Decimal
from json import JSONDecoder, JSONEncoder
from typing import Any
from uuid import UUID

from kbroker.client.decoding import frames
from kbroker.testing.record import Headers, Record
from kbroker.testing.registry import SchemaRegistry, registry_for

# Makes pytest report an invalid value at the test's own line.
__tracebackhide__ = True

# The limits of one request to the codecs. They keep it far below the size and time limits of a call, and let the
# registry serve the application between two requests.
REQUEST_ITEMS, REQUEST_BYTES = 2000, 1 << 20
FLOAT_DIGITS = 15  # a float represents every number with this many digits


def encoded(
    servers: Sequence[str], topic: str, part: str, schema: str | int, values: Sequence[Any], headers: Headers
) -> list[tuple[bytes | None, Headers]]:
    """Encode each "key" or "value" (`part`), and return it with its record's headers. None stays None."""
    registry = registry_for(servers)
    places = [at for at, value in enumerate(values) if value is not None]
    texts = [_to_json(values[at]) for at in places]
    results: list[tuple[bytes | None, Headers]] = [(None, headers)] * len(values)
    name = frames.HEADERS[part]
    others = tuple(each for each in headers if each[0] != name)
    for chunk in _chunks([len(text) for text in texts]):
        found = registry._ask("use_codecs", "encode", topic, part, str(schema), texts[chunk])
        for at, each in zip(places[chunk], found, strict=False):
            if isinstance(each, str):
                raise ValueError(f"values[{at}]: {each}" if len(values) > 1 else each)
            data, header = each
            own = others if header is None else (*others, (name, header.encode("latin-1")))
            results[at] = data.encode("latin-1"), own
    return results


def decoded(servers: Sequence[str], topic: str, records: list[Record]) -> list[Record]:
    """Return the records with Python values in place of the keys and values that have a schema id."""
    registry = registry_for(servers)
    keys, values = (_decoded_parts(registry, topic, part, records) for part in ("key", "value"))
    results = []
    for record, key, value in zip(records, keys, values, strict=True):
        results.append(result := Record(record.offset, record.timestamp, key, value, record.headers))
        result.partition = record.partition
    return results


def _decoded_parts(registry: SchemaRegistry, topic: str, part: str, records: list[Record]) -> list[Any]:
    results = [getattr(record, part) for record in records]
    places, items = [], []
    for at, (record, data) in enumerate(zip(records, results, strict=True)):
        if data is None:
            continue
        found = frames.in_header(record, part) if record.headers else None
        if found or (data.startswith(b"\0") and len(data) >= frames.FRAME_BYTES):
            places.append(at)
            header = (frames.frame_of(found[0]) + found[1]).decode("latin-1") if found else None
            items.append((data.decode("latin-1"), header))
    for chunk in _chunks([len(data) for data, _ in items]):
        texts = registry._ask("use_codecs", "decode", topic, part, items[chunk])
        for at, (text, reason) in zip(places[chunk], texts, strict=True):
            if text is not None:
                results[at] = _from_json(text)
            elif part == "value":  # a key keeps its bytes, because integer keys begin with a zero byte too
                raise ValueError(
                    f"The value at offset {records[at].offset} in partition {records[at].partition} of {topic!r} "
                    f"cannot be decoded: {reason}. Omit `decode=True` to get its bytes."
                )
    return results


def _chunks(sizes: list[int]) -> Iterator[slice]:
    first = total = 0
    for at, size in enumerate(sizes):
        if at > first and (at - first == REQUEST_ITEMS or total + size > REQUEST_BYTES):
            yield slice(first, at)
            first, total = at, 0
        total += size
    if sizes:
        yield slice(first, None)


def _json_form(value: Any) -> Any:
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, Decimal):
        return format(value, "f")
    if isinstance(value, UUID):
        return str(value)
    if hasattr(value, "isoformat"):  # freezegun replaces the datetime classes, so do not check the type
        return value.isoformat()
    advice = "Pass dicts, lists, strings, numbers, Decimals, UUIDs, dates and times."
    if isinstance(value, bytes | bytearray):
        advice = "Pass a string instead: `data.decode('latin-1')` for Avro, or base64 for Protobuf."
    raise TypeError(f"An object of type {type(value).__name__} cannot be encoded with a schema. {advice}")


def _number_of(text: str) -> float | Decimal:
    """Return a float, or a Decimal if a float would lose digits."""
    number = float(text)
    if len(text) <= FLOAT_DIGITS or Decimal(repr(number)) == Decimal(text):
        return number
    return Decimal(text)


_to_json = JSONEncoder(ensure_ascii=False, separators=(",", ":"), default=_json_form).encode
_from_json = JSONDecoder(parse_float=_number_of).decode
