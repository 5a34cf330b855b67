"""A limit on the nesting of JSON and MessagePack that is the same on every Python.

Parsers written in C give up at a depth that depends on the Python: below 1,000 levels on 3.11, and when the thread's stack
is full from 3.14 on. The checks here raise RecursionError as those parsers do, so a caller handles both alike.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterator
from itertools import accumulate, islice
from typing import AnyStr

# Python 3.11 parses so many levels, with room for its caller's frames. Deeper data is refused.
LEVELS_MAX = 800

_PIECE_BYTES = 64 << 10  # split at a time, which takes many times its size
_OTHERS = bytes(set(range(256)).difference(b'"[]{}'))
_TO_STEPS = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")  # 1 and -1 as signed bytes


def checked(text: AnyStr) -> AnyStr:
    """Return JSON, which need not be valid. Raise RecursionError if its brackets are nested too deeply."""
    if is_text_deeper(text, LEVELS_MAX):
        raise _too_deep()
    return text


def check_value(value: object) -> None:
    """Raise RecursionError if the lists and dicts of a parsed value are nested too deeply."""
    if is_value_deeper(value, LEVELS_MAX):
        raise _too_deep()


def is_text_deeper(text: str | bytes, levels_max: int) -> bool:
    """Tell whether the brackets of JSON, which need not be valid, are nested deeper than so many levels."""
    if len(text) <= levels_max:
        return False
    data = text.encode(errors="replace") if isinstance(text, str) else text
    if data.count(b"[") + data.count(b"{") <= levels_max:
        return False
    marks = data.replace(b"\\\\", b"").replace(b'\\"', b"").translate(_TO_STEPS, _OTHERS)
    depth = quotes = 0
    for at in range(0, len(marks), _PIECE_BYTES):
        parts = marks[at : at + _PIECE_BYTES].replace(b'""', b"").split(b'"')
        steps = b"".join(parts[quotes % 2 :: 2])  # the brackets outside of strings
        if levels_max + 1 in accumulate(array("b", steps), initial=depth):
            return True
        depth += 2 * steps.count(1) - len(steps)
        quotes += len(parts) - 1
    return False


def is_value_deeper(value: object, levels_max: int) -> bool:
    """Tell whether the lists and dicts of a parsed value are nested deeper than so many levels."""
    innermost = next(islice(levels(value), levels_max, None), [])
    return any(isinstance(each, dict | list) for each in innermost)


def levels(value: object) -> Iterator[list[object]]:
    """Yield a parsed value, then all values that it holds, then all that those hold, and so on."""
    level = [value]
    while level:
        yield level
        containers = [each for each in level if isinstance(each, dict | list)]
        level = [
            inner for each in containers for inner in (each.values() if isinstance(each, dict) else each)
        ]


def _too_deep() -> RecursionError:
    return RecursionError(f"it is nested deeper than {LEVELS_MAX} levels")
