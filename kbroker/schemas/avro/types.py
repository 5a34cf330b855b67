"""The types of a parsed Avro schema. `reading.Reader` builds them, and they are not modified afterwards."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

PRIMITIVES = frozenset({"null", "boolean", "int", "long", "float", "double", "bytes", "string"})
NAMED = frozenset({"record", "enum", "fixed"})
# For each writer type, the other reader types that can read it.
PROMOTIONS = {
    "int": ("long", "float", "double"),
    "long": ("float", "double"),
    "float": ("double",),
    "string": ("bytes",),
    "bytes": ("string",),
}
NO_DEFAULT: Any = object()


@dataclass(slots=True, eq=False, repr=False)
class Type:
    """A primitive, record, enum, fixed, array, map or union. A record can contain itself."""

    kind: str
    # The attributes that have no field of their own in this class, such as `logicalType`.
    properties: dict[str, Any] = field(default_factory=dict)
    # A union's branches, an array's item type or a map's value type.
    inner: list[Type] = field(default_factory=list)
    name: str = ""
    namespace: str = ""
    aliases: tuple[str, ...] = ()  # fully qualified with their namespace
    doc: str | None = None
    is_error: bool = False
    fields: dict[str, Field] = field(default_factory=dict)
    symbols: dict[str, None] = field(default_factory=dict)
    default_symbol: str | None = None
    size: int = 0
    # The full name of a named type, or `kind` for an unnamed type.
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
    """Return the fully qualified form of `name`, which appears inside `namespace`."""
    if "." in name:
        return name.removeprefix(".")
    return f"{namespace}.{name}" if namespace else name
