"""Translate a regular expression from Java's syntax to Python's. Raises `re.error` for unsupported constructs."""

from __future__ import annotations

import re

_ESCAPE = r"\\Q.*?(?:\\E|\Z)|\\[pP]\{\w+\}|\\k<\w+>|\\."
_TOKEN = re.compile(
    rf"{_ESCAPE}|\[\^?\]?(?:{_ESCAPE}|[^\]\\])*+\]|\(\?[a-zA-Z-]+\)|\(\?<(?=[A-Za-z])|(\[.*)|.", re.DOTALL
)
_MEMBER = re.compile(rf"{_ESCAPE}|&&|.", re.DOTALL)
# The members of the classes such as \p{Alnum}, for the flag re.ASCII.
POSIX_CLASSES = {
    "Alnum": "a-zA-Z0-9",
    "Alpha": "a-zA-Z",
    "ASCII": r"\x00-\x7f",
    "Blank": r" \t",
    "Cntrl": r"\x00-\x1f\x7f",
    "Digit": "0-9",
    "Graph": "!-~",
    "Lower": "a-z",
    "Print": " -~",
    "Punct": r"!-/:-@\[-`{-~",
    "Space": r"\s",
    "Upper": "A-Z",
    "XDigit": "0-9a-fA-F",
}
_RENAMED = {r"\z": r"\Z", r"\Z": r"(?=\n?\Z)", "(?<": "(?P<"}


def to_python(source: str) -> str:
    """Return the pattern in Python's syntax."""
    parts = []
    # Java's (?i) lasts to the end of its group. Python needs (?i:...), once in each alternative.
    flags_by_group: list[list[str]] = [[]]
    for found in _TOKEN.finditer(source):
        if found[1]:
            raise re.error("unterminated character set")
        token, flags = found[0], flags_by_group[-1]
        if token.startswith("(?") and token.endswith(")"):
            flags.append(f"{token[:-1]}:")
            parts.append(flags[-1])
        elif token == "|":
            parts += [")" * len(flags), "|", *flags]
        elif token == ")":
            if len(flags_by_group) == 1:
                raise re.error("unbalanced parenthesis")
            parts.append(")" * (len(flags_by_group.pop()) + 1))
        else:
            if token.startswith("("):
                flags_by_group.append([])
            parts.append(_translate(token))
    return "".join(parts) + ")" * len(flags_by_group[0])


def _translate(token: str) -> str:
    if token.startswith("[") and len(token) > 1:
        return f"[{_members(token[1:-1])}]"
    if token.startswith((r"\p{", r"\P{")):
        return f"[{'^' if token[1] == 'P' else ''}{_posix(token)}]"
    if token.startswith(r"\Q"):
        return re.escape(token[2:].removesuffix(r"\E"))
    if token.startswith(r"\k<"):
        return f"(?P={token[3:-1]})"
    return _RENAMED.get(token, token)


def _members(content: str) -> str:
    parts, before = [], ""
    for member in _MEMBER.findall(content):
        if member in ("[", "&&") or member.startswith(r"\P"):
            raise re.error("a nested character class is not supported")
        if member.startswith(r"\p{"):
            parts.append(_posix(member))
        # A hyphen after a class such as \d is literal, not a range.
        elif member == "-" and re.match(r"\\[dDsSwWp]", before):
            parts.append(r"\-")
        else:
            parts.append(_translate(member) if member.startswith(r"\Q") else member)
        before = member
    return "".join(parts)


def _posix(token: str) -> str:
    if token[3:-1] not in POSIX_CLASSES:
        raise re.error(f"{token} is not supported")
    return POSIX_CLASSES[token[3:-1]]
