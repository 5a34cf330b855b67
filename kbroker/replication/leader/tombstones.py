"""Keeps compaction from dropping a tombstone or a transaction marker that some replica has yet to copy (rules 31).

The cluster state has a bound for each compacted partition. Its leader raises it, and all replicas obey it.
"""

from __future__ import annotations

from typing import NamedTuple

from kbroker.cluster import features
from kbroker.cluster.commands import RaiseTombstoneBounds, TombstoneBound
from kbroker.cluster.log import ReplicatedLog
from kbroker.cluster.state import ClusterState
from kbroker.errors import ErrorCode, KafkaError
from kbroker.observe import logs
from kbroker.replication.context import ReplicationContext
from kbroker.replication.leader.divergence import Fetch
from kbroker.replication.leader.in_sync import Position
from kbroker.replication.leader.role import Leading, role_of
from kbroker.replication.partition import Partition

logger = logs.get_logger("replication")

# Bounds in one command, some 30 KB. The others follow with the next review.
BOUNDS_MAX = 1000


def recorded_bound(state: ClusterState, partition: Partition) -> int:
    """Return the offset below which any replica may have dropped tombstones."""
    bound = state.tombstone_bounds.get((partition.topic_id, partition.tp.partition))
    if bound is None:
        return 0
    # after an unclean election, records of later epochs may lie below the offset
    return max(0, min(bound.offset, partition.local_end_of_epoch(bound.leader_epoch)[1]))


def admit(state: ClusterState, leading: Leading, position: Position, fetch: Fetch) -> bool:
    """Admit a follower whose log agrees with the leader's. False: it must be copied anew (rule 31c).

    KafkaError while that cannot be decided.
    """
    partition, directory = leading.partition, state.brokers[position.broker].directory
    goes_on = position.admitted == directory and fetch.flushed >= position.flushed
    is_member = position.broker in leading.in_sync.view.members
    if not (goes_on or is_member) and fetch.flushed < recorded_bound(state, partition):
        if fetch.last_epoch >= 0:
            logger.info(
                "replica is copied anew: it may have missed tombstones",
                partition=str(partition.tp),
                follower=position.broker,
            )
            return False
        if (
            partition.log.installation is not None
        ):  # the copy would begin in the old segments, and end in the new one
            raise KafkaError(ErrorCode.REPLICA_NOT_AVAILABLE)
    position.admit(directory)
    return True


class _Wait(NamedTuple):
    """A follower that lacks compacted records, as it has been since a time."""

    flushed: int
    admitted: bool
    since: float


class TombstoneBounds:
    """Raises the bounds of the partitions that this broker leads, and tells the cleaner what it may drop."""

    def __init__(self, context: ReplicationContext, log: ReplicatedLog) -> None:
        self._context = context
        self._log = log
        self._waits: dict[Position, _Wait] = {}
        self._proposing = False
        self.held = 0  # led partitions that kept tombstones for a replica at the last review

    def limit(self, partition: Partition) -> int:
        """Return the offset below which this replica may drop tombstones and markers now (rules 31a and 31d)."""
        leading = role_of(partition)
        followers = () if leading is None else leading.in_sync.positions.values()
        ends = [each.flushed for each in followers if each.admitted is not None]
        return min([recorded_bound(self._context.state, partition), *ends])

    def review(self) -> None:
        """Propose the bounds that can rise. A bound follows compaction, which drops no tombstone in its first pass."""
        state = self._context.state
        if self._proposing or state.feature_level < features.REPAIR:
            return
        before, self._waits, self.held = self._waits, {}, 0
        bounds = []
        for partition in self._context.replicas:
            if partition.is_leader and partition.config.compacted:
                wanted = min(partition.log.compacted_to or 0, partition.high_watermark)
                offset = self._reached_by_all(partition, wanted, before)
                self.held += offset < wanted
                if offset > recorded_bound(state, partition):
                    index = partition.tp.partition
                    bounds.append(TombstoneBound(partition.topic_id, index, partition.leader_epoch, offset))
        if bounds:
            self._proposing = True
            self._log.propose(RaiseTombstoneBounds(bounds[:BOUNDS_MAX]), self._proposed)

    def _proposed(self, result: object, error: BaseException | None) -> None:
        self._proposing = False  # after an error the next review proposes them again

    def _reached_by_all(self, partition: Partition, wanted: int, before: dict[Position, _Wait]) -> int:
        """Return the offset, at most `wanted`, that all followers have flushed which are still waited for (rule 31b)."""
        leading = role_of(partition)
        if leading is None:
            return wanted
        now, reached = self._context.clock.monotonic(), wanted
        patience = self._context.settings.kbroker_replica_absence_max_ms / 1000
        for position in leading.in_sync.positions.values():
            if position.flushed >= wanted:
                continue
            wait, admitted = before.get(position), position.admitted is not None
            if wait is None or wait.flushed != position.flushed or (admitted and not wait.admitted):
                wait = _Wait(position.flushed, admitted, now)
            if now - wait.since <= patience or position in leading.in_sync.counted:
                reached = min(reached, position.flushed)
            elif admitted:
                _end_admission(leading, position)
                wait = wait._replace(admitted=False)
            self._waits[position] = wait
        return reached


def _end_admission(leading: Leading, position: Position) -> None:
    position.admit(None)
    feed = leading.feeds.get(position.broker)
    if feed is not None:
        feed.session.remove(feed)
        feed.session.close()  # the follower then begins its fetches anew
