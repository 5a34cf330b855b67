"""`Reachability`: the controller's knowledge of which brokers cannot fetch from which, and who can lead by that. Pure."""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable
from math import inf

# A report counts against a leader once that leader has sent heartbeats for so long after it. A leader that is paused or
# dead is left to its session, which outlasts its lease. One that has resumed gets this time to answer its followers.
CONFIRM_SECONDS = 1.5

_Path = tuple[int, int]  # follower, leader


class Reachability:
    """The paths of replication that followers report as broken."""

    def __init__(self) -> None:
        self._reported: dict[_Path, float] = {}  # with the time of the leader's first heartbeat since then
        self._confirmed: set[_Path] = set()

    @property
    def has_broken_paths(self) -> bool:
        """Whether any running broker is out of a follower's reach."""
        return bool(self._confirmed)

    def heard(self, broker: int, unreached: Collection[int], now: float) -> bool:
        """Take a heartbeat with the brokers that its sender cannot fetch from. Return whether anything has changed."""
        before = set(self._reported), set(self._confirmed)
        own = {(broker, leader): self._reported.get((broker, leader), inf) for leader in unreached}
        self._reported = {path: since for path, since in self._reported.items() if path[0] != broker} | own
        self._confirmed.intersection_update(self._reported)
        for path, since in self._reported.items():
            if path[1] == broker:
                self._reported[path] = min(since, now)
                if now - since >= CONFIRM_SECONDS:
                    self._confirmed.add(path)
        return before != (set(self._reported), self._confirmed)

    def is_cut_off(self, leader: int, replicas: Iterable[int], needed: int) -> bool:
        """Tell whether fewer than `needed` of these replicas can have a leader's records."""
        return _reaching(leader, replicas, self._confirmed) < needed

    def can_lead(self, broker: int, replicas: Iterable[int], needed: int) -> bool:
        """Tell whether `needed` of these replicas could have a broker's records, beyond doubt."""
        return _reaching(broker, replicas, self._reported) >= needed


def _reaching(leader: int, replicas: Iterable[int], broken: Container[_Path]) -> int:
    return sum((replica, leader) not in broken for replica in replicas)
