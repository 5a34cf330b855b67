"""The types of a parsed Avro schema. The reader builds them, and nothing changes them afterwards."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

PRIMITIVES = frozenset({"null", "boolean", "int", "long", "float", "double", "bytes", "string"})
NAMED = frozenset({"record", "enum", "fixed"})
NO_DEFAULT: Any = object()


@dataclass(slots=True, eq=False, repr=False)
class Type:
    """A primitive, record, enum, fixed, array, map or union. A record can contain itself."""

    kind: str
    properties: dict[str, Any] = field(default_factory=dict)  # those that the specification does not name
    inner: list[Type] = field(default_factory=list)  # a union's branches; the one type of an array or a map
    name: str = ""
    namespace: str = ""
    aliases: tuple[str, ...] = ()  # full names
    doc: str | None = None
    is_error: bool = False
    fields: dict[str, Field] = field(default_factory=dict)
    symbols: dict[str, None] = field(default_factory=dict)
    default_symbol: str | None = None
    size: int = 0
    # The full name of a named type, else the kind. No two branches of a union have the same label.
    label: str = ""

    def __post_init__(self) -> None:
        self.label = self.label or self.kind


@dataclass(slots=True, eq=False, repr=False)
class Field:
    name: str
    type: Type
    doc: str | None
    default: Any
    order: str
    aliases: tuple[str, ...]
    properties: dict[str, Any]


def full_name(name: str, namespace: str) -> str:
    """Return the full name for a name as it is written inside a namespace."""
    if "." in name:
        return name.removeprefix(".")
    return f"{namespace}.{name}" if namespace else name
