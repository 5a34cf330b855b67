"""`Request`: the path, query and body of an HTTP request as checked values.

Unknown fields and parameters are ignored, except in a config, where the sender would wrongly assume that they apply.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, TypeVar

import msgspec
from msgspec import UNSET, UnsetType

from kbroker import nesting
from kbroker.registry.errors import Code, Refusal, invalid_schema
from kbroker.registry.model import (
    LATEST,
    LEVELS,
    MODES,
    NUMBER_MAX,
    POLICIES,
    WITHOUT_EFFECT,
    Content,
    Document,
    canonical,
)
from kbroker.registry.records import ALL_CONTEXTS, CONTEXT_PREFIX
from kbroker.registry.registration import Submission
from kbroker.schemas import AVRO, SCHEMA_TYPES, Reference
from kbroker.schemas.limits import REFERENCES_MAX

T = TypeVar("T")

# The longest subject name. It leaves room for a topic name followed by a record's full name.
SUBJECT_CHARACTERS_MAX = 1000
# The limits on the JSON size and nesting depth of metadata, a rule set or a config.
DOCUMENT_BYTES_MAX, DOCUMENT_NESTING_MAX = 100_000, 16

_DEFAULT_CONTEXT, _ANY_CONTEXT = ":.:", ":*:"
_CONTROL_CHARACTER = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_NUMBER = re.compile(r"-?[0-9]{1,18}")


class _Schema(msgspec.Struct, rename="camel"):
    schema: str | None = None
    schema_type: str | None = None
    references: list[Reference] | None = None
    metadata: Document | None = None
    rule_set: Document | None = None
    id: int | None = None
    version: int | None = None


class _Config(msgspec.Struct, rename="camel", forbid_unknown_fields=True):
    """The body of a PUT request for a config. A field that is null is removed from the config."""

    compatibility: str | UnsetType | None = UNSET
    compatibility_policy: str | UnsetType | None = UNSET
    compatibility_group: str | UnsetType | None = UNSET
    normalize: bool | UnsetType | None = UNSET
    validate_fields: bool | UnsetType | None = UNSET
    validate_new_schemas: bool | UnsetType | None = UNSET
    validate_rules: bool | UnsetType | None = UNSET
    alias: str | UnsetType | None = UNSET
    alias_for_deks: str | UnsetType | None = UNSET
    default_metadata: Document | UnsetType | None = UNSET
    override_metadata: Document | UnsetType | None = UNSET
    default_rule_set: Document | UnsetType | None = UNSET
    override_rule_set: Document | UnsetType | None = UNSET
    # Clients echo this field from a GET response when they send a new level in `compatibility`.
    compatibility_level: str | UnsetType | None = UNSET


class _Mode(msgspec.Struct):
    mode: str | None = None


class _Floor(msgspec.Struct):
    floor: int


@dataclass(frozen=True, slots=True)
class Request:
    """One request. Each method raises the Refusal that Confluent's clients expect for its value."""

    path: Mapping[str, str]  # the route's variables, percent-decoded
    query: Mapping[str, list[str]]
    body: bytes

    def text(self, name: str) -> str:
        """Return a query parameter, or the empty string."""
        return self.query.get(name, [""])[0]

    def flag(self, name: str) -> bool:
        """Tell whether a query parameter is true. Python's client sends `True`."""
        return self.text(name).lower() == "true"

    def page(self, items: list[T]) -> list[T]:
        """Return the items that the query parameters `offset` and `limit` select. A negative limit means no limit."""
        offset, limit = _number(self.text("offset") or "0"), _number(self.text("limit") or "-1")
        if offset is None or limit is None:
            raise Refusal(Code.BAD_REQUEST, "The parameters offset and limit must be numbers")
        items = items[max(offset, 0) :]
        return items if limit < 0 else items[:limit]

    def prefix(self) -> str:
        """Return the text that the listed subjects must begin with."""
        return self.text("subjectPrefix").removeprefix(_ANY_CONTEXT).removeprefix(_DEFAULT_CONTEXT)

    def subject(self) -> str:
        """Return the subject in the path."""
        return _subject(self.path["subject"])

    def scope(self) -> str | None:
        """Return the subject of a config or a mode, which may be ALL_CONTEXTS, or None for the global one."""
        if self.path.get("subject") == ALL_CONTEXTS:
            return ALL_CONTEXTS
        return None if self.path.get("subject", _DEFAULT_CONTEXT) == _DEFAULT_CONTEXT else self.subject()

    def version(self) -> int:
        """Return the version in the path, or LATEST."""
        text = self.path["version"]
        number = LATEST if text.lower() == "latest" else _number(text)
        if number is None or not (number == LATEST or 1 <= number <= NUMBER_MAX):
            raise Refusal(
                Code.INVALID_VERSION,
                f"The specified version '{text[:40]}' is not a valid version id. Use a number from 1 to "
                f'{NUMBER_MAX}, or "latest"',
            )
        return number

    def schema_id(self) -> int:
        """Return the id in the path."""
        number = _number(self.path["id"])
        if number is None:
            raise Refusal(Code.NO_SCHEMA, "Schema not found: an id must be a number")
        return number

    def submission(self) -> Submission:
        """Return the schema in the body."""
        given = self._decode(_Schema, Code.INVALID_SCHEMA, "Invalid schema")
        if given.schema is None and not (given.metadata or given.rule_set):
            raise invalid_schema(
                'the body has no field "schema". Send {"schema": "..."} with the schema as a string. To '
                "build this body, run `jq -Rs '{schema: .}' FILE`"
            )
        schema_type = (given.schema_type or AVRO).upper()
        if schema_type not in SCHEMA_TYPES:
            raise invalid_schema(
                f"the type {schema_type[:40]!r} is unknown. Use one of {', '.join(SCHEMA_TYPES)}"
            )
        if len(given.references or ()) > REFERENCES_MAX:
            raise Refusal(
                Code.TOO_LARGE, f"Schema is too large: it has more than {REFERENCES_MAX} references"
            )
        references = [
            Reference(each.name, _subject(each.subject), each.version) for each in given.references or ()
        ]
        if len({each.name for each in references}) < len(set(references)):
            raise invalid_schema("two of its references have the same name")
        content = Content(
            schema_type,
            given.schema or "",
            tuple(dict.fromkeys(references)),
            canonical(_within_limits(given.metadata)),
            canonical(_within_limits(given.rule_set)),
        )
        return Submission(content, max(given.id or 0, 0), max(given.version or 0, 0), self.flag("normalize"))

    def config(self) -> Document:
        """Return the config fields in the body, under the names that a PUT request uses."""
        given = self._decode(_Config, Code.INVALID_LEVEL, "Invalid config")
        if given.alias:
            given.alias = _subject(given.alias)
        fields = {
            name: value
            for name, value in zip(
                given.__struct_encode_fields__, msgspec.structs.astuple(given), strict=True
            )
            if value is not UNSET
        }
        _within_limits(fields)
        for name in ("compatibility", "compatibilityPolicy"):
            if fields.get(name):
                fields[name] = fields[name].upper()
        level, level_as_read = fields.get("compatibility"), fields.pop("compatibilityLevel", None)
        if not fields or level not in (None, *LEVELS) or (level_as_read and not level):
            raise Refusal(
                Code.INVALID_LEVEL,
                f'Invalid compatibility level: set "compatibility" to one of {", ".join(LEVELS)}',
            )
        if fields.get("compatibilityPolicy") not in (None, *POLICIES):
            raise Refusal(
                Code.INVALID_LEVEL, f'Invalid config: set "compatibilityPolicy" to {" or ".join(POLICIES)}'
            )
        for name, instead in WITHOUT_EFFECT.items():
            if fields.get(name):
                raise Refusal(Code.INVALID_LEVEL, f'Invalid config: remove "{name}", because {instead}')
        return fields

    def mode(self) -> str:
        """Return the mode in the body."""
        mode = (self._decode(_Mode, Code.INVALID_MODE, "Invalid mode").mode or "").upper()
        if mode not in MODES:
            raise Refusal(Code.INVALID_MODE, f'Invalid mode: set "mode" to one of {", ".join(MODES)}')
        return mode

    def floor(self) -> int:
        """Return the id floor (the lower bound for new schema ids) in the body."""
        return self._decode(_Floor, Code.NOT_PERMITTED, "Invalid floor").floor

    def _decode(self, kind: type[T], code: Code, words: str) -> T:
        try:
            body = nesting.checked(self.body.removeprefix(b"\xef\xbb\xbf"))
            return msgspec.json.decode(body, type=kind, strict=False)
        except msgspec.ValidationError as error:
            hint = ". The schema must be a string, so escape its quotes" if "`$.schema`" in str(error) else ""
            raise Refusal(code, f"{words}: {error}{hint}") from None
        except RecursionError:
            raise Refusal(Code.TOO_LARGE, "The request is nested too deeply") from None
        except (msgspec.DecodeError, ValueError) as error:
            raise Refusal(Code.BAD_REQUEST, f"The request's body is not valid UTF-8 JSON: {error}") from None


def _number(text: str) -> int | None:
    return int(text) if _NUMBER.fullmatch(text) else None


def _subject(text: str) -> str:
    subject = text.removeprefix(_DEFAULT_CONTEXT)
    if subject.startswith(CONTEXT_PREFIX):
        why = "it specifies a context, but this registry supports only the default context"
    elif not 0 < len(subject) <= SUBJECT_CHARACTERS_MAX:
        why = f"it must have 1 to {SUBJECT_CHARACTERS_MAX} characters"
    elif _CONTROL_CHARACTER.search(subject):
        why = "it has a control character"
    else:
        return subject
    raise Refusal(Code.INVALID_SUBJECT, f"The specified subject {text[:100]!r} is not valid: {why}")


def _within_limits(document: T) -> T:
    level: list[Any] = [document]
    for _ in range(DOCUMENT_NESTING_MAX):
        level = [
            part
            for each in level
            if isinstance(each, dict | list)
            for part in (each.values() if isinstance(each, dict) else each)
        ]
    if level or len(msgspec.json.encode(document)) > DOCUMENT_BYTES_MAX:
        raise Refusal(
            Code.TOO_LARGE,
            f"Metadata, rules and configs are limited to {DOCUMENT_BYTES_MAX:,} bytes and "
            f"{DOCUMENT_NESTING_MAX} levels of nesting",
        )
    return document
