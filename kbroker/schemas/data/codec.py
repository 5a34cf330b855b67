"""`Codec`: the two directions of a format, and the limits and pieces of JSON that the formats share."""

from __future__ import annotations

import json
import math
import struct
from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

from kbroker import nesting
from kbroker.schemas.json_advice import advice

# A larger key or value is not decoded: it becomes objects, which can take 60 times its bytes.
DATA_BYTES_MAX = 1 << 20
# Some values take no bytes, and names are not stored at all. So a few bytes could ask for any amount of JSON.
# They get `VALUES_MIN` values, and `VALUES_PER_BYTE` more for each byte.
VALUES_MIN, VALUES_PER_BYTE, VALUES_MAX = 10_000, 32, 300_000
JSON_CHARACTERS_MAX = 8 << 20
SHOWN_CHARACTERS_MAX = 60  # of a value in a message
TOO_DEEP = "it is nested too deeply"
TOO_MANY_VALUES = "it expands to more values than the decoder allows for data of this size"

FLOAT, DOUBLE = struct.Struct("<f"), struct.Struct("<d")
NOT_FINITE = {"NaN": math.nan, "Infinity": math.inf, "-Infinity": -math.inf}

quoted: Callable[[str], str] = json.JSONEncoder(ensure_ascii=False).encode


class BadData(ValueError):
    """Bytes or JSON do not fit their schema, or are beyond a limit. The message is the reason."""


class Readable(NamedTuple):
    """A key or value as JSON in UTF-8."""

    json: bytes
    message: str = ""  # the full name of a Protobuf message
    left_out: str = ""  # the part of the bytes that the JSON lacks


class Encoded(NamedTuple):
    """A key or value in its format. Protobuf's message indexes go with the schema id, also into a header."""

    data: bytes
    indexes: bytes = b""


class Codec(Protocol):
    """The format of one schema. Both methods raise BadData, and nothing else."""

    def decode(self, data: bytes) -> Readable:
        """Return the JSON of the bytes that follow a schema id."""

    def encode(self, text: str, message: str = "") -> Encoded:
        """Return the bytes of JSON. `message` chooses one of a Protobuf schema; the default is the first."""


def values_allowed(data: bytes) -> int:
    """Return the number of values that bytes may decode to."""
    if len(data) > DATA_BYTES_MAX:
        raise BadData(f"it is larger than {DATA_BYTES_MAX >> 20} MiB, the limit for decoding this format")
    return min(VALUES_MIN + VALUES_PER_BYTE * len(data), VALUES_MAX)


def joined(pieces: list[str]) -> bytes:
    """Return pieces of JSON as UTF-8."""
    if sum(map(len, pieces)) > JSON_CHARACTERS_MAX:
        raise BadData(f"its JSON is larger than {JSON_CHARACTERS_MAX >> 20} MiB")
    return "".join(pieces).encode(errors="backslashreplace")


def double_text(number: float) -> str:
    """Return a number as JSON. One that is not finite is a string, as Avro and Protobuf write it."""
    return repr(number) if math.isfinite(number) else f'"{json.dumps(number)}"'


def float_text(number: float) -> str:
    """Return a number of 32 bits with the fewest digits that give it again: 0.1, not 0.10000000149011612."""
    if abs(number) < 3.4e38:
        for digits in (6, 7, 8, 9):
            rounded = float(f"{number:.{digits}g}")
            if FLOAT.pack(rounded) == FLOAT.pack(number):
                return repr(rounded)
    return double_text(number)


def parsed(
    text: str,
    parse_float: Callable[[str], Any] = float,
    parse_int: Callable[[str], Any] = int,
    parse_constant: Callable[[str], Any] = str,
) -> Any:
    """Return the value of JSON that a person or a program wrote. A bare NaN is the string, as both formats want it."""
    try:
        return json.loads(
            nesting.checked(text),
            parse_float=parse_float,
            parse_int=parse_int,
            parse_constant=parse_constant,
            object_pairs_hook=_object_of,
        )
    except json.JSONDecodeError as error:
        line = f"line {error.lineno}, " * (error.lineno > 1)
        raise BadData(f"it is not JSON: {advice(error)} ({line}column {error.colno})") from None
    except RecursionError:
        raise BadData(TOO_DEEP) from None
    except BadData:
        raise
    except (ValueError, ArithmeticError):
        raise BadData("it has a number that is too long") from None


def zigzag(number: int) -> bytes:
    """Return the varint of Avro's numbers and of message indexes."""
    rest, out = (number << 1) ^ (number >> 63), bytearray()
    while rest > 0x7F:
        out.append(rest & 0x7F | 0x80)
        rest >>= 7
    return bytes((*out, rest))


def short(text: str, length: int = SHOWN_CHARACTERS_MAX) -> str:
    """Return the beginning of a text, for a message."""
    return text if len(text) <= length else f"{text[:length]}..."


def _object_of(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for name, value in pairs:
        if name in found:
            raise BadData(f"an object has the field {short(name)!r} twice. Remove one of them")
        found[name] = value
    return found
