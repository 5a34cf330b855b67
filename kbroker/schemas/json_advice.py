"""JSON as people write it: its comments, the position of a value, and the fix for a text that does not parse."""

from __future__ import annotations

import re
from collections.abc import Sequence
from json import JSONDecodeError, JSONDecoder

_QUOTES = "'\u2018\u2019\u201c\u201d\u201e"
_STRING_OR_COMMENT = re.compile(r'"(?:[^"\\]++|\\.)*+"?|(//[^\r\n]*+|/\*.*?\*/)|/\*.*', re.DOTALL)
_BETWEEN_VALUES = re.compile(r"[\s,:\ufeff]*")


def without_comments(text: str) -> str:
    """Return a text with spaces in place of the comments that Avro's Java library allows."""
    if "//" not in text and "/*" not in text:
        return text
    return _STRING_OR_COMMENT.sub(lambda found: re.sub(".", " ", found[1]) if found[1] else found[0], text)


def position_of(text: str, path: Sequence[str | int]) -> tuple[int, int]:
    """Return the line and the column of the value at a path in valid JSON. Of a repeated key the last counts."""
    text, decoder = without_comments(text), JSONDecoder()

    def skipped(at: int) -> int:
        found = _BETWEEN_VALUES.match(text, at)
        return found.end() if found else at

    start = skipped(0)
    for step in path:
        at, index = skipped(start + 1), 0
        while text[at] not in "]}":
            key: str | int = index
            if isinstance(step, str):
                key, end = decoder.raw_decode(text, at)
                at = skipped(end)
            if key == step:
                start = at
            at, index = skipped(decoder.raw_decode(text, at)[1]), index + 1
    return text.count("\n", 0, start) + 1, start - text.rfind("\n", 0, start)


def advice(error: JSONDecodeError, *, may_quote: bool = True) -> str:
    """Return the cause of an error with its fix, as far as the characters around it tell."""
    here, before = error.doc[error.pos : error.pos + 1], error.doc[: error.pos].rstrip()[-1:]
    if not here:
        return "it ends too early"
    if here in "/#":
        return "JSON does not allow comments, so remove this comment"
    if here == "`":
        return "remove the Markdown backticks"
    if here in _QUOTES:
        return "names and strings must be in straight double quotes"
    if (before == "," and here in "]}") or "trailing comma" in error.msg:
        return "remove the comma before the closing bracket"
    if not here.isascii() or not here.isprintable():
        return (
            f"the character U+{ord(here):04X} is not allowed here"
            if may_quote
            else "this character is not allowed here, and may be invisible"
        )
    return "there is extra text after the JSON value" if error.msg == "Extra data" else error.msg.lower()
