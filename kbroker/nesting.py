"""A limit on the nesting of JSON and MessagePack that is the same on every Python.

Parsers written in C give up at a depth that depends on the Python: below 1,000 levels on 3.11, and when the thread's stack
is full from 3.14 on. The checks here raise RecursionError as those parsers do, so a caller handles both alike.
"""

from __future__ import annotations

from array import array
from itertools import accumulate
from typing import AnyStr

# Python 3.11 parses so many levels, with room for its caller's frames. Deeper data is refused.
LEVELS_MAX = 800

_PIECE_BYTES = 64 << 10  # split at a time, which takes many times its size
_OTHERS = bytes(set(range(256)).difference(b'"[]{}'))
_TO_STEPS = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")  # 1 and -1 as signed bytes


def checked(text: AnyStr) -> AnyStr:
    """Return JSON, which need not be valid. Raise RecursionError if its brackets are nested too deeply."""
    if len(text) <= LEVELS_MAX:
        return text
    data = text.encode(errors="replace") if isinstance(text, str) else text
    if data.count(b"[") + data.count(b"{") <= LEVELS_MAX:
        return text
    marks = data.replace(b"\\\\", b"").replace(b'\\"', b"").translate(_TO_STEPS, _OTHERS)
    depth = quotes = 0
    for at in range(0, len(marks), _PIECE_BYTES):
        parts = marks[at : at + _PIECE_BYTES].replace(b'""', b"").split(b'"')
        steps = b"".join(parts[quotes % 2 :: 2])  # the brackets outside of strings
        if LEVELS_MAX + 1 in accumulate(array("b", steps), initial=depth):
            raise _too_deep()
        depth += 2 * steps.count(1) - len(steps)
        quotes += len(parts) - 1
    return text


def check_value(value: object) -> None:
    """Raise RecursionError if the lists and dicts of a parsed value are nested too deeply."""
    level = [value]
    for _ in range(LEVELS_MAX + 1):
        containers = [each for each in level if isinstance(each, dict | list)]
        if not containers:
            return
        level = [
            inner for each in containers for inner in (each.values() if isinstance(each, dict) else each)
        ]
    raise _too_deep()


def _too_deep() -> RecursionError:
    return RecursionError(f"it is nested deeper than {LEVELS_MAX} levels")
