"""`DemotionCheck`: slow brokers hand over a bounded number of times, and only a minority does at once."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from math import log2
from unittest.mock import patch

from kbroker.cluster import delays
from kbroker.cluster.controller import demotions, returns
from kbroker.cluster.state import ClusterState
from tests.sim.world.scheduler import require


@contextmanager
def short_periods() -> Iterator[None]:
    """Let demotions begin and end within the faults of one run."""
    with (
        patch.multiple(delays, WINDOW_SECONDS=3.0, STALL_SECONDS_MAX=0.9),
        patch.multiple(demotions, SLOW_SECONDS=1.0, DEMOTED_SECONDS=1.0),
        patch.object(returns, "HEALTHY_SECONDS", (1.0, 2.0)),
    ):
        yield


class DemotionCheck:
    def __init__(self) -> None:
        self._demoted: set[int] = set()  # broker epochs
        self._counts: Counter[int] = Counter()
        self._first_at: dict[int, float] = {}

    def observe(self, state: ClusterState, now: float) -> None:
        before, self._demoted = (
            self._demoted,
            {each.epoch for each in state.brokers.values() if each.demoted_for},
        )
        for epoch in self._demoted - before:
            require(2 * len(self._demoted) < len(state.brokers), "half of the brokers are demoted")
            self._counts[epoch] += 1
            # Each demotion lasts twice as long as the one before.
            periods = (now - self._first_at.setdefault(epoch, now)) / demotions.DEMOTED_SECONDS
            require(
                self._counts[epoch] <= 1 + log2(1 + periods), f"too many hand-overs: broker epoch {epoch}"
            )
