"""The JSON form of Avro types: conversions for logical types, and the rule for labelling union branches."""

from __future__ import annotations

import re
import struct
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from typing import Any, NamedTuple
from uuid import UUID

from kbroker.schemas.avro.types import Type
from kbroker.schemas.data.codec import BadData

# Converting a decimal takes quadratic time in its digits. A type with a larger precision or scale is shown as bytes.
DECIMAL_DIGITS_MAX = 1000

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_SECOND = timedelta(seconds=1)
_DIGITS = {"millis": 3, "micros": 6, "nanos": 9}
_FRACTION = re.compile(r"(?<=:\d\d:\d\d)[.,](\d+)")
_NUMBER = re.compile(r"-?\d{1,2000}(\.\d{1,2000})?")
_DURATION, _DURATION_FIELDS = struct.Struct("<III"), ("months", "days", "milliseconds")
_KINDS = {
    **dict.fromkeys(("int", "long", "float", "double"), "number"),
    **dict.fromkeys(("string", "bytes", "fixed", "enum"), "string"),
    **dict.fromkeys(("record", "map"), "object"),
}


class Logical(NamedTuple):
    """The JSON conversions for one Avro logical type, whose underlying (stored) value is an int or bytes."""

    kind: str  # the JSON type: "string", "number" or "object"
    example: str
    # Converts a stored value to JSON text. Raises OverflowError if a date or time is out of range.
    shown: Callable[[Any], str]
    # Converts parsed JSON to a stored value. Raises ValueError or TypeError for invalid input.
    stored: Callable[[Any], Any]


def logical_of(schema: Type) -> Logical | None:
    """Return a schema's logical type, or None. Unknown and invalid logical types are ignored, as Avro specifies."""
    name = schema.properties.get("logicalType")
    if not isinstance(name, str):
        return None
    size = schema.size if schema.kind == "fixed" else None
    family, _, unit = name.rpartition("-")
    if (name, schema.kind) == ("date", "int"):
        return Logical("string", 'a date such as "2026-11-24"', _date_text, _days_of)
    if (name, schema.kind) in (("time-millis", "int"), ("time-micros", "long")):
        shown, stored = partial(_time_text, _DIGITS[unit]), partial(_time_of, _DIGITS[unit])
        return Logical("string", 'a time such as "10:00:00.123"', shown, stored)
    if family in ("timestamp", "local-timestamp") and unit in _DIGITS and schema.kind == "long":
        zone = "Z" if family == "timestamp" else ""
        shown, stored = partial(_moment_text, _DIGITS[unit], zone), partial(_moment_of, _DIGITS[unit], zone)
        return Logical("string", f'a time such as "2026-11-24T10:00:00.123{zone}"', shown, stored)
    if (name, size) == ("uuid", 16):
        return Logical("string", "a UUID", lambda data: f'"{UUID(bytes=data)}"', _uuid_of)
    if (name, size) == ("duration", 12):
        return Logical("object", "an object of months, days and milliseconds", _duration_text, _duration_of)
    precision, scale = schema.properties.get("precision"), schema.properties.get("scale", 0)
    is_decimal = name == "decimal" and schema.kind in ("bytes", "fixed")
    if is_decimal and type(precision) is type(scale) is int and 0 <= scale <= precision <= DECIMAL_DIGITS_MAX:
        example = f"a number of up to {precision - scale} digits before the point and {scale} after it"
        return Logical(
            "number", example, partial(_decimal_text, scale), partial(_decimal_of, precision, scale, size)
        )
    return None


def kind_of(schema: Type) -> str:
    """Return the JSON type of a schema's values: null, boolean, number, string, array or object."""
    logical = logical_of(schema)
    return logical.kind if logical else _KINDS.get(schema.kind, schema.kind)


def named_branches(union: Type) -> list[bool]:
    """Return for each branch whether its values are wrapped as {"name": value}, because plain JSON would be ambiguous."""
    kinds = [kind_of(branch) for branch in union.inner]
    shared = {kind for kind in set(kinds) if kinds.count(kind) > 1}
    if shared:
        shared.add("object")
    return [kind in shared for kind in kinds]


def fallback_kind_of(schema: Type) -> str:
    """Return the JSON type of a schema's exceptional values, or "" if it has none.

    NaN and the infinities are shown as strings, and a date or time that is out of range is shown as its number.
    """
    if schema.kind in ("float", "double"):
        return "string"
    return "number" if schema.kind in ("int", "long") and logical_of(schema) else ""


def is_uuid_string(schema: Type) -> bool:
    return schema.kind == "string" and schema.properties.get("logicalType") == "uuid"


def _date_text(days: int) -> str:
    return f'"{_EPOCH.date() + timedelta(days)}"'


def _days_of(text: str) -> int:
    return (date.fromisoformat(text) - _EPOCH.date()).days


def _time_text(digits: int, units: int) -> str:
    if not 0 <= units < 86_400 * 10**digits:
        raise OverflowError
    return '"' + _moment_text(digits, "", units).partition("T")[2]


def _time_of(digits: int, text: str) -> int:
    time.fromisoformat(text)
    return _moment_of(digits, "", f"1970-01-01T{text}")


def _moment_text(digits: int, zone: str, units: int) -> str:
    seconds, fraction = divmod(units, 10**digits)
    return f'"{(_EPOCH + timedelta(seconds=seconds)).isoformat()[:19]}.{fraction:0{digits}}{zone}"'


def _moment_of(digits: int, zone: str, text: str) -> int:
    """Parse an ISO 8601 timestamp into units of 10**-digits seconds since 1970.

    The text must have a time zone if `zone` is set, and must have none otherwise (a local timestamp).
    """
    found = _FRACTION.search(text)
    fraction = found[1].rstrip("0") if found else ""
    moment = datetime.fromisoformat(_FRACTION.sub("", text, 1))
    if len(fraction) > digits or moment.microsecond or bool(zone) != (moment.tzinfo is not None):
        raise ValueError
    seconds = (moment.replace(tzinfo=moment.tzinfo or UTC) - _EPOCH) // _SECOND
    return int(seconds * 10**digits + int(fraction.ljust(digits, "0")))


def _uuid_of(text: Any) -> bytes:
    return UUID(text if isinstance(text, str) else "").bytes


def _duration_text(data: bytes) -> str:
    pairs = zip(_DURATION_FIELDS, _DURATION.unpack(data), strict=True)
    return "{" + ",".join(f'"{name}":{count}' for name, count in pairs) + "}"


def _duration_of(value: Any) -> bytes:
    if not isinstance(value, dict) or value.keys() != set(_DURATION_FIELDS):
        raise ValueError
    try:
        return _DURATION.pack(*map(value.get, _DURATION_FIELDS))
    except struct.error:
        raise ValueError from None


def _decimal_text(scale: int, data: bytes) -> str:
    if len(data) > DECIMAL_DIGITS_MAX:
        raise BadData(f"a decimal has more than {DECIMAL_DIGITS_MAX:,} bytes")
    return format(Decimal(f"{int.from_bytes(data, signed=True)}e-{scale}"), "f")


def _decimal_of(precision: int, scale: int, size: int | None, value: Any) -> bytes:
    if not (type(value) in (int, Decimal) or (isinstance(value, str) and _NUMBER.fullmatch(value))):
        raise ValueError
    number = Decimal(value) or Decimal(0)
    if number and not (-scale <= number.adjusted() < precision - scale):
        raise ValueError
    if len(number.as_tuple().digits) > 4 * DECIMAL_DIGITS_MAX:
        raise ValueError
    numerator, denominator = number.as_integer_ratio()
    unscaled, rest = divmod(numerator * 10**scale, denominator)
    if rest:
        raise ValueError
    length = (unscaled if unscaled >= 0 else ~unscaled).bit_length() // 8 + 1
    return bytes(unscaled.to_bytes(length if size is None else size, signed=True))
