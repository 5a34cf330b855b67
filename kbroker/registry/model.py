"""The registry's value types: schema content, subject versions, compatibility levels and modes."""

from __future__ import annotations

import re
from typing import Any, NamedTuple

import msgspec

from kbroker.registry.guids import guid_of
from kbroker.schemas import AVRO, PROTOBUF, Reference

# The largest schema id or version. An id takes four bytes in a record, and Java reads it as a signed integer.
NUMBER_MAX = 2**31 - 1
LATEST = -1  # the version number that means "latest"

LEVELS = (
    "NONE",
    "BACKWARD",
    "BACKWARD_TRANSITIVE",
    "FORWARD",
    "FORWARD_TRANSITIVE",
    "FULL",
    "FULL_TRANSITIVE",
)
DEFAULT_LEVEL = "BACKWARD"
STRICT, LENIENT = POLICIES = ("STRICT", "LENIENT")
# The stored policies that compare leniently. Confluent's LOGICAL policies add checks for Flink and Iceberg to LENIENT,
# and those checks are not implemented.
LENIENT_POLICIES = (LENIENT, "LOGICAL", "LOGICAL_V3")
# Confluent config fields whose features are not implemented. Each maps to a description of what happens instead.
WITHOUT_EFFECT = {
    "validateRules": "rules are stored without validation",
    "aliasForDeks": "there is no encryption key registry",
}
READWRITE, READONLY, IMPORT = "READWRITE", "READONLY", "IMPORT"
READONLY_OVERRIDE = "READONLY_OVERRIDE"  # as the global mode, it overrides the modes of all subjects
MODES = (READWRITE, READONLY, READONLY_OVERRIDE, IMPORT)

_BASE64 = re.compile(r"[A-Za-z0-9+/=\s]+")

# A decoded JSON object, such as a config with `compatibilityLevel`, `normalize` and other fields.
Document = dict[str, Any]


class Content(NamedTuple):
    """Everything that a schema id identifies. `metadata` and `rule_set` are canonical JSON, or empty."""

    schema_type: str
    text: str
    references: tuple[Reference, ...] = ()
    metadata: bytes = b""
    rule_set: bytes = b""

    @property
    def is_descriptor(self) -> bool:
        """Whether the text is a base64 FileDescriptorProto. A .proto file contains `;` or `{`, so it is never base64."""
        return self.schema_type == PROTOBUF and _BASE64.fullmatch(self.text) is not None

    def guid(self) -> str:
        """Return the GUID that a new version with this content gets."""
        metadata, rule_set = (document_of(each) if each else None for each in (self.metadata, self.rule_set))
        return guid_of(self.text, self.references, metadata, rule_set)

    def document(self) -> Document:
        """Return the JSON fields for responses and records. Like Confluent, omit `schemaType` for Avro."""
        fields: Document = {}
        if self.schema_type != AVRO:
            fields["schemaType"] = self.schema_type
        if self.references:
            fields["references"] = self.references
        if self.metadata:
            fields["metadata"] = msgspec.Raw(self.metadata)
        if self.rule_set:
            fields["ruleSet"] = msgspec.Raw(self.rule_set)
        fields["schema"] = self.text
        return fields


class Version(NamedTuple):
    """A version of a subject."""

    subject: str
    number: int
    id: int
    guid: str
    content: Content
    is_deleted: bool = False  # soft-deleted, so its id still resolves
    # GUIDs that Confluent or an earlier kbroker release may have assigned to this version.
    other_guids: tuple[str, ...] = ()

    def document(self) -> Document:
        """Return the JSON fields for responses and records."""
        place = {"subject": self.subject, "version": self.number, "id": self.id, "guid": self.guid}
        return place | self.content.document()


def canonical(document: Document | None) -> bytes:
    """Return metadata or a rule set as canonical JSON, with sorted keys and without empty parts."""
    kept = {name: part for name, part in (document or {}).items() if part not in (None, [], {})}
    return msgspec.json.encode(_sorted(kept)) if kept else b""


def document_of(encoded: bytes) -> Document:
    """Return the object that `canonical` has encoded."""
    return msgspec.json.decode(encoded, type=Document) if encoded else {}


def _sorted(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _sorted(value[name]) for name in sorted(value) if value[name] is not None}
    return [_sorted(each) for each in value] if isinstance(value, list) else value
