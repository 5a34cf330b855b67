"""`EarlyBackups`: the backups that the controller takes before their time, because a disk needs seals (rule T20).

Brokers ask every second for as long as they need one, so a request that comes too early is dropped. A backup that seals
nothing has failed for this purpose, whether the bucket is down or a transaction is open. Then the scheduler's backoff
applies: 2 s, doubled each time up to the interval. Any point with seals ends it, even a partial one.
"""

from __future__ import annotations

from math import inf

from kbroker.bucket.context import BackupContext
from kbroker.bucket.scheduler import BACKOFF_SECONDS_MIN, BackupScheduler

# From the end of one early backup to the next, at least. Brokers learn of its seals meanwhile.
PAUSE_SECONDS = 0.5


class EarlyBackups:
    """Lasts as long as its scheduler."""

    def __init__(self, context: BackupContext, scheduler: BackupScheduler) -> None:
        self._context = context
        self._scheduler = scheduler
        self._ended_at = -inf  # of the last one; inf while it runs
        self._backoff_seconds = 0.0
        self._point_before = 0  # the newest when the last one was requested

    def request(self) -> None:
        """Have a backup begin, unless one is requested already, or the last has ended too recently."""
        context, newest = self._context, self._scheduler.points.newest
        if newest is not None and newest.seals and newest.summary.number != self._point_before:
            self._backoff_seconds = 0.0
        if context.clock.monotonic() < self._ended_at + max(PAUSE_SECONDS, self._backoff_seconds):
            return
        self._ended_at, self._point_before = inf, 0 if newest is None else newest.summary.number
        interval_seconds = context.settings.kbroker_bucket_interval_ms * 0.001
        self._backoff_seconds = min(2 * self._backoff_seconds or BACKOFF_SECONDS_MIN, interval_seconds)
        self._scheduler.request(self._ended, is_forced=True)

    def _ended(self, problem: object, error: BaseException | None) -> None:
        self._ended_at = self._context.clock.monotonic()  # the scheduler has logged a failure
