"""`DrainedBrokers`: the brokers that are probably shutting down, so that new partitions and some clients can avoid them.

A stopping broker hands over its leaderships and refuses connections, but stays unfenced while it waits for its
consumers. Clients could not reach a new partition that such a broker leads, and KafkaJS loses records when it retries
at the next leader. A kafka-python consumer crashes if it tries to connect to such a broker while it starts.

The cluster state does not record that a broker is stopping, so each broker infers it from the MoveLeaders commands that
it applies. A broker with a full disk also causes MoveLeaders, but keeps running. A broker therefore counts as drained
only for as long as a shutdown could take.
"""

from __future__ import annotations

from collections.abc import Iterable

from kbroker.cluster.entities import Change, StateView
from kbroker.seams import Clock

# Extra time for which a broker counts as drained (shutting down), in addition to its wait for its consumers. This time
# covers the fencing that follows the wait.
FENCE_SECONDS = 2.0


class DrainedBrokers:
    """The brokers whose leaders were moved away during the last few seconds."""

    def __init__(self, state: StateView, clock: Clock, notice_seconds: float) -> None:
        self._state = state
        self._clock = clock
        self._kept_seconds = notice_seconds + FENCE_SECONDS
        # The registration epoch and the expiry time of each drained broker. A restart changes the epoch.
        self._entries: dict[int, tuple[int, float]] = {}
        # The brokers that lead a partition, or None if they have not been looked up since the last change.
        self._leaders: set[int] | None = None

    def apply(self, change: Change) -> None:
        self._leaders = None
        until = self._clock.monotonic() + self._kept_seconds
        for id in change.brokers_drained:
            if (broker := self._state.unfenced.get(id)) is not None:
                self._entries[id] = broker.epoch, until

    def put_last(self, placed: Iterable[tuple[int, ...]]) -> list[tuple[int, ...]]:
        """Reorder the replicas of new partitions, so that a drained broker leads only if no other replica can."""
        drained = self._current()
        if not drained:
            return list(placed)
        return [tuple(sorted(replicas, key=drained.__contains__)) for replicas in placed]

    def without_partitions(self) -> set[int]:
        """Return the drained brokers that lead no partition, and therefore coordinate nothing either."""
        drained = self._current()
        if not drained:
            return drained
        if self._leaders is None:
            topics = self._state.topics.values()
            self._leaders = {partition.leader for topic in topics for partition in topic.partitions}
        return drained - self._leaders

    def _current(self) -> set[int]:
        now, unfenced = self._clock.monotonic(), self._state.unfenced
        return {
            id
            for id, (epoch, until) in self._entries.items()
            if now < until and id in unfenced and unfenced[id].epoch == epoch
        }
