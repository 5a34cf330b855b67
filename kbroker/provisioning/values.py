"""`Value`: a part of a parsed file with its place, converted on demand to what is due there. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from typing import Any

from kbroker.config.groups import GROUP_OPTIONS
from kbroker.config.topics import TOPIC_OPTIONS
from kbroker.protocol.wire import STRING_BYTES_MAX
from kbroker.provisioning.definitions import ENTITY_TYPES, LIMITS, Place, WrongDefinition
from kbroker.spelling import did_you_mean

FLAGS = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}
_INNER_KEYS: dict[str, Collection[str]] = {
    "configs": {*TOPIC_OPTIONS, *GROUP_OPTIONS},
    "limits": LIMITS,
    "entity": ENTITY_TYPES,
}
_LEADING_ZERO = re.compile(r"[-+]?0[0-9]+")


class _Blank(str):
    __slots__ = ()


# The value of a key with nothing behind its colon. That is most likely a slip, unlike "" or null.
BLANK = _Blank()


def hint_for_indentation(name: str, known: Collection[str]) -> str:
    """Return a hint for an unknown key that belongs into one of the `known` mappings beside it, or else nothing."""
    for key, names in _INNER_KEYS.items():
        if key in known and name in names:
            return f". Indent it below `{key}:`"
    return ""


class Value:
    """A mapping, a list, a text or None. Each method raises WrongDefinition with the place."""

    __slots__ = ("place", "raw")

    def __init__(self, raw: Any, place: Place = ()) -> None:
        self.raw, self.place = raw, place

    @property
    def key(self) -> str:
        """The innermost key of the place."""
        return next((step for step in reversed(self.place) if isinstance(step, str)), "the file")

    def wrong(self, message: str) -> WrongDefinition:
        """Return an error at this place."""
        return WrongDefinition(message, self.place)

    def fields(self, known: Collection[str], *required: str) -> dict[str, Value]:
        """Return the fields of a mapping that has only `known` ones."""
        if not isinstance(self.raw, dict):
            raise self.wrong(
                f"expected a mapping of fields. Write {required[0]}: VALUE, with a space after the colon"
            )
        found = self.mapping()
        for name, value in found.items():
            if name not in known:
                shown = re.sub(r"(?s)([:= ]).+", r"\1...", name)[:60]  # the rest may be a password
                hint = hint_for_indentation(name, known) or did_you_mean(
                    name, known, otherwise=", ".join(known)
                )
                raise value.wrong(f"unknown field `{shown}`{hint}")
        for name in required:
            if name not in found:
                raise self.wrong(f"`{name}` is missing. Add it")
        return found

    def mapping(self) -> dict[str, Value]:
        """Return the values of a mapping by key. A key without a value stands for an empty mapping."""
        if self.raw in (None, ""):
            return {}
        if not isinstance(self.raw, dict):
            raise self.wrong(
                f"`{self.key}` must be a mapping. Write NAME: VALUE for each entry, without a dash or ="
            )
        return {key: Value(raw, (*self.place, key)) for key, raw in self.raw.items()}

    def items(self) -> Iterator[Value]:
        """Yield the values of a list. A single text stands for a list of one."""
        if isinstance(self.raw, dict):
            raise self.wrong(
                f'"{self.key}" must be a list. Begin each entry with a dash, or put the entries between [ '
                "and ]"
            )
        if isinstance(self.raw, list):
            yield from (Value(raw, (*self.place, index)) for index, raw in enumerate(self.raw))
        elif self.raw:
            yield self

    def text(self, *, may_be_empty: bool = False) -> str:
        """Return a text that fits into a request."""
        text = self.raw
        if text is None:
            raise self.wrong(f'`{self.key}` is null. Set a value, or put "null" in quotes if it is a name')
        if not isinstance(text, str):
            raise self.wrong(f"`{self.key}` must be a string. Check its indentation, or put quotes around it")
        if text is BLANK or not (text or may_be_empty):
            raise self.wrong(f"`{self.key}` is empty. Set a value")
        if text.encode(errors="replace")[:STRING_BYTES_MAX].decode(errors="ignore") != text:
            raise self.wrong(
                f"{text[:40]!r} is not a valid Unicode string of at most {STRING_BYTES_MAX:,} bytes. "
                "Correct it"
            )
        return text

    def unambiguous(self, *, may_be_empty: bool = False) -> str:
        """Return a text that may be a number. Other readers of YAML take 010 for 8, and brokers for 10."""
        text = self.text(may_be_empty=may_be_empty)
        if _LEADING_ZERO.fullmatch(text):
            raise self.wrong(
                f"`{self.key}` is {text[:40]}, which may be meant as octal. Remove the leading zero"
            )
        return text

    def count(self, at_most: int) -> int:
        """Return a whole number from 1 on."""
        text = self.unambiguous().removesuffix(".0")  # some tools rewrite JSON so
        if not re.fullmatch(r"[0-9]{1,10}", text) or not 1 <= int(text) <= at_most:
            default = ", or omit it to use the default" if text in ("-1", "0") else ""
            raise self.wrong(f"`{self.key}` is {text[:40]!r}. Use a number from 1 to {at_most}{default}")
        return int(text)

    def flag(self) -> bool:
        """Return true or false, in any of YAML's spellings."""
        if (text := self.text().lower()) not in FLAGS:
            raise self.wrong(f"`{self.key}` is {text[:40]!r}. Use true or false")
        return FLAGS[text]

    def choice(self, what: str, names: Collection[str]) -> str:
        """Return one of `names`, which are in upper case. Case, - and _ do not count: DescribeConfigs is one too."""
        if (word := self.text()) in names:
            return word
        letters = word.upper().replace("-", "").replace("_", "")
        for name in names:
            if name.replace("_", "") == letters:
                return name
        raise self.wrong(f"{word[:40]!r} is not a valid {what}. Choose from {', '.join(names)}")
