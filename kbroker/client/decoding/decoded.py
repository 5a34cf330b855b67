"""`Decoded`: the result of a decoder, and the text that stands for it on a page, in a search and on a terminal."""

from __future__ import annotations

import codecs
import re
from collections.abc import Callable
from enum import StrEnum
from typing import NamedTuple

from kbroker.client.decoding.json_text import with_letters

# Stands for a byte that is no letter. A full stop would not tell such a byte from a stored full stop.
NO_LETTER = "·"
SCHEMA_STEP = "schema "  # and its id

# Control characters, and those that turn text around.
_HIDDEN = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ufeff]")
_LETTERS = bytes(byte if 0x20 <= byte < 0x7F else ord(NO_LETTER) for byte in range(256))


class Form(StrEnum):
    """The kind of a decoder's result."""

    JSON = "json"
    TEXT = "text"
    HEX = "hex"


class Undecodable(ValueError):
    """Bytes are not in a decoder's format, or are beyond its limits. The message is the reason."""


class Decoded(NamedTuple):
    """A key, value or header after decoding. `data` is UTF-8, unless the form is hex."""

    form: Form
    data: bytes
    steps: tuple[str, ...] = ()  # the formats that were taken off, the outermost first
    reason: str = ""  # why decoding has not gone further
    is_cut: bool = False
    schema_name: str = ""  # of the schema that has decoded it, as `--value-schema` takes it

    @property
    def text(self) -> str:
        """The readable form: JSON has letters in place of their escapes."""
        if self.form is Form.HEX:
            return self.data.hex(" ")
        text = codecs.utf_8_decode(self.data, "backslashreplace", not self.is_cut)[0]
        return with_letters(text) if self.form is Form.JSON else text

    @property
    def is_framed(self) -> bool:
        """Whether the innermost format that was taken off is Confluent's frame."""
        return bool(self.steps) and self.steps[-1].startswith(SCHEMA_STEP)

    @property
    def schema_id(self) -> str:
        """The id or GUID in Confluent's frame; an empty string without one."""
        ids = (step.removeprefix(SCHEMA_STEP) for step in self.steps if step.startswith(SCHEMA_STEP))
        return next(ids, "")

    def inside(self, step: str) -> Decoded:
        """Return the result as the content of an outer format."""
        return self._replace(steps=(step, *self.steps))

    def cut(self, size_bytes: int) -> Decoded:
        """Return the beginning of the result."""
        if len(self.data) <= size_bytes:
            return self
        return self._replace(data=self.data[:size_bytes], is_cut=True)


# Raises Undecodable, and nothing else.
Decoder = Callable[[bytes], Decoded]


def visible(text: str) -> str:
    """Return a text with escapes for the characters that a browser would hide or obey."""
    return _HIDDEN.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def letters_in(data: bytes) -> str:
    """Return the printable ASCII of binary data, with `NO_LETTER` for each other byte."""
    return data.translate(_LETTERS).decode("latin-1")


def hex_dump(data: bytes) -> str:
    """Return rows of a position, 16 bytes in hex, and their letters."""
    rows = ((at, data[at : at + 16]) for at in range(0, len(data), 16))
    return "\n".join(f"{at:06x}  {row.hex(' '):47}  {letters_in(row)}" for at, row in rows)
