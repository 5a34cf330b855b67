"""Bytes, times and numbers as pages show them. JSON is indented without parsing its numbers, so they stay exact."""

from __future__ import annotations

import codecs
import re
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from html import escape
from typing import NamedTuple
from urllib.parse import quote, urlencode

import msgspec
from markupsafe import Markup

from kbroker.client.sizes import size_text

FORMS = ("auto", "text", "hex")
# A record's own page shows so much of a key or value. A download has all.
SHOWN_BYTES_MAX = 64 << 10
# The headers on a record's own page share so many bytes.
HEADERS_BYTES_MAX = 256 << 10
HEADERS_MAX = 200
# JSON that grows by more than this factor when it is indented is shown as it is.
INDENTED_GROWTH_MAX = 8
LINE_LENGTH_MAX = 200

_BINARY = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1a\x1c-\x1f]")
# Control characters, and those that turn text around.
_HIDDEN = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ufeff]")
_JSON_TOKEN = re.compile(
    r'(?P<name>"(?:[^"\\]|\\.)*"(?=:))|(?P<string>"(?:[^"\\]|\\.)*")|(?P<literal>[-\w][-+.\w]*)'
)
_AS_ASCII = bytes(byte if 0x20 <= byte < 0x7F else ord(".") for byte in range(256))
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_FIRST_WORDS = ("a", "an", "no", "nobody", "only", "reads", "the", "there", "this", "you")
_SPANS = ((86_400, "d"), (3_600, "h"), (60, "min"), (1, "s"))


class Shown(NamedTuple):
    """A key, value or header as text."""

    form: str  # json, text, hex, empty or null
    line: str  # its beginning, in one line
    block: str  # Markup for JSON
    is_cut: bool = False


def shown(data: bytes | None, size: int = 0, form: str = "auto") -> Shown:
    """Return bytes in the wanted form. `size` is their whole length, where `data` is only the beginning."""
    if not data:
        return Shown("null" if data is None else "empty", "", "")
    is_cut = max(size, len(data)) > min(len(data), SHOWN_BYTES_MAX)
    data = data[:SHOWN_BYTES_MAX]
    text = None if form == "hex" else _text(data, is_cut=is_cut, by_force=form == "text")
    if text is None:
        return Shown("hex", data[: LINE_LENGTH_MAX // 3].hex(" "), _hex_dump(data), is_cut)
    line = " ".join(text[:LINE_LENGTH_MAX].split())
    indented = _indented(data) if form == "auto" and not is_cut else None
    return Shown("text", line, text, is_cut) if indented is None else Shown("json", line, _coloured(indented))


def headers(
    pairs: Sequence[tuple[str, bytes | None]], form: str, *, in_list: bool
) -> list[tuple[str, Shown]]:
    """Return a record's first headers. A value has a block only where its line does not show all of it."""
    pairs = pairs[:HEADERS_MAX]
    found = []
    for name, data in pairs:
        most = LINE_LENGTH_MAX if in_list else HEADERS_BYTES_MAX // len(pairs)
        value = shown(data and data[:most], len(data or b""), form)
        fits = not value.is_cut and value.line in (value.block, data and data[:most].hex(" "))
        found.append((visible(name[:LINE_LENGTH_MAX]), value._replace(block="") if fits else value))
    return found


def visible(text: str) -> str:
    """Return a text with escapes for the characters that a browser would hide or obey."""
    return _HIDDEN.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def _text(data: bytes, *, is_cut: bool, by_force: bool) -> str | None:
    decoder = codecs.getincrementaldecoder("utf-8")("backslashreplace" if by_force else "strict")
    try:
        text = decoder.decode(data, final=not is_cut)
    except UnicodeDecodeError:
        return None
    return visible(text) if by_force or not _BINARY.search(text) else None


def _indented(data: bytes) -> str | None:
    if data.lstrip()[:1] not in (b"{", b"["):
        return None
    try:
        indented = msgspec.json.format(data, indent=2)
    except (msgspec.DecodeError, RecursionError):
        return None
    return visible(indented.decode()) if len(indented) <= INDENTED_GROWTH_MAX * len(data) else None


def _coloured(indented: str) -> Markup:
    pieces: list[str] = []
    at = 0
    for token in _JSON_TOKEN.finditer(indented):
        pieces += (
            escape(indented[at : token.start()]),
            f'<span class="{token.lastgroup}">{escape(token[0])}</span>',
        )
        at = token.end()
    return Markup("".join(pieces) + escape(indented[at:]))


def _hex_dump(data: bytes) -> str:
    rows = ((at, data[at : at + 16]) for at in range(0, len(data), 16))
    return "\n".join(f"{at:06x}  {row.hex(' '):47}  {row.translate(_AS_ASCII).decode()}" for at, row in rows)


def moment(time_ms: int) -> str:
    """Return a timestamp in UTC, or its number where no calendar has it."""
    if time_ms < 0:
        return "no time"
    try:
        return (
            (_EPOCH + timedelta(milliseconds=time_ms)).isoformat(" ", "milliseconds").removesuffix("+00:00")
        )
    except OverflowError:
        return str(time_ms)


def duration(seconds: float) -> str:
    """Return a time span in its two largest units: 3 h 5 min."""
    left = max(round(seconds), 0)
    parts: list[tuple[int, str]] = []
    for length, unit in _SPANS:
        if left >= length or parts:
            parts.append((left // length, unit))
            left %= length
    return " ".join(f"{count:,} {unit}" for count, unit in parts[:2] if count) or "0 s"


def number(value: float | None) -> str:
    """Return a count with separators; a rate below ten has one decimal."""
    if value is None:
        return "–"
    if isinstance(value, int):
        return f"{value:,}"
    return f"{value:,.{int(0 < abs(value) < 10)}f}"


def size(size_bytes: int | None) -> str:
    """Return a number of bytes with its unit."""
    return "–" if size_bytes is None else size_text(size_bytes)


def counted(count: int, noun: str) -> str:
    """Return "1 topic" or "2 topics"."""
    return f"{count:,} {noun}{'s' * (count != 1)}"


def sentence(text: str) -> str:
    """Return a client's message with a full stop, and with a capital unless it may begin with a name."""
    if text.partition(" ")[0] in _FIRST_WORDS:
        text = text[0].upper() + text[1:]
    return text if text.endswith((".", "?")) else f"{text}."


def address(section: str, name: str | None = None, *rest: str | int, **query: object) -> str:
    """Return the address of a page, such as that of ("topics", "orders", "configs"). Empty parameters are left out."""
    kept = {
        key: value for key, value in query.items() if value is not None and value is not False and value != ""
    }
    if name in ("", ".", "..", "-"):  # a browser resolves dots in a path, even escaped ones
        name, kept = "-", kept | {"name": name}
    parts = [section, *([] if name is None else [name]), *rest]
    path = "/" + "/".join(quote(str(part), safe="") for part in parts)
    return f"{path}?{urlencode(kept)}" if kept else path
