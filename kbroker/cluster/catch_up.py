"""`CatchUp`: derives from the cluster state whether a broker is still replicating a backlog. It does no I/O."""

from __future__ import annotations

from kbroker.cluster.state import Change, ClusterState
from kbroker.model import NO_BROKER, PartitionKey

# A broker no longer counts as catching up if it has joined no in-sync set for this long. The controller tolerates some
# delays in a broker that is catching up, so without this limit a slow disk could stay hidden.
STALLED_SECONDS = 300.0


class CatchUp:
    """One broker's progress in joining its in-sync sets after startup, fencing or a reassignment.

    A broker that was dropped from an in-sync set for being slow does not count as catching up.
    """

    def __init__(self, state: ClusterState, broker: int) -> None:
        self._state = state
        self._broker = broker
        # The partitions whose in-sync set the broker has not rejoined since it was fenced. None means all partitions.
        self._missed: set[PartitionKey] | None = None
        # The partitions in `_missed`, and those that are being reassigned to the broker.
        self._backlog: set[PartitionKey] = set()
        self._advanced_at = 0.0
        self._is_stale = True

    def state_changed(self, change: Change) -> None:
        """Note a change, so that the next `is_under_way` scans the partitions again if necessary."""
        if self._broker not in self._state.unfenced:
            self._missed = None
        if change.brokers_changed or change.partitions_changed or change.topics_deleted:
            self._is_stale = True

    def is_under_way(self, now: float) -> bool:
        """Return whether the broker is fenced, or is making progress on a backlog.

        A backlog results from startup, from being fenced, or from a reassignment to this broker.
        """
        if self._broker not in self._state.unfenced:
            return True
        if self._is_stale:
            self._look(now)
        return bool(self._backlog) and now - self._advanced_at < STALLED_SECONDS

    def _look(self, now: float) -> None:
        behind, moving = self._outside()
        self._missed = behind if self._missed is None else self._missed & behind
        before, self._backlog = self._backlog, self._missed | moving
        if not before or before - self._backlog:
            self._advanced_at = now
        self._is_stale = False

    def partitions_behind(self) -> int:
        """Count this broker's replicas outside the in-sync set, except leaderless ones and those being moved here."""
        return len(self._outside()[0])

    def _outside(self) -> tuple[set[PartitionKey], set[PartitionKey]]:
        """Return two sets of this broker's partitions that have a leader, but whose in-sync set omits this broker.

        The first set has its existing replicas, and the second has the replicas that reassignments are adding.
        """
        own, behind, moving = self._broker, set[PartitionKey](), set[PartitionKey]()
        for topic, index, each in self._state.partitions():
            if own not in each.isr and own in each.replicas and each.leader != NO_BROKER:
                (moving if own in each.adding else behind).add((topic.name, index))
        return behind, moving
