"""The keys and values of `_schemas`. Records are written in Confluent's format, and Karapace's is also readable."""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from kbroker import nesting
from kbroker.registry.guids import guid_in, guid_of, guid_with
from kbroker.registry.model import NUMBER_MAX, Content, Document, Version, canonical
from kbroker.schemas import AVRO, Reference

SCHEMA, CONFIG, MODE = "SCHEMA", "CONFIG", "MODE"
DELETE_SUBJECT, CLEAR_SUBJECT, NOOP = "DELETE_SUBJECT", "CLEAR_SUBJECT", "NOOP"
# Confluent writes a subject of another context as `:.context:subject`. Each context has ids of its own.
CONTEXT_PREFIX = ":."
# The name under which Confluent 8.1 and later store the defaults for all contexts. It has only a config and a mode.
ALL_CONTEXTS = ":.__GLOBAL:"


class Key(NamedTuple):
    """The meaning of a record's key. `subject` is None for the global config and mode."""

    kind: str
    subject: str | None = None
    version: int = 0

    def encode(self) -> bytes:
        """Return the key in Confluent's spelling. Compaction compares bytes, so the order of the fields is fixed."""
        fields: Document = {"keytype": self.kind}
        if self.subject is not None:
            fields["subject"] = self.subject
        if self.kind == SCHEMA:
            fields["version"] = self.version
        return msgspec.json.encode(fields | {"magic": int(self.kind == SCHEMA)})


# The key of the record that preserves the highest schema id when that schema is permanently deleted. Other registries
# ignore NOOP records.
HIGHEST_ID = Key(NOOP, "kbroker.highest.id")
# The key of the record that keeps schema ids from being reused after data loss. Its `id` field is at least as high as
# every id that was assigned before the record was written. A missing `id` means that this bound is unknown. Retention
# and DeleteRecords remove the oldest records first, so the record stays true for as long as it is in the topic.
ID_FLOOR = Key(NOOP, "kbroker.id.floor")
# The key of the record that stores the last cluster restore or recovery for which schema ids were skipped.
HISTORY = Key(NOOP, "kbroker.history")


class Record(NamedTuple):
    """A record of the topic. A tombstone has no value."""

    key: bytes
    value: bytes | None


class Unreadable(ValueError):
    """A key or a value is in no known format."""


class _Key(msgspec.Struct):
    keytype: str
    subject: str | None = None
    version: int = 0


class _Version(msgspec.Struct, rename="camel"):
    id: int
    schema: str
    guid: str | None = None
    md5: str | None = None
    schema_type: str | None = None
    references: tuple[Reference, ...] | None = None
    metadata: Document | None = None
    rule_set: Document | None = None
    deleted: bool | None = None


_KEY, _VERSION, _DOCUMENT = (
    msgspec.json.Decoder(_Key),
    msgspec.json.Decoder(_Version),
    msgspec.json.Decoder(Document),
)
_FAULTS = (msgspec.MsgspecError, ValueError, RecursionError, OverflowError)


def decode_key(data: bytes) -> Key:
    """Read a key, whatever the order of its fields and its white space."""
    try:
        key = _KEY.decode(nesting.checked(data))
    except _FAULTS as error:
        raise Unreadable(f"its key is not a schema registry key: {error}") from None
    if key.keytype == SCHEMA and key.subject is None:
        raise Unreadable("its key has no subject")
    return Key(key.keytype, key.subject, key.version if key.keytype == SCHEMA else 0)


def decode_version(key: Key, data: bytes) -> Version:
    """Read the value of a SCHEMA record. The schema itself is not parsed."""
    try:
        value = _VERSION.decode(nesting.checked(data))
        content = Content(
            value.schema_type or AVRO,
            value.schema,
            value.references or (),
            canonical(value.metadata),
            canonical(value.rule_set),
        )
        guid, *others = _guids_of(value, content)
    except _FAULTS as error:
        raise Unreadable(f"its value is not a schema: {error}") from None
    if not 0 <= value.id <= NUMBER_MAX:
        raise Unreadable(f"its id {value.id} is outside the valid range of schema ids")
    return Version(
        key.subject or "", key.version, value.id, guid, content, bool(value.deleted), tuple(others)
    )


def _guids_of(value: _Version, content: Content) -> list[str]:
    """Return a version's GUIDs. The first is the one to serve, and lookups by the others must find the version too."""
    guids = [value.guid, value.md5 and guid_in(value.md5)]
    guids.append(guid_of(content.text, content.references, value.metadata, value.rule_set))
    if value.metadata is not None or value.rule_set is not None:
        # Releases before 0.10 hashed the JSON of metadata and rules.
        guids += [
            content.guid(),
            guid_with(content.text, content.references, content.metadata + content.rule_set),
        ]
    return [each for each in dict.fromkeys(guids) if each]


def decode_document(data: bytes) -> Document:
    """Decode the value of a non-SCHEMA record, dropping `subject` and null fields."""
    try:
        fields = _DOCUMENT.decode(nesting.checked(data))
    except _FAULTS as error:
        raise Unreadable(f"its value is not a JSON object: {error}") from None
    return {name: value for name, value in fields.items() if value is not None and name != "subject"}


def of_version(version: Version) -> Record:
    """Return the record of a version."""
    value = version.document() | {"deleted": version.is_deleted}
    return Record(Key(SCHEMA, version.subject, version.number).encode(), msgspec.json.encode(value))


def of_document(key: Key, fields: Document) -> Record:
    """Return the record of a config, a mode, a subject's deletion, or of one of our own NOOP keys."""
    subject = {} if key.subject is None else {"subject": key.subject}
    return Record(key.encode(), msgspec.json.encode(subject | fields))
