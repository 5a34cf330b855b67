"""Format decoded keys, values and headers for display. JSON is indented without parsing it, so numbers stay exact."""

from __future__ import annotations

import re
from html import escape
from typing import NamedTuple

from markupsafe import Markup

from kbroker.client.decoding.decoded import SCHEMA_STEP, Decoded, Form, hex_dump, letters_in, visible
from kbroker.client.decoding.frames import FRAME_BYTES
from kbroker.client.decoding.records import DecodedRecord, RecordDecoder
from kbroker.protocol.record import Record

# The single-record page truncates a key or value to this size. Downloads are not truncated.
SHOWN_BYTES_MAX = 64 << 10
# The maximum total size of all header values on the single-record page.
HEADERS_BYTES_MAX = 256 << 10
HEADERS_MAX = 200
# JSON is shown unindented if the indentation would exceed this multiple of its length.
INDENTED_GROWTH_MAX = 8
LINE_LENGTH_MAX = 200

_SPACES = re.compile(r"[ \t\n\r]+")
_JSON_TOKEN = re.compile(
    r'(?P<name>"(?:[^"\\]++|\\.)*+"(?=\s*:))|(?P<string>"(?:[^"\\]++|\\.?)*+"?)|(?P<literal>[-\w][-+.\w]*)'
    r"|(?P<empty>\[\s*\]|\{\s*\})|\S"
)


class Shown(NamedTuple):
    """A key, value or header, formatted for display."""

    form: str  # "json", "text", "hex", "empty" or "null"
    line: str  # a one-line preview
    block: str  # the multi-line view, which is HTML markup for indented JSON
    is_cut: bool = False
    steps: tuple[str, ...] = ()
    reason: str = ""

    @property
    def has_unread_schema(self) -> bool:
        """Whether the data has a schema id but is shown as hex, because it was not decoded with that schema."""
        return self.form == Form.HEX and any(step.startswith(SCHEMA_STEP) for step in self.steps)


def beginnings(record: Record, decoder: RecordDecoder) -> DecodedRecord:
    """Decode a record, truncating its key, value and headers to the limits of the single-record page."""
    share = HEADERS_BYTES_MAX // min(len(record.headers) or 1, HEADERS_MAX)
    return decoder.beginnings(record, SHOWN_BYTES_MAX, HEADERS_MAX, min(share, SHOWN_BYTES_MAX))


def shown(decoded: Decoded | None) -> Shown:
    """Format a key, value or header as a one-line preview and a multi-line view."""
    if decoded is None:
        return Shown("null", "", "")
    form, data, steps, reason, is_cut, *_ = decoded
    if not data:
        return Shown("empty", "", "", steps=steps, reason=reason)
    if form is Form.HEX:
        line, block = data[: LINE_LENGTH_MAX // 3].hex(" "), hex_dump(data)
        # Preview the readable strings in undecoded Avro or Protobuf, which identify a record better than hex does.
        if decoded.is_framed:
            is_in_header = not decoded.schema_id.isdecimal()
            line = _line_of(letters_in(data if is_in_header else data[FRAME_BYTES:]))
    else:
        text = visible(decoded.text)
        line, block = _line_of(text), (form is Form.JSON and _indented(text)) or text
    return Shown(form, line, block, is_cut, steps, reason)


def headers(pairs: list[tuple[str, Decoded | None]]) -> list[tuple[str, Shown]]:
    """Format headers as (name, value) pairs. A value's `block` is empty if its one-line preview is complete."""
    found = []
    for name, decoded in pairs:
        value = shown(decoded)
        fits = decoded is None or (not value.is_cut and value.line == visible(decoded.text))
        found.append((visible(name[:LINE_LENGTH_MAX]), value._replace(block="") if fits else value))
    return found


def _line_of(text: str) -> str:
    return _SPACES.sub(" ", text[: 4 * LINE_LENGTH_MAX]).strip(" ")[:LINE_LENGTH_MAX]


def _indented(text: str) -> Markup | None:
    """Return possibly truncated JSON as indented, highlighted HTML, or None if the indentation would be too large."""
    pieces: list[str] = []
    depth, room = 0, INDENTED_GROWTH_MAX * len(text)
    for token in _JSON_TOKEN.finditer(text):
        word, kind = token[0], token.lastgroup
        if kind == "empty":
            pieces.append(word[0] + word[-1])
        elif kind:
            pieces.append(f'<span class="{kind}">{escape(word)}</span>')
        elif word in "[{,]}":
            depth += (word in "[{") - (word in "]}")
            room -= 2 * depth
            if room < 0:
                return None
            indent = "\n" + "  " * depth
            pieces.append(indent + word if word in "]}" else word + indent)
        else:
            pieces.append(": " if word == ":" else escape(word))
    return Markup("".join(pieces))
