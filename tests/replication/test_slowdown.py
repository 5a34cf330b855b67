"""The limit that a leader sets for its producers while a follower catches up."""

from types import SimpleNamespace

import pytest

from kbroker.replication.leader.slowdown import RATE_FRACTION, SAMPLE_SECONDS, SAMPLES, Slowdown
from kbroker.storage.pacing.admission import PRODUCERS_FRACTION_MIN
from tests.support.storage import ManualClock

DISK_RATE = 100e6


class SaturatedLeader:
    """Stands in for the admission of a leader whose follower keeps asking for a slowdown."""

    saturated_seconds = float("inf")

    def __init__(self):
        self._clock, self._counters, self._produced = ManualClock(), SimpleNamespace(bytes_in=0), 0
        self._slowdown = Slowdown(self, self._counters, self._clock)
        self._limit = None

    def count_producers(self):
        return self._produced

    def limit_producers(self, bytes_per_second):
        self._limit = bytes_per_second

    def limit_after(self, *, produced, copied):
        """Write at these rates for a whole measurement, and return the limit."""
        for _ in range(SAMPLES + 1):
            self._slowdown.ask(2, int(DISK_RATE), is_stuck=False)
            self._produced += int(produced * SAMPLE_SECONDS)
            self._counters.bytes_in += int(copied * SAMPLE_SECONDS)
            self._clock.advance(int(1000 * SAMPLE_SECONDS))
        return self._limit


@pytest.mark.parametrize(
    ("copied", "expected"),
    [
        pytest.param(
            20e6, RATE_FRACTION * DISK_RATE - 20e6, id="the other leaders leave some of their share"
        ),
        pytest.param(60e6, RATE_FRACTION * 40e6, id="the other leaders take on more"),
        pytest.param(
            DISK_RATE,
            RATE_FRACTION * PRODUCERS_FRACTION_MIN * DISK_RATE,
            id="the other leaders take the whole disk",
        ),
    ],
)
def test_the_limit_follows_the_other_leaders_but_stays_above_its_floor(copied, expected):
    leader = SaturatedLeader()
    assert pytest.approx(RATE_FRACTION * 50e6, rel=1e-3) == leader.limit_after(produced=50e6, copied=50e6)

    assert pytest.approx(expected, rel=1e-3) == leader.limit_after(produced=10e6, copied=copied)
