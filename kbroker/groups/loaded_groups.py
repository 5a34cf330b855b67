"""`LoadedGroups`: the groups of one partition of `__consumer_offsets` while its log is read. No clock, no log."""

from __future__ import annotations

from typing import Any

from kbroker.groups.committed_offsets import CommittedOffsets
from kbroker.groups.kinds import CLASSIC
from kbroker.groups.records import Entry, GroupEntry, KindEntry, OffsetEntry, Unreadable
from kbroker.groups.transactional_offsets import TransactionalOffsets

# Reasons for which records are left out that the broker's log tells apart: damage may be of as many kinds as records.
REASONS_MAX = 20


class LoadedGroup:
    """A group's newest records and its offsets so far."""

    __slots__ = ("kind", "offsets", "records", "transactional")

    def __init__(self) -> None:
        self.kind = CLASSIC
        self.records: dict[bytes, Any] = {}  # values by key, all of that kind
        self.offsets = CommittedOffsets()
        self.transactional: TransactionalOffsets | None = None


class LoadedGroups:
    """Takes the records and markers of the log in their order."""

    def __init__(self) -> None:
        self.groups: dict[str, LoadedGroup] = {}
        # Keys without a tombstone whose group was replaced by one of another kind. Older versions write no such tombstones.
        self.superseded: dict[bytes, None] = {}
        self.unreadable: dict[str, int] = {}  # reason -> number of records
        self._in_transaction: dict[int, set[str]] = {}  # by producer: the groups that wait for its marker

    def apply(self, entry: Entry, producer_id: int) -> None:
        """Take a record. `producer_id`: of the transaction that it is part of, or -1."""
        if isinstance(entry, Unreadable):
            return self._leave_out(entry.why)
        found = self.groups.get(entry.group_id)
        if found is None:
            found = self.groups[entry.group_id] = LoadedGroup()
        if producer_id >= 0:
            self._apply_in_transaction(found, entry, producer_id)
        elif isinstance(entry, GroupEntry):
            self._change_kind(found, CLASSIC)
            found.records = {} if entry.record is None else {b"": entry.record}
        elif isinstance(entry, KindEntry):
            self._apply_of_kind(found, entry)
        elif entry.offset is None:
            found.offsets.remove(entry.topic, entry.partition)
            if found.transactional is not None:
                found.transactional.remove((entry.topic, entry.partition))
        else:
            found.offsets.put(entry.topic, entry.partition, entry.offset)
            if found.transactional is not None:
                found.transactional.overwrite((entry.topic, entry.partition))
        self._drop_if_empty(entry.group_id, found)

    def end_transaction(self, producer_id: int, commit: bool) -> None:
        """Take a marker."""
        for group_id in self._in_transaction.pop(producer_id, ()):
            found = self.groups.get(group_id)
            if found is not None and found.transactional is not None:
                found.transactional.end(producer_id, found.offsets if commit else None)
                self._drop_if_empty(group_id, found)

    def _apply_of_kind(self, found: LoadedGroup, entry: KindEntry) -> None:
        if entry.value is None:
            found.records.pop(entry.key, None)
        else:
            self._change_kind(found, entry.kind)
            found.records[entry.key] = entry.value
        self.superseded.pop(entry.key, None)

    def _change_kind(self, found: LoadedGroup, kind: str) -> None:
        if found.kind != kind:
            if found.kind != CLASSIC:  # a classic group's tombstone would remove its successor too
                self.superseded.update(dict.fromkeys(found.records))
            found.kind, found.records = kind, {}

    def _apply_in_transaction(self, found: LoadedGroup, entry: Entry, producer_id: int) -> None:
        if not isinstance(entry, OffsetEntry) or entry.offset is None:
            return self._leave_out("a transaction holds a record that is no offset")
        if found.transactional is None:
            found.transactional = TransactionalOffsets()
        found.transactional.add(producer_id, (entry.topic, entry.partition), entry.offset)
        self._in_transaction.setdefault(producer_id, set()).add(entry.group_id)

    def _drop_if_empty(self, group_id: str, found: LoadedGroup) -> None:
        if not found.records and not found.offsets and not found.transactional:
            del self.groups[group_id]

    def _leave_out(self, why: str) -> None:
        if why not in self.unreadable and len(self.unreadable) >= REASONS_MAX:
            why = "other reasons"
        self.unreadable[why] = self.unreadable.get(why, 0) + 1
