"""`Absences`: for how long brokers have not served, as this controller has seen it. Pure.

A new controller begins to count anew: it cannot know whether its own links were the cause.
"""

from __future__ import annotations

from collections.abc import Iterable

from kbroker.cluster.state import ClusterState

# A broker that is absent for so long is not merely restarting. Moves to it get another target.
AWAY_SECONDS = 60.0
# A broker that has served for so long is not crashing at each start. Crowded replicas spread to it.
STEADY_SECONDS = 15.0


class Absences:
    """The brokers that are fenced, and those that hold replicas without being registered."""

    def __init__(self, state: ClusterState) -> None:
        self._state = state
        self._since: dict[int, float] = {}
        self._serving_since: dict[int, float] = {}
        self._absent_and_empty: set[int] = set()

    def __bool__(self) -> bool:
        return bool(self._since)

    def update(self, holders: Iterable[int], now: float) -> None:
        """Follow the state. `holders`: all brokers that have replicas."""
        holders = set(holders)
        absent = {*holders, *self._state.brokers} - self._state.unfenced.keys()
        self._absent_and_empty = absent - holders
        self._since = {id: self._since.get(id, now) for id in absent}
        self._serving_since = {id: self._serving_since.get(id, now) for id in self._state.unfenced}

    def forget_returned(self) -> None:
        """End the absences of brokers that serve, also if they are fenced again before the next update."""
        self._since = {id: since for id, since in self._since.items() if id not in self._state.unfenced}
        self._serving_since = {id: at for id, at in self._serving_since.items() if id in self._state.unfenced}

    def steady(self, now: float) -> frozenset[int]:
        """Return the brokers that have served for STEADY_SECONDS without a break."""
        return frozenset(id for id, since in self._serving_since.items() if now - since >= STEADY_SECONDS)

    def longer_than(self, seconds: float, now: float) -> frozenset[int]:
        """Return the brokers that have been absent for so long."""
        return frozenset(id for id, since in self._since.items() if now - since >= seconds)

    @property
    def are_too_many(self) -> bool:
        """Whether half of the brokers that are to stay are absent. That is an outage: copies would only add load.

        Absent brokers without replicas do not count, or losses that were mended long ago would add up to an outage.
        """
        state = self._state
        ignored = (self._absent_and_empty - state.unfenced.keys()).union(state.intents.leaving)
        staying = state.brokers.keys() - ignored
        return 2 * len(staying - state.unfenced.keys()) >= len(staying)
