"""Rewrite the .proto text that Confluent's Java client prints so that protoc accepts it. Line numbers are preserved.

The Java client prints a map as a repeated message with the option `map_entry`, a bytes default without quotes, and an
Editions file as proto2 with the option `features`. Any other text is left unchanged, even if it is invalid.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from kbroker.schemas.limits import NAME_CHARACTERS_MAX
from kbroker.schemas.protobuf.literals import COMMENT, STRING
from kbroker.schemas.protobuf.text_blocks import Block, Edits, Statement, blocks_of, is_block, words_of

_KEY_TYPE = re.compile(r"bool|string|[us]?int(?:32|64)|s?fixed(?:32|64)")
_MAY_BE_JAVAS = re.compile(r"map_entry|features|= -")

_BYTES_FIELD = r"bytes \w++ = \d++ \["
_RAW = r"""(?:[^"'\\\n]|\\.){0,20000}"""  # bounded, because the regex engine needs memory for each repetition
# Matches an unquoted default of a bytes field. The last three alternatives each capture the text before the default,
# and then the default. The first two skip comments and strings.
_BYTES_DEFAULT = re.compile(
    rf"""{COMMENT}|{STRING}"""
    rf"|(^ *+(?:optional |required )?{_BYTES_FIELD}default = )({_RAW})(?=\];$)"
    rf"""|(\b{_BYTES_FIELD}default = )((?:[^\]\["'\\\n]|\\.)*+)(?=\];)"""
    rf"|(\b{_BYTES_FIELD}\n(?:(?! *+(?:default = |\];)|.*= \d++ \[$).*\n)* *+default = )"
    rf"({_RAW}?)(?=\n *+\];$|,\n *+json_name = )",
    re.MULTILINE,
)


class Translation(NamedTuple):
    """A text that protoc accepts, plus the details of the Java client's text that the rewrite loses."""

    text: str
    # For each message that has map entry types, the names of its nested messages in their original order. Keys omit the
    # package, and entry types have the names that protoc generates.
    orders: dict[str, list[str]]
    # Whether a nested message follows a map entry type, which makes its index depend on whether entry types are
    # counted.
    counts_entries: bool = False
    is_edition: bool = False


def translate(text: str) -> Translation:
    """Rewrite the Java client's constructs in a .proto text. A text without them is returned unchanged."""
    if "default = " in text:
        text = _BYTES_DEFAULT.sub(_quoted_default, text)
    blocks = blocks_of(text) if _MAY_BE_JAVAS.search(text) else []
    return _Translator(text, blocks).run() if blocks else Translation(text, {})


def _quoted_default(found: re.Match[str]) -> str:
    last = found.lastindex
    return found[0] if last is None else f'{found[last - 1]}"{found[last]}"'


class _Translator:
    def __init__(self, text: str, blocks: list[Block]) -> None:
        self._edits, self._blocks = Edits(text), blocks
        self._orders: dict[str, list[str]] = {}
        self._counts_entries = False
        self._head = {each[0].text: words_of(each[1:-1]) for each in blocks[0].statements}
        self._package = "".join(f".{each}" for each in self._head.get("package", ()))[-NAME_CHARACTERS_MAX:]
        self._is_proto3 = '"proto3"' in self._head.get("syntax", ())

    def run(self) -> Translation:
        is_edition = not self._head.keys() & {"syntax", "edition"} and any(
            _has_features(each) for block in self._blocks for each in block.statements
        )
        for block in self._blocks:
            if is_block(block, "message"):
                self._restore_maps(block)
            elif is_block(block, "enum") and self._is_proto3:
                self._put_zero_first(block)
            for statement in block.statements:
                # protoc rejects an explicit map_entry option, so remove it from any message that did not become a map.
                if words_of(statement[:3]) == ["option", "map_entry", "="]:
                    self._edits.replace(statement[0].start, statement[-1].end, "")
                elif is_edition and not is_block(block, "enum") and statement[0].text == "optional":
                    self._edits.replace(statement[0].start, statement[0].end, "")
                elif is_edition and statement[0].text == "reserved":
                    for token in statement:
                        self._edits.replace(token.start, token.end, token.text.strip('"'))
        start = 'edition = "2023"; ' if is_edition else ""
        return Translation(start + self._edits.applied(), self._orders, self._counts_entries, is_edition)

    def _restore_maps(self, message: Block) -> None:
        uses: dict[str, list[Statement]] = {}
        for statement in message.statements:
            if statement[0].text == "repeated" and len(statement) > 3:
                uses.setdefault(statement[1].text.rpartition(".")[2], []).append(statement)
        # Skip a message whose name is too long, because the schema is rejected after compilation anyway.
        if not uses or sum(map(len, message.path)) > NAME_CHARACTERS_MAX:
            return
        path, order, has_entries = ".".join(message.path), [], False
        for nested in (each for each in message.blocks if is_block(each, "message")):
            name = nested.head[1].text
            own = [
                each for each in uses.pop(name, ()) if _names(each[1].text, f"{self._package}.{path}.{name}")
            ]
            if len(own) == 1 and (types := _key_and_value(nested)):
                [[label, entry, map_name, *_]] = own
                self._edits.replace(label.start, entry.end, f"map<{types[0]}, {types[1]}>")
                self._edits.replace(nested.head[0].start, nested.end, "")
                name = "".join(each[:1].upper() + each[1:] for each in map_name.text.split("_")) + "Entry"
                has_entries = True
            elif has_entries:
                self._counts_entries = True
            order.append(name)
        if has_entries:
            self._orders[path] = order

    def _put_zero_first(self, enum: Block) -> None:
        """Move the zero value to the front, as proto3 requires.

        Confluent's normalization sorts negative values before it.
        """
        values = [each for each in enum.statements if len(each) > 3 and each[1].text == "="]
        zero = next((each for each in values if each[2].text == "0"), None)
        if zero is not None and values[0][2].text == "-":
            self._edits.insert(values[0][0].start, " ".join(words_of(zero)))
            self._edits.replace(zero[0].start, zero[-1].end, "")


def _key_and_value(message: Block) -> tuple[str, str] | None:
    """Return the key and value types if `message` is a valid map entry type, otherwise None."""
    statements = [words_of(each) for each in message.statements]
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


def _has_features(statement: Statement) -> bool:
    words = words_of(statement)
    return any(
        words[at - 1] in ("option", "[", ",") and words[at + 1 : at + 3] == ["=", "{"]
        for at, word in enumerate(words)
        if word == "features"
    )
