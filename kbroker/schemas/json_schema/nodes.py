"""A JSON Schema as a graph of constraints, which is the same for all drafts. Nothing changes a node once it is read."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from fractions import Fraction
from types import MappingProxyType
from typing import Any

# The kinds of values. The type "number" is the kinds integer and fraction.
KINDS = frozenset({"null", "boolean", "integer", "fraction", "string", "array", "object"})
NUMBERS = frozenset({"integer", "fraction"})
# A schema may have 100,000 nodes, and most of their tables are empty. They share this one.
EMPTY: Mapping[Any, Any] = MappingProxyType({})


@dataclass(frozen=True, slots=True)
class Bound:
    """A limit on a number, or on a length or a count."""

    keyword: str
    value: int | float
    is_exclusive: bool = False

    def tightness(self, sign: int) -> tuple[int | Fraction, bool]:
        """Return a key that grows as the bound excludes more. `sign` is 1 for a lower bound, and -1 for an upper one."""
        return sign * (
            self.value if isinstance(self.value, int) else Fraction(str(self.value))
        ), self.is_exclusive


@dataclass(slots=True, eq=False, repr=False)
class Node:
    """A value is valid if it meets the node's own constraints and those of all its parts."""

    parts: list[Node] = field(default_factory=list)  # allOf, $ref, and a node for each anyOf and oneOf
    branches: list[Node] | None = None  # a node with branches has no other constraint
    kinds: frozenset[str] = KINDS
    implied_kinds: frozenset[str] = frozenset()  # those that its keywords are about
    values: dict[bytes, Any] | None = None  # enum and const, by `key_of`
    value_kinds: frozenset[str] = KINDS
    has_default: bool = False
    is_only_ref: bool = False
    is_one_value: bool = False  # made by `node_of`
    lower: Mapping[str, Bound] = field(
        default_factory=lambda: EMPTY
    )  # by "number", "string", "array" or "object"
    upper: Mapping[str, Bound] = field(default_factory=lambda: EMPTY)
    multiple_of: Fraction | None = None
    pattern: str | None = None

    prefix: Sequence[Node] = ()
    items: Node | None = None  # those behind the prefix
    is_unique: bool = False
    contains: Node | None = None
    contains_min: int = 1
    contains_max: int | None = None

    properties: Mapping[str, Node] = field(default_factory=lambda: EMPTY)
    patterns: Mapping[str, Node] = field(default_factory=lambda: EMPTY)
    additional: Node | None = None
    names: Node | None = None
    required: Mapping[str, None] = field(default_factory=lambda: EMPTY)
    dependent_names: Mapping[str, list[str]] = field(default_factory=lambda: EMPTY)
    dependent_nodes: Mapping[str, Node] = field(default_factory=lambda: EMPTY)

    evaluates_properties: bool = False  # it has unevaluatedProperties, which stands as a node among its parts
    evaluates_items: bool = False
    negated: Node | None = None
    condition: tuple[Node, Node, Node] | None = None  # if, then, else

    def in_place(self) -> list[Node]:
        """Return the nodes that apply to the same value as this one, always or under a condition."""
        negated = [self.negated] if self.negated else []
        return [
            *self.parts,
            *(self.branches or ()),
            *negated,
            *(self.condition or ()),
            *self.dependent_nodes.values(),
        ]


ANYTHING = Node()
NOTHING = Node(kinds=frozenset())
OF_KIND = {kind: Node(kinds=frozenset({kind})) for kind in KINDS}


def kind_of(value: Any) -> str:
    if isinstance(value, float):
        return "integer" if value.is_integer() else "fraction"
    return {
        type(None): "null",
        bool: "boolean",
        int: "integer",
        str: "string",
        list: "array",
        dict: "object",
    }[type(value)]


def key_of(value: Any) -> bytes:
    """Return a short key that is equal for values that JSON Schema takes as equal: 1 and 1.0, but not 1 and true."""
    kind = kind_of(value)
    if isinstance(value, dict):
        content = b"".join(sorted(key_of(name) + key_of(each) for name, each in value.items()))
    elif isinstance(value, list):
        content = b"".join(map(key_of, value))
    else:
        content = ascii(int(value) if kind == "integer" else value).encode()
    return hashlib.blake2b(content, digest_size=16, person=kind.encode()).digest()


def node_of(key: bytes, value: Any) -> Node:
    """Return the node that accepts just this value."""
    kind = kind_of(value)
    node = Node(kinds=frozenset({kind}), values={key: value}, is_one_value=True)
    if kind in NUMBERS:
        node.lower = node.upper = {"number": Bound("const", value)}
        node.multiple_of = Fraction(str(value))
    elif isinstance(value, str | list | dict):
        node.lower = node.upper = {kind: Bound("const", len(value))}
    return node


def kinds_in_words(kinds: Iterable[str]) -> str:
    words = set(kinds)
    if "fraction" in words:
        words = words - NUMBERS | {"number"}
    return ", ".join(sorted(words))
