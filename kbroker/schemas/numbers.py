"""Numbers of JSON that are judged by their decimal text: 19.99 is a multiple of 0.01, which binary floats deny.

The libraries of JSON Schema and Protobuf choose their rules by `isinstance(value, float)`, and jsonschema drops a
validator's extensions at each `$ref` into a document with `$schema`. So the numbers themselves carry the exact arithmetic.
"""

from __future__ import annotations

import operator
from collections.abc import Callable
from decimal import Decimal
from fractions import Fraction
from typing import Any, Self

# Python's own limit on the digits of an integer. Beyond it, an exponent of a few bytes would ask for any time and memory.
DIGITS_MAX = 4300


def _decimal_of(number: float) -> Decimal:
    """Return a number as it is written. A schema's own float is stored and shown with its shortest digits."""
    return Decimal(number) if isinstance(number, int) else Decimal(repr(number))


def _exactly(operation: Callable[[Any, Any], Any], kind: Callable[[Decimal], Any] = Decimal) -> Any:
    def method(self: float, other: object) -> Any:
        if not isinstance(other, int | float):
            return NotImplemented
        return operation(kind(_decimal_of(self)), kind(_decimal_of(other)))

    return method


class _Exact:
    __slots__ = ()

    __eq__, __ne__ = _exactly(operator.eq), _exactly(operator.ne)
    __lt__, __le__ = _exactly(operator.lt), _exactly(operator.le)
    __gt__, __ge__ = _exactly(operator.gt), _exactly(operator.ge)
    __truediv__, __mod__ = _exactly(operator.truediv, Fraction), _exactly(operator.mod, Fraction)

    def __hash__(self) -> int:
        return hash(Decimal(repr(self)))


class ExactInt(_Exact, int):
    """An integer that meets a float as that float is written."""

    __slots__ = ()


class ExactFloat(_Exact, float):
    """A number with a fraction or an exponent, which keeps its text. Raises ValueError beyond `DIGITS_MAX`."""

    __slots__ = ("_text",)
    _text: str

    def __new__(cls, text: str) -> Self:
        if len(text) > DIGITS_MAX or abs(Decimal(text).adjusted()) > DIGITS_MAX:
            raise ValueError(text)
        number = super().__new__(cls, text)
        number._text = text
        return number

    def __repr__(self) -> str:
        return self._text

    def __int__(self) -> int:
        return int(_decimal_of(self))

    def is_integer(self) -> bool:
        exact = _decimal_of(self)
        return exact == exact.to_integral_value()
