"""`LagWatch`: asks the leaders to slow their producers while this broker cannot catch up otherwise.

Commits wait only for the in-sync set, so a saturated leader takes records as fast as its own disk writes them. A follower
with an equal disk copies them just as fast, and would keep its lag for as long as the load lasts.

The follower decides, because all its leaders share its disk: a leader alone sees no gain while the follower gains on
another, and would take up the room that another has made. Once a second it sends each leader a LAG entry, which says
whether it wants a slowdown, and the leader responds with the bytes that the follower lacks. `LagTrend` is pure, and
decides from their sum:

    it copies much more than the logs grow       it does not ask: it catches up anyway
    it copies much less                          it does not ask: a quarter would not help
    it has not gained in a trial                 it does not ask for `REST_SECONDS`
    otherwise                                    it asks, and saturated leaders comply (`leader/slowdown.py`)

Only replicas that return with their records count. A copy into an empty log can take hours, a move has its own throttle,
and a demoted broker is known to be too slow.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from math import inf
from typing import TYPE_CHECKING

from kbroker.observe import logs

if TYPE_CHECKING:
    from kbroker.model import BrokerId
    from kbroker.replication.context import ReplicationContext
    from kbroker.replication.follower.fetcher import Fetcher
    from kbroker.replication.follower.role import Following

logger = logs.get_logger("replication")

SAMPLE_SECONDS = 1.0
# The *copied share* is the bytes that the follower copies for each byte by which its partitions grow.
# Below this share, in the recent samples, a slowdown would not help.
COPIED_SHARE_MIN = 0.5
RECENT_SAMPLES = 5
# Below this share, in a trial of so many samples with a slowdown, the follower has not gained.
GAINING_SHARE_MIN = 1.02
TRIAL_SAMPLES = 20
# Above this share, in as many samples, it would gain well without a slowdown.
COPIED_SHARE_MAX = 1.7
REST_SECONDS = 180.0


class LagTrend:
    """The recent lag of one follower, and the slowdown that it has had."""

    def __init__(self) -> None:
        # the lag, and the total of copied bytes
        self._samples: deque[tuple[int, int]] = deque(maxlen=TRIAL_SAMPLES + 1)
        self._sampled_at = -inf
        self._slowed_samples = 0  # in this trial
        self.rests_until = -inf

    def wants_slowdown(self, now: float, lag_bytes: int, copied_bytes: int, *, is_slowed: bool) -> bool:
        """Take a sample, and tell whether to ask. A short break, as by a reconnect, begins no new trial."""
        if now - self._sampled_at > RECENT_SAMPLES * SAMPLE_SECONDS:
            self._samples.clear()
            self._slowed_samples = 0
        self._sampled_at = now
        self._samples.append((lag_bytes, copied_bytes))
        self._slowed_samples += is_slowed and now >= self.rests_until
        count = len(self._samples) - 1
        share = self._copied_share(count) if count >= RECENT_SAMPLES else 1.0
        if share >= COPIED_SHARE_MAX:
            self._slowed_samples = 0
            return False
        if self._slowed_samples >= TRIAL_SAMPLES and share < GAINING_SHARE_MIN:
            self._slowed_samples, self.rests_until = 0, now + REST_SECONDS
        is_too_slow = count >= RECENT_SAMPLES and self._copied_share(RECENT_SAMPLES) < COPIED_SHARE_MIN
        return not is_too_slow and now >= self.rests_until

    def _copied_share(self, samples: int) -> float:
        (first_lag, first_copied), (lag, copied) = self._samples[-1 - samples], self._samples[-1]
        grown = copied - first_copied + lag - first_lag
        return (copied - first_copied) / grown if grown > 0 else inf


class LagWatch:
    """Takes a sample each second while a replica of this broker returns to its in-sync set."""

    def __init__(self, context: ReplicationContext, fetchers: Mapping[BrokerId, Fetcher]) -> None:
        self._context = context
        self._fetchers = fetchers
        self._trend = LagTrend()
        self._is_running = False

    def start(self) -> None:
        """Take samples, unless that is under way: a replica outside its set has made progress."""
        if not self._is_running:
            self._is_running = True
            clock = self._context.clock
            clock.call_at(clock.monotonic() + SAMPLE_SECONDS, self._sample)

    def _sample(self) -> None:
        self._is_running = False
        context, fetchers = self._context, list(self._fetchers.values())
        own = context.state.unfenced.get(context.node_id)
        is_fit = own is not None and not own.demoted_for
        if not (is_fit and any(self._returns(each) for fetcher in fetchers for each in fetcher.fetches())):
            for fetcher in fetchers:
                fetcher.forget_lag()
            return
        self.start()
        lags = [fetcher.lag for fetcher in fetchers if fetcher.lag is not None]
        lag_bytes, is_slowed = sum(size for size, _ in lags), any(slows for _, slows in lags)
        rested_until, now = self._trend.rests_until, context.clock.monotonic()
        if lags:
            wants_slowdown = self._trend.wants_slowdown(
                now, lag_bytes, context.counters.bytes_in, is_slowed=is_slowed
            )
        else:
            wants_slowdown = now >= rested_until
        if self._trend.rests_until != rested_until:
            logger.warning(
                "this broker does not catch up with its leaders",
                lag_bytes=lag_bytes,
                cure="check its disk and network, or lower the load: kbroker client list shows who causes it",
            )
        for fetcher in fetchers:
            fetcher.ask_for_lag(wants_slowdown=wants_slowdown)

    def _returns(self, following: Following) -> bool:
        partition, node_id = following.partition, self._context.node_id
        if following.in_sync or partition.tp in self._context.began_empty:
            return False
        view = self._context.replicas.view_of(partition.topic_id.bytes, partition.tp.partition)
        if view is None or node_id in view.adding:
            return False
        return view.condition is None or node_id not in view.condition.repairs
