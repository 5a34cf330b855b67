"""`EvictionGuard`: decides whether a serving broker reports "not ready", so that no other broker is evicted.

Kubernetes drains, node upgrades and autoscalers see only readiness. While all brokers are ready, a disruption budget
allows any one of them to be evicted. That harms clients if another broker is *weak*, which means that:

- it is demoted, so writes would have to wait for its slow disk; or
- it has been missing for a while from an in-sync set that has no member to spare.

The weak broker therefore reports "not ready", which exhausts the disruption budget and blocks the eviction of any
healthy broker. The weak broker keeps serving clients. It may itself be evicted, because that does not reduce the number
of ready brokers.

Invariant: a weak broker reports "not ready" only if the unready brokers remain a minority. That count includes the
brokers that are fenced or still catching up after startup. If not all weak brokers fit into the minority, every broker
picks the same ones from the cluster state. This module does no I/O.
"""

from __future__ import annotations

from math import inf

from kbroker.cluster.state import Change, ClusterState
from kbroker.model import NO_BROKER, PartitionKey

# A broker that has been out of an in-sync set for this long may report "not ready". It keeps doing so until it has been
# back in the set for the same time, because a slow follower briefly rejoins every few seconds.
OUT_OF_SYNC_SECONDS = 15.0


class EvictionGuard:
    """Tracks which brokers are demoted or persistently out of sync, to decide whether this broker reports "not ready"."""

    def __init__(self, state: ClusterState, broker: int) -> None:
        self._state = state
        self._broker = broker
        # The partitions that may be under-replicated. All other partitions have a full in-sync set, and need not be
        # scanned.
        self._incomplete = {(topic.name, index) for topic, index, _ in state.partitions()}
        # The brokers that are missing from an in-sync set that is at or below `min.insync.replicas`.
        self._missing: set[int] = set()
        # The brokers that have not been seen in all their in-sync sets since they registered.
        self._starting = set(state.brokers)
        self._epochs: dict[int, int] = {}
        # When each broker's latest absence from an in-sync set began. A brief return does not end an absence.
        self._left_at: dict[int, float] = {}
        self._missed_at: dict[int, float] = {}  # when each broker was last seen outside an in-sync set
        self._is_stale = True

    def state_changed(self, change: Change) -> None:
        """Remember the changed partitions, so that the next `look` checks them."""
        self._incomplete.update((topic.name, index) for topic, index in change.partitions_changed)
        for topic in change.topics_created:
            self._incomplete.update((topic.name, index) for index in range(len(topic.partitions)))
        self._is_stale = True

    def look(self, now: float) -> None:
        """Record which brokers are missing from an in-sync set that has no spare member. Call this about once a second."""
        if self._is_stale:
            self._is_stale = False
            self._read_state()
        for broker in self._missing:
            if now - self._missed_at.get(broker, -inf) >= OUT_OF_SYNC_SECONDS:
                self._left_at[broker] = now
            self._missed_at[broker] = now

    def _read_state(self) -> None:
        state, behind = self._state, set[int]()
        keys, self._incomplete, self._missing = self._incomplete, set[PartitionKey](), set()
        for name, index in keys:
            topic = state.topics.get(name)
            if topic is None or index >= len(topic.partitions):
                continue
            each = topic.partitions[index]
            if len(each.isr) == len(each.replicas):
                continue
            self._incomplete.add((name, index))
            if each.leader != NO_BROKER:
                outside = set(each.replicas).difference(each.isr, each.adding)
                behind |= outside
                if len(each.isr) <= state.min_insync_replicas(name, each):
                    self._missing |= outside
        before, self._epochs = self._epochs, {id: each.epoch for id, each in state.brokers.items()}
        self._starting.update(id for id, epoch in self._epochs.items() if before.get(id) != epoch)
        for broker in [each for each in self._starting if each in state.unfenced and each not in behind]:
            self._starting.remove(broker)
            self._missed_at.pop(broker, None)

    def reason(self, now: float) -> str | None:
        """Return why this broker reports "not ready", or None."""
        brokers = self._state.brokers
        unready = {id for id, each in brokers.items() if each.fenced or id in self._starting}
        weak = [id for id in brokers if id not in unready and self._weakness(id, now)]
        weak.sort(key=lambda id: not brokers[id].demoted_for)
        places = (len(brokers) - 1) // 2 - len(unready)
        if self._broker not in weak[: max(places, 0)]:
            return None
        return (
            f"the broker {self._weakness(self._broker, now)}, so no other broker should stop. It is still "
            "serving clients. Restart or replace this broker first, and check `kbroker cluster status`"
        )

    def _weakness(self, broker: int, now: float) -> str | None:
        if self._state.brokers[broker].demoted_for:
            return "is demoted"
        missed_at = self._missed_at.get(broker, -inf)
        if now - missed_at < OUT_OF_SYNC_SECONDS <= missed_at - self._left_at.get(broker, inf):
            return "is not keeping up with its leaders"
        return None
