"""`LoadedGroups`: the groups of one partition of `__consumer_offsets` while its log is read. No clock, no log."""

from __future__ import annotations

from typing import Any

from kbroker.groups.committed_offsets import CommittedOffsets
from kbroker.groups.kinds import CLASSIC
from kbroker.groups.records import Entry, KindEntry, OffsetEntry
from kbroker.groups.transactional_offsets import TransactionalOffsets


class LoadedGroup:
    """A group's newest records and its offsets so far."""

    __slots__ = ("kind", "offsets", "records", "transactional")

    def __init__(self) -> None:
        self.kind = CLASSIC
        self.records: dict[bytes, Any] = {}  # values by key, all of that kind
        self.offsets = CommittedOffsets()
        self.transactional: TransactionalOffsets | None = None


class LoadedGroups:
    """Takes the records of the log that still count, in their order."""

    def __init__(self) -> None:
        self.groups: dict[str, LoadedGroup] = {}
        # Keys without a tombstone whose group was replaced by one of another kind. Older versions write no such tombstones.
        self.superseded: dict[bytes, None] = {}

    def apply(self, entry: Entry, producer_id: int) -> None:
        """Take a record. `producer_id`: of the open transaction that an offset is part of, or -1."""
        found = self.groups.get(entry.group_id)
        if found is None:
            found = self.groups[entry.group_id] = LoadedGroup()
        if isinstance(entry, OffsetEntry):
            self._apply_offset(found, entry, producer_id)
        elif isinstance(entry, KindEntry):
            self._apply_of_kind(found, entry)
        else:
            self._change_kind(found, CLASSIC)
            found.records = {} if entry.record is None else {b"": entry.record}
            if not found.records and not found.offsets and not found.transactional:
                del self.groups[entry.group_id]

    def _apply_offset(self, found: LoadedGroup, entry: OffsetEntry, producer_id: int) -> None:
        assert entry.offset is not None  # a tombstone has gone with its value
        if producer_id >= 0:
            if found.transactional is None:
                found.transactional = TransactionalOffsets()
            found.transactional.add(producer_id, (entry.topic, entry.partition), entry.offset)
            return
        found.offsets.put(entry.topic, entry.partition, entry.offset)
        if found.transactional is not None:
            found.transactional.overwrite((entry.topic, entry.partition))

    def _apply_of_kind(self, found: LoadedGroup, entry: KindEntry) -> None:
        self._change_kind(found, entry.kind)
        found.records[entry.key] = entry.value

    def _change_kind(self, found: LoadedGroup, kind: str) -> None:
        if found.kind != kind:
            if found.kind != CLASSIC:  # a classic group's tombstone would remove its successor too
                self.superseded.update(dict.fromkeys(found.records))
            found.kind, found.records = kind, {}
