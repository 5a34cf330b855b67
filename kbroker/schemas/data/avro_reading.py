"""Decode Avro's binary encoding to JSON.

An array can claim any length, and its items may take zero bytes. The decoder therefore counts the values that it
produces, so that a small record cannot exhaust memory.

The decoder does not recurse, because compiled functions raise no RecursionError, and a thread may have a small stack.
It keeps a list of the records, arrays and maps that it has begun, and always continues with the innermost one.
"""

from __future__ import annotations

from typing import Final

from kbroker.schemas.data.avro_nodes import Node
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

CUT_OFF: Final = "it ends before its last field"
# The deepest nesting of arrays and objects in the JSON.
LEVELS_MAX: Final = 1000


def json_of(schema: Node, data: bytes) -> tuple[bytes, str]:
    """Return the JSON of a key or value, and the name of its type. For a union, that is the name of the branch."""
    reader = _Reader(data)
    try:
        reader.read(schema)
    except IndexError:
        raise BadData(CUT_OFF) from None
    except UnicodeDecodeError:
        raise BadData("a string is not UTF-8") from None
    if reader.at < len(data):
        raise BadData(f"it has {len(data) - reader.at:,} extra bytes after its last field")
    actual = schema.inner[_Reader(data).long()] if schema.kind == "union" else schema
    return joined(reader.pieces), actual.label


class _Container:
    """A record, array or map that the reader has begun. `closing` has a bracket for each JSON level that it opened."""

    def __init__(self, schema: Node, closing: str) -> None:
        self.schema, self.closing = schema, closing
        self.begun = 0  # the number of fields or items that were begun
        self.announced = 0  # the number of items in the blocks whose headers were read


class _Reader:
    """The decoding state of one key or value: its bytes, the read position and the JSON output so far."""

    def __init__(self, data: bytes) -> None:
        self._data, self.at = data, 0
        self._values_left = values_allowed(data)
        self.pieces: list[str] = []

    def read(self, schema: Node) -> None:
        containers: list[_Container] = []
        levels, inner = 0, self._begin(schema)
        while inner is not None or containers:
            if inner is not None:
                containers.append(inner)
                levels += len(inner.closing)
                if levels > LEVELS_MAX:
                    raise BadData(TOO_DEEP)
            current = containers[-1]
            inner = self._fields(current) if current.schema.kind == "record" else self._items(current)
            if inner is None:
                self.pieces.append(containers.pop().closing)
                levels -= len(current.closing)

    def _begin(self, schema: Node) -> _Container | None:
        """Read a scalar, or begin a container and return it."""
        if schema.is_scalar:
            self.pieces.append(self._scalar(schema))
            return None
        if schema.kind == "union":
            return self._branch(schema)
        if schema.kind == "array":
            self.pieces.append("[")
            return _Container(schema, "]")
        self._count(len(schema.fields))
        self.pieces.append("{")
        return _Container(schema, "}")

    def _branch(self, union: Node) -> _Container | None:
        index = self.long()
        if not 0 <= index < len(union.inner):
            raise BadData(f"a union has no entry at index {index}")
        branch, is_named = union.inner[index], union.named_branches[index]
        if not branch.is_scalar:
            if is_named:
                self.pieces.append(branch.wrapper)
            container = self._begin(branch)
            if is_named and container is not None:
                container.closing += "}"
            return container
        text, fallback = self._scalar(branch), branch.fallback_kind
        # Without its name, the double NaN would look like the string "NaN" of another branch.
        if is_named or (fallback in union.inner_kinds and text.startswith('"') == (fallback == "string")):
            self.pieces += [branch.wrapper, text, "}"]
        else:
            self.pieces.append(text)
        return None

    def _fields(self, record: _Container) -> _Container | None:
        """Read a record's fields until one of them is a container, which is returned, or until the record ends."""
        fields = record.schema.fields
        for index in range(record.begun, len(fields)):
            field = fields[index]
            self.pieces.append(field.opening)
            if field.node.is_scalar:
                self.pieces.append(self._scalar(field.node))
            elif (inner := self._begin(field.node)) is not None:
                record.begun = index + 1
                return inner
        return None

    def _items(self, items: _Container) -> _Container | None:
        """Read the items of an array or a map until one of them is a container, which is returned, or until the end."""
        schema, is_map = items.schema.inner[0], items.schema.kind == "map"
        while True:
            if items.begun == items.announced:
                count = self.long()
                if count == 0:
                    return None
                if count < 0:
                    self.long()  # the block's size in bytes
                self._count(abs(count))
                items.announced += abs(count)
            if items.begun:
                self.pieces.append(",")
            items.begun += 1
            if is_map:
                self.pieces.append(quoted(self._take(self.long()).decode()) + ":")
            if (inner := self._begin(schema)) is not None:
                return inner

    def _scalar(self, schema: Node) -> str:
        kind, logical = schema.kind, schema.logical
        if kind == "string":
            return quoted(self._take(self.long()).decode())
        if logical is not None:
            stored = self.long() if schema.bits else self._bytes(schema)
            try:
                return logical.shown(stored)
            except OverflowError:
                return str(stored)
        if schema.bits:
            return str(self.long())
        if kind == "null":
            return "null"
        if kind == "double":
            return double_text(DOUBLE.unpack(self._take(8))[0])
        if kind == "boolean":
            byte = self._take(1)[0]
            if byte > 1:
                raise BadData(f"a boolean has the invalid value {byte}")
            return "true" if byte else "false"
        if kind == "enum":
            index = self.long()
            if not 0 <= index < len(schema.quoted_symbols):
                raise BadData(f"the enum {schema.type.name} has no entry at index {index}")
            return schema.quoted_symbols[index]
        if kind == "float":
            return float_text(FLOAT.unpack(self._take(4))[0])
        return quoted(self._bytes(schema).decode("latin-1"))

    def long(self) -> int:
        data, at = self._data, self.at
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

    def _bytes(self, schema: Node) -> bytes:
        return self._take(schema.type.size if schema.kind == "fixed" else self.long())

    def _take(self, size: int) -> bytes:
        start = self.at
        self.at = end = start + size
        if size < 0 or end > len(self._data):
            raise BadData(CUT_OFF if size > 0 else "a length is negative")
        return self._data[start:end]

    def _count(self, values: int) -> None:
        self._values_left -= values
        if self._values_left < 0:
            raise BadData(TOO_MANY_VALUES)
