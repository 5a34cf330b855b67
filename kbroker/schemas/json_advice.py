"""The fix for JSON that a person wrote and that does not parse."""

from __future__ import annotations

from json import JSONDecodeError

_QUOTES = "'\u2018\u2019\u201c\u201d\u201e"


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
