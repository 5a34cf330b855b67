"""Split .proto text into blocks and statements without validating it, and edit the text while keeping its line numbers.

This is enough structure to rewrite the texts that other tools print and protoc rejects.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from functools import cached_property
from typing import NamedTuple

from kbroker.schemas.protobuf.literals import COMMENT, STRING

# Text that is nested more deeply is left to protoc, which has a much lower limit and reports the location.
_DEPTH_MAX = 100
# The Java client's output has fewer tokens even at the maximum schema size. Text with more is left to protoc.
_TOKENS_MAX = 300_000
_TOKEN = re.compile(rf"{COMMENT}|({STRING}|[\w.]++|\S)")


class Token(NamedTuple):
    text: str
    start: int

    @property
    def end(self) -> int:
        return self.start + len(self.text)


Statement = list[Token]


@dataclass
class Block:
    head: Statement
    outer: tuple[str, ...]  # the names of the enclosing blocks, outermost first
    statements: list[Statement] = field(default_factory=list)
    blocks: list[Block] = field(default_factory=list)
    end: int = 0

    @cached_property
    def path(self) -> tuple[str, ...]:
        return (*self.outer, self.head[1].text) if self.head else ()


def blocks_of(text: str) -> list[Block]:
    """Return the file's top-level block and all blocks in it, or an empty list if the text is malformed or too complex."""
    blocks = [Block([], ())]
    open_blocks, statement, depth = blocks[:], Statement(), 0
    for count, found in enumerate(_TOKEN.finditer(text)):
        if count > _TOKENS_MAX:
            return []
        if (word := found[1]) is None:
            continue
        token = Token(word, found.start())
        # Brackets and braces in an option's value belong to the statement, and do not open a block.
        if depth or word == "[" or (word == "{" and statement and statement[-1].text == "="):
            depth += (word in ("[", "{")) - (word in ("]", "}"))
            statement.append(token)
        elif word == ";":
            open_blocks[-1].statements += [[*statement, token]] if statement else []
            statement = []
        elif word == "{":
            if len(statement) < 2 or len(open_blocks) > _DEPTH_MAX:
                return []
            blocks.append(Block(statement, open_blocks[-1].path))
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


class Edits:
    """Replacements in a text. Their positions refer to the original text."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._edits: list[tuple[int, int, str]] = []

    def replace(self, start: int, end: int, new: str) -> None:
        self._edits.append((start, end, new + "\n" * self._text.count("\n", start, end)))

    def insert(self, at: int, new: str) -> None:
        self.replace(at, at, new)

    def applied(self) -> str:
        parts, done = [], 0
        for start, end, new in sorted(self._edits):
            if start >= done:  # skip edits inside a part that has been replaced
                parts += [self._text[done:start], new]
                done = end
        return "".join(parts) + self._text[done:]


def is_block(block: Block, keyword: str) -> bool:
    return len(block.head) == 2 and block.head[0].text == keyword


def words_of(tokens: Statement) -> list[str]:
    return [token.text for token in tokens]
