"""`Neighbours`: asks the other brokers on this volume for the size of their tiered logs (rule T20).

To a broker, the logs of its *neighbors* on the same volume look like other programs' files. While the bucket is down,
the neighbors' tiered logs grow, which would make this broker delete records of untiered topics. To exclude those logs,
a broker with a disk usage limit asks for their size at each measurement.

A broker on another volume is asked only once after each of its startups. A neighbor that is down keeps its files, so
its last response still counts. A broker that has never responded may be a neighbor, so no record is deleted while that
broker is unfenced. A fenced broker may be down for days, which is too long to wait. Its tiered logs are instead assumed
to be as large as possible, which is the size of all other files on the volume.
"""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

from kbroker.cluster.state import ClusterState
from kbroker.config.tiering import is_tiered
from kbroker.cooperative import Event, Queue, Steps
from kbroker.coordination.calls import Calls
from kbroker.model import BrokerId
from kbroker.retention.deletions import ASK_TIERED_BYTES, RESPONSE_SECONDS


class _Known(NamedTuple):
    epoch: int  # the broker's registration epoch when it was asked
    tiered_bytes: int | None  # None if the broker is on another volume


class Neighbours:
    """Asks the other brokers for the size of their tiered logs on this volume, and remembers their last responses."""

    def __init__(self, node_id: int, state: ClusterState, calls: Calls, queue: Queue) -> None:
        self._node_id, self._state, self._calls = node_id, state, calls
        self._known: dict[int, _Known] = {}
        self._awaited: set[int] = set()
        self._responded = Event(queue)

    def tiered_bytes(self, volume: str) -> Steps[int | None]:
        """Return the size of other brokers' tiered logs on `volume`, or None if an unfenced broker never responded."""
        others = {id: each.epoch for id, each in self._state.unfenced.items() if id != self._node_id}
        due = [id for id, epoch in others.items() if self._known.get(id) != (epoch, None)]
        if asked := sorted(set(due) - self._awaited):
            self._awaited.update(asked)
            for id in asked:
                self._calls.call(
                    BrokerId(id), ASK_TIERED_BYTES, [volume], partial(self._take, id, others[id])
                )
            while self._awaited.intersection(asked) and (yield from self._responded.wait(RESPONSE_SECONDS)):
                pass
        if others.keys() - self._known.keys():
            return None
        self._known = {id: each for id, each in self._known.items() if id in self._state.brokers}
        return sum(each.tiered_bytes or 0 for each in self._known.values())

    def absent(self) -> list[int]:
        """Return the brokers that have never responded, and have a replica of a tiered topic."""
        state = self._state
        silent = state.brokers.keys() - self._known.keys() - {self._node_id}
        if not silent:
            return []
        tiered = (topic for name, topic in state.topics.items() if is_tiered(state.topic_config(name)))
        return sorted(silent & {id for topic in tiered for each in topic.partitions for id in each.replicas})

    def _take(self, broker: int, epoch: int, response: list[int | None] | None) -> None:
        self._awaited.discard(broker)
        if response and (response[0] or 0) >= 0:
            self._known[broker] = _Known(epoch, response[0])
        self._responded.set()
