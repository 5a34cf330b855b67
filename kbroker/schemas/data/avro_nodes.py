"""`Node`: an Avro type together with everything that the reader and the writer would otherwise derive for each value.

A schema's nodes form the same graph as its types, including the cycles of recursive records. They are built once for
each codec and are not modified afterwards, so threads can share them.
"""

from __future__ import annotations

from typing import Any

from kbroker.schemas.avro.types import Field, Type
from kbroker.schemas.data.avro_types import (
    Logical,
    fallback_kind_of,
    is_uuid_string,
    kind_of,
    logical_of,
    named_branches,
)
from kbroker.schemas.data.codec import quoted


class Node:
    """A primitive, record, enum, fixed, array, map or union. `graph_of` fills in `inner` and the fields."""

    def __init__(self, source: Type) -> None:
        self.type = source
        self.kind: str = source.kind
        self.label: str = source.label
        self.logical: Logical | None = logical_of(source)
        self.is_uuid: bool = is_uuid_string(source)
        self.json_kind: str = kind_of(source)
        self.fallback_kind: str = fallback_kind_of(source)
        self.is_scalar: bool = source.kind not in ("record", "array", "map", "union")
        # The width of an int or a long, and 0 for other types. The range is from `lowest` to `highest`.
        self.bits: int = {"int": 32, "long": 64}.get(source.kind, 0)
        self.highest: int = ((1 << self.bits) - 1) >> 1
        self.lowest: int = -self.highest - 1
        self.wrapper: str = f"{{{quoted(source.label)}:"  # precedes a value that names its union branch
        self.quoted_symbols: list[str] = [quoted(symbol) for symbol in source.symbols]
        self.symbol_indexes: dict[str, int] = {symbol: at for at, symbol in enumerate(source.symbols)}
        # A union's branches, an array's item type or a map's value type.
        self.inner: list[Node] = []
        self.inner_kinds: set[str] = {kind_of(each) for each in source.inner}
        self.named_branches: list[bool] = named_branches(source)
        self.fields: list[Member] = []
        self.fields_by_name: dict[str, Member] = {}


class Member:
    """A field of a record."""

    def __init__(self, field: Field, node: Node, *, is_first: bool) -> None:
        self.name: str = field.name
        self.default: Any = field.default
        self.node = node
        self.opening: str = f"{'' if is_first else ','}{quoted(field.name)}:"  # precedes the value in JSON


def graph_of(root: Type) -> Node:
    """Return the node of a type, linked to the nodes of all types inside it."""
    nodes, pending = {root: Node(root)}, [root]
    while pending:
        source = pending.pop()
        for each in [*source.inner, *[field.type for field in source.fields.values()]]:
            if each not in nodes:
                nodes[each] = Node(each)
                pending.append(each)
        node = nodes[source]
        node.inner = [nodes[each] for each in source.inner]
        for field in source.fields.values():
            member = Member(field, nodes[field.type], is_first=not node.fields)
            node.fields.append(member)
            node.fields_by_name[field.name] = member
    return nodes[root]
