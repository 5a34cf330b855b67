"""`Returns`: the brokers that may lead again after a fencing or a demotion, without a restart. Pure.

Every broker follows this from the cluster's state, so that a new controller gives their partitions back too.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import inf

from kbroker.cluster.state import ClusterState

# The healthy time after the first, the second and each further fencing in a row. A demotion has had its own.
HEALTHY_SECONDS = (10.0, 20.0, 40.0)
# After this time a return is left to the periodic rebalance, and the next fencing counts as the first.
REMEMBERED_SECONDS = 300.0


@dataclass(slots=True)
class _Registration:
    is_fenced: bool = False
    is_demoted: bool = False
    returned_at: float = -inf
    relapses: int = 0
    healthy_seconds: float = inf  # after which its partitions are due back


class Returns:
    """The registrations that this process has seen serving."""

    def __init__(self, state: ClusterState) -> None:
        self._state = state
        self._seen: dict[int, _Registration] = {}  # by broker epoch

    def brokers_changed(self, now: float) -> None:
        """Note the ends of fencings and demotions."""
        before, self._seen = self._seen, {}
        for broker in self._state.brokers.values():
            if broker.fenced and broker.epoch not in before:
                continue
            seen = self._seen[broker.epoch] = before.get(broker.epoch) or _Registration()
            if seen.is_fenced and not broker.fenced:
                is_relapse = now - seen.returned_at < REMEMBERED_SECONDS
                seen.relapses = min(seen.relapses + 1, len(HEALTHY_SECONDS) - 1) if is_relapse else 0
                seen.returned_at, seen.healthy_seconds = now, HEALTHY_SECONDS[seen.relapses]
            elif seen.is_demoted and not broker.demoted_for:
                seen.returned_at, seen.healthy_seconds = now, 0.0
            seen.is_fenced, seen.is_demoted = broker.fenced, bool(broker.demoted_for)

    def take(self, epoch: int, *, healthy_since: float, now: float) -> bool:
        """Tell, once for each return, that a broker has been healthy for long enough."""
        seen = self._seen.get(epoch)
        if seen is None or now - seen.returned_at > REMEMBERED_SECONDS:
            return False
        if now - max(healthy_since, seen.returned_at) < seen.healthy_seconds:
            return False
        seen.healthy_seconds = inf
        return True
