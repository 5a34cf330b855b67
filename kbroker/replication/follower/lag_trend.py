"""`LagTrend`: decides from a follower's recent lag whether it asks for a slowdown, and when it warns. Pure.

`lag_watch.py` has the table of cases. The measure is the *copied share*: the bytes that the follower copies for each
byte by which its partitions grow. Above 1, the lag falls.

A lag is *stuck* if it has fallen too slowly, or not at all, in both halves of a trial's time and in the recent samples.
Its first and last sample alone would mislead, because the lag jumps when a leader connects or further partitions open.
Only a lag that does not fall causes a warning.
"""

from __future__ import annotations

from collections import deque
from math import inf
from typing import NamedTuple

from kbroker.replication.least_squares import slope

SAMPLE_SECONDS = 1.0
# Below this share, in the recent samples, a slowdown would not help.
COPIED_SHARE_MIN = 0.5
RECENT_SAMPLES = 5
# Below this share the follower has not gained. A trial, with a slowdown or without, has so many samples.
GAINING_SHARE_MIN = 1.02
TRIAL_SAMPLES = 20
# Below this share the lag is stuck: catching up would take over ten times as long as the follower was away.
STUCK_SHARE_MAX = 1.1
# Above this share, in as many samples, it would gain well without a slowdown.
COPIED_SHARE_MAX = 1.7
# The time after a slowdown without gain in which the follower does not ask, and the time between two warnings.
REST_SECONDS = 180.0


class Verdict(NamedTuple):
    """The actions of a follower after one sample."""

    asks: bool = False
    is_stuck: bool = False
    warns: bool = False


class LagTrend:
    """The recent lag of one follower, and the slowdown that it has had."""

    def __init__(self) -> None:
        # the lag, and the total of copied bytes
        self._samples: deque[tuple[int, int]] = deque(maxlen=TRIAL_SAMPLES + 1)
        self._sampled_at = -inf
        self._slowed_samples = 0  # in this trial
        self._stuck_samples = 0  # since the last slowdown or steady gain
        self._rests_until = self._quiet_until = -inf

    def sample(
        self, now: float, lag_bytes: int, copied_bytes: int, *, may_ask: bool, is_slowed: bool
    ) -> Verdict:
        """Take a sample, and decide. A short break, as by a reconnect, begins no new trial."""
        if now - self._sampled_at > RECENT_SAMPLES * SAMPLE_SECONDS:
            self._samples.clear()
            self._slowed_samples = self._stuck_samples = 0
        self._sampled_at = now
        self._samples.append((lag_bytes, copied_bytes))
        self._slowed_samples += is_slowed and now >= self._rests_until
        last = len(self._samples) - 1
        if last < RECENT_SAMPLES:
            return Verdict(asks=may_ask and now >= self._rests_until)
        overall, recent = self._copied_share(0, last), self._copied_share(last - RECENT_SAMPLES, last)
        if overall >= COPIED_SHARE_MAX:
            self._slowed_samples = self._stuck_samples = 0
            return Verdict()

        gives_up = self._slowed_samples >= TRIAL_SAMPLES and not self._has_gained()
        if gives_up:
            self._slowed_samples, self._rests_until = 0, now + REST_SECONDS
        asks = may_ask and recent >= COPIED_SHARE_MIN and now >= self._rests_until

        parts = self._copied_share(0, last // 2), self._copied_share(last // 2, last), recent
        # Once one leader slows its producers, the others must not take up that room for the whole trial.
        is_stuck = (last == TRIAL_SAMPLES or is_slowed) and lag_bytes > 0 and max(parts) < STUCK_SHARE_MAX
        has_no_gain = is_stuck and max(parts) < GAINING_SHARE_MIN
        is_helped = is_slowed or min(parts) >= GAINING_SHARE_MIN
        self._stuck_samples = 0 if is_helped else self._stuck_samples + has_no_gain
        # The leaders get a few samples to respond to a stuck lag.
        warns = gives_up or (
            has_no_gain and self._stuck_samples > RECENT_SAMPLES and now >= self._quiet_until
        )
        if warns:
            self._quiet_until = now + REST_SECONDS
        return Verdict(asks, is_stuck, warns)

    def _copied_share(self, first: int, last: int) -> float:
        (first_lag, first_copied), (last_lag, last_copied) = self._samples[first], self._samples[last]
        copied = last_copied - first_copied
        grown = copied + last_lag - first_lag
        if grown > 0:
            return copied / grown
        return inf if last_lag < first_lag else 0.0

    def _has_gained(self) -> bool:
        """Judge a slowdown by a least-squares fit: one sample can be off by as much as a slow disk gains in a trial."""
        lag_rise, copied = (slope(range(len(each)), each) for each in zip(*self._samples, strict=True))
        return copied > GAINING_SHARE_MIN * (copied + lag_rise)
