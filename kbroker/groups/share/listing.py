"""`Listing` records the partitions for which a share group may have share state, and where new state starts.

`share.auto.offset.reset` applies to the partitions that a topic has when the group first subscribes to its name. Every
later partition under that name starts at offset 0. That includes added partitions (KAFKA-20742), and the partitions of a
topic that is created or recreated later.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from itertools import chain
from struct import Struct
from typing import NamedTuple

from kbroker.cooperative import Work
from kbroker.coordination.record_building import RECORD_OVERHEAD_MAX, Record
from kbroker.groups.records import compact_count, int32s
from kbroker.groups.target import NOTHING, Assignment
from kbroker.groups.target_records import group_key
from kbroker.groups.topic_catalog import TopicCatalog
from kbroker.protocol.messages import share_group_records as m
from kbroker.protocol.wire import OWN_TAG

# The maximum number of nonexistent topics that a group remembers, which is as many as one member may subscribe to. The
# oldest are forgotten first, and `share.auto.offset.reset` then applies to them again.
AWAITED_MAX = 10_000

_ID_BYTES = 16
_LIST_BYTES = 10  # the size of the partition list record, excluding its topics
_AWAITED_BYTES = 10  # the size of the field for the names of nonexistent topics, excluding the names
_NO_TAGS = b"\0"
_ADDED_FROM = Struct(">BBBi")  # a topic's tagged field for `added_from`: tag count, tag, size, value


class Listing(NamedTuple):
    """The partitions for which a share group may have share state. A listing is never modified in place."""

    # All partitions that were assigned or given a start offset.
    partitions: Assignment = NOTHING
    # By topic id, the index of the first partition that was added after the group subscribed. That partition and all
    # higher ones start at offset 0.
    added_from: Mapping[bytes, int] = {}
    # The names of the listed topics, followed by the group's other known topic names, newest first. Those topics do not
    # exist yet, or were deleted.
    names: Mapping[str, None] = {}

    def first_start(self, topic_id: bytes, partition: int) -> int | None:
        """Return the start offset for a partition's new share state.

        The result is 0, or -1 to apply `share.auto.offset.reset`, or None if the partition is not listed.
        """
        if partition not in self.partitions.get(topic_id, ()):
            return None
        first = self.added_from.get(topic_id)
        return 0 if first is not None and partition >= first else -1

    def growth_bytes(self, name: str, topic_id: bytes, partitions: int) -> int:
        """Return an upper bound on the partition list record's growth in bytes if a topic has `partitions` partitions."""
        before = len(self.partitions.get(topic_id, ()))
        if before >= partitions:
            return 0
        gets_tag = name in self.names and topic_id not in self.added_from
        tag_bytes = _ADDED_FROM.size - len(_NO_TAGS) if gets_tag else 0
        return _entry_bytes(name, partitions) - _entry_bytes(name, before) + tag_bytes


def _entry_bytes(name: str, partitions: int) -> int:
    if not partitions:
        return 0
    return _ID_BYTES + len(_text(name)) + len(compact_count(partitions)) + 4 * partitions + len(_NO_TAGS)


def _text(name: str) -> bytes:
    data = name.encode()
    return compact_count(len(data)) + data


class ListingBuilder:
    """Builds an updated `Listing` and its log record in pausable steps. Call `keep`, then `add`, then `finish`."""

    def __init__(self, group_id: str, before: Listing, topics: TopicCatalog) -> None:
        self._key = group_key(m.PARTITIONS, group_id)
        self._before = before
        self._topics = topics
        self._partitions: dict[bytes, frozenset[int]] = {}
        self._added_from: dict[bytes, int] = {}
        self._names: dict[str, None] = {}
        self._forgotten: set[str | None] = set()
        self._entries: dict[bytes, bytes] = {}  # the encoded list entry of each topic, by topic id

    @property
    def size_bytes(self) -> int:
        """An upper bound on the record's size in a batch, excluding the names of topics that do not exist yet."""
        return len(self._key) + _LIST_BYTES + RECORD_OVERHEAD_MAX + sum(map(len, self._entries.values()))

    def keep(self, but: Collection[bytes] = ()) -> Work[None]:
        """Copy the partitions from the previous listing, except those of the topic ids in `but`."""
        self._forgotten = set(map(self._topics.name_of, but))
        self._added_from = dict(self._before.added_from)
        return self.add({id: some for id, some in self._before.partitions.items() if id not in but})

    def add(self, partitions: Mapping[bytes, Iterable[int]]) -> Work[None]:
        """Add partitions. Those of deleted topics are skipped, because their share state was deleted with the topic."""
        before = self._before
        for id, some in partitions.items():
            if name := self._topics.name_of(id):
                listed = self._partitions[id] = self._partitions.get(id, frozenset()).union(some)
                if name in before.names and (new := listed.difference(before.partitions.get(id, ()))):
                    self._added_from[id] = min(min(new), self._added_from.get(id, max(new)))
                self._names[name] = None
                self._entries[id] = id + _text(name) + int32s(sorted(listed)) + self._tags_of(id)
                yield 1 + len(listed) // 20

    def _tags_of(self, topic_id: bytes) -> bytes:
        first = self._added_from.get(topic_id)
        return _NO_TAGS if first is None else _ADDED_FROM.pack(1, OWN_TAG, 4, first)

    def finish(self, batch_bytes: int) -> Work[tuple[Listing, Record]]:
        """Return the listing and its record.

        Names of topics that do not exist yet are kept while they fit in `batch_bytes`.
        """
        room = batch_bytes - self.size_bytes - _AWAITED_BYTES
        awaited: dict[str, bytes] = {}
        for name in self._before.names:
            if name not in self._names and name not in self._forgotten:
                room -= len(text := _text(name))
                if room < 0 or len(awaited) == AWAITED_MAX:
                    break
                awaited[name] = text
            yield 1
        added_from = {id: first for id, first in self._added_from.items() if id in self._partitions}
        listing = Listing(self._partitions, added_from, dict.fromkeys(chain(self._names, awaited)))
        return listing, (self._key, self._value(awaited.values()))

    def _value(self, awaited: Collection[bytes]) -> bytes:
        """Encode the record's value at version 0.

        All topics are written as initialized, and none as initializing or deleting.
        """
        tags = _NO_TAGS
        if awaited:
            names = compact_count(len(awaited)) + b"".join(awaited)
            # `compact_count` adds one, but a tagged field's size is stored without that, so subtract it first.
            size = compact_count(len(names) - 1)
            tags = bytes((1, OWN_TAG)) + size + names
        entries = self._entries.values()
        none = compact_count(0)
        return b"".join([b"\0\0", none, compact_count(len(entries)), *entries, none, tags])
