"""`Decoded`: the result of a decoder, and its text for display and for searches."""

from __future__ import annotations

import codecs
import re
from collections.abc import Callable
from enum import StrEnum
from typing import NamedTuple

from kbroker.client.decoding.json_text import with_letters

# The placeholder for an unprintable byte. A period would be indistinguishable from a period in the data.
NO_LETTER = "·"
SCHEMA_STEP = "schema "  # the prefix of a `Decoded.steps` entry, followed by the schema id

# Control characters, bidirectional formatting characters and the byte-order mark.
_HIDDEN = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ufeff]")
_LETTERS = bytes(byte if 0x20 <= byte < 0x7F else ord(NO_LETTER) for byte in range(256))


class Form(StrEnum):
    """The kind of a decoder's result."""

    JSON = "json"
    TEXT = "text"
    HEX = "hex"


class Undecodable(ValueError):
    """The bytes are not in a decoder's format, or exceed its limits. The message is the reason."""


class Origin(NamedTuple):
    """The schema with which a key or value was decoded, as `Decoded` describes it."""

    schema_id: str
    type_name: str
    fingerprint: str


class Decoded(NamedTuple):
    """A key, value or header after decoding. `data` is UTF-8, unless the form is hex."""

    form: Form
    data: bytes
    steps: tuple[str, ...] = ()  # the encodings that were removed, the outermost first
    reason: str = ""  # why the data could not be decoded further
    is_cut: bool = False
    schema_name: str = ""  # the name of the schema that decoded the data, in the syntax of `--value-schema`
    type_name: str = ""  # the name of the data's type within that schema, such as "shop.OrderPlaced"
    fingerprint: str = ""  # identifies the definition of that type in any registry

    @property
    def text(self) -> str:
        """The text to display. Unnecessary JSON escapes are replaced with their characters."""
        if self.form is Form.HEX:
            return self.data.hex(" ")
        text = codecs.utf_8_decode(self.data, "backslashreplace", not self.is_cut)[0]
        return with_letters(text) if self.form is Form.JSON else text

    @property
    def is_framed(self) -> bool:
        """Whether the innermost removed encoding is Confluent's schema id framing."""
        return bool(self.steps) and self.steps[-1].startswith(SCHEMA_STEP)

    @property
    def schema_id(self) -> str:
        """The schema id or GUID that Confluent's serializer stored with the data, or an empty string if there is none."""
        ids = (step.removeprefix(SCHEMA_STEP) for step in self.steps if step.startswith(SCHEMA_STEP))
        return next(ids, "")

    def inside(self, step: str) -> Decoded:
        """Return a copy with `step` added as the outermost encoding."""
        return Decoded(
            self.form, self.data, (step, *self.steps), *self[3:]
        )  # `_replace` is several times slower

    def cut(self, size_bytes: int) -> Decoded:
        """Return the result truncated to `size_bytes`."""
        if len(self.data) <= size_bytes:
            return self
        return self._replace(data=self.data[:size_bytes], is_cut=True)


# A decoder raises only Undecodable.
Decoder = Callable[[bytes], Decoded]


def visible(text: str) -> str:
    """Escape the control and bidirectional characters in a text, which a browser would hide or act on."""
    return _HIDDEN.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def letters_in(data: bytes) -> str:
    """Return the printable ASCII of binary data, with `NO_LETTER` for each other byte."""
    return data.translate(_LETTERS).decode("latin-1")


def hex_dump(data: bytes) -> str:
    """Return a hex dump with the position, 16 bytes in hex and their ASCII characters in each row."""
    rows = ((at, data[at : at + 16]) for at in range(0, len(data), 16))
    return "\n".join(f"{at:06x}  {row.hex(' '):47}  {letters_in(row)}" for at, row in rows)
