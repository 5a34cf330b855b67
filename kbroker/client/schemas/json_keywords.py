"""Tells a JSON Schema from other JSON, so that a file with credentials is not sent to a registry as a schema.

Almost any JSON object is a valid JSON Schema, because unknown fields are ignored. An object therefore counts as a
schema only if it has a keyword that constrains or defines something, or has nothing but annotations. An annotation such
as "title" does not vouch for the fields next to it, because other files have titles too. For the same reason, a
keyword's value must be of the right kind: a Google service account key has a "type", and a list of Kubernetes secrets
has "items".
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

_TYPES = ("object", "array", "string", "number", "integer", "boolean", "null")
_ANNOTATIONS = {"title", "description", "$id", "$comment"}


def is_json_schema(value: Any) -> bool:
    """Return whether parsed JSON is recognizable as a JSON Schema."""
    if not isinstance(value, dict):
        return isinstance(value, bool)
    return value.keys() <= _ANNOTATIONS or any(
        name in value and fits(value[name]) for names, fits in _KEYWORDS.items() for name in names.split()
    )


def _is_object(value: Any) -> bool:
    return isinstance(value, dict | bool)


def _is_item(value: Any) -> bool:
    """Check the schema of an array's items. Nested arrays are not followed, because they can exceed the recursion limit."""
    return (isinstance(value, dict) and "items" in value) or is_json_schema(value)


def _one_or_list_of(fits: Callable[[Any], bool]) -> Callable[[Any], bool]:
    return lambda value: (bool(value) and all(map(fits, value))) if isinstance(value, list) else fits(value)


_KEYWORDS: dict[str, Callable[[Any], bool]] = {
    # Many configuration files have a "$schema" too, which names the schema that they follow.
    "$schema": lambda value: isinstance(value, str) and "json-schema.org/" in value,
    "type": _one_or_list_of(_TYPES.__contains__),
    "items": _one_or_list_of(_is_item),
    "const": lambda _: True,
    "$ref $dynamicRef $recursiveRef pattern": lambda value: isinstance(value, str),
    "enum required allOf anyOf oneOf prefixItems": lambda value: isinstance(value, list),
    "properties patternProperties definitions $defs dependentSchemas": lambda value: (
        isinstance(value, dict) and all(map(_is_object, value.values()))
    ),
    "additionalProperties unevaluatedProperties unevaluatedItems propertyNames contains not if dependentRequired "
    "uniqueItems": _is_object,
    "minimum maximum exclusiveMinimum exclusiveMaximum multipleOf minLength maxLength minItems maxItems "
    "minProperties maxProperties": lambda value: isinstance(value, int | float),
}
