"""Start positions as users write them: beginning, end, an offset, -10 (the last ten records), or a time."""

from __future__ import annotations

import re
from contextlib import suppress

from kbroker.client.admin.positions import BEGINNING, END, Position
from kbroker.text.times import parse_time

_NUMBER = re.compile(r"[0-9]{1,19}")
# An offset of at least this value may have been meant as a timestamp. The value triggers a hint, but is still treated
# as an offset.
LIKE_A_TIME_FROM = 10**7
AS_A_TIME = "a time is written as @1766069000 or 2026-11-24T10:00:00Z"
FORMS = (
    "beginning, end, an OFFSET, -N (the last N), a time (2026-11-24T10:00:00Z, @SECONDS, @MILLISECONDS) or an age "
    "such as 15m (units: s, m, h, d, w)"
)


def parse(text: str, now_ms: int) -> Position:
    """Parse a start position as a user wrote it. ValueError if it has none of the known forms."""
    word = text.strip().lower()
    if word in ("beginning", "earliest", "start"):
        return BEGINNING
    if word in ("end", "latest", "now"):
        return END
    if _NUMBER.fullmatch(word):
        return Position(offset=int(word))
    if word[:1] == "-" and _NUMBER.fullmatch(word, 1):
        return Position(last=int(word[1:]))
    with suppress(ValueError):
        return Position(time_ms=parse_time(text, now_ms))
    raise ValueError(f"{text!r} is not a valid position. Expected {FORMS}")


def text_of(where: Position) -> str:
    """Return a position in a form that `parse` reads. A time means the same wherever and whenever it is parsed."""
    if where in (BEGINNING, END):
        return "beginning" if where == BEGINNING else "end"
    if where.time_ms is not None:
        return f"@{where.time_ms // 1000}.{where.time_ms % 1000:03}"
    return str(where.offset) if where.last is None else f"-{where.last}"


def is_after(first: Position, second: Position) -> bool:
    """Return whether one position is after another in any partition. Positions of different kinds are not compared."""
    if first.offset is not None and second.offset is not None:
        return first.offset > second.offset
    if first.last is not None and second.last is not None:
        return first.last < second.last
    if first.time_ms is None or second.time_ms is None or {first, second} & {BEGINNING, END}:
        return False
    return first.time_ms > second.time_ms


def mistaken_end(until: Position, end: int) -> str | None:
    """Return an error message if `until` is an offset beyond `end` that looks like a timestamp, and otherwise None.

    Such an end position would not exclude any record.
    """
    if until.offset is None or until.offset < LIKE_A_TIME_FROM or until.offset <= end:
        return None
    return f"offset {until.offset} is beyond the end, {end}; {AS_A_TIME}"
