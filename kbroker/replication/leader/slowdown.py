"""`Slowdown`: limits the producers of a saturated leader while a follower asks for that; see `follower/lag_watch.py`.

The leader first measures a *baseline* over `SAMPLES` samples, in all of which its disk is saturated: the rate of its
producers, and that of the records from other leaders. Then it gives the `Admission` `RATE_SHARE` of the producers' rate.
The limit ends when no follower has asked for `ASKED_SECONDS`.

A follower asks all its leaders at the same time, so their baselines add up to what it has to copy. But one producer
usually writes to all of them, and the lowest limit would set its pace. So a leader also lets its producers have what the
other leaders leave of their share.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from kbroker.observe import logs

if TYPE_CHECKING:
    from kbroker.replication.roles import ReplicationCounters
    from kbroker.seams import Clock
    from kbroker.storage.pacing.admission import Admission

logger = logs.get_logger("replication")

SAMPLE_SECONDS = 0.25
SAMPLES = 20
# Producers are to lose a quarter at most. The rest of that quarter allows for an error of the measurement.
RATE_SHARE = 0.79
ASKED_SECONDS = 3.0


class _Sample(NamedTuple):
    """The totals of bytes at one time."""

    at: float
    produced: int
    copied: int


class Slowdown:
    """The followers that ask one leader to slow its producers, and the rates of the leader's disk."""

    def __init__(self, admission: Admission, counters: ReplicationCounters, clock: Clock) -> None:
        self._admission = admission
        self._counters = counters
        self._clock = clock
        self._asked_until: dict[int, float] = {}  # by follower; a timer runs while there is any
        self._samples: list[_Sample] = []
        # produced and copied; set while producers are slowed
        self._baseline: tuple[float, float] | None = None

    @property
    def followers(self) -> list[int]:
        """The followers for which producers are slowed now."""
        return [] if self._baseline is None else sorted(self._asked_until)

    def ask(self, follower: int) -> None:
        """Take a follower's request, which it repeats every second."""
        if not self._asked_until:
            self._clock.call_at(self._clock.monotonic(), self._sample)
        self._asked_until[follower] = self._clock.monotonic() + ASKED_SECONDS

    def _sample(self) -> None:
        now, admission = self._clock.monotonic(), self._admission
        self._asked_until = {follower: end for follower, end in self._asked_until.items() if now < end}
        if not self._asked_until:
            return self._end()
        self._clock.call_at(now + SAMPLE_SECONDS, self._sample)
        kept = self._samples[-SAMPLES:] if self._baseline is not None or admission.is_saturated else []
        self._samples = [*kept, _Sample(now, admission.produced_bytes, self._counters.bytes_in)]
        if len(self._samples) <= SAMPLES:
            return
        produced, copied = _rates(self._samples)
        if self._baseline is None and produced > 0:
            self._baseline = produced, copied
            logger.info("producers are slowed, so that a follower catches up", followers=self.followers)
        if self._baseline is not None:
            admission.limit_producers(
                max(RATE_SHARE * self._baseline[0], RATE_SHARE * sum(self._baseline) - copied)
            )

    def _end(self) -> None:
        self._samples = []
        if self._baseline is not None:
            self._baseline = None
            self._admission.limit_producers(0.0)
            logger.info("producers are no longer slowed")


def _rates(samples: list[_Sample]) -> tuple[float, float]:
    """Return both rates by least squares: the totals rise in bursts, so the first and the last alone would mislead."""
    first, mean_at = samples[0], sum(each.at for each in samples) / len(samples)
    spread = sum((each.at - mean_at) ** 2 for each in samples)
    produced = sum((each.at - mean_at) * (each.produced - first.produced) for each in samples)
    copied = sum((each.at - mean_at) * (each.copied - first.copied) for each in samples)
    return produced / spread, copied / spread
