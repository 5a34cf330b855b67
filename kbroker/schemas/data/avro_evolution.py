"""Compares the Avro type that decoded a value with the type that encodes it. `avro_writing` applies the result.

Fields are matched by name, and union branches as in Avro's schema resolution. Decimals and times keep the value that
their JSON shows, even if their scale or unit has changed.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any

from kbroker.schemas.avro.types import PROMOTIONS, Type
from kbroker.schemas.data.avro_types import kind_of, logical_of
from kbroker.schemas.data.conversion import NUMBERS, Rule, number_rule, refuse

_MEANINGS = {"int": "integer", "long": "integer", "enum": "string", "fixed": "bytes"}
_TIMES = ("date", "time", "timestamp", "local-timestamp")


def outline_of(root: Type) -> list[object]:
    """Return everything that determines the meaning of a type's JSON."""
    outline: list[object] = []
    pending, seen = [root], set()
    while pending:
        each = pending.pop()
        outline.append((each.kind, each.label))
        if each not in seen or not each.name:
            seen.add(each)
            outline.append((name_of(each), list(each.fields), len(each.inner)))
            pending += [*each.inner, *(field.type for field in each.fields.values())]
    return outline


def needs_conversion(original: Type, target: Type) -> bool:
    """Return whether the target could misread any JSON of the original type."""
    pending, seen = [(original, target)], set()
    while pending:
        old, new = pair = pending.pop()
        if pair in seen:
            continue
        seen.add(pair)
        if "union" in (old.kind, new.kind):
            if [each.label for each in old.inner] != [
                each.label for each in new.inner
            ] or old.kind != new.kind:
                return True
            if list(map(kind_of, old.inner)) != list(map(kind_of, new.inner)):
                return True
        elif rule_of(old, new):
            return True
        pending += zip(old.inner, new.inner, strict=True)
        pending += [
            (each.type, new.fields[name].type) for name, each in old.fields.items() if name in new.fields
        ]
    return False


@lru_cache(maxsize=4096)
def rule_of(original: Type, target: Type) -> Rule | None:
    """Return the conversion between two types that are not unions, or None if the JSON needs none."""
    old, new = _meaning_of(original), _meaning_of(target)
    if old in NUMBERS and new in NUMBERS:
        return number_rule(old, new)
    if old == new:
        return _only_text if old in _TIMES and name_of(original) != name_of(target) else None
    # An integer that has gained a logical type keeps its number, which is also how a deserializer reads it.
    if {old, new} == {"string", "uuid"} or (old == "integer" and new in _TIMES):
        return None
    if (old, new) == ("string", "bytes"):
        return lambda text: text.encode().decode("latin-1")
    if (old, new) == ("bytes", "string"):
        return lambda text: text.encode("latin-1").decode()
    return refuse


@lru_cache(maxsize=4096)
def branch_for(original: Type, union: Type) -> int | None:
    """Return the index of the branch that takes the values of a type, or None if the union has no such branch."""
    branches = union.inner
    found = [each for each in branches if each.label == original.label]
    found += [each for each in branches if original.label in each.aliases]
    found += [each for each in branches if original.name and each.name == original.name]
    found += [each for each in branches if each.kind in PROMOTIONS.get(original.kind, ())]
    if not original.name:
        found += [each for each in branches if rule_of(original, each) is not refuse]
    return branches.index(found[0]) if found else None


def name_of(schema: Type) -> str:
    """Return the name of a type's logical type, or else of the type itself."""
    return str(schema.properties["logicalType"]) if logical_of(schema) else schema.label


def _meaning_of(schema: Type) -> str:
    if logical_of(schema):
        return name_of(schema).rpartition("-")[0] or name_of(schema)  # without the unit
    return _MEANINGS.get(schema.kind, schema.kind)


def _only_text(value: Any) -> Any:
    """Refuse a time that is shown as its number, which counts the original type's units."""
    return value if isinstance(value, str) else refuse(value)
