"""`Needle` searches for a text in records as they are displayed.

Decoding is much slower than searching bytes. So a needle first searches the stored bytes for the text itself, and for
the byte patterns (marks) of formats whose displayed text differs from their bytes.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from kbroker.client.decoding.automatic import GZIP_MARK, MSGPACK_MARK, SNIFFED_BYTES
from kbroker.client.decoding.decoded import NO_LETTER, Decoded, Form, hex_dump, letters_in, visible
from kbroker.client.decoding.formats import UTF_16_MARKS

_SPACES = re.compile(r"[ \t\n\r]{2,}|[\t\n\r]")
_PUNCTUATION = re.compile(r"[ \t\n\r{}\[\],:]")
_SPACE_OF_INDENTATION = re.compile(r" (?:(?<=[{}\[\],:] )|(?=[{}\[\],:]))")
_IN_HEX = re.compile(r"[0-9a-f]{1,2}(?: [0-9a-f]{1,2})*")
_ACROSS_A_DUMP = re.compile(r"(?:^|\s)(?:[0-9a-f]{1,2}|[0-9a-f]{6})\s\s")
_IN_AN_INTEGER = re.compile(r"-?[0-9]*")
# The byte patterns with which an automatically detected integer begins in a batch: its varint length and its first bytes.
_POSITIVE = (b"\x08\x00", b"\x10\x00\x00\x00", b"\x10\x00\x00\x01")
_NEGATIVE = (b"\x08\xff\xff", b"\x10\xff\xff")
# Searching for one byte is much faster than searching for several. `_find` searches for a pattern's first byte as long
# as that byte's occurrences are at least this far apart.
RARE_BYTES = 500
# Bytes that are removed before a search: JSON indentation, and the zero that UTF-16 adds to each ASCII character.
_SKIPPED = b" \t\n\r\x00"
# `_LOWER` lowercases ASCII, and turns the start of every small MessagePack map into `_SMALL_MAP`. That allows a plain
# byte search before the slow MSGPACK_MARK regex.
_SMALL_MAP, _LARGE_MAP = b"\x81\xa1", b"\xde\x00"
_LOWER = bytes.maketrans(
    bytes([*range(0x81, 0x90), *range(0xA1, 0xC0), 0xD9]), b"\x81" * 15 + b"\xa1" * 32
).lower()


class Needle:
    """A search text. Matching ignores case, repeated whitespace, and spaces next to JSON punctuation."""

    def __init__(self, text: str) -> None:
        self._folded = folded(text).strip(" ")
        self._is_ascii, self._is_one_word = text.isascii(), not _PUNCTUATION.search(self._folded)
        # `_core` must occur in the stored bytes of any match. It is the longest non-ASCII word, or else the text
        # without spaces.
        words = (word.casefold() for word in _PUNCTUATION.split(text) if not word.isascii())
        self._core = max(words, key=len, default=re.sub("[ \0]", "", self._folded))
        self._bytes = self._core.encode(errors="replace")
        self._is_in_hex = bool(_IN_HEX.fullmatch(self._folded))
        self._is_across_dump = bool(_ACROSS_A_DUMP.search(text))
        self._is_in_integer = bool(_IN_AN_INTEGER.fullmatch(self._folded))
        # Hex, escapes and NO_LETTER exist only in the displayed text, so searching for them requires decoding.
        self._needs_decoding = self._is_in_hex or self._is_across_dump or "\\" in text or NO_LETTER in text
        codes = b"|".join(b"%02x" % byte for byte in set(self._bytes + self._bytes.upper() + b" "))
        self._escape = re.compile(rb"\\u00(?:%s)" % codes)

    def is_in(self, decoded: Decoded) -> bool:
        """Return whether the search text occurs in any displayed form of a key, value or header."""
        if decoded.form is not Form.HEX:
            return self.is_in_text(decoded.text)
        data = decoded.data
        return (
            (self._is_in_hex and self._folded in decoded.text)
            or self.is_in_text(letters_in(data))
            or (not self._is_ascii and self.is_in_text(data.decode(errors="replace")))
            or (self._is_across_dump and self.is_in_text(hex_dump(data[:SNIFFED_BYTES])))
        )

    def is_in_text(self, text: str) -> bool:
        """Return whether the search text occurs in `text`."""
        if "\\" in self._folded:
            text = visible(text)
        return self._folded in text.casefold() or (not self._is_one_word and self._folded in folded(text))

    def may_be_in_batch(self, body: bytes) -> bool:
        """Return whether a record in a batch's body may contain the search text after automatic decoding."""
        if self._may_be_in(body):
            return True
        if not self._is_in_integer:
            return False
        marks = _POSITIVE + _NEGATIVE if _has(body, b"\xff\xff") else _POSITIVE
        return any(
            self._bytes in b"%d" % int.from_bytes(body[at + 1 : at + 1 + mark[0] // 2], signed=True)
            for mark in marks
            for at in _places(body, mark)
        )

    def may_be_in_parts(self, parts: list[bytes]) -> bool:
        """Return whether a record's key, value or headers may contain the search text after automatic decoding."""
        if self._is_in_integer and any(len(part) in (4, 8) and part[0] in b"\x00\xff" for part in parts):
            return True
        return self._may_be_in(b"".join(parts))

    def _may_be_in(self, data: bytes) -> bool:
        if self._needs_decoding or _has(data, GZIP_MARK):
            return True
        lower = data.translate(_LOWER, _SKIPPED)
        if self._is_ascii and self._bytes in lower:
            return True
        if (_has(lower, _SMALL_MAP) or _has(data, _LARGE_MAP)) and MSGPACK_MARK.search(data):
            return True
        has_slashes = "/" in self._core and _has(lower, b"\\/")
        if self._is_ascii:
            is_escaped = has_slashes or (_has(lower, b"\\u00") and self._escape.search(lower) is not None)
            return is_escaped and self._core in self._unescaped(lower).replace(" ", "")
        if any(_has(data, mark) for mark in UTF_16_MARKS):
            return True
        if (has_slashes or _has(lower, b"\\u")) and self._core in self._unescaped(data.replace(b"\0", b"")):
            return True
        return self._core in data.decode(errors="ignore").casefold()

    def _unescaped(self, data: bytes) -> str:
        """Return the bytes as case-folded text, with JSON's Unicode and slash escapes replaced by their characters."""
        escaped = data.replace(b"\\/", b"/").decode(errors="ignore").encode("raw_unicode_escape")
        text = escaped.decode("raw_unicode_escape", "ignore")
        if max(self._core, default="") > "\uffff":  # JSON writes such a character as two escapes
            text = text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")
        return text.casefold()


def folded(text: str) -> str:
    """Return a text case-folded and with normalized whitespace, as a search compares it."""
    return _SPACE_OF_INDENTATION.sub("", _SPACES.sub(" ", text.casefold()))


def _has(data: bytes, mark: bytes) -> bool:
    return mark[0] in data and _find(data, mark, 0) >= 0


def _places(data: bytes, mark: bytes) -> Iterator[int]:
    at = -1
    while (at := _find(data, mark, at + 1)) >= 0:
        yield at


def _find(data: bytes, mark: bytes, start: int) -> int:
    """Return the next index of `mark`, or -1. For speed, search only for its first byte while that byte is rare."""
    at = data.find(mark[0], start)
    while at >= 0 and not data.startswith(mark, at):
        start = at + 1
        at = data.find(mark[0], start)
        if 0 <= at < start + RARE_BYTES:
            return data.find(mark, at)
    return at
