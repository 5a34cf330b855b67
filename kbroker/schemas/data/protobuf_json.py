"""Print a Protobuf message as JSON, using Protobuf's standard mapping with three changes that help searches.

Fields keep their .proto names, 64-bit integers are JSON numbers, and fields without presence tracking appear with their
defaults. The library's printer is not used, because it has no size limit and fails on an Any of an unknown type.
"""

from __future__ import annotations

import json
import math
from base64 import b64encode
from collections.abc import Callable
from functools import lru_cache
from typing import Any, NamedTuple

from google.protobuf import message_factory
from google.protobuf.descriptor import FieldDescriptor

from kbroker.schemas.data.codec import TOO_MANY_VALUES, BadData, double_text, float_text, joined, quoted

# Parsing an Any copies its bytes, so an Any that is nested inside this many others is shown as base64 instead.
ANY_DEPTH_MAX = 8

_KNOWN = "google.protobuf."
_AS_STRING = {f"{_KNOWN}{name}" for name in ("Timestamp", "Duration", "FieldMask")}
_WRAPPED = ("Double", "Float", "Int64", "UInt64", "Int32", "UInt32", "Bool", "String", "Bytes")
WRAPPERS = {f"{_KNOWN}{name}Value" for name in _WRAPPED}
_AS_ONLY_FIELD = {*WRAPPERS, f"{_KNOWN}ListValue", f"{_KNOWN}Struct"}
_ANY, _VALUE = f"{_KNOWN}Any", f"{_KNOWN}Value"
WELL_KNOWN = {*_AS_STRING, *_AS_ONLY_FIELD, _ANY, _VALUE}


class _Field(NamedTuple):
    """The properties of a field descriptor that are needed to print the field."""

    name: str
    label: str  # the quoted field name followed by a colon
    has_presence: bool
    shape: str  # "one" (a singular field), "list" or "map"
    text_of: Callable[[Any], str] | None  # formats a value as JSON; None if the values are messages


def json_of(message: Any, values_max: int, check_room: Callable[[bytes], None]) -> tuple[bytes, str]:
    """Return a message as JSON, and a note if the JSON does not represent all of it. Discards its unknown fields.

    `check_room` is called before an Any is parsed, and raises if parsing it is too costly.
    """
    printer = _Printer(values_max, check_room)
    printer.message(message)
    if unknown := printer.unknown_bytes + _discard_unknown_fields(message):
        return joined(printer.pieces), f"{unknown:,} of its bytes are in fields that its schema does not have"
    return joined(printer.pieces), printer.left_out


def _discard_unknown_fields(message: Any) -> int:
    """Discard the fields that a message's schema does not have, and return their size in bytes."""
    size = len(message.SerializePartialToString())
    message.DiscardUnknownFields()
    return size - len(message.SerializePartialToString())


class _Printer:
    """Collects the JSON text of one key or value in `pieces`."""

    def __init__(self, values_max: int, check_room: Callable[[bytes], None]) -> None:
        self.pieces: list[str] = []
        self._write, self._values_left, self._check_room = self.pieces.append, values_max, check_room
        self._any_depth = 0
        self.unknown_bytes = 0  # the size of the unknown fields inside Any messages
        self.left_out = ""

    def message(self, message: Any, opening: str = "{") -> None:
        descriptor = message.DESCRIPTOR
        if descriptor.full_name in WELL_KNOWN and self._well_known(message):
            return
        fields, separator = _fields_of(descriptor), "" if opening == "{" else ","
        self._count(len(fields))
        self._write(opening)
        for field in fields:
            if not field.has_presence or message.HasField(field.name):
                self._write(separator)
                self._write(field.label)
                self._field(field, getattr(message, field.name))
                separator = ","
        if descriptor.extension_ranges:
            for extension, value in message.ListFields():
                if extension.is_extension:
                    self._write(f'{separator}"[{extension.full_name}]":')
                    self._field(_field_of(extension), value)
                    separator = ","
        self._write("}")

    def _field(self, field: _Field, value: Any) -> None:
        if field.shape == "one":
            return self._value(field, value)
        self._count(len(value))
        is_map = field.shape == "map"
        self._write("{" if is_map else "[")
        for index, each in enumerate(sorted(value) if is_map else value):
            self._write("," if index else "")
            if is_map:
                self._write(f"{quoted(each if isinstance(each, str) else json.dumps(each))}:")
            self._value(field, value[each] if is_map else each)
        return self._write("}" if is_map else "]")

    def _value(self, field: _Field, value: Any) -> None:
        if field.text_of is None:
            self.message(value)
        else:
            self._write(field.text_of(value))

    def _well_known(self, message: Any) -> bool:
        """Write a well-known type in its special JSON form. Return False if the value is invalid for that form."""
        name, fields = message.DESCRIPTOR.full_name, _fields_of(message.DESCRIPTOR)
        self._count(1)
        if name == _ANY:
            return self._any(message)
        if name in _AS_STRING:
            try:
                self._write(quoted(message.ToJsonString()))
            except (ValueError, OverflowError):
                return False
        elif name == _VALUE:
            chosen = message.WhichOneof("kind")
            if chosen is None or not math.isfinite(message.number_value):
                self.left_out = f"a {_VALUE} is unset, NaN or infinite, which JSON cannot represent"
            chosen = chosen or "null_value"
            self._field(next(each for each in fields if each.name == chosen), getattr(message, chosen))
        else:
            self._field(fields[0], getattr(message, fields[0].name))
        return True

    def _any(self, message: Any) -> bool:
        opening = f'{{"@type":{quoted(message.type_url)}'
        try:
            descriptor = message.DESCRIPTOR.file.pool.FindMessageTypeByName(message.TypeName())
        except KeyError:
            descriptor = None
        if descriptor is None or self._any_depth == ANY_DEPTH_MAX:
            if descriptor is not None:
                self.left_out = f"an Any inside {ANY_DEPTH_MAX} others is not decoded"
            self._write(f'{opening},"value":{_base64(message.value)}}}' if message.ByteSize() else "{}")
            return True
        self._check_room(message.value)
        content = message_factory.GetMessageClass(descriptor).FromString(message.value)
        self._any_depth += 1
        if descriptor.full_name in WELL_KNOWN:
            self._write(f'{opening},"value":')
            self.message(content)
            self._write("}")
        else:
            self.message(content, opening)
        self._any_depth -= 1
        self.unknown_bytes += _discard_unknown_fields(content)
        return True

    def _count(self, values: int) -> None:
        self._values_left -= values
        if self._values_left < 0:
            raise BadData(TOO_MANY_VALUES)


@lru_cache(maxsize=512)  # bounded, because each entry keeps a schema's descriptor pool in memory
def _fields_of(descriptor: Any) -> list[_Field]:
    return [_field_of(field) for field in descriptor.fields]


def shape_of(field: Any) -> str:
    """Return "one" for the descriptor of a singular field, and otherwise "list" or "map"."""
    if field.message_type is not None and field.message_type.GetOptions().map_entry:
        return "map"
    # Protobuf 7 has only `is_repeated`, and releases before 6.32 have only `label`.
    is_list = field.is_repeated if hasattr(field, "is_repeated") else field.label == field.LABEL_REPEATED
    return "list" if is_list else "one"


def _field_of(field: Any) -> _Field:
    shape = shape_of(field)
    return _Field(
        field.name,
        f"{quoted(field.name)}:",
        field.has_presence,
        shape,
        _printer_of(field.message_type.fields_by_name["value"] if shape == "map" else field),
    )


def _printer_of(field: Any) -> Callable[[Any], str] | None:
    if field.message_type is not None:
        return None
    if field.enum_type is None:
        return _SCALARS.get(field.type, str)
    if field.enum_type.full_name == f"{_KNOWN}NullValue":
        return lambda number: "null"
    names = {each.number: quoted(each.name) for each in reversed(field.enum_type.values)}
    return lambda number: names.get(number) or str(number)


def _string(text: str | bytes) -> str:
    # proto2 does not validate UTF-8, so the library may return a string field as bytes.
    return quoted(text if isinstance(text, str) else text.decode())


def _base64(data: bytes) -> str:
    return f'"{b64encode(data).decode()}"'


_SCALARS: dict[int, Callable[[Any], str]] = {
    FieldDescriptor.TYPE_STRING: _string,
    FieldDescriptor.TYPE_BYTES: _base64,
    FieldDescriptor.TYPE_BOOL: lambda value: "true" if value else "false",
    FieldDescriptor.TYPE_FLOAT: float_text,
    FieldDescriptor.TYPE_DOUBLE: double_text,
}
