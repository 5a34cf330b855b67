"""A group's committed offsets in a compact form, and the rules for their expiration.

A broker may hold millions of offsets, so each uses only about 100 bytes. The values that most offsets share (empty
metadata, no explicit expiration time, the topic's id) are not stored with each offset.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from operator import attrgetter
from struct import Struct
from typing import Final, Protocol

from kbroker.config.groups import SUBSCRIBING
from kbroker.groups.events import Offset
from kbroker.groups.kinds import CLASSIC
from kbroker.model import PartitionKey
from kbroker.protocol.wire import ZERO_UUID

# The packed form of an offset: the offset, leader epoch and commit time.
_SHORT = Struct(">qiq")
# The format and position of the commit time within `_SHORT`.
_COMMIT_MS, _COMMIT_MS_AT = Struct(">q"), 12
_NEW_TUPLE: Final[Callable[..., Offset]] = tuple.__new__  # quicker than `Offset(...)`, which runs Python code


class _Topic:
    """A topic's offsets by partition.

    An offset is packed into bytes unless it has metadata, an expiration time or a different topic id.
    """

    __slots__ = ("id", "partitions")

    def __init__(self, topic_id: bytes) -> None:
        self.id = topic_id
        self.partitions: dict[int, bytes | Offset] = {}

    def offset(self, kept: bytes | Offset) -> Offset:
        if type(kept) is bytes:
            offset, leader_epoch, commit_ms = _SHORT.unpack(kept)
            return _NEW_TUPLE(Offset, (offset, leader_epoch, "", commit_ms, -1, self.id))
        assert isinstance(kept, Offset)
        return kept


class CommittedOffsets:
    """A group's committed offsets by topic and partition."""

    __slots__ = ("_topics",)

    def __init__(self) -> None:
        self._topics: dict[str, _Topic] = {}

    def __len__(self) -> int:
        return sum(len(topic.partitions) for topic in self._topics.values())

    def __bool__(self) -> bool:
        return bool(self._topics)

    def put(self, topic: str, partition: int, offset: Offset) -> None:
        """Store a partition's offset, replacing any previous offset."""
        found = self._topics.get(topic)
        if found is None:
            found = self._topics[sys.intern(topic)] = _Topic(offset.topic_id)
        elif found.id != offset.topic_id and offset.topic_id != ZERO_UUID:
            self._set_topic_id(found, offset.topic_id)
        if not offset.metadata and offset.expire_ms < 0 and offset.topic_id == found.id:
            found.partitions[partition] = _SHORT.pack(offset.offset, offset.leader_epoch, offset.commit_ms)
        else:
            found.partitions[partition] = offset

    def _set_topic_id(self, topic: _Topic, topic_id: bytes) -> None:
        """Change the topic id that packed offsets share. Existing offsets are unpacked so that they keep their old id."""
        for partition, kept in topic.partitions.items():
            topic.partitions[partition] = topic.offset(kept)
        topic.id = topic_id

    def remove(self, topic: str, partition: int) -> None:
        """Remove the offset of a partition, if there is one."""
        found = self._topics.get(topic)
        if found is not None:
            found.partitions.pop(partition, None)
            if not found.partitions:
                del self._topics[topic]

    def get(self, topic: str, partition: int) -> Offset | None:
        """Return a partition's committed offset, or None if it has none."""
        found = self._topics.get(topic)
        kept = None if found is None else found.partitions.get(partition)
        return None if found is None or kept is None else found.offset(kept)

    def select(
        self,
        wanted: list[PartitionKey],
        id_of: Callable[[str], bytes | None],
        default: Callable[[str, int], Offset | None] | None,
    ) -> dict[PartitionKey, Offset]:
        """Return the offsets of the `wanted` partitions, except those of a deleted topic whose name has been reused.

        `id_of` returns a topic's current id. `default` may supply the offset of a partition that has none.
        """
        found: dict[PartitionKey, Offset] = {}
        ids: dict[str, bytes | None] = {}
        for topic, partition in wanted:
            offset = self.get(topic, partition)
            if offset is None and (default is None or (offset := default(topic, partition)) is None):
                continue
            if topic not in ids:
                ids[topic] = id_of(topic)
            if not is_of_other_topic(offset.topic_id, ids[topic]):
                found[topic, partition] = offset
        return found

    def includes_any(self, names: frozenset[str]) -> bool:
        """Return whether any of these topics has an offset."""
        return not self._topics.keys().isdisjoint(names)

    def among(self, names: list[str]) -> set[str]:
        """Return those of the topics that have an offset."""
        return {name for name in names if name in self._topics}

    def count(self, topic: str) -> int:
        """Return the number of a topic's partitions that have an offset."""
        found = self._topics.get(topic)
        return 0 if found is None else len(found.partitions)

    def newest(self, topic: str) -> Offset | None:
        """Return the most recently committed offset of a topic, or None if it has none."""
        found = self._topics.get(topic)
        if found is None:
            return None
        return max([found.offset(kept) for kept in found.partitions.values()], key=attrgetter("commit_ms"))

    def copy(self) -> CommittedOffsets:
        """Return a copy that later commits do not change."""
        copied = CommittedOffsets()
        for name, topic in self._topics.items():
            copied._topics[name] = same = _Topic(topic.id)
            same.partitions = topic.partitions.copy()
        return copied

    def all(self, is_wanted: Callable[[str], bool] | None = None) -> Iterator[tuple[str, int, Offset]]:
        """Yield every offset with its topic and partition, or those of the topics that `is_wanted` accepts."""
        for name, topic in self._topics.items():
            if is_wanted is None or is_wanted(name):
                for partition, kept in topic.partitions.items():
                    yield name, partition, topic.offset(kept)

    def topics(self) -> Iterator[tuple[str, bytes]]:
        """Yield each topic's name and the topic id of its offsets, which is all zeros if unknown."""
        for name, topic in self._topics.items():
            yield name, topic.id

    def partitions(self) -> list[PartitionKey]:
        """Return every partition that has an offset."""
        return [(name, partition) for name, topic in self._topics.items() for partition in topic.partitions]

    def expired(
        self, subscribed: frozenset[str], since_ms: int, now_ms: int, retention_ms: int
    ) -> list[PartitionKey]:
        """Return the partitions whose offset is older than `retention_ms`, or is past its explicit expiration time.

        Age is measured from `since_ms`, or from each offset's commit if `since_ms` is -1. Offsets of `subscribed`
        topics never expire.
        """
        committed_before = now_ms - retention_ms
        all_old = 0 <= since_ms <= committed_before
        by_commit = since_ms < 0
        found: list[PartitionKey] = []
        for name, topic in self._topics.items():
            if name in subscribed:
                continue
            # Avoid creating an `Offset` for each entry, because there may be millions.
            for partition, kept in topic.partitions.items():
                if type(kept) is bytes:
                    commit_ms, expire_ms = _COMMIT_MS.unpack_from(kept, _COMMIT_MS_AT)[0], -1
                else:
                    assert isinstance(kept, Offset)
                    commit_ms, expire_ms = kept.commit_ms, kept.expire_ms
                if expire_ms >= 0:
                    is_old = now_ms >= expire_ms
                else:
                    is_old = all_old or (by_commit and commit_ms <= committed_before)
                if is_old:
                    found.append((name, partition))
        return found


class GroupInUse(Protocol):
    """The properties of a group that determine when its offsets expire: its state and its subscribed topics."""

    @property
    def kind(self) -> str: ...  # the group's type in ListGroups, which is also its key in `kinds.KINDS`

    @property
    def state(self) -> str: ...

    @property
    def protocol_type(self) -> str: ...

    @property
    def state_timestamp_ms(self) -> int: ...

    def subscribed(self) -> frozenset[str] | None: ...


def expired(
    offsets: CommittedOffsets, group: GroupInUse, now_ms: int, retention_ms: int
) -> list[PartitionKey]:
    """Return the partitions whose offsets expire now.

    In an empty group, offsets age from the time when the last member left. In a stable group of consumers, only the
    offsets of unsubscribed topics age, from their commit. No offsets expire during a rebalance. In a group that never
    had members, offsets age from their commit.

    These are Kafka's rules, except that Kafka ages the offsets of an empty consumer or streams group only from their
    commit. In such a group, an offset therefore ages from its commit if that is later, so it never expires sooner than in
    Kafka.
    """
    subscribed: frozenset[str] = frozenset()
    # The wall-clock time from which the age of all offsets is measured, or -1 to measure from each offset's commit.
    since = -1
    if group.protocol_type:
        if group.state == "Empty":
            since = group.state_timestamp_ms
            if group.kind != CLASSIC and since <= now_ms - retention_ms:
                since = -1
        elif group.state == "Stable" and group.protocol_type in SUBSCRIBING:
            known = group.subscribed()
            if known is None:
                return []
            subscribed = known
        else:
            return []
    return offsets.expired(subscribed, since, now_ms, retention_ms)


def is_subscribed(group: GroupInUse, topic: str) -> bool:
    """Return whether the group's consumers subscribe to a topic. Assume so if their subscriptions cannot be read."""
    if group.protocol_type not in SUBSCRIBING or group.state in ("Empty", "Dead"):
        return False
    known = group.subscribed()
    return known is None or topic in known


def is_of_other_topic(topic_id: bytes, current: bytes | None) -> bool:
    """Return whether an offset's `topic_id` belongs to a deleted topic whose name has been reused.

    `current` is the id of the topic that has the name now, or None if there is no such topic.
    """
    return current is not None and topic_id not in (ZERO_UUID, current)


def resume_offset(offset: Offset | None, topic_id: bytes | None) -> int:
    """Return the offset at which a consumer of the topic with this id resumes, or -1 if it is *missing*.

    A negative offset, and an offset of a deleted topic, are missing too, because `auto.offset.reset` applies to them.
    """
    return -1 if offset is None or is_of_other_topic(offset.topic_id, topic_id) else max(offset.offset, -1)
