"""`Value`: a node of a parsed file and its location, with methods that convert it to the expected type."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from typing import Any

from kbroker.config.groups import GROUP_OPTIONS
from kbroker.config.topics import TOPIC_OPTIONS
from kbroker.protocol.wire import STRING_BYTES_MAX
from kbroker.provisioning.definitions import ENTITY_TYPES, LIMITS, ValuePath, WrongDefinition
from kbroker.text.spelling import did_you_mean

FLAGS = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}
_INNER_KEYS: dict[str, Collection[str]] = {
    "configs": {*TOPIC_OPTIONS, *GROUP_OPTIONS},
    "limits": LIMITS,
    "entity": ENTITY_TYPES,
}
_LEADING_ZERO = re.compile(r"[-+]?0[0-9]+")


class _Blank(str):
    __slots__ = ()


# The value of a key with nothing after its colon. Unlike an explicit "" or null, this is probably a mistake.
BLANK = _Blank()


def hint_for_indentation(name: str, known: Collection[str]) -> str:
    """Return an indentation hint if the unknown key `name` belongs inside one of its `known` sibling keys, or else ""."""
    for key, names in _INNER_KEYS.items():
        if key in known and name in names:
            return f". Indent it below `{key}:`"
    return ""


class Value:
    """A parsed mapping, list, string or None. A failed conversion raises WrongDefinition with the value's location."""

    __slots__ = ("raw", "value_path")

    def __init__(self, raw: Any, value_path: ValuePath = ()) -> None:
        self.raw, self.value_path = raw, value_path

    @property
    def key(self) -> str:
        """The nearest mapping key above this value, which error messages use as the value's name."""
        return next((step for step in reversed(self.value_path) if isinstance(step, str)), "the file")

    def wrong(self, message: str) -> WrongDefinition:
        """Return a WrongDefinition that points at this value."""
        return WrongDefinition(message, self.value_path)

    def fields(self, known: Collection[str], *required: str) -> dict[str, Value]:
        """Return a mapping's fields by name. Rejects a field that is not `known`, and a missing `required` field."""
        if not isinstance(self.raw, dict):
            raise self.wrong(
                f"expected a mapping of fields. Write {required[0]}: VALUE, with a space after the colon"
            )
        found = self.mapping()
        for name, value in found.items():
            if name not in known:
                # Truncate the key at its first separator, because a mistyped "password=..." would otherwise be printed.
                shown = re.sub(r"(?s)([:= ]).+", r"\1...", name)[:60]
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
        return {key: Value(raw, (*self.value_path, key)) for key, raw in self.raw.items()}

    def items(self) -> Iterator[Value]:
        """Yield the items of a list. A single string is treated as a list with one item."""
        if isinstance(self.raw, dict):
            raise self.wrong(
                f'"{self.key}" must be a list. Begin each entry with a dash, or put the entries between [ '
                "and ]"
            )
        if isinstance(self.raw, list):
            yield from (Value(raw, (*self.value_path, index)) for index, raw in enumerate(self.raw))
        elif self.raw:
            yield self

    def text(self, *, may_be_empty: bool = False) -> str:
        """Return the value as a string that is valid Unicode and fits in a Kafka protocol string."""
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
        """Return the string, but reject an integer with a leading zero. YAML tools read 010 as 8, and brokers as 10."""
        text = self.text(may_be_empty=may_be_empty)
        if _LEADING_ZERO.fullmatch(text):
            raise self.wrong(
                f"`{self.key}` is {text[:40]}, which may be meant as octal. Remove the leading zero"
            )
        return text

    def count(self, at_most: int) -> int:
        """Return the value as an integer from 1 to `at_most`."""
        text = self.unambiguous().removesuffix(".0")  # some JSON tools rewrite 3 as 3.0
        if not re.fullmatch(r"[0-9]{1,10}", text) or not 1 <= int(text) <= at_most:
            default = ", or omit it to use the default" if text in ("-1", "0") else ""
            raise self.wrong(f"`{self.key}` is {text[:40]!r}. Use a number from 1 to {at_most}{default}")
        return int(text)

    def flag(self) -> bool:
        """Return the value as a boolean. Accepts true/false, yes/no and on/off, in any letter case."""
        if (text := self.text().lower()) not in FLAGS:
            raise self.wrong(f"`{self.key}` is {text[:40]!r}. Use true or false")
        return FLAGS[text]

    def choice(self, what: str, names: Collection[str]) -> str:
        """Return the item of the uppercase `names` that the value matches, ignoring case, hyphens and underscores."""
        if (word := self.text()) in names:
            return word
        letters = word.upper().replace("-", "").replace("_", "")
        for name in names:
            if name.replace("_", "") == letters:
                return name
        raise self.wrong(f"{word[:40]!r} is not a valid {what}. Choose from {', '.join(names)}")
