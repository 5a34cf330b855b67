"""`State`: the subjects, versions, configs and modes that the records of `_schemas` add up to. Knows no offsets."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import takewhile
from typing import TypeVar

from kbroker.registry import records
from kbroker.registry.errors import Code, Refusal, no_subject
from kbroker.registry.model import (
    DEFAULT_LEVEL,
    LATEST,
    READONLY_OVERRIDE,
    READWRITE,
    Content,
    Document,
    Version,
    canonical,
)
from kbroker.registry.records import (
    ALL_CONTEXTS,
    CLEAR_SUBJECT,
    CONFIG,
    DELETE_SUBJECT,
    HIGHEST_ID,
    HISTORY,
    ID_FLOOR,
    MODE,
    SCHEMA,
    Key,
    Record,
    Unreadable,
)

K = TypeVar("K")
P = TypeVar("P")
SubjectVersion = tuple[str, int]


class State:
    """The result of applying the topic's records so far. Only `apply` changes it, and schemas are not validated."""

    def __init__(self) -> None:
        self.highest_id = 0  # ids up to this one are never assigned again
        self._subjects: dict[str, dict[int, Version]] = {}
        self._by_id: dict[int, dict[SubjectVersion, Version]] = {}
        self._by_guid: dict[str, dict[SubjectVersion, Version]] = {}
        self._documents: dict[Key, Document] = {}  # the values of all keys other than SCHEMA keys
        self._past_settings: set[tuple[Key, bytes]] = set()  # each value that a config or a mode has had
        # The raw bytes of each key, where another registry encoded it differently than kbroker does.
        self._spellings: dict[Key, set[bytes]] = {}

    # -- Applying and producing records

    def apply(self, record: Record) -> None:
        """Apply the topic's next record. Raises Unreadable, without changing the state, if the record is invalid."""
        key = records.decode_key(record.key)
        is_default = key.subject == ALL_CONTEXTS and key.kind in (CONFIG, MODE)
        if (key.subject or "").startswith(records.CONTEXT_PREFIX) and not is_default:
            raise Unreadable("it belongs to a context, and contexts are not supported")
        if record.value is None and key != ID_FLOOR:
            self._remove(key)
        # Ignore a tombstone for ID_FLOOR. Such a tombstone only undoes a batch that was stored at the wrong offset, and
        # must not clear `needs_floor`.
        elif record.value is None:
            return
        elif key.kind == SCHEMA:
            self._put(records.decode_version(key, record.value))
        elif key.kind in (CONFIG, MODE, DELETE_SUBJECT, CLEAR_SUBJECT) or key in (
            HIGHEST_ID,
            ID_FLOOR,
            HISTORY,
        ):
            self._apply_document(key, records.decode_document(record.value))
        else:
            return
        if record.value is None:
            self._spellings.get(key, set()).discard(record.key)
        elif record.key != key.encode():
            self._spellings.setdefault(key, set()).add(record.key)

    def _apply_document(self, key: Key, fields: Document) -> None:
        number = fields.get("id" if key in (HIGHEST_ID, ID_FLOOR) else "version", 0)
        if not isinstance(number, int):
            raise Unreadable(f"its value has {number!r} where a number is expected")
        self._documents[key] = fields
        if key.kind in (CONFIG, MODE):
            self._past_settings.add((key, canonical(fields)))
        if key in (HIGHEST_ID, ID_FLOOR):
            self.highest_id = max(self.highest_id, number)
        elif key.kind == DELETE_SUBJECT:
            for version in self.versions(key.subject or ""):
                if version.number <= number:
                    self._put(version._replace(is_deleted=True))
        elif key.kind == CLEAR_SUBJECT:
            for version in list(self.all_versions()):
                if version.is_deleted and key.subject in (None, version.subject):
                    self._remove(Key(SCHEMA, version.subject, version.number))

    def _put(self, version: Version) -> None:
        subject_version = (version.subject, version.number)
        former = self.find(*subject_version)
        # Replace a version in place if only its deleted flag changes, because the order of an id's versions decides
        # which schema the id resolves to.
        if former is not None and former._replace(is_deleted=version.is_deleted) != version:
            self._remove(Key(SCHEMA, *subject_version))
        self._subjects.setdefault(version.subject, {})[version.number] = version
        self._by_id.setdefault(version.id, {})[subject_version] = version
        for guid in (version.guid, *version.other_guids):
            self._by_guid.setdefault(guid, {})[subject_version] = version
        self.highest_id = max(self.highest_id, version.id)

    def _remove(self, key: Key) -> None:
        if key.kind != SCHEMA:
            self._documents.pop(key, None)
        elif version := self.find(key.subject or "", key.version):
            _discard(self._subjects, version.subject, version.number)
            _discard(self._by_id, version.id, (version.subject, version.number))
            for guid in (version.guid, *version.other_guids):
                _discard(self._by_guid, guid, (version.subject, version.number))

    def tombstones(self, key: Key) -> list[Record]:
        """Return the tombstones that remove a key, one for each byte encoding of the key in the topic."""
        return [Record(spelling, None) for spelling in (*sorted(self._spellings.get(key, ())), key.encode())]

    def restating(self, spelling: bytes) -> Record:
        """Return a record with the raw key `spelling` and the key's current value, or a tombstone if it has none.

        Appending the record keeps the state unchanged, even after compaction removes the key's earlier records.
        """
        key = records.decode_key(spelling)
        fields = self._documents.get(key)
        if key.kind == SCHEMA:
            version = self.find(key.subject or "", key.version)
            return Record(spelling, records.of_version(version).value if version else None)
        if key == HIGHEST_ID:
            fields = {"id": self.highest_id}
        # Recompute the highest deleted version, because the stored value could also delete a version that was
        # registered since.
        elif key.kind == DELETE_SUBJECT:
            versions = self.versions(key.subject or "", deleted=True)
            deleted = list(takewhile(lambda version: version.is_deleted, versions))
            fields = {"version": deleted[-1].number} if deleted else None
        return Record(spelling, None if fields is None else records.of_document(key, fields).value)

    # -- Queries about versions

    def subjects(self, *, deleted: bool = False) -> list[str]:
        """Return the subjects that have a live version, sorted; with `deleted`, those that have any."""
        return sorted(
            subject
            for subject, versions in self._subjects.items()
            if deleted or not all(version.is_deleted for version in versions.values())
        )

    def versions(self, subject: str, *, deleted: bool = False) -> list[Version]:
        """Return a subject's live versions, the oldest first; with `deleted`, all."""
        versions = sorted(self._subjects.get(subject, {}).values())
        return [version for version in versions if deleted or not version.is_deleted]

    def all_versions(self) -> Iterator[Version]:
        """Yield the live and the soft-deleted versions of all subjects."""
        for versions in self._subjects.values():
            yield from versions.values()

    def find(self, subject: str, number: int) -> Version | None:
        """Return a live or a soft-deleted version."""
        return self._subjects.get(subject, {}).get(number)

    def version(self, subject: str, number: int, *, deleted: bool = False) -> Version:
        """Return a version, where `number` may be LATEST. Raises Refusal if the subject or the version is missing."""
        found = self.find(subject, number)
        if found is not None and (deleted or not found.is_deleted):
            return found
        versions = self.versions(subject, deleted=deleted)
        if not versions:
            raise no_subject(subject)
        if number != LATEST:
            raise Refusal(Code.NO_VERSION, f"Version {number} not found.")
        return versions[-1]

    def with_id(self, schema_id: int) -> list[Version]:
        """Return the versions with this id, in write order. The first version defines the id's schema."""
        return list(self._by_id.get(schema_id, {}).values())

    def with_guid(self, guid: str) -> list[Version]:
        """Return the versions that have a GUID, the first written first."""
        return list(self._by_guid.get(guid, {}).values())

    def id_of(self, content: Content) -> int | None:
        """Return the id under which this schema is already stored in any subject, or None."""
        for version in self._by_guid.get(content.guid(), {}).values():
            if self.with_id(version.id)[0].content == content:
                return version.id
        return None

    def ambiguous_ids(self) -> list[int]:
        """Return the ids that refer to several schemas, which can happen when two registries write concurrently."""
        return [
            schema_id
            for schema_id, versions in self._by_id.items()
            if len(versions) > 1 and len({version.content for version in versions.values()}) > 1
        ]

    @property
    def needs_floor(self) -> bool:
        """Whether lost records may have had ids above `highest_id`."""
        return "id" not in self._documents.get(ID_FLOOR, {"id": 0})

    def referrers(self, subject_versions: set[SubjectVersion], *, deleted: bool = False) -> list[Version]:
        """Return the live versions that reference any of `subject_versions`, and with `deleted` the soft-deleted ones."""
        return [
            version
            for version in self.all_versions()
            if (deleted or not version.is_deleted)
            and any((each.subject, each.version) in subject_versions for each in version.content.references)
        ]

    def counts(self) -> tuple[int, int]:
        """Return the numbers of subjects and of ids, with the soft-deleted ones."""
        return len(self._subjects), len(self._by_id)

    # -- Queries about configs and modes

    def document(self, key: Key) -> Document | None:
        """Return the value of a non-SCHEMA key, or None."""
        return self._documents.get(key)

    def has_replaced(self, key: Key, fields: Document) -> bool:
        """Return whether a config or mode once had the value `fields`, and has since been changed or removed."""
        return fields != self._documents.get(key) and (key, canonical(fields)) in self._past_settings

    def document_keys(self) -> list[Key]:
        """Return the keys that `document` has a value for."""
        return list(self._documents)

    def config(self, subject: str | None) -> Document:
        """Return the config in force: the subject's fields, then the inherited ones, then the default level."""
        return (
            {"compatibilityLevel": DEFAULT_LEVEL}
            | self._inherited(CONFIG, subject)
            | self._own(CONFIG, subject)
        )

    def mode(self, subject: str | None) -> str:
        """Return the mode in force."""
        common = self._inherited(MODE, subject).get("mode", READWRITE)
        return str(common if common == READONLY_OVERRIDE else self._own(MODE, subject).get("mode", common))

    def _inherited(self, kind: str, subject: str | None) -> Document:
        """Return the global config or mode, on top of Confluent's defaults for all contexts."""
        return {} if subject == ALL_CONTEXTS else self._own(kind, ALL_CONTEXTS) | self._own(kind, None)

    def _own(self, kind: str, subject: str | None) -> Document:
        return self._documents.get(Key(kind, subject), {})

    def target_of(self, subject: str) -> str:
        """Return the subject that this one is an alias of, else itself."""
        return str(self._documents.get(Key(CONFIG, subject), {}).get("alias") or subject)


def _discard(index: dict[K, dict[P, Version]], key: K, inner_key: P) -> None:
    del index[key][inner_key]
    if not index[key]:
        del index[key]
