"""`Slowdown`: limits the rate of a leader's producers so that a lagging follower can catch up.

The follower decides when to request a slowdown (see `follower/lag_watch.py`). While a follower requests one, the leader
measures two rates over the last `SAMPLES` samples: the bytes that its producers send, and the bytes that it copies as a
follower of other leaders. The slowdown begins if the leader's disk was saturated throughout these samples, or if a
follower reports that its lag is stuck. The two rates at that moment are the *baseline*, and `Admission` limits the
producers to `RATE_FRACTION` of their baseline rate. The slowdown ends when no follower has requested it for
`ASKED_SECONDS`.

A follower sends its request to all its leaders at the same time, so their baseline producer rates add up to the rate that
it must copy. Each leader treats the bytes that it copies as the load of the other leaders, and adjusts its own limit:

- If the other leaders use less than `RATE_FRACTION` of their baseline, this leader's producers get the difference. One
  producer usually writes to all leaders, so the lowest limit would otherwise set its pace on all of them.
- If the other leaders exceed their baseline, for example because a leadership has moved, the excess is subtracted from
  this leader's baseline producer rate. Otherwise the limits of all leaders could add up to a disk's full speed.

A leader therefore notices new load on another leader only if it replicates those partitions, and lowers its limit only
once it copies more in total than at the baseline. If that other leader sets no limit, the follower catches up more slowly.

The limit never falls below a *floor*, which is `RATE_FRACTION` of the bandwidth that producers are guaranteed on a
saturated disk (`PRODUCERS_FRACTION_MIN`). Without the floor, a leader with little traffic would have no room for another
producer. An idle leader cannot measure its disk's speed, so the follower reports the speed of its own disk.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from kbroker.observe import logs
from kbroker.replication.least_squares import slope
from kbroker.storage.pacing.admission import PRODUCERS_FRACTION_MIN

if TYPE_CHECKING:
    from kbroker.replication.roles import ReplicationCounters
    from kbroker.seams import Clock
    from kbroker.storage.pacing.admission import Admission

logger = logs.get_logger("replication")

SAMPLE_SECONDS = 0.25
SAMPLES = 20
# The fraction of their previous rate that slowed producers keep. They should lose at most a quarter, and the margin
# above 0.75 allows for measurement error.
RATE_FRACTION = 0.79
ASKED_SECONDS = 3.0


class _Sample(NamedTuple):
    """The cumulative bytes that this broker has received from producers and copied from leaders, at one time."""

    at: float
    produced: int
    copied: int


class _Request(NamedTuple):
    """A follower's last request for a slowdown."""

    expires_at: float
    # The follower's disk speed in bytes per second, or 0 before its first flush.
    disk_rate: int
    is_stuck: bool


class Slowdown:
    """Limits one leader's producers while a lagging follower asks for that, based on measured write rates."""

    def __init__(self, admission: Admission, counters: ReplicationCounters, clock: Clock) -> None:
        self._admission = admission
        self._counters = counters
        self._clock = clock
        # The latest slowdown request of each follower. The sampling timer runs while there are any.
        self._requests: dict[int, _Request] = {}
        self._samples: list[_Sample] = []
        # The rates of produced and of copied bytes when the slowdown began, or None if producers are not slowed.
        self._baseline: tuple[float, float] | None = None

    @property
    def followers(self) -> list[int]:
        """The followers for which producers are slowed now."""
        return [] if self._baseline is None else sorted(self._requests)

    @property
    def saturated_followers(self) -> set[int]:
        """The followers that ask for a slowdown because their disks are saturated, and whose disk speed is known."""
        return {follower for follower, each in self._requests.items() if each.disk_rate > 0}

    def ask(self, follower: int, disk_rate: int, *, is_stuck: bool) -> None:
        """Record a follower's request to slow producers. The request expires unless the follower repeats it."""
        if not self._requests:
            self._clock.call_at(self._clock.monotonic(), self._sample)
        self._requests[follower] = _Request(self._clock.monotonic() + ASKED_SECONDS, disk_rate, is_stuck)

    def _sample(self) -> None:
        now, admission = self._clock.monotonic(), self._admission
        self._requests = {
            follower: each for follower, each in self._requests.items() if now < each.expires_at
        }
        if not self._requests:
            return self._end()
        self._clock.call_at(now + SAMPLE_SECONDS, self._sample)
        sample = _Sample(now, admission.count_producers(), self._counters.bytes_in)
        self._samples = [*self._samples[-SAMPLES:], sample]
        if len(self._samples) <= SAMPLES:
            return
        produced, copied = _rates(self._samples)
        if self._baseline is None and produced > self._floor(produced + copied) and self._is_needed(now):
            self._baseline = produced, copied
            logger.info("producers are slowed, so that a follower catches up", followers=self.followers)
        if self._baseline is not None:
            total = sum(self._baseline)
            own = min(self._baseline[0], total - copied)
            admission.limit_producers(
                max(RATE_FRACTION * own, RATE_FRACTION * total - copied, self._floor(total))
            )

    def _is_needed(self, now: float) -> bool:
        was_saturated = self._admission.saturated_seconds >= now - self._samples[0].at
        return was_saturated or any(each.is_stuck for each in self._requests.values())

    def _floor(self, written_rate: float) -> float:
        disk_rate = max(written_rate, min(each.disk_rate for each in self._requests.values()))
        return RATE_FRACTION * PRODUCERS_FRACTION_MIN * disk_rate

    def _end(self) -> None:
        self._samples = []
        self._admission.release_producers()
        if self._baseline is not None:
            self._baseline = None
            logger.info("producers are no longer slowed")


def _rates(samples: list[_Sample]) -> tuple[float, float]:
    """Return the rates of produced and of copied bytes.

    The totals rise in bursts, so a least-squares fit is more reliable than the first and last samples.
    """
    times, produced, copied = zip(*samples, strict=True)
    return slope(times, produced), slope(times, copied)
