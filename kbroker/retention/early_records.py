"""`EarlyRecordsKeeper`: applies the cluster state to the records that were deleted early.

It removes purged records, and those of replicas that have moved to other brokers. `TrashKeeper` decides about expiry and
disk space.

A follower cannot tell retention by disk usage from DeleteRecords, so it keeps the records at first. The leader therefore
stores such a deletion as a purge, which also reaches a follower that returns later.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from math import inf
from typing import TYPE_CHECKING, Any
from uuid import UUID

from kbroker.cluster.commands import DeleteTopics, RecordPurge
from kbroker.cooperative import Awaited, Work

if TYPE_CHECKING:
    from kbroker.cluster.state import ClusterState, Topic
    from kbroker.replication.replicas import Replicas
    from kbroker.storage.trash.records import Key, Restorable

# Replicas that have moved away are looked for this often.
REVIEW_SECONDS = 10.0
# A leader stores its final deletions at most this often, because a disk at its limit deletes records all the time.
PURGE_SECONDS = 5.0


def purged_below(state: ClusterState, key: Key) -> int:
    """Return the offset below which no record of a partition may be restored."""
    starts = state.parts.trashed.purged_below.get(key[0], ())
    return starts[key[1]] if key[1] < len(starts) else 0


def early_deletions(partitions: Replicas, state: ClusterState) -> Iterator[tuple[Topic, Restorable]]:
    """Yield the early deletions of each replica that has some, with the replica's existing topic."""
    early = partitions.directory.trash.early
    for topic_id, index in early.keys:
        topic = state.topics_by_id.get(topic_id)
        if topic is not None and (partition := partitions.if_open(topic.name, index)) is not None:
            found = early.of_log(partition.log)
            if found.start < partition.log.start:
                yield topic, found


def lost_by_config(partitions: Replicas, state: ClusterState) -> Work[dict[Topic, int]]:
    """Return the existing topics of which the trash has records that a config has deleted, with the time of the first."""
    lost: dict[Topic, int] = {}
    for topic, found in early_deletions(partitions, state):
        if found.is_by_config:
            lost[topic] = min(lost.get(topic, found.since_ms), found.since_ms)
        yield 1
    return lost


class EarlyRecordsKeeper:
    """The periodic work for the records that were deleted early."""

    def __init__(
        self, node_id: int, partitions: Replicas, state: ClusterState, propose: Callable[[Any], Awaited[Any]]
    ) -> None:
        self._node_id = node_id
        self._state = state
        self._propose = propose
        self._directory = partitions.directory
        self._early = partitions.directory.trash.early
        self._reviewed = -1  # the value of `Trashed.changes` at the last review
        self._review_at = self._purge_at = -inf
        self._purging: Awaited[Any] | None = None

    def sweep(self) -> Work[None]:
        """Do the work that is due."""
        early, now, changes = (
            self._early,
            self._directory.clock.monotonic(),
            self._state.parts.trashed.changes,
        )
        if changes != self._reviewed:
            early.retentions.forget_deleted(self._state.topics_by_id.__contains__)
        if changes != self._reviewed or now >= self._review_at:
            self._reviewed, self._review_at = changes, now + REVIEW_SECONDS
            yield from self._review()
        if early.final_starts and now >= self._purge_at and (self._purging is None or self._purging.ended):
            self._purge_at = now + PURGE_SECONDS
            self._purge_final_deletions()
        if not self._directory.health.refusing:
            early.file.save()
            early.retentions.file.save()

    def stop(self) -> None:
        """Save the retentions, so that the next run notices a shorter default even for the newest topic."""
        if not self._directory.health.refusing:
            self._early.retentions.file.save_now()

    def _review(self) -> Work[None]:
        for key in self._early.keys:
            topic = self._state.topics_by_id.get(key[0])
            views = () if topic is None else topic.partitions
            if key[1] < len(views) and self._node_id not in views[key[1]].replicas:
                self._early.forget(key)
            else:
                self._early.forget_below(key, purged_below(self._state, key))
            yield 1

    def _purge_final_deletions(self) -> None:
        """Propose purges for the final deletions that the cluster state does not have yet."""
        state, final = self._state, self._early.final_starts
        starts: dict[UUID, list[int]] = {}
        for key, start in list(final.items()):
            topic = state.topics_by_id.get(key[0])
            if (
                topic is None
                or len(topic.partitions[key[1]].replicas) < 2
                or start <= purged_below(state, key)
            ):
                del final[key]
                continue
            if topic.id not in starts:
                starts[topic.id] = [0] * len(topic.partitions)
            starts[topic.id][key[1]] = start
        if starts:
            purges = [RecordPurge(topic_id, tuple(each)) for topic_id, each in starts.items()]
            self._purging = self._propose(DeleteTopics([], purged_records=purges))
