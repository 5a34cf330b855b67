"""`LagTrend`: decides from a follower's recent lag whether to ask leaders to slow their producers, and when to warn.

`lag_watch.py` has the table of cases. The decisions use the *copied share*, which is the number of bytes that the
follower copies for each byte by which its partitions grow. The lag falls if the copied share is above 1.

A lag is *stuck* if it has fallen too slowly, or not at all, in both halves of the last `TRIAL_SAMPLES` samples and in
the last `RECENT_SAMPLES`. Comparing the first and last samples is not enough, because the lag jumps when a leader
connects or more partitions open. Only a lag that does not fall causes a warning.
"""

from __future__ import annotations

from collections import deque
from math import inf
from typing import NamedTuple

from kbroker.replication.least_squares import slope

SAMPLE_SECONDS = 1.0
# The fewest bytes that a follower must copy, per byte that producers append, to ask for a producer slowdown. A slower
# follower would not catch up even with the slowdown.
COPIED_RATIO_MIN = 0.5
RECENT_SAMPLES = 5
# The fewest bytes that a follower must copy, per byte that producers append, to count as catching up. The ratio is
# measured over TRIAL_SAMPLES samples, with or without a producer slowdown.
GAINING_RATIO_MIN = 1.02
TRIAL_SAMPLES = 20
# A follower's lag counts as stuck if it copies fewer bytes than this per byte that producers append. Catching up would
# then take over ten times as long as the follower was down.
STUCK_RATIO_MAX = 1.1
# A follower that copies at least this many bytes, per byte that producers append, asks for no producer slowdown.
COPIED_RATIO_MAX = 1.7
# After a producer slowdown that did not help, the follower waits this long before asking again. This is also the
# interval between warnings.
REST_SECONDS = 180.0


class Verdict(NamedTuple):
    """The decision after one lag sample: whether to ask for a producer slowdown, report a stuck lag, or log a warning."""

    asks: bool = False
    is_stuck: bool = False
    warns: bool = False


class LagTrend:
    """The recent lag samples of one follower, and how long its leaders have slowed their producers for it."""

    def __init__(self) -> None:
        # Each sample has the lag in bytes and the cumulative bytes copied from leaders.
        self._samples: deque[tuple[int, int]] = deque(maxlen=TRIAL_SAMPLES + 1)
        self._sampled_at = -inf
        # The number of lag samples taken while producers were slowed. After TRIAL_SAMPLES of them, the follower stops
        # asking for the slowdown unless its lag has fallen.
        self._slowed_samples = 0
        # The number of samples in which the lag did not fall. It is reset when the lag falls or producers are slowed.
        self._stuck_samples = 0
        self._rests_until = self._quiet_until = -inf

    def sample(
        self, now: float, lag_bytes: int, copied_bytes: int, *, may_ask: bool, is_slowed: bool
    ) -> Verdict:
        """Add a lag sample, and return whether to ask for a producer slowdown, report a stuck lag, or log a warning.

        `copied_bytes` is cumulative. `may_ask` permits asking for a slowdown, and `is_slowed` means that a leader is
        already slowing its producers. Earlier samples are kept across a short pause in sampling, such as a reconnect.
        """
        if now - self._sampled_at > RECENT_SAMPLES * SAMPLE_SECONDS:
            self._samples.clear()
            self._slowed_samples = self._stuck_samples = 0
        self._sampled_at = now
        self._samples.append((lag_bytes, copied_bytes))
        self._slowed_samples += is_slowed and now >= self._rests_until
        last = len(self._samples) - 1
        if last < RECENT_SAMPLES:
            return Verdict(asks=may_ask and now >= self._rests_until)
        overall, recent = self._copied_ratio(0, last), self._copied_ratio(last - RECENT_SAMPLES, last)
        if overall >= COPIED_RATIO_MAX:
            self._slowed_samples = self._stuck_samples = 0
            return Verdict()

        gives_up = self._slowed_samples >= TRIAL_SAMPLES and not self._has_gained()
        if gives_up:
            self._slowed_samples, self._rests_until = 0, now + REST_SECONDS
        asks = may_ask and recent >= COPIED_RATIO_MIN and now >= self._rests_until

        parts = self._copied_ratio(0, last // 2), self._copied_ratio(last // 2, last), recent
        # The lag is "stuck" if it shrinks too slowly or not at all. Reporting that lets a leader slow its producers even
        # if its disk is not saturated. If one leader already slows them, report it without waiting for all samples.
        # Otherwise the other leaders' producers would use up the freed disk bandwidth.
        is_stuck = (last == TRIAL_SAMPLES or is_slowed) and lag_bytes > 0 and max(parts) < STUCK_RATIO_MAX
        has_no_gain = is_stuck and max(parts) < GAINING_RATIO_MIN
        is_helped = is_slowed or min(parts) >= GAINING_RATIO_MIN
        self._stuck_samples = 0 if is_helped else self._stuck_samples + has_no_gain
        # Delay the warning by a few samples, so that the leaders first have time to slow their producers.
        warns = gives_up or (
            has_no_gain and self._stuck_samples > RECENT_SAMPLES and now >= self._quiet_until
        )
        if warns:
            self._quiet_until = now + REST_SECONDS
        return Verdict(asks, is_stuck, warns)

    def _copied_ratio(self, first: int, last: int) -> float:
        (first_lag, first_copied), (last_lag, last_copied) = self._samples[first], self._samples[last]
        copied = last_copied - first_copied
        grown = copied + last_lag - first_lag
        if grown > 0:
            return copied / grown
        return inf if last_lag < first_lag else 0.0

    def _has_gained(self) -> bool:
        """Return whether the lag fell while producers were slowed.

        This uses a least-squares fit, because on a slow disk the noise in one sample can be as large as the total fall
        in lag.
        """
        lag_rise, copied = (slope(range(len(each)), each) for each in zip(*self._samples, strict=True))
        return copied > GAINING_RATIO_MIN * (copied + lag_rise)
