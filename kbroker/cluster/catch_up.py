"""`CatchUp`: tells from the cluster's state whether a broker copies a backlog. Pure."""

from __future__ import annotations

from kbroker.cluster.state import Change, ClusterState
from kbroker.model import NO_BROKER

# A broker that has finished no partition for so long is judged like any other: its disk may be the reason.
STALLED_SECONDS = 300.0

_Key = tuple[str, int]


class CatchUp:
    """One broker's way into its in-sync sets. A follower that a leader has dropped for being slow does not count."""

    def __init__(self, state: ClusterState, broker: int) -> None:
        self._state = state
        self._broker = broker
        self._missed: set[_Key] | None = None  # sets that it has not been in since it was fenced; None: all
        self._backlog: set[_Key] = set()  # these, and the partitions that move to it
        self._advanced_at = 0.0
        self._is_stale = True

    def state_changed(self, change: Change) -> None:
        """Look at the partitions again when asked."""
        if self._broker not in self._state.unfenced:
            self._missed = None
        if change.brokers_changed or change.partitions_changed or change.topics_deleted:
            self._is_stale = True

    def is_under_way(self, now: float) -> bool:
        """Tell whether the broker returns from a start or a fencing, or gets replicas by a reassignment, and advances."""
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
        """Count the partitions with a leader whose in-sync sets lack this broker, without those that move to it."""
        return len(self._outside()[0])

    def _outside(self) -> tuple[set[_Key], set[_Key]]:
        """Return the partitions with a leader whose sets lack this broker: its own, and those that move to it."""
        own, behind, moving = self._broker, set[_Key](), set[_Key]()
        for topic, index, each in self._state.partitions():
            if own not in each.isr and own in each.replicas and each.leader != NO_BROKER:
                (moving if own in each.adding else behind).add((topic.name, index))
        return behind, moving
