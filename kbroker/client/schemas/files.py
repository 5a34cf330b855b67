"""Reads schema files and detects their type."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

from kbroker import nesting
from kbroker.client.errors import ClientError
from kbroker.client.schemas.json_keywords import is_json_schema
from kbroker.config.text import decode_text
from kbroker.schemas.json_advice import advice, without_comments
from kbroker.schemas.model import AVRO, JSON, PROTOBUF

_BY_SUFFIX = {".avsc": AVRO, ".proto": PROTOBUF}
_PROTO = re.compile(r"^[^\S\n]*(?:(?:syntax|edition)\s*=|(?:message|enum)\s+\w+\s*\{)", re.MULTILINE)
_OF_AVRO = ("record", "enum", "fixed", "map", "int", "long", "float", "double", "bytes")
_OF_JSON = ("object", "integer", "number")
_KEYWORDS_OF_JSON = {"$schema", "$id", "$ref", "$defs", "properties", "oneOf", "anyOf", "allOf"}


def schema_in(
    data: bytes, name: str, given_type: str | None, *, is_inline: bool = False
) -> tuple[str, str | None]:
    """Return a schema file's text and its type, which is None if ambiguous. Error messages never quote the file.

    A JSON Schema needs a keyword, unless `is_inline` says that the user wrote the text where a schema was expected.
    """
    try:
        text = re.sub(r"\r+\n?", "\n", decode_text(data, may_quote=False)).lstrip("\ufeff").rstrip("\x1a")
    except ValueError as error:
        raise ClientError(f"{name} is {error}") from None
    if not text.strip():
        raise ClientError(f"{name} is empty. Specify a file with a schema")
    found = given_type or _BY_SUFFIX.get(Path(name).suffix.lower())
    if found == PROTOBUF or (found is None and _PROTO.search(text)):
        return text, PROTOBUF
    if Path(name).suffix.lower() == ".avdl":
        raise ClientError(f"{name} is Avro IDL. Convert it to an .avsc file with `avro-tools idl2schemata`")
    value = _json_in(without_comments(text), name)
    found = found or _type_of(value)
    if found == JSON:
        _json_in(text, name)  # check again with the comments, which only Avro allows
    if isinstance(value, dict) and isinstance(value.get("schema"), str) and "type" not in value:
        raise ClientError(
            f"{name} is a schema registry request or response. Extract the schema with `jq -r .schema`"
        )
    if found == JSON and not is_inline and not is_json_schema(value):
        raise ClientError(
            f'{name} has no JSON Schema keyword, such as "type": "object" or "properties", so it was not sent to the '
            'registry. If it is a schema, add "$schema": "http://json-schema.org/draft-07/schema#"'
        )
    return text, found


def _json_in(text: str, name: str) -> Any:
    try:
        return json.loads(nesting.checked(text))
    except json.JSONDecodeError as error:
        place = f"line {error.lineno}, column {error.colno}"
        raise ClientError(f"{name} is not valid JSON at {place}: {advice(error, may_quote=False)}") from None
    except (RecursionError, ValueError):
        raise ClientError(f"{name} is nested too deeply, or has a number that is too long") from None


def _type_of(value: Any) -> str | None:
    if not isinstance(value, dict):
        return JSON if isinstance(value, bool) else AVRO
    if value.get("type") in _OF_AVRO:
        return AVRO
    return JSON if value.get("type") in _OF_JSON or value.keys() & _KEYWORDS_OF_JSON else None
