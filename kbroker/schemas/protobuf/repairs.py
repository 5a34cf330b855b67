"""Repair .proto texts that other registries accept and protoc rejects. Line numbers are preserved.

`compiling.py` applies a repair only after protoc has rejected a text, so a valid text is never changed. There are two
kinds of repairs:

- Confluent's parser does not resolve option names, and its clients print them without a leading dot. protoc searches
  the innermost scope first, so in the package io.confluent.demo it reads `(confluent.field_meta)` as
  `io.confluent.field_meta`. Such an option name is *shadowed*, and gets a leading dot.
- Karapace loses details when it prints a descriptor. These repairs apply only to stored texts, because in a new text
  the same constructs are mistakes that its author should see.
"""

from __future__ import annotations

import re

from kbroker.schemas.protobuf.literals import COMMENT, STRING
from kbroker.schemas.protobuf.text_blocks import Block, Edits, Statement, blocks_of, is_block, words_of

# Matches protoc's errors for a shadowed option name, and captures the file's path and the first word of the name.
_SHADOWED = re.compile(
    r'(?<![\w-])([\w-]++\.proto)[:\d]*+ Option (?:field )?"\((\w++)[\w.]*+\)" is (?:resolved to|not a field or ext)'
)
_OPTION_NAME = re.compile(rf"{COMMENT}|{STRING}|((?:\boption|[\[,])\s*+\(\s*+)(\w++)")
_OPTIMIZE_FOR = {"1": "SPEED", "2": "CODE_SIZE", "3": "LITE_RUNTIME"}


def shadowed_in(errors: str) -> set[tuple[str, str]]:
    """Return the file's path and the name's first word for each shadowed option name in protoc's errors."""
    return set(_SHADOWED.findall(errors))


def with_rooted_options(text: str, first_word: str) -> str:
    """Put a leading dot before the option names that begin with `first_word`."""
    return _OPTION_NAME.sub(
        lambda found: f"{found[1]}.{found[2]}" if found[2] == first_word else found[0], text
    )


def from_karapace(text: str) -> str:
    """Restore what Karapace drops or garbles when it prints a descriptor. Any other text is returned unchanged."""
    blocks, edits = blocks_of(text), Edits(text)
    head = [words_of(each) for each in blocks[0].statements] if blocks else []
    is_proto2 = not any(
        each[0] == "edition" or (each[0] == "syntax" and "proto3" in each[-2]) for each in head
    )
    for block in blocks:
        if is_block(block, "enum"):
            _allow_aliases(block, edits)
        elif is_block(block, "oneof"):
            _unwrap_optional(block, edits)
        for statement in block.statements:
            words = words_of(statement)
            if words[0] == "reserved":
                _split_reserved(statement, edits)
            elif words[:3] == ["option", "optimize_for", "="] and words[3] in _OPTIMIZE_FOR:
                edits.replace(statement[3].start, statement[3].end, _OPTIMIZE_FOR[words[3]])
            elif is_proto2 and is_block(block, "message") and words[0] != "option" and words[2:3] == ["="]:
                edits.insert(statement[0].start, "optional ")
    return edits.applied()


def _allow_aliases(enum: Block, edits: Edits) -> None:
    """Add the option `allow_alias` to an enum in which two values have the same number."""
    statements = [words_of(each) for each in enum.statements]
    numbers = [tuple(each[2 : 3 + (each[2] == "-")]) for each in statements if each[1] == "="]
    if len(set(numbers)) < len(numbers) and not any(each[1] == "allow_alias" for each in statements):
        edits.insert(enum.statements[0][0].start, "option allow_alias = true; ")


def _unwrap_optional(oneof: Block, edits: Edits) -> None:
    """Remove the oneof that a descriptor has around each `optional` field of proto3."""
    if len(oneof.statements) == 1 and (field := oneof.statements[0])[0].text == "optional":
        edits.replace(oneof.head[0].start, field[0].start, "")
        edits.replace(field[-1].end, oneof.end, "")


def _split_reserved(statement: Statement, edits: Edits) -> None:
    """Begin a new `reserved` statement wherever the list changes between numbers and names."""
    for before, comma, after in zip(statement[1:], statement[2:], statement[3:], strict=False):
        if comma.text == "," and (before.text[0] == '"') != (after.text[0] == '"'):
            edits.replace(comma.start, comma.end, "; reserved")
