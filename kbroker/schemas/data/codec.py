"""The `Codec` interface, and the decoding limits and JSON helpers that all schema formats share."""

from __future__ import annotations

import json
import math
import struct
from collections import Counter
from collections.abc import Callable
from functools import cache
from typing import Any, NamedTuple, Protocol

from kbroker import nesting
from kbroker.schemas.json_advice import advice

# A larger key or value is not decoded, because the decoded objects can take 60 times as much memory as the data.
DATA_BYTES_MAX = 1 << 20
# Some values take zero bytes and field names are not stored, so a few bytes could expand to any amount of JSON.
# Decoding may produce `VALUES_MIN` values plus `VALUES_PER_BYTE` for each input byte, up to `VALUES_MAX`.
VALUES_MIN, VALUES_PER_BYTE, VALUES_MAX = 10_000, 32, 300_000
JSON_CHARACTERS_MAX = 8 << 20
# The CPU time limit for encoding one key or value, plus an extra time per MiB. A schema's regular expressions and
# alternatives can otherwise take unbounded time.
SECONDS, SECONDS_PER_MIB = 2.0, 2.0
SHOWN_CHARACTERS_MAX = 60  # maximum length of a value that is quoted in an error message
TOO_DEEP = "it is nested too deeply"
TOO_MANY_VALUES = "it expands to more values than the decoder allows for data of this size"

FLOAT, DOUBLE = struct.Struct("<f"), struct.Struct("<d")
NOT_FINITE = {"NaN": math.nan, "Infinity": math.inf, "-Infinity": -math.inf}

quoted: Callable[[str], str] = json.encoder.encode_basestring


class BadData(ValueError):
    """Binary data or JSON does not match its schema or exceeds a limit. The message explains why."""


class TypeMismatch(BadData):
    """The schema cannot give the data the type that the data had when it was decoded."""

    def __init__(self, decoded_as: str, but: str) -> None:
        super().__init__(f"its type is {short(decoded_as, 200)}, but {short(but, 300)}")


class NotExact(BadData):
    """A field has changed since the data was decoded, and cannot have the same value in the new schema."""

    def __init__(self, path: str, change: str) -> None:
        field = f"the field {short(path, 200)}" if path else "its type"
        super().__init__(
            f"{field} has changed {short(change, 300)}, and the value cannot be converted exactly"
        )


class Readable(NamedTuple):
    """A decoded key or value, as UTF-8 JSON."""

    json: bytes
    # The full name of the Protobuf message, the Avro type or top-level union branch, or the JSON Schema's title or $id.
    type_name: str = ""
    left_out: str = ""  # a note for the user if some of the data is missing from the JSON


class Encoded(NamedTuple):
    """An encoded key or value.

    `indexes` has Protobuf's message indexes. They are separate from `data` because they follow the schema id, which may
    be sent in a record header.
    """

    data: bytes
    indexes: bytes = b""


class Codec(Protocol):
    """Converts the data of one schema to and from JSON. The methods raise only BadData."""

    def decode(self, data: bytes) -> Readable:
        """Decode the bytes that follow the schema id in a key or value."""

    def encode(self, text: str, message: str = "", *, decoded_as: str = "", original: Any = None) -> Encoded:
        """Encode JSON text. For Protobuf, `message` names the message type, and defaults to the first in the schema.

        `decoded_as` is the `type_name` of the `Readable` that the text came from, possibly of another schema. The result
        then has that type, and no union branch is guessed. `original` is a result of `conversion_from`.
        """

    def fingerprint(self, type_name: str) -> str:
        """Return a hash that is equal for two schemas only if the JSON of a type means the same in both."""

    def conversion_from(self, original: Any, type_name: str) -> Any:
        """Compare this codec with the codec of the same format that decoded a type.

        Return the argument `original` for `encode`, which is None if the JSON needs no conversion.
        """


def seconds_allowed(size: int) -> float:
    """Return the CPU time limit for encoding `size` bytes or characters."""
    return SECONDS + SECONDS_PER_MIB * (size >> 20)


def values_allowed(data: bytes) -> int:
    """Return the maximum number of JSON values that `data` may decode to. Raises BadData if `data` is too large."""
    if len(data) > DATA_BYTES_MAX:
        raise BadData(f"it is larger than {DATA_BYTES_MAX >> 20} MiB, the limit for decoding this format")
    return min(VALUES_MIN + VALUES_PER_BYTE * len(data), VALUES_MAX)


def joined(pieces: list[str]) -> bytes:
    """Join fragments of JSON text and encode them as UTF-8. Raises BadData if the result is too large."""
    if sum(map(len, pieces)) > JSON_CHARACTERS_MAX:
        raise BadData(f"its JSON is larger than {JSON_CHARACTERS_MAX >> 20} MiB")
    return "".join(pieces).encode(errors="backslashreplace")


def double_text(number: float) -> str:
    """Format a double as JSON. NaN and the infinities become strings, as in Avro's and Protobuf's JSON."""
    return repr(number) if math.isfinite(number) else f'"{json.dumps(number)}"'


def float_text(number: float) -> str:
    """Format a 32-bit float with the fewest digits that round-trip: 0.1, not 0.10000000149011612."""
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
    """Parse JSON input, or raise BadData. By default an unquoted NaN becomes "NaN", as Avro and Protobuf expect."""
    try:
        return _parser(parse_float, parse_int, parse_constant).decode(nesting.checked(text))
    except json.JSONDecodeError as error:
        line = f"line {error.lineno}, " * (error.lineno > 1)
        raise BadData(f"it is not JSON: {advice(error)} ({line}column {error.colno})") from None
    except RecursionError:
        raise BadData(TOO_DEEP) from None
    except BadData:
        raise
    except (ValueError, ArithmeticError):
        raise BadData("it has a number that is too long") from None


def handle_signals() -> None:
    """Let pending signal handlers run. Python runs them when it enters an interpreted function, so do not compile this."""


def short(text: str, length: int = SHOWN_CHARACTERS_MAX) -> str:
    """Truncate a text for use in an error message."""
    return text if len(text) <= length else f"{text[:length]}..."


@cache
def _parser(
    parse_float: Callable[[str], Any], parse_int: Callable[[str], Any], parse_constant: Callable[[str], Any]
) -> json.JSONDecoder:
    return json.JSONDecoder(
        parse_float=parse_float,
        parse_int=parse_int,
        parse_constant=parse_constant,
        object_pairs_hook=_object_of,
    )


def _object_of(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        name = next(name for name, count in Counter(name for name, _ in pairs).items() if count > 1)
        raise BadData(f"an object has the field {short(name)!r} twice. Remove one of them")
    return found
