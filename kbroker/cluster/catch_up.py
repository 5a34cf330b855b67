"""`CatchUp`: tells from the cluster's state whether a broker copies a backlog. Pure."""

from __future__ import annotations

from kbroker.cluster.state import Change, ClusterState
from kbroker.model import NO_BROKER


class CatchUp:
    """One broker's way into its in-sync sets. A follower that a leader has dropped for being slow does not count."""

    def __init__(self, state: ClusterState, broker: int) -> None:
        self._state = state
        self._broker = broker
        self._is_returning = True  # it has not been in all its sets since it was fenced
        self._is_under_way: bool | None = None  # None: the state has changed

    def state_changed(self, change: Change) -> None:
        """Look at the partitions again when asked."""
        self._is_returning |= self._broker not in self._state.unfenced
        if change.brokers_changed or change.partitions_changed or change.topics_deleted:
            self._is_under_way = None

    def is_under_way(self) -> bool:
        """Tell whether the broker returns from a start or a fencing, or gets replicas by a reassignment."""
        if self._is_under_way is None:
            if self._is_returning and self._broker in self._state.unfenced:
                self._is_returning = self.partitions_behind() > 0
            self._is_under_way = self._is_returning or any(
                each.reassignment and self._broker in each.adding for _, _, each in self._state.partitions()
            )
        return self._is_under_way

    def partitions_behind(self) -> int:
        """Count the partitions with a leader whose in-sync sets lack this broker, without those that move to it."""
        own = self._broker
        return sum(
            own in each.replicas
            and own not in each.isr
            and own not in each.adding
            and each.leader != NO_BROKER
            for _, _, each in self._state.partitions()
        )
