"""JSON as people write it: its comments, and the fix for a text that does not parse."""

from __future__ import annotations

import re
from json import JSONDecodeError

_QUOTES = "'\u2018\u2019\u201c\u201d\u201e"
_STRING_OR_COMMENT = re.compile(r'"(?:[^"\\]++|\\.)*+"?|(//[^\r\n]*+|/\*.*?\*/)|/\*.*', re.DOTALL)


def without_comments(text: str) -> str:
    """Return a text with spaces in place of the comments that Avro's Java library allows."""
    if "//" not in text and "/*" not in text:
        return text
    return _STRING_OR_COMMENT.sub(lambda found: re.sub(".", " ", found[1]) if found[1] else found[0], text)


def advice(error: JSONDecodeError) -> str:
    """Return the cause of an error with its fix, as far as the characters around it tell."""
    here, before = error.doc[error.pos : error.pos + 1], error.doc[: error.pos].rstrip()[-1:]
    if not here:
        return "it ends too early"
    if here in "/#":
        return "JSON has no comments, so leave this one out"
    if here == "`":
        return "leave out the backticks of Markdown"
    if here in _QUOTES:
        return "names and strings stand in straight double quotes"
    if (before == "," and here in "]}") or "trailing comma" in error.msg:
        return "leave out the comma before the closing bracket"
    if not here.isascii() or not here.isprintable():
        return f"the character U+{ord(here):04X} cannot stand here"
    return "more follows its end" if error.msg == "Extra data" else error.msg.lower()
