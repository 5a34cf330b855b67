"""Turn the text that Confluent's Java client prints of a descriptor into one that protoc takes. Lines keep their numbers.

Java writes a map as a repeated message with the option `map_entry`, and a default of bytes without quotes. It writes a
file of an edition as one of proto2 with the option `features`. Any other text stays as it is, also a wrong one.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from functools import cached_property
from typing import NamedTuple

from kbroker.schemas.limits import NAME_CHARACTERS_MAX
from kbroker.schemas.protobuf.literals import COMMENT, STRING

# protoc refuses far fewer blocks inside each other, and names the place.
_DEPTH_MAX = 100
# Java's layout has fewer tokens in a text of the largest size. A denser text is left to protoc.
_TOKENS_MAX = 300_000
_KEY_TYPE = re.compile(r"bool|string|[us]?int(?:32|64)|s?fixed(?:32|64)")
_MAY_BE_JAVAS = re.compile(r"map_entry|features|= -")
_TOKEN = re.compile(rf"{COMMENT}|({STRING}|[\w.]++|\S)")

_BYTES_FIELD = r"bytes \w++ = \d++ \["
_RAW = r"""(?:[^"'\\\n]|\\.){0,20000}"""  # each repetition takes memory
# Each branch has the text before the default and the default as its groups.
_BYTES_DEFAULT = re.compile(
    rf"""{COMMENT}|{STRING}"""
    rf"|(^ *+(?:optional |required )?{_BYTES_FIELD}default = )({_RAW})(?=\];$)"
    rf"""|(\b{_BYTES_FIELD}default = )((?:[^\]\["'\\\n]|\\.)*+)(?=\];)"""
    rf"|(\b{_BYTES_FIELD}\n(?:(?! *+(?:default = |\];)|.*= \d++ \[$).*\n)* *+default = )"
    rf"({_RAW}?)(?=\n *+\];$|,\n *+json_name = )",
    re.MULTILINE,
)


class Translation(NamedTuple):
    """A text for protoc, with what only Java's text says."""

    text: str
    # For each message with entries, by its name in the package: its nested messages, by the names that protoc gives them.
    orders: dict[str, list[str]]
    counts_entries: bool = False  # a message follows an entry, so its index depends on whether entries count
    is_edition: bool = False


class _Token(NamedTuple):
    text: str
    start: int

    @property
    def end(self) -> int:
        return self.start + len(self.text)


_Statement = list[_Token]


@dataclass
class _Block:
    head: _Statement
    outer: tuple[str, ...]  # the names of the blocks around it
    statements: list[_Statement] = field(default_factory=list)
    blocks: list[_Block] = field(default_factory=list)
    end: int = 0

    @cached_property
    def path(self) -> tuple[str, ...]:
        return (*self.outer, self.head[1].text) if self.head else ()


def translate(text: str) -> Translation:
    """Return the translation of any .proto text."""
    if "default = " in text:
        text = _BYTES_DEFAULT.sub(_quoted_default, text)
    blocks = _blocks_of(text) if _MAY_BE_JAVAS.search(text) else []
    return _Translator(text, blocks).run() if blocks else Translation(text, {})


def _quoted_default(found: re.Match[str]) -> str:
    last = found.lastindex
    return found[0] if last is None else f'{found[last - 1]}"{found[last]}"'


def _blocks_of(text: str) -> list[_Block]:
    """Return the file and all blocks in it; none if their braces do not match."""
    blocks = [_Block([], ())]
    open_blocks, statement, depth = blocks[:], _Statement(), 0
    for count, found in enumerate(_TOKEN.finditer(text)):
        if count > _TOKENS_MAX:
            return []
        if (word := found[1]) is None:
            continue
        token = _Token(word, found.start())
        if (
            depth or word == "[" or (word == "{" and statement and statement[-1].text == "=")
        ):  # an option's value
            depth += (word in ("[", "{")) - (word in ("]", "}"))
            statement.append(token)
        elif word == ";":
            open_blocks[-1].statements += [[*statement, token]] if statement else []
            statement = []
        elif word == "{":
            if len(statement) < 2 or len(open_blocks) > _DEPTH_MAX:
                return []
            blocks.append(_Block(statement, open_blocks[-1].path))
            open_blocks[-1].blocks.append(blocks[-1])
            open_blocks.append(blocks[-1])
            statement = []
        elif word == "}":
            if statement or len(open_blocks) == 1:
                return []
            open_blocks.pop().end = token.end
        else:
            statement.append(token)
    return blocks if len(open_blocks) == 1 else []


class _Translator:
    def __init__(self, text: str, blocks: list[_Block]) -> None:
        self._text, self._blocks = text, blocks
        self._edits: list[tuple[int, int, str]] = []
        self._orders: dict[str, list[str]] = {}
        self._counts_entries = False
        self._head = {each[0].text: _words(each[1:-1]) for each in blocks[0].statements}
        self._package = "".join(f".{each}" for each in self._head.get("package", ()))[-NAME_CHARACTERS_MAX:]
        self._is_proto3 = '"proto3"' in self._head.get("syntax", ())

    def run(self) -> Translation:
        is_edition = not self._head.keys() & {"syntax", "edition"} and any(
            _has_features(each) for block in self._blocks for each in block.statements
        )
        for block in self._blocks:
            if _is(block, "message"):
                self._restore_maps(block)
            elif _is(block, "enum") and self._is_proto3:
                self._put_zero_first(block)
            for statement in block.statements:
                if _words(statement[:3]) == ["option", "map_entry", "="]:  # it is no map, if it stays
                    self._replace(statement[0].start, statement[-1].end, "")
                elif is_edition and not _is(block, "enum") and statement[0].text == "optional":
                    self._replace(statement[0].start, statement[0].end, "")
                elif is_edition and statement[0].text == "reserved":
                    for token in statement:
                        self._replace(token.start, token.end, token.text.strip('"'))
        start = 'edition = "2023"; ' if is_edition else ""
        return Translation(start + self._edited(), self._orders, self._counts_entries, is_edition)

    def _restore_maps(self, message: _Block) -> None:
        uses: dict[str, list[_Statement]] = {}
        for statement in message.statements:
            if statement[0].text == "repeated" and len(statement) > 3:
                uses.setdefault(statement[1].text.rpartition(".")[2], []).append(statement)
        if not uses or sum(map(len, message.path)) > NAME_CHARACTERS_MAX:  # such a name is refused later
            return
        path, order, has_entries = ".".join(message.path), [], False
        for nested in (each for each in message.blocks if _is(each, "message")):
            name = nested.head[1].text
            own = [
                each for each in uses.pop(name, ()) if _names(each[1].text, f"{self._package}.{path}.{name}")
            ]
            if len(own) == 1 and (types := _key_and_value(nested)):
                [[label, entry, map_name, *_]] = own
                self._replace(label.start, entry.end, f"map<{types[0]}, {types[1]}>")
                self._replace(nested.head[0].start, nested.end, "")
                name = "".join(each[:1].upper() + each[1:] for each in map_name.text.split("_")) + "Entry"
                has_entries = True
            elif has_entries:
                self._counts_entries = True
            order.append(name)
        if has_entries:
            self._orders[path] = order

    def _put_zero_first(self, enum: _Block) -> None:
        """Undo Confluent's normalization, which sorts negative values before the zero that proto3 wants first."""
        values = [each for each in enum.statements if len(each) > 3 and each[1].text == "="]
        zero = next((each for each in values if each[2].text == "0"), None)
        if zero is not None and values[0][2].text == "-":
            self._edits.append((values[0][0].start, values[0][0].start, " ".join(_words(zero))))
            self._replace(zero[0].start, zero[-1].end, "")

    def _replace(self, start: int, end: int, new: str) -> None:
        self._edits.append((start, end, new + "\n" * self._text.count("\n", start, end)))

    def _edited(self) -> str:
        parts, done = [], 0
        for start, end, new in sorted(self._edits):
            if start >= done:  # else it lies in an entry that is gone
                parts += [self._text[done:start], new]
                done = end
        return "".join(parts) + self._text[done:]


def _key_and_value(message: _Block) -> tuple[str, str] | None:
    """Return the types of a message that is the entry of a map."""
    statements = [_words(each) for each in message.statements]
    fields = sorted(
        (each[each[0] == "optional" :][:4] for each in statements if each[0] != "option"),
        key=lambda each: each[1:],
    )
    is_entry = (
        ["option", "map_entry", "=", "true", ";"] in statements
        and not message.blocks
        and [each[1:] for each in fields] == [["key", "=", "1"], ["value", "=", "2"]]
        and _KEY_TYPE.fullmatch(fields[0][0])
    )
    return (fields[0][0], fields[1][0]) if is_entry else None


def _names(written: str, full_name: str) -> bool:
    return written == full_name or full_name.endswith(f".{written}")


def _has_features(statement: _Statement) -> bool:
    words = _words(statement)
    return any(
        words[at - 1] in ("option", "[", ",") and words[at + 1 : at + 3] == ["=", "{"]
        for at, word in enumerate(words)
        if word == "features"
    )


def _is(block: _Block, keyword: str) -> bool:
    return len(block.head) == 2 and block.head[0].text == keyword


def _words(tokens: _Statement) -> list[str]:
    return [token.text for token in tokens]
