"""Decode Avro's binary encoding to JSON, using one generated function for each type in the schema.

An array can claim any length, and its items may take zero bytes. The decoder therefore counts the values that it
produces, so that a small record cannot exhaust memory.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Any

from kbroker.schemas.avro.types import Type
from kbroker.schemas.data.avro_types import Logical, fallback_kind_of, kind_of, logical_of, named_branches
from kbroker.schemas.data.codec import (
    DOUBLE,
    FLOAT,
    TOO_DEEP,
    TOO_MANY_VALUES,
    BadData,
    double_text,
    float_text,
    joined,
    quoted,
    values_allowed,
)

CUT_OFF = "it ends before its last field"


class _Input:
    """The decoding state of one key or value: its bytes, the read position and the JSON output so far."""

    __slots__ = ("at", "data", "pieces", "values_left", "write")

    def __init__(self, data: bytes) -> None:
        self.data, self.at, self.values_left = data, 0, values_allowed(data)
        self.pieces: list[str] = []
        self.write = self.pieces.append

    def long(self) -> int:
        data, at = self.data, self.at
        number = byte = data[at]
        if byte > 0x7F:
            number, shift = byte & 0x7F, 7
            while byte > 0x7F:
                if shift > 63:
                    raise BadData("a number has more than 64 bits")
                at += 1
                byte = data[at]
                number |= (byte & 0x7F) << shift
                shift += 7
        self.at = at + 1
        return (number >> 1) ^ -(number & 1)

    def take(self, size: int) -> bytes:
        start = self.at
        self.at = end = start + size
        if size < 0 or end > len(self.data):
            raise BadData(CUT_OFF if size > 0 else "a length is negative")
        return self.data[start:end]

    def sized(self) -> bytes:
        return self.take(self.long())

    def count(self, values: int) -> None:
        self.values_left -= values
        if self.values_left < 0:
            raise BadData(TOO_MANY_VALUES)


Read = Callable[[_Input], None]


class AvroReader:
    """Decodes binary data of one Avro schema to JSON."""

    def __init__(self, schema: Type) -> None:
        self._named: dict[str, Read] = {}
        self._schema, self._read = schema, self._reader_of(schema)

    def json_of(self, data: bytes) -> bytes:
        """Return the JSON of a key or value."""
        source = _Input(data)
        try:
            self._read(source)
        except (IndexError, struct.error):
            raise BadData(CUT_OFF) from None
        except UnicodeDecodeError:
            raise BadData("a string is not UTF-8") from None
        except RecursionError:
            raise BadData(TOO_DEEP) from None
        if source.at < len(data):
            raise BadData(f"it has {len(data) - source.at:,} extra bytes after its last field")
        return joined(source.pieces)

    def type_of(self, data: bytes) -> str:
        """Return the name of the schema's type, or for a union the name of the branch that valid `data` has."""
        schema = self._schema
        return (schema.inner[_Input(data).long()] if schema.kind == "union" else schema).label

    def _reader_of(self, schema: Type) -> Read:
        kind = schema.kind
        if logical := logical_of(schema):
            return _logical(logical, _stored_by(schema))
        if kind in _PRIMITIVES:
            return _PRIMITIVES[kind]
        if kind in ("bytes", "fixed"):
            stored = _stored_by(schema)
            return lambda source: source.write(quoted(stored(source).decode("latin-1")))
        if kind == "array":
            return _blocks("[", self._reader_of(schema.inner[0]), "]")
        if kind == "map":
            return _blocks("{", _entry(self._reader_of(schema.inner[0])), "}")
        if kind == "union":
            pairs, kinds = (
                zip(schema.inner, named_branches(schema), strict=True),
                set(map(kind_of, schema.inner)),
            )
            return _choice(
                [self._branch(branch, kinds, is_named=is_named) for branch, is_named in pairs], "a union"
            )
        if schema.label in self._named:
            return self._named[schema.label]
        if kind == "enum":
            symbols = [_constant(quoted(symbol)) for symbol in schema.symbols]
            return self._named.setdefault(schema.label, _choice(symbols, f"the enum {schema.name}"))
        return self._record(schema)

    def _branch(self, schema: Type, kinds: set[str], *, is_named: bool) -> Read:
        """Return the reader of one branch of a union whose branches have the JSON types `kinds`."""
        inner, opening = self._reader_of(schema), f"{{{quoted(schema.label)}:"

        def read(source: _Input) -> None:
            source.write(opening)
            inner(source)
            source.write("}")

        def read_and_name_if_exceptional(source: _Input) -> None:
            inner(source)
            if source.pieces[-1].startswith('"') == (fallback == "string"):
                source.pieces[-1] = f"{opening}{source.pieces[-1]}}}"

        if is_named:
            return read
        # Without its name, the double NaN would look like the string "NaN" of another branch.
        fallback = fallback_kind_of(schema)
        return read_and_name_if_exceptional if fallback in kinds else inner

    def _record(self, schema: Type) -> Read:
        fields: list[tuple[str, Read]] = []

        def read(source: _Input) -> None:
            source.count(len(fields))
            write = source.write
            for opening, read_field in fields:
                write(opening)
                read_field(source)
            write("}" if fields else "{}")

        # Register the reader before building the field readers, because a field may refer back to this record.
        self._named[schema.label] = read
        for index, field in enumerate(schema.fields.values()):
            fields.append((f"{',' if index else '{'}{quoted(field.name)}:", self._reader_of(field.type)))
        return read


def _stored_by(schema: Type) -> Callable[[_Input], Any]:
    if schema.kind == "fixed":
        size = schema.size
        return lambda source: source.take(size)
    return _Input.sized if schema.kind == "bytes" else _Input.long


def _logical(logical: Logical, stored: Callable[[_Input], Any]) -> Read:
    def read(source: _Input) -> None:
        value = stored(source)
        try:
            source.write(logical.shown(value))
        except OverflowError:
            source.write(str(value))

    return read


def _blocks(opening: str, read_item: Read, closing: str) -> Read:
    def read(source: _Input) -> None:
        separator = ""
        source.write(opening)
        while count := source.long():
            if count < 0:
                source.long()  # the block's size in bytes
            source.count(abs(count))
            for _ in range(abs(count)):
                source.write(separator)
                separator = ","
                read_item(source)
        source.write(closing)

    return read


def _entry(read_value: Read) -> Read:
    def read(source: _Input) -> None:
        source.write(quoted(source.sized().decode()) + ":")
        read_value(source)

    return read


def _choice(choices: list[Read], name: str) -> Read:
    def read(source: _Input) -> None:
        index = source.long()
        if not 0 <= index < len(choices):
            raise BadData(f"{name} has no entry at index {index}")
        choices[index](source)

    return read


def _constant(text: str) -> Read:
    return lambda source: source.write(text)


def _boolean(source: _Input) -> None:
    (byte,) = source.take(1)
    if byte > 1:
        raise BadData(f"a boolean has the invalid value {byte}")
    source.write("true" if byte else "false")


_PRIMITIVES: dict[str, Read] = {
    "null": _constant("null"),
    "boolean": _boolean,
    "int": lambda source: source.write(str(source.long())),
    "long": lambda source: source.write(str(source.long())),
    "float": lambda source: source.write(float_text(FLOAT.unpack(source.take(4))[0])),
    "double": lambda source: source.write(double_text(DOUBLE.unpack(source.take(8))[0])),
    "string": lambda source: source.write(quoted(source.take(source.long()).decode())),
}
