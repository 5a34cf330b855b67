"""The records that all groups with a target assignment have, and the loading of a group's records. Knows no log."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Generic, NamedTuple, TypeVar

from kbroker.cooperative import Work
from kbroker.groups.records import Record, decoded, key_of, value_of
from kbroker.protocol.messages.consumer_group_records import MemberKey, TargetEpochValue
from kbroker.protocol.messages.group_records import GroupMetadataKey, RecordType

A = TypeVar("A")  # a member's part of the target

FIRST_EPOCH = 1  # of a new group, so that its first member gets 2, as in Kafka

# Items that decoding a record counts for, beside its size.
_RECORD_ITEMS = 10


def group_key(key_type: int, group_id: str) -> bytes:
    """Return the key of a record about a whole group."""
    return key_of(key_type, GroupMetadataKey(group=group_id))


def member_key(key_type: int, group_id: str, member_id: str) -> bytes:
    """Return the key of a record about one member."""
    return key_of(key_type, MemberKey(group_id=group_id, member_id=member_id))


class TargetRecords(NamedTuple, Generic[A]):
    """The key types of one kind of group. Tombstones stand in the order that Kafka needs to load them."""

    epoch_type: int  # of the target
    part_type: int
    member_types: tuple[int, ...]  # all that a member has
    group_types: tuple[int, ...]  # all that a group without members has
    encode: Callable[[A], bytes]  # the fields of a part

    def epoch(self, group_id: str, epoch: int, assigned_ms: int) -> Record:
        """Return the record of the assignment epoch."""
        value = TargetEpochValue(assignment_epoch=epoch, assignment_timestamp=assigned_ms)
        return group_key(self.epoch_type, group_id), value_of(value)

    def part(self, group_id: str, member_id: str, part: A) -> Record:
        """Return the record of a member's part of the target."""
        return member_key(self.part_type, group_id, member_id), b"\0\0" + self.encode(part) + b"\0"

    def member_tombstones(self, group_id: str, member_id: str) -> list[Record]:
        """Return the records that remove a member."""
        return [(member_key(key_type, group_id, member_id), None) for key_type in self.member_types]

    def group_tombstones(self, group_id: str) -> list[Record]:
        """Return the records that remove a group without members."""
        return [(group_key(key_type, group_id), None) for key_type in self.group_types]


class StoredTarget(Generic[A]):
    """A group's epochs and target as its records have them."""

    def __init__(self, epoch: int = FIRST_EPOCH, metadata_hash: int = 0) -> None:
        self.group_epoch = self.epoch = epoch
        self.metadata_hash = metadata_hash
        self.assigned_ms = 0
        self.assignments: dict[str, A] = {}

    def read(
        self,
        records: Mapping[bytes, bytes],
        types: Mapping[int, RecordType],
        take: Callable[[Any, Any], None],
    ) -> Work[None]:
        """Decode the newest value of each key, in any order. `take` gets key and value of all but the target's epoch.

        ProtocolError if a record is damaged.
        """
        for key_bytes, value_bytes in records.items():
            key, value = decoded(types, key_bytes, value_bytes)
            if isinstance(value, TargetEpochValue):
                self.epoch, self.assigned_ms = value.assignment_epoch, value.assignment_timestamp
            else:
                take(key, value)
            yield _RECORD_ITEMS + len(value_bytes) // 50

    def take_group_epoch(self, epoch: int, metadata_hash: int) -> None:
        """Take the fields that the record of the group epoch has in each kind."""
        self.group_epoch, self.metadata_hash = epoch, metadata_hash
