"""Reads and writes Java's properties format, as in Kafka's `server.properties`. Does not validate option names."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from kbroker.config.text import decode_text
from kbroker.errors import StartError

_BLANK = " \t\f"
_ESCAPES = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}
_TRIMMED = "".join(map(chr, range(0x21)))  # the characters that Java's String.trim() removes
_KEPT_BYTE = re.compile("[\udc80-\udcff]")  # matches the surrogate escapes of bytes that are not UTF-8
_NOT_IN_KEY, _NOT_IN_VALUE = re.compile(r"[^A-Za-z0-9._-]"), re.compile(r"[^ -~]|\\")
# This prefix and a line number replace a key that may be part of a secret and must not be shown.
STRAY = "line#"


def may_be_secret(key: str, value: str) -> bool:
    """Tell whether an entry looks like a line of base64 or a password on its own, and not like an option."""
    return not value.strip("=") and not re.fullmatch(r"[a-z]+(\.[a-z0-9_-]+)+", key)


def parse_properties(data: bytes, path: str) -> dict[str, str]:
    """Parse a properties file.

    The last value of a repeated key wins, and values are trimmed as in Kafka.

    Raises StartError for an unsupported encoding, an invalid escape or an unterminated PEM block.
    """
    return {key: value for key, (value, _) in parse_lines(data, path).items()}


def parse_lines(data: bytes, path: str) -> dict[str, tuple[str, int]]:
    """Parse a properties file like `parse_properties`, and return each value with its line number."""
    try:
        text = decode_text(data, errors="surrogateescape")  # comments may contain invalid UTF-8
    except ValueError as error:
        raise StartError(f"{path} is {error}") from None
    values = {}
    for number, line in _logical_lines(text):
        kept = _KEPT_BYTE.search(line)
        if kept:
            raise StartError(
                f"{path} line {number} is not valid UTF-8 (byte 0x{ord(kept[0]) & 0xFF:02x}, possibly Latin-1 or "
                "Windows-1252). Save the file as UTF-8"
            )
        if line.count("-----BEGIN ") > line.count("-----END "):
            raise StartError(
                f"{path} line {number} starts a PEM block that is not terminated. End every line of the "
                "block except the last with a backslash, or move the block to a separate file"
            )
        key, value = _split(line)
        try:
            values[_unescaped(key)] = _unescaped(value).strip(_TRIMMED), number
        except ValueError:
            raise StartError(
                f"{path} line {number}: \\u is not followed by four hexadecimal digits. Write the character "
                "itself, or \\\\u for a backslash"
            ) from None
    return values


def properties_text(comment: str, options: Mapping[str, str]) -> str:
    """Return a file's text, in ASCII: Java reads a properties file as Latin-1."""

    def escape(found: re.Match[str]) -> str:
        return "".join(f"\\u{unit}" for unit in found[0].encode("utf-16-be").hex(" ", 2).split())

    lines = [
        f"{_NOT_IN_KEY.sub(escape, name)}={_NOT_IN_VALUE.sub(escape, value)}\n"
        for name, value in options.items()
    ]
    return f"# {comment}\n{''.join(lines)}"


def _logical_lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield each logical line with its first line number, joining continuations and skipping comments and blanks."""
    lines = text.replace("\r\n", "\n").replace("\r", "\n").split("\n")
    joined, first = "", 0
    for number, line in enumerate(lines, 1):
        line = line.lstrip(_BLANK)
        if not joined:
            if not line or line[0] in "#!":
                continue
            first = number
        if _continues(line):
            joined += line[:-1]
            continue
        yield first, joined + line
        joined = ""
    if joined:
        yield first, joined


def _continues(line: str) -> bool:
    """Return whether the line ends in an unescaped backslash, which continues it on the next line."""
    return (len(line) - len(line.rstrip("\\"))) % 2 == 1


def _split(line: str) -> tuple[str, str]:
    """Key and value: the key ends at the first '=', ':' or blank that is not escaped."""
    at = 0
    while at < len(line) and line[at] not in "=:" + _BLANK:
        at += 2 if line[at] == "\\" else 1
    key, rest = line[:at], line[at:].lstrip(_BLANK)
    if rest[:1] in ("=", ":"):
        rest = rest[1:].lstrip(_BLANK)
    return key, rest


def _unescaped(text: str) -> str:
    if "\\" not in text:
        return text
    out = []
    at = 0
    while at < len(text):
        char = text[at]
        at += 1
        if char == "\\" and at < len(text):
            char = text[at]
            at += 1
            if char == "u":
                digits = text[at : at + 4]
                if len(digits) < 4 or not all(digit in "0123456789abcdefABCDEF" for digit in digits):
                    raise ValueError(digits)
                char = chr(int(digits, 16))
                at += 4
            else:
                char = _ESCAPES.get(char, char)
        out.append(char)
    # Combine surrogate pairs, which Java uses to escape characters above U+FFFF.
    return "".join(out).encode("utf-16", "surrogatepass").decode("utf-16", "replace")
