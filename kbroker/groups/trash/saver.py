"""`OffsetSaver`: turns the offsets that a shard is about to remove into entries of the trash, and accepts other brokers'.

A shard holds back its writes until the entries are stored on all running brokers. Whichever broker coordinates the shard
later therefore either finds the offsets in the log and saves them again, or already has the entries. So nothing needs to be
stored for a shard without offsets of the topic: a serving coordinator vouches for it when a restore asks.

A deleted `__consumer_offsets` has no coordinators. Each broker then saves a *closing entry* for each topic in the trash,
which lists the shards that it has vouched for last.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial
from typing import TYPE_CHECKING
from uuid import UUID

import msgspec
from msgspec.structs import replace

from kbroker.cluster import features
from kbroker.groups.trash.copies import KEEP_OFFSETS, Copies
from kbroker.protocol.wire import ZERO_UUID
from kbroker.storage.trash.offsets_file import Saved, TopicOffsets

if TYPE_CHECKING:
    from kbroker.cluster.commands import TrashedTopic
    from kbroker.cluster.state import Change, ClusterState
    from kbroker.coordination.calls import Calls
    from kbroker.coordination.state_machine_log import StateMachineLog
    from kbroker.groups.events import Offset
    from kbroker.groups.group_offsets import GroupOffsets
    from kbroker.storage.trash.trash import Trash


class OffsetSaver:
    """Saves offsets for all shards of this broker."""

    def __init__(self, node_id: int, trash: Trash, *, state: ClusterState, calls: Calls) -> None:
        self._node_id = node_id
        self._folder = trash.folder
        self._state = state
        self.kept = trash.offsets
        self.kept.follow(lambda topic_id: UUID(bytes=topic_id) in state.trashed)
        self._copies = Copies(node_id, trash, state=state, calls=calls)
        self._purges = state.parts.trashed.group_purges
        self.run = trash.folder.clock.wall_ms() % (
            1 << 30
        )  # entries get new numbers in each run of the broker
        calls.serve(KEEP_OFFSETS, self._receive)

    def start(self) -> None:
        """Read the saved offsets in the background, obey the purges, and send what other brokers may have missed."""
        if self.kept.has_file:
            self.kept.flush(self._was_read)

    def _was_read(self) -> None:
        self.kept.remove_groups(self.is_purged)
        self._copies.begin_round()

    def stop(self) -> None:
        """Stop writing and sending."""
        self._copies.stop()
        self.kept.stop()

    def apply(self, change: Change) -> None:
        """Remove purged groups, and send a returning broker its copies."""
        if change.groups_purged:
            self.kept.remove_groups(self.is_purged)
        if change.brokers_changed and self.kept.last_number:
            self._copies.begin_round()

    def is_purged(self, entry: Saved) -> bool:
        """Return whether the cluster state says that an entry must not be restored."""
        if entry.topic_id:
            return UUID(bytes=entry.topic_id) not in self._state.trashed
        return entry.deleted_ms <= self._purges.purged_ms(entry.group or "")

    @property
    def group_keep_ms(self) -> int:
        """The time for which a group that is deleted now is kept, or 0 if it is not."""
        return self._folder.keep_ms() if self._state.feature_level >= features.TRASH else 0

    # -- Saving offsets

    def save_topics(
        self, log: StateMachineLog, group_id: str, offsets: GroupOffsets, deleted: Collection[str]
    ) -> None:
        """Save a group's offsets in those of the `deleted` topics that are in the trash, before `log` writes again."""
        if not self._state.trashed:
            return
        before = self.kept.last_number
        for topic in _by_topic(offsets, deleted.__contains__):
            if (trashed := self._trashed(topic)) is not None:
                version, content = log.partition.leader_epoch, msgspec.msgpack.encode([topic])
                self.kept.add(self._entry(trashed.id.bytes, group_id, version, trashed.deleted_ms, content))
        if self.kept.last_number > before:
            self._copies.when_stored(log.hold(), is_urgent=False)

    def _entry(
        self, topic_id: bytes, group: str | None, version: int, deleted_ms: int, content: bytes
    ) -> Saved:
        return Saved(topic_id, group, version, deleted_ms, self._folder.now_ms(), self._node_id, content)

    def _trashed(self, topic: TopicOffsets) -> TrashedTopic | None:
        if topic.id != ZERO_UUID:
            return self._state.trashed.get(UUID(bytes=topic.id))
        return next(
            (each for each in reversed(self._state.trashed.values()) if each.name == topic.name), None
        )

    def save_group(self, log: StateMachineLog, group_id: str, offsets: GroupOffsets) -> None:
        """Save the offsets of a group that a client deletes, before `log` writes again."""
        if not self.group_keep_ms or not (topics := _by_topic(offsets, lambda _: True)):
            return
        # An earlier purge must not cover this deletion, even if it was made by a broker whose clock is ahead.
        time_ms = max(self._folder.now_ms(), self._purges.purged_ms(group_id) + 1)
        content = msgspec.msgpack.encode(topics)
        if not self._folder.has_room(len(content)):
            return
        while (entry := self._entry(b"", group_id, time_ms, time_ms, content)) in self.kept:
            time_ms += 1
        self.kept.add(entry)
        self._copies.when_stored(log.hold(), is_urgent=True)

    def hurry(self) -> None:
        """Finish saving as soon as possible, because a client's write is held back."""
        self._copies.hurry()

    def topics_using(self, offsets_topic: UUID) -> list[TrashedTopic]:
        """Return the topics in the trash whose groups' offsets were in the `__consumer_offsets` with this id."""
        trashed = self._state.trashed.values()
        return [each for each in trashed if each.offsets_topic and each.offsets_topic[0] == offsets_topic]

    def close(self, topics: list[TrashedTopic], shards: list[int]) -> None:
        """Record that all offsets of `topics` in these partitions of a deleted `__consumer_offsets` have been saved."""
        content = msgspec.msgpack.encode(shards)
        for topic in topics:
            self.kept.add(self._entry(topic.id.bytes, None, self._node_id, topic.deleted_ms, content))
        self._copies.when_stored(lambda: None, is_urgent=True)

    # -- Receiving other brokers' entries

    def _receive(self, call: tuple[int, list[Saved]], respond: Callable[[list[bool]], None]) -> None:
        state, (sent_ms, entries) = self._state, call
        for entry in entries:
            if entry.topic_id and (topic_id := UUID(bytes=entry.topic_id)) not in state.trashed:
                if topic_id in state.deleted:
                    continue  # purged or expired
                # This broker has not applied the deletion yet. If it does not even know the topic, its keeper would
                # take the entry for a purged one.
                if topic_id not in state.topics_by_id:
                    return respond([False])
            elif self.is_purged(entry) or self.kept.has_dropped(entry.topic_id):
                continue
            # Keep the entry's age, so that it expires here when it does at its origin, whatever the two clocks say.
            self.kept.add(replace(entry, since_ms=self._folder.now_ms() - (sent_ms - entry.since_ms)))
        return self.kept.flush(partial(respond, [True]))


def _by_topic(offsets: GroupOffsets, is_wanted: Callable[[str], bool]) -> list[TopicOffsets]:
    """Return a group's offsets by topic id. An offset that is being written counts, because its commit was accepted."""
    rows: dict[tuple[str, bytes], dict[int, tuple[int, int, str, int]]] = {}

    def put(name: str, index: int, offset: Offset) -> None:
        if offset.offset >= 0 and is_wanted(name):
            rows.setdefault((name, offset.topic_id), {})[index] = index, offset.offset, offset.metadata, -1

    for name, index, offset in offsets.committed.all(is_wanted):
        put(name, index, offset)
    for (name, index), offset in offsets.being_written().items():
        put(name, index, offset)
    for name, index, offset in offsets.undecided():
        if is_wanted(name):
            found = rows.setdefault((name, offset.topic_id), {})
            found[index] = (*found.get(index, (index, -1, "", -1))[:3], offset.offset)
    # Offsets that Apache Kafka or an old version has stored have no topic id, and belong to the topic with their name.
    for name, topic_id in list(rows):
        if topic_id != ZERO_UUID and (name, ZERO_UUID) in rows:
            rows[name, topic_id] = rows.pop((name, ZERO_UUID)) | rows[name, topic_id]
    return [TopicOffsets(name, topic_id, list(each.values())) for (name, topic_id), each in rows.items()]
