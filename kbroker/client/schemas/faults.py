"""Error messages for an invalid schema file. They give the position but quote nothing, since the file may be a secret.

A registry's error message quotes the schema text, so the caller parses the file itself and omits that message.
"""

from __future__ import annotations

from kbroker.client.errors import RegistryRefusal
from kbroker.client.schemas.registry import INVALID_SCHEMA
from kbroker.schemas.errors import SchemaError
from kbroker.schemas.json_advice import position_of


def may_quote(refusal: RegistryRefusal) -> bool:
    """Return whether the registry rejected a schema as invalid, in which case its message may quote the schema text."""
    return refusal.code in (INVALID_SCHEMA, 400, 422)


def without_quotes(error: SchemaError, name: str, text: str) -> str:
    """Return the position of an error in the schema file `name`, and the rule that it violates."""
    if error.path is not None:
        line, column = position_of(text, error.path)
        return f"{name}, line {line}, column {column}: {error.rule}"
    return f"{name}, line {error.line}: {error.rule}" if error.line else f"{name}: {error.rule}"
