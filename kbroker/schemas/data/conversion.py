"""Converts JSON values that were decoded with one schema, so that they keep their value under another schema.

The same JSON text can stand for different values. "ABCD" is four characters in a string and three bytes in Protobuf's
base64, and 0.1 is another number as a float than as a double. Each format compares the two types of a field and picks a
`Rule`. A field without a rule needs no conversion, because its encoder either keeps the value or rejects it.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Any

from kbroker.schemas.data.codec import FLOAT

# Returns the JSON value for the new type. Raises ValueError or OverflowError if that type cannot have the value.
Rule = Callable[[Any], Any]

NUMBERS = frozenset({"integer", "decimal", "float", "double"})


def refuse(value: Any) -> Any:
    """The rule for two types that have no values in common."""
    raise ValueError


def number_rule(old: str, new: str) -> Rule | None:
    """Return the rule between two of the `NUMBERS`. Encoders round only floats and doubles."""
    return partial(_number, old, new) if old != new and {old, new} & {"float", "double"} else None


def fingerprint_of(outline: object) -> str:
    """Return a short hash of nested lists of strings and numbers."""
    return hashlib.sha256(ascii(outline).encode()).hexdigest()[:16]


def _number(old: str, new: str, value: Any) -> Any:
    if isinstance(value, bool) or not isinstance(value, int | float | Decimal):
        return value  # NaN and the infinities are strings
    exact = Decimal(_rounded(old, value))
    if Decimal(_rounded(new, exact)) != exact:
        raise ValueError
    return exact


def _rounded(kind: str, number: Any) -> Any:
    if kind == "float":
        return FLOAT.unpack(FLOAT.pack(float(number)))[0]
    return float(number) if kind == "double" else number
