"""`Document`: a YAML or JSON file parsed into mappings, lists and strings, with the line number of each value.

YAML infers types from spelling: `no` becomes false, `010` becomes 8 and `1:30` becomes 90. A group may well be named
`no`, so this module builds the values itself from PyYAML's parser events. Every scalar stays a string, which `entries`
converts where it expects a number or a boolean. Only `null` and `~` become None.

Building from events also lets this module reject input that a YAML loader would accept silently or process slowly:
duplicate keys, a second document, exponential aliases, too many values, and deep nesting.

Invariant: no error message quotes a value from the file, because the value could be a misplaced password.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import yaml

from kbroker import nesting
from kbroker.config.text import decode_text
from kbroker.provisioning.budget import Budget
from kbroker.provisioning.definitions import ValuePath, WrongDefinition
from kbroker.provisioning.values import BLANK

# The maximum nesting depth. A valid file needs only five levels.
DEPTH_MAX = 20
# The maximum number of values that a file's aliases may expand to. Ten nested aliases can expand to billions.
ALIASED_VALUES_MAX = 1_000_000
# The maximum total length of the strings that aliases expand to. A string is validated again each time it is used.
ALIASED_CHARACTERS_MAX = 64 << 20
# The maximum number of values in a file, not counting aliases. Even the largest `kbroker export` has fewer. Each value is
# charged at least BYTES_PER_VALUE to the `Budget`, because a short value takes far more memory than its text.
VALUES_MAX, BYTES_PER_VALUE = 5_000_000, 16

# Prefer the libyaml parser, which is included in PyYAML's wheels and is ten times as fast.
_LOADER = getattr(yaml, "CBaseLoader", yaml.BaseLoader)
_JSON = re.compile(r'\s*(\{\s*["}/]|/[/*])')
_NULLS = ("null", "Null", "NULL", "~")
_TAGS = (None, "!", *(f"tag:yaml.org,2002:{name}" for name in ("str", "int", "float", "bool", "map", "seq")))
_MERGE = "<<"
_TOO_MANY_VALUES = f"it has more than {VALUES_MAX:,} values. Split it, and apply the parts in several runs"
_VARIABLE = re.compile(r"\$\{|\$\(|^\$\w")
_CURLY_QUOTES = tuple("\u201c\u201d\u201e\u2018\u2019\u00ab")


class _Mapping(dict[str, Any]):
    __slots__ = ("lines",)
    lines: dict[Any, int]  # the line number of each key


class _List(list[Any]):
    __slots__ = ("lines",)
    lines: dict[Any, int]  # the line number of each item


class Document:
    """A parsed YAML or JSON file. The constructor raises WrongDefinition for the first error."""

    def __init__(self, data: bytes, budget: Budget) -> None:
        try:
            self._text = decode_text(data).lstrip("\ufeff").rstrip("\x1a")
        except ValueError as error:
            raise WrongDefinition(f"it is {error}") from None
        if self._text.lstrip().startswith("```") or self._text.rstrip().endswith("\n```"):
            raise WrongDefinition("it contains a Markdown code fence. Remove the lines with ```")
        self._is_json = bool(_JSON.match(self._text))
        self.root = (_from_json if self._is_json else _from_yaml)(self._text, budget)
        if not self.root:
            raise WrongDefinition(
                "it is empty. Declare topics in it, or check that `kbroker export` has succeeded"
            )

    def line_of(self, value_path: ValuePath) -> int | None:
        """Return the line number of the value at `value_path`, or of the closest enclosing value whose line is known."""
        line, value = None, self.root
        with suppress(WrongDefinition, LookupError, AttributeError):
            # The json module reports no line numbers, so parse the text again as YAML. First replace tabs and surrogate
            # escapes, which the YAML parser can reject.
            if self._is_json:
                value = _from_yaml(re.sub(r"\\u[dD]", r"\\u0", self._text.replace("\t", " ")), Budget())
            for step in value_path:
                line, value = value.lines[step], value[step]
        return line


def _from_json(text: str, budget: Budget) -> Any:
    values = sum(map(text.count, ",[{"))  # an upper bound, since strings may contain these characters
    if values > VALUES_MAX:
        raise WrongDefinition(_TOO_MANY_VALUES)
    budget.spend(max(BYTES_PER_VALUE * values - len(text), 0))
    try:
        return json.loads(
            nesting.checked(text),
            object_pairs_hook=_object,
            parse_int=str,
            parse_float=str,
            parse_constant=str,
        )
    except json.JSONDecodeError as error:
        raise WrongDefinition(
            f"line {error.lineno}, column {error.colno} is not valid JSON ({error.msg}). Check quotes and "
            "commas, and remove comments"
        ) from None
    except RecursionError:
        raise WrongDefinition(
            "it contains a value that is too large. Use a file written by `kbroker export`"
        ) from None


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for key, value in pairs:
        if key in found:
            raise WrongDefinition(f"an object has the key {key!r} twice. Merge the two entries")
        found[key] = str(value).lower() if isinstance(value, bool) else value
    return found


def _from_yaml(text: str, budget: Budget) -> Any:
    try:
        builder = _Builder(yaml.parse(text, _LOADER))
        root = builder.only_document()
    except yaml.MarkedYAMLError as error:
        raise _syntax_error(error, text) from None
    except yaml.reader.ReaderError as error:
        character = chr(error.character) if isinstance(error.character, int) else error.character
        line = text.count("\n", 0, max(text.find(character), 0)) + 1
        raise WrongDefinition(f"YAML does not allow the character {character!a}. Remove it", line) from None
    budget.spend(max(BYTES_PER_VALUE * builder.values - len(text), builder.aliased_characters))
    return root


def _syntax_error(error: yaml.MarkedYAMLError, text: str) -> WrongDefinition:
    marks = [mark for mark in (error.problem_mark, error.context_mark) if mark is not None]
    lines = text.splitlines()
    line = min(marks[0].line, len(lines) - 1)
    begun = f" in the block that starts on line {marks[-1].line + 1}" if marks[-1].line < line else ""
    if re.match(r"[ -]*\t", lines[line]):
        fix = "Indent with spaces, not tabs"
    elif re.match(r" *[\xa0\u2000-\u200b\u3000]", lines[line]):
        fix = "Indent with ordinary spaces, not special spaces copied from a web page"
    elif re.search(r"^(<{7}|={7}|>{7})", text, re.MULTILINE):
        fix = "Resolve the merge conflict"
    elif "alias" in (error.context or ""):
        fix = 'Put quotes around *, as in "*"'
    else:
        fix = "Check the indentation, the quotes, and the space after each colon"
    # PyYAML's pure-Python parser quotes a character of the file, which could be part of a password. Remove the quotation.
    problem = re.sub(r",? (but found|but got) .*| '(?:.*' |.*)", " ", error.problem or "").strip()
    return WrongDefinition(f"invalid YAML ({problem}{begun}). {fix}", line + 1)


class _Builder:
    """Builds values from YAML parser events. An alias shares its anchor's object, so callers must not modify the result."""

    def __init__(self, events: Iterator[Any]) -> None:
        self._events = events
        # By anchor name: the anchored value, and the numbers of values and characters that it contains.
        self._anchors: dict[str, tuple[Any, int, int]] = {}
        self.values = self._characters = 0  # running totals, including expanded aliases
        self._aliased_values = self.aliased_characters = 0

    def only_document(self) -> Any:
        """Return the only non-empty YAML document. Raises WrongDefinition if there is a second one."""
        root = None
        for event in self._events:
            if isinstance(event, yaml.NodeEvent) and (value := self._value(event, 0)):
                if root:
                    raise _fault("a second document begins here. Merge the two, and remove the ---", event)
                root = value
        return root

    def _value(self, event: Any, depth: int) -> Any:
        if isinstance(event, yaml.AliasEvent):
            return self._alias(event)
        if event.tag not in _TAGS:
            raise _fault(
                "tags are not supported. Write the value itself, in quotes if it begins with !", event
            )
        if depth > DEPTH_MAX:
            raise _fault(f"this is nested more than {DEPTH_MAX} levels deep. Check the brackets", event)
        values, characters = self.values, self._characters
        self.values += 1
        if values - self._aliased_values >= VALUES_MAX:
            raise _fault(_TOO_MANY_VALUES, event)
        if isinstance(event, yaml.ScalarEvent):
            value: Any = _scalar(event)
            self._characters += len(event.value)
        elif isinstance(event, yaml.SequenceStartEvent):
            value = self._list(depth + 1)
        else:
            value = self._mapping(depth + 1)
        if event.anchor is not None:
            self._anchors[event.anchor] = value, self.values - values, self._characters - characters
        return value

    def _alias(self, event: Any) -> Any:
        if event.anchor not in self._anchors:
            raise _fault(
                "this alias refers to an anchor that is undefined or that contains the alias itself. "
                "Define the anchor first, or put quotes around the text if it is not an alias",
                event,
            )
        value, values, characters = self._anchors[event.anchor]
        self.values += values
        self._characters += characters
        self._aliased_values += values
        self.aliased_characters += characters
        if self.aliased_characters > ALIASED_CHARACTERS_MAX:
            raise _fault(
                f"the aliases expand to more than {ALIASED_CHARACTERS_MAX >> 20} MiB of text. Use fewer "
                "aliases",
                event,
            )
        if self._aliased_values > ALIASED_VALUES_MAX:
            raise _fault(
                f"the aliases expand to more than {ALIASED_VALUES_MAX:,} values. Use fewer aliases", event
            )
        return value

    def _list(self, depth: int) -> _List:
        found = _List()
        found.lines = {}
        while not isinstance(event := next(self._events), yaml.SequenceEndEvent):
            found.lines[len(found)] = event.start_mark.line + 1
            found.append(self._value(event, depth))
        return found

    def _mapping(self, depth: int) -> _Mapping:
        found = _Mapping()
        found.lines, merges = {}, False
        while not isinstance(event := next(self._events), yaml.MappingEndEvent):
            key = self._value(event, depth)
            if not isinstance(key, str):
                raise _fault(
                    "a key must be a string. If this is a template with {{ }}, render it first", event
                )
            if key in found:
                raise _fault(
                    f"{key!r} appears twice, first on line {found.lines[key]}. Merge the two entries", event
                )
            found.lines[key] = event.start_mark.line + 1
            found[key] = self._value(next(self._events), depth)
            # A quoted "<<" is an ordinary key, not a merge key.
            merges |= key == _MERGE and not getattr(event, "style", None)
        if merges:
            _merge(found)
        return found


def _merge(into: _Mapping) -> None:
    """Expand YAML's `<<` merge key. The mapping's own keys take precedence, and earlier sources override later ones."""
    sources = into.pop(_MERGE)
    for source in sources if isinstance(sources, list) else [sources]:
        if not isinstance(source, _Mapping):
            raise WrongDefinition("<< can only merge mappings. Use <<: *NAME", into.lines[_MERGE])
        for key in source:
            into.setdefault(key, source[key])
            into.lines.setdefault(key, source.lines[key])


def _scalar(event: Any) -> str | None:
    """Return a scalar's string, or None for null.

    An unquoted scalar is rejected if it contains a likely mistake, such as typographic quotes or an unexpanded variable.
    """
    text: str = event.value
    if event.style or event.tag:
        return text
    if text in _NULLS or not text:
        return None if text else BLANK
    if text.startswith(_CURLY_QUOTES):
        raise _fault('the text contains typographic quotes. Replace them with "', event)
    if not text.isprintable() and (odd := [each for each in text if not each.isprintable() and each != "\n"]):
        raise _fault(f"the text contains the invisible character {odd[0]!a}. Retype the line", event)
    if _VARIABLE.search(text):
        raise _fault(
            "variables are not expanded. Write the value itself, or for a password use `password_env: NAME` "
            "without $",
            event,
        )
    return text


def _fault(message: str, event: Any) -> WrongDefinition:
    return WrongDefinition(message, event.start_mark.line + 1)
