"""Encode and decode the records of one share group, as Kafka 4.3 writes them. Knows no log."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from struct import Struct
from typing import Any

from kbroker.cooperative import Pace, Work
from kbroker.coordination.record_building import RECORD_OVERHEAD_MAX, Record
from kbroker.groups.records import assigned_topics, compact_count, int32s, value_of
from kbroker.groups.share.events import Member, Profile
from kbroker.groups.target import Assignment, Target
from kbroker.groups.target_records import StoredTarget, TargetRecords, group_key, member_key
from kbroker.groups.topic_catalog import TopicCatalog
from kbroker.protocol.messages import share_group_records as m
from kbroker.protocol.messages.consumer_group_records import TargetPartitions

_CURRENT_HEAD = Struct(">hiib")  # version, epoch, previous epoch, state
_ID_BYTES = 16
_LIST_BYTES = 10  # of a list of partitions, beside its topics

TARGETS: TargetRecords[Assignment] = TargetRecords(
    m.TARGET_EPOCH,
    m.TARGET,
    member_types=(m.CURRENT, m.TARGET, m.MEMBER),
    group_types=(m.TARGET_EPOCH, m.PARTITIONS, m.GROUP_EPOCH),
    encode=assigned_topics,
)


def group_epoch(group_id: str, of: Target[Assignment]) -> Record:
    """Return the record of the group epoch."""
    value = m.ShareEpochValue(epoch=of.group_epoch, metadata_hash=of.metadata_hash)
    return group_key(m.GROUP_EPOCH, group_id), value_of(value)


def listed_bytes(name: str, partitions: int) -> int:
    """Return the bytes that so many partitions of a topic take in a `PartitionList`."""
    if not partitions:
        return 0
    return (
        _ID_BYTES
        + len(compact_count(len(name)))
        + len(name)
        + len(compact_count(partitions))
        + 4 * partitions
        + 1
    )


class PartitionList:
    """The partitions that a group may have states for, and their record. It is built in slices."""

    def __init__(self, group_id: str) -> None:
        self.partitions: dict[bytes, frozenset[int]] = {}
        self._key = group_key(m.PARTITIONS, group_id)
        self._entries: dict[bytes, bytes] = {}  # by topic id

    @property
    def size_bytes(self) -> int:
        """The bytes that the record takes in a batch at most."""
        return len(self._key) + _LIST_BYTES + RECORD_OVERHEAD_MAX + sum(map(len, self._entries.values()))

    def add(self, partitions: Mapping[bytes, Iterable[int]], topics: TopicCatalog) -> Work[None]:
        """Add partitions. Those of deleted topics are left out: their states have gone with them."""
        pace = Pace()
        for id, some in partitions.items():
            if name := topics.name_of(id):
                listed = self.partitions[id] = self.partitions.get(id, frozenset()).union(some)
                self._entries[id] = (
                    id + compact_count(len(name)) + name.encode() + int32s(sorted(listed)) + b"\0"
                )
                if pace.over(1 + len(listed) // 20):
                    yield

    def record(self) -> Record:
        """Return the record. Its version is 0, and all topics are initialized: none is initializing or being deleted."""
        entries = self._entries.values()
        return self._key, b"".join(
            [b"\0\0", compact_count(0), compact_count(len(entries)), *entries, compact_count(0), b"\0"]
        )


def profile(group_id: str, member: Member) -> Record:
    """Return the record of a member's profile."""
    rack_id, client_id, client_host, topics = member.profile
    value = m.ShareMemberValue(
        rack_id=rack_id, client_id=client_id, client_host=client_host, subscribed_topic_names=sorted(topics)
    )
    return member_key(m.MEMBER, group_id, member.id), value_of(value)


def current(group_id: str, member: Member) -> Record:
    """Return the record of a member's epoch and partitions."""
    head = _CURRENT_HEAD.pack(0, member.epoch, member.previous_epoch, 0)
    return member_key(m.CURRENT, group_id, member.id), head + assigned_topics(member.assigned) + b"\0"


def _assignment_of(topics: Iterable[TargetPartitions | m.TopicPartitionsInfo]) -> Assignment:
    found: dict[bytes, frozenset[int]] = {}
    for each in topics:
        if each.partitions:
            found[each.topic_id] = found.get(each.topic_id, frozenset()).union(each.partitions)
    return found


class StoredGroup:
    """The content of a group's records. A member that lacks some of its three has defaults in their place."""

    def __init__(self, topics: TopicCatalog) -> None:
        self.target: StoredTarget[Assignment] = StoredTarget()
        self.members: dict[str, Member] = {}
        self.partitions: Assignment = {}
        self._topics = topics

    def read(self, records: Mapping[bytes, bytes]) -> Work[None]:
        """Take the newest value of each key, in any order. ProtocolError if one is damaged."""
        return self.target.read(records, m.TYPES, self._take)

    def _take(self, key: Any, value: Any) -> None:
        match value:
            case m.ShareEpochValue():
                self.target.take_group_epoch(value.epoch, value.metadata_hash)
            case m.SharePartitionsValue():
                listed = value.initializing_topics + value.initialized_topics
                self.partitions = _assignment_of(listed + self._half_deleted(value))
            case _:
                self._take_of_member(self.members.get(key.member_id) or Member(key.member_id), value)

    def _half_deleted(self, value: m.SharePartitionsValue) -> list[m.TopicPartitionsInfo]:
        """Return the topics whose states Kafka had begun to delete. The next deletion must find what is left."""
        shapes = [self._topics.get(each.topic_name) for each in value.deleting_topics]
        return [
            m.TopicPartitionsInfo(topic_id=shape.id, partitions=list(range(shape.partitions)))
            for shape in shapes
            if shape is not None
        ]

    def _take_of_member(self, member: Member, value: Any) -> None:
        if isinstance(value, m.ShareMemberValue):
            topics = frozenset(value.subscribed_topic_names)
            member = member._replace(
                profile=Profile(value.rack_id, value.client_id, value.client_host, topics)
            )
        elif isinstance(value, m.ShareCurrentValue):
            assigned = _assignment_of(value.assigned_partitions)
            member = Member(
                member.id, member.profile, value.member_epoch, value.previous_member_epoch, assigned
            )
        else:
            self.target.assignments[member.id] = _assignment_of(value.topic_partitions)
        self.members[member.id] = member
