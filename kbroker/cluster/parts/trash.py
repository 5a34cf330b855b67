"""`Trashed`: the deleted topics whose files brokers may keep, and the purges of existing topics' records.

The list does not say that any broker has the files. It says what a restore needs apart from the records, and a broker
removes the files of every deleted topic that is not listed. A purge therefore also reaches a broker that returns later.

No topic leaves the list because of the time in a command, since one broker's wrong clock would then empty every trash.
`retention/trash_keeper.py` proposes the removal of expired topics.
"""

from __future__ import annotations

from itertools import zip_longest
from uuid import UUID

from kbroker.cluster import commands as c
from kbroker.cluster import features
from kbroker.cluster.entities import Change, PartitionState, StateView, Topic
from kbroker.cluster.names import DOCTOR_TOPIC_PREFIX, INTERNAL_TOPICS
from kbroker.cluster.parts.group_purges import GroupPurges
from kbroker.cluster.parts.part import Handlers
from kbroker.cluster.snapshot import Snapshot
from kbroker.config.tiering import is_tiered
from kbroker.config.topic_state import state_of
from kbroker.config.topics import TRASH_KEEP_MS

# The most partitions of deleted topics that are listed. The oldest topics are dropped first, but never the newest one.
PARTITIONS_MAX = 10_000


def keep_ms_of(configs: dict[str, str], default_ms: int) -> int:
    """Return how long the trash keeps the deletions of a topic with these configs."""
    return int(configs.get(TRASH_KEEP_MS, default_ms))


def why_final(state: StateView, name: str, default_ms: int) -> str:
    """Return why the trash keeps nothing of the existing topic `name`, or "" if it keeps the topic's deletions.

    `default_ms` is the broker's `kbroker.trash.keep.ms`. The text continues the words "The deletion is final, because".
    """
    configs = state.topic_config(name)
    topic_state = state_of(configs)
    if name in INTERNAL_TOPICS:
        return "the trash does not keep internal topics"
    if name.startswith(DOCTOR_TOPIC_PREFIX):
        return "the trash does not keep the test topics of `kbroker doctor`"
    if is_tiered(configs):
        return "the trash does not keep tiered topics"
    if topic_state.is_half_restored:
        return "the trash does not keep a topic whose restore is unfinished"
    if topic_state.is_mirrored:
        return "the trash does not keep a mirror topic that has not been promoted"
    if not keep_ms_of(configs, default_ms):
        return f"the {'topic' if TRASH_KEEP_MS in configs else 'broker'} config {TRASH_KEEP_MS} is 0"
    if state.feature_level < features.TRASH:
        return "not all brokers have been upgraded to a version with a trash"
    return ""


def _complete_replicas(partition: PartitionState) -> tuple[int, ...]:
    """Return the in-sync replicas that have all committed records. A lost partition's empty replica is still in sync."""
    if partition.is_lost:
        return ()
    return partition.condition.whole(partition.isr) if partition.condition else partition.isr


class Trashed:
    """The part of the cluster state for the trash. `Topics` calls it, because DeleteTopics changes both parts."""

    def __init__(self, state: StateView) -> None:
        self._state = state
        self.topics: dict[UUID, c.TrashedTopic] = {}  # oldest first
        # For each existing or listed topic with a purge, by partition: the offset below which nothing may be restored.
        self.purged_below: dict[UUID, tuple[int, ...]] = {}
        self.group_purges = GroupPurges()
        # Rises with every change of this part. It is not saved, so it differs between brokers.
        self.changes = 0
        self._partitions = 0
        self.handlers: Handlers = {}

    def apply(self, command: c.DeleteTopics, offsets_topic: tuple[UUID, int] | None) -> None:
        """Apply a command's purges, and list its topics. Call this before the topics are deleted."""
        state = self._state
        self.changes += 1
        for topic_id in command.purged:
            self._remove(topic_id)
        self.group_purges.add(command.purged_groups)
        for topic_id, starts in command.purged_records:
            if (topic := state.topics_by_id.get(topic_id) or self.topics.get(topic_id)) is not None:
                pairs = zip_longest(self.purged_below.get(topic_id, ()), starts, fillvalue=0)
                self.purged_below[topic_id] = tuple(map(max, pairs))[: len(topic.partitions)]
        for topic in filter(None, map(state.topics_by_id.get, dict.fromkeys(command.topics))):
            # A command of version 0.25 or earlier has no time.
            if command.time_ms and not why_final(state, topic.name, command.keep_ms):
                self._add(topic, command.time_ms, offsets_topic)
            else:
                self.purged_below.pop(topic.id, None)

    def _add(self, topic: Topic, time_ms: int, offsets_topic: tuple[UUID, int] | None) -> None:
        partitions = [
            c.TrashedPartition(
                each.leader,
                each.reassignment.target if each.reassignment else each.replicas,
                _complete_replicas(each),
            )
            for each in topic.partitions
        ]
        self._partitions += len(partitions)
        while self.topics and self._partitions > PARTITIONS_MAX:
            self._remove(next(iter(self.topics)))
        epoch = max(each.leader_epoch for each in topic.partitions)
        configs = dict(sorted(self._state.topic_config(topic.name).items()))
        self.topics[topic.id] = c.TrashedTopic(
            topic.name, topic.id, time_ms, epoch, configs, partitions, topic.follows_cluster, offsets_topic
        )

    def _remove(self, topic_id: UUID) -> None:
        if (removed := self.topics.pop(topic_id, None)) is not None:
            self._partitions -= len(removed.partitions)
            self.purged_below.pop(topic_id, None)

    def write_to(self, saved: Snapshot) -> None:
        saved.trashed = list(self.topics.values())
        saved.purged_groups = self.group_purges.saved()
        saved.purged_records = sorted(c.RecordPurge(*each) for each in self.purged_below.items())

    def install(self, saved: Snapshot, change: Change) -> None:
        self.changes += 1
        self.topics = {each.id: each for each in saved.trashed}
        self.purged_below = dict(saved.purged_records)
        change.groups_purged = saved.purged_groups != self.group_purges.saved()
        self.group_purges.install(saved.purged_groups)
        self._partitions = sum(len(each.partitions) for each in saved.trashed)
