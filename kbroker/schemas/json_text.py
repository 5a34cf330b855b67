"""Read and write the JSON in which Avro and JSON Schema are written, within the limit on nesting."""

from __future__ import annotations

import json
import math
from collections.abc import Iterator
from typing import Any

from kbroker.schemas.errors import InvalidSchema, SchemaTooLarge
from kbroker.schemas.limits import NESTING_MAX, TEXT_CHARACTERS_MAX

SHOWN_CHARACTERS_MAX = 80


def read(text: str) -> Any:
    """Return the value of a text. A byte order mark, which editors on Windows write, is skipped."""
    try:
        value = json.loads(text.removeprefix("\ufeff"), parse_constant=_number, parse_float=_number)
    except RecursionError:
        raise too_deep() from None
    except ValueError as error:
        raise InvalidSchema(f"the text is not JSON: {error}") from None
    check_nesting(value)
    return value


def write(value: Any, *, sort_keys: bool = False) -> str:
    text = json.dumps(value, ensure_ascii=False, separators=(",", ":"), sort_keys=sort_keys)
    if len(text) > TEXT_CHARACTERS_MAX:  # it could be stored, but never parsed again
        raise SchemaTooLarge(f"printed anew, the schema has more than {TEXT_CHARACTERS_MAX:,} characters")
    try:
        text.encode()
    except UnicodeEncodeError:
        raise InvalidSchema("a string of the schema holds half of a surrogate pair") from None
    return text


def check_nesting(value: Any) -> None:
    level = [value]
    for _ in range(NESTING_MAX + 1):
        containers = [each for each in level if isinstance(each, dict | list)]
        if not containers:
            return
        level = [
            inner for each in containers for inner in (each.values() if isinstance(each, dict) else each)
        ]
    raise too_deep()


def too_deep() -> SchemaTooLarge:
    return SchemaTooLarge(f"the schema is nested deeper than {NESTING_MAX} levels")


def shown(value: Any) -> str:
    """Return a value as a message quotes it: as JSON, and cut if it is long."""
    text = ""
    for piece in _pieces(value):
        text += piece.encode(errors="replace").decode()
        if len(text) > SHOWN_CHARACTERS_MAX:
            return f"{text[:SHOWN_CHARACTERS_MAX]}..."
    return text


def _pieces(value: Any) -> Iterator[str]:
    """Yield the JSON of a value bit by bit, so that a message about a large value costs no more than one about a small."""
    if not isinstance(value, dict | list):
        yield json.dumps(
            value[:SHOWN_CHARACTERS_MAX] if isinstance(value, str) else value, ensure_ascii=False
        )
        return
    yield "{" if isinstance(value, dict) else "["
    for index, each in enumerate(value):
        yield ", " if index else ""
        yield from _pieces(each)
        if isinstance(value, dict):
            yield ": "
            yield from _pieces(value[each])
    yield "}" if isinstance(value, dict) else "]"


def _number(text: str) -> float:
    number = float(text)
    if not math.isfinite(number):
        raise ValueError(f"{text[:SHOWN_CHARACTERS_MAX]} is no finite number")
    return number
