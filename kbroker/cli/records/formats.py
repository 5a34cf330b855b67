"""Parses the format strings of `consume --format`, which use the same tokens and escapes as `kcat -f`."""

from __future__ import annotations

import os
import re
from collections.abc import Callable

from kbroker.model import PartitionKey
from kbroker.protocol.record import Record, name_bytes

Part = Callable[[PartitionKey, Record], bytes]

# Tokens that print data from producers. Control characters in that data are escaped on a terminal.
DATA: dict[str, Part] = {
    "s": lambda _, record: record.value or b"",
    "k": lambda _, record: record.key or b"",
    "h": lambda _, record: b",".join(
        name_bytes(name) + b"=" + (b"NULL" if value is None else value) for name, value in record.headers
    ),
}
OTHERS: dict[str, Part] = {
    "t": lambda tp, _: tp[0].encode(),
    "p": lambda tp, _: b"%d" % tp[1],
    "o": lambda _, record: b"%d" % record.offset,
    "T": lambda _, record: b"%d" % record.timestamp,
    "S": lambda _, record: b"%d" % length(record.value),
    "K": lambda _, record: b"%d" % length(record.key),
    "R": lambda _, record: length(record.value).to_bytes(4, "big", signed=True),
}
HELP = (
    "%s value, %k key, %h headers, %t topic, %p partition, %o offset, %T time in milliseconds, %S and %K lengths of value "
    "and key, %R length in four bytes, %% a percent sign; \\n, \\t, \\xHH"
)

_PIECE = re.compile(r"%(.?)|[^%]+", re.DOTALL)
_ESCAPE = re.compile(rb"\\(?:x([0-9a-fA-F]{1,2})|(0[0-7]{0,3}|[1-9][0-9]{0,2})|(.))", re.DOTALL)
_NAMED = {b"n": b"\n", b"r": b"\r", b"t": b"\t"}


def parse_format(text: str, show: Callable[[bytes], bytes] | None = None) -> list[bytes | Part]:
    """Split a format string into literal bytes and functions that each render one field of a record.

    `show` is applied to keys, values and headers. Raises ValueError for an unknown token.
    """
    found: list[bytes | Part] = []
    for piece in _PIECE.finditer(text):
        token = piece[1]
        if token is None:
            found.append(_ESCAPE.sub(_unescaped, os.fsencode(piece[0])))
        elif token == "%":
            found.append(b"%")
        elif token in DATA:
            found.append(DATA[token] if show is None else _shown(DATA[token], show))
        elif token in OTHERS:
            found.append(OTHERS[token])
        else:
            cure = " (a line ends with \\n)" if token == "n" else ""
            raise ValueError(f"unknown format token %{token}{cure}. Valid tokens: {HELP}")
    return found


def length(data: bytes | None) -> int:
    """Return the size of a key or value in bytes, or -1 if it is null."""
    return -1 if data is None else len(data)


def _shown(part: Part, show: Callable[[bytes], bytes]) -> Part:
    return lambda tp, record: show(part(tp, record))


def _unescaped(match: re.Match[bytes]) -> bytes:
    """Return the byte for a backslash escape. As in kcat, a number is octal if it starts with 0, or else decimal."""
    hexadecimal, number, char = match.groups()
    if char is not None:
        return _NAMED.get(char, char)
    value = int(hexadecimal, 16) if hexadecimal else int(number, 8 if number[:1] == b"0" else 10)
    return bytes([value & 0xFF])
