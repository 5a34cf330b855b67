"""`Copier`: schedules the fetches and writes of all partitions within limits of memory and rate.

Each partition takes one step at a time and has its own retry backoff, so a failing partition does not block the others.
Fetches wait at the source only for tiered records, because a long poll for idle partitions would delay the partitions
whose write completes in the meantime.

Most partitions are idle most of the time. The partitions that one fetch finds idle are moved from the schedule into an
`_IdleSet`, which is fetched just as often, but always with the same request. If the response has the same bytes as the
previous one, it is not decoded, and only updates the partitions' timestamps. Any other response, including a throttled
one, is processed partition by partition.
A fetch session (KIP-227) would also save bandwidth. However, a session's response omits the partitions without new data,
so it cannot be told from a throttled response. The source may also refuse or evict the session.

Invariants
----------
- A partition in an idle set has no error, pending reread or running step, so the set's request stays valid for it.
- A set's request is repeated only on the same connection, and while the leaders and assigned partitions are the same.
- A copier that stops at given offsets, as for `promote`, has no idle sets.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from kbroker.client.cluster import Cluster
from kbroker.client.connection import Connection
from kbroker.client.consuming.fetch_results import FetchPosition, FetchResult, Outcome, fetch_request
from kbroker.client.consuming.fetching import RepeatedFetch
from kbroker.errors import ErrorCode
from kbroker.mirror import marks, notes
from kbroker.mirror.batches import Diverged
from kbroker.mirror.comparison import Progress
from kbroker.mirror.partition import PartitionCopy
from kbroker.mirror.reports import Extent
from kbroker.mirror.rereading import READ_BYTES
from kbroker.mirror.side import ISOLATION, REMOTE_WAIT_MS, Side, SideError
from kbroker.mirror.topics import Topic
from kbroker.model import PartitionKey
from kbroker.seams import Clock

# The size limits for one Fetch response, and for the responses of all source brokers together. A larger batch is still
# returned in full.
FETCH_BYTES_MAX, FETCHING_BYTES_MAX = 4 << 20, 12 << 20
# The maximum number of partitions in one Fetch. The first few with a backlog fill the response, so more would only cost
# CPU time.
FETCH_PARTITIONS_MAX = 256
# When this many bytes are waiting to be written to one target broker, fetching pauses for the partitions that it leads.
WRITING_BYTES_MAX = 8 << 20
# `PartitionCopy.locate` reads one batch from the target broker, so each call counts as this many bytes against
# WRITING_BYTES_MAX.
LOCATE_BYTES = 512 << 10
# The intervals between fetches of a caught-up partition, after a fetch with records and after an empty fetch.
BUSY_SECONDS, IDLE_SECONDS = 0.1, 0.5
# The retry backoff grows with the time for which a partition has been failing, within these bounds.
RETRY_SECONDS, RETRY_SECONDS_MAX = 0.2, 3.0
# A retriable error is reported after REPORT_SECONDS. A copier that stops at given offsets gives up on the partition after
# GIVE_UP_SECONDS.
REPORT_SECONDS, GIVE_UP_SECONDS = 10.0, 60.0
# The offsets from a fetch that is older than this are not used to compute a partition's lag.
RECENT_MS = 5000


@dataclass(slots=True, eq=False)
class _Job:
    """The scheduling state of one partition."""

    partition: PartitionCopy
    goal: int | None = None
    # The monotonic time of the next step. It is infinite while the partition is in an idle set.
    due: float = 0.0
    is_busy: bool = False
    is_located: bool = False
    error: SideError | None = None
    failing_since: float = 0.0

    @property
    def is_done(self) -> bool:
        return self.goal is not None and self.has_arrived and not self.partition.is_in_doubt

    @property
    def has_arrived(self) -> bool:
        partition = self.partition
        return partition.was_checked and (
            partition.lag == 0 if self.goal is None else partition.end >= self.goal
        )


@dataclass(slots=True, eq=False)
class _IdleSet:
    """Partitions of one source leader that had no new records in the same Fetch response, and are polled together."""

    jobs: list[_Job]
    changes: int  # the value of `Copier._changes` when the fetch was started
    due: float
    fetch: RepeatedFetch | None = None  # the reusable request, kept only while all partitions stay idle

    def dissolve(self) -> None:
        """Return the partitions to individual scheduling."""
        for job in self.jobs:
            job.due = self.due


class Copier:
    """Copies the records of all mirrored topics from the source cluster to the target cluster."""

    def __init__(
        self,
        source: Side,
        target: Side,
        *,
        clock: Clock,
        since_ms: int | None = None,
        bytes_per_second: float = math.inf,
    ) -> None:
        self.copied_bytes = 0
        # By topic name, why copying was stopped permanently. `assign` clears this dict.
        self.stopped: dict[str, str] = {}
        self._source = source
        self._target = target
        self._clock = clock
        self._since_ms = since_ms
        self._rate = bytes_per_second
        self._jobs: dict[PartitionKey, _Job] = {}
        self._job_changes = 0
        # The idle partitions of each source leader, in sets that share one Fetch request. A set is removed from its list
        # while it is being fetched.
        self._idle_sets: dict[int, list[_IdleSet]] = defaultdict(list)
        self._has_goals = False
        self._fetching: set[int] = set()  # ids of the source brokers with a fetch in flight
        self._writing: Counter[int] = Counter()  # bytes in flight, by target broker
        self._refreshing: set[Side] = set()
        self._paused_until = 0.0  # the rate limit blocks fetches until this time
        self._changed = asyncio.Event()
        self._tasks = asyncio.TaskGroup()

    def assign(self, topics: Iterable[tuple[Topic, Topic]]) -> None:
        """Replace the topics to copy. Each pair is a source topic and its copy at the target."""
        jobs = {}
        for original, copy in topics:
            for tp in original.tps[: copy.partitions]:
                job = self._jobs.get(tp)
                if job is None or job.partition.copy.id != copy.id:
                    job = _Job(
                        PartitionCopy(
                            self._source,
                            self._target,
                            original,
                            copy,
                            tp[1],
                            since_ms=self._since_ms,
                            wall_ms=self._clock.wall_ms,
                        )
                    )
                job.partition.configure(original)
                jobs[tp] = job
        self._job_changes += jobs != self._jobs
        self._jobs, self.stopped = jobs, {}
        self._changed.set()

    def extents(self) -> dict[PartitionKey, Extent]:
        """Return each partition's start and end offsets in both clusters, as of its last fetch.

        A partition is omitted if it is failing, was not fetched within RECENT_MS, or has not passed the divergence checks.
        """
        since_ms = self._clock.wall_ms() - RECENT_MS
        return {
            tp: extent
            for tp, job in self._jobs.items()
            if job.error is None
            and job.partition.was_checked
            and job.partition.fetched_ms >= since_ms
            and (extent := job.partition.extent) is not None
        }

    def lag(self) -> int | None:
        """Return the total lag in offsets, or None if a partition is failing or has not been fetched yet."""
        lags = [None if job.error else job.partition.lag for job in self._jobs.values()]
        return None if None in lags else sum(filter(None, lags))

    def progress(self) -> Progress:
        """Return the time at which each topic was last caught up, and the topics' persistent errors."""
        times: dict[str, list[int]] = defaultdict(list)
        problems = {}
        for (name, _), job in self._jobs.items():
            times[name].append(job.partition.caught_up_ms)
            if job.error is not None and self._has_failed(job, REPORT_SECONDS):
                problems[name] = str(job.error)
        return Progress({name: min(each) for name, each in times.items()}, problems)

    def confirm(self, source_ends: Mapping[PartitionKey, int], asked_ms: int) -> None:
        """Mark each partition whose copy ends at its offset in `source_ends` as caught up at `asked_ms`.

        `source_ends` comes from a ListOffsets request that was sent to the source cluster at `asked_ms`.
        """
        for tp in source_ends.keys() & self._jobs.keys():
            self._jobs[tp].partition.confirm(source_ends[tp], asked_ms)

    async def save_notes(self, *, is_last: bool = False) -> None:
        """Store each partition's copy progress (a `Note`) in the target cluster, if the stored progress is outdated.

        The last fetch time is stored at once if `is_last` is set, or if the partition is failing, because the source
        cluster may never come back.
        """
        due = {
            job.partition: note
            for job in self._jobs.values()
            if job.is_located
            and (note := job.partition.unsaved_note(is_last=is_last or job.error is not None)) is not None
        }
        await notes.save(self._target, {each.tp: note for each, note in due.items()})
        for each, note in due.items():
            each.note_saved(note)

    async def run(self, goals: Mapping[PartitionKey, int] | None = None) -> None:
        """Copy until cancelled or, with `goals`, until each partition has reached its goal offset, stopped or failed.

        A partition that is not in `goals` uses the first high watermark that it fetches. Call this method only once.
        """
        self._has_goals = goals is not None
        for tp, job in self._jobs.items():
            job.goal = (goals or {}).get(tp)
        async with self._tasks:
            while True:
                self._changed.clear()
                self._dissolve_idle_sets()
                jobs = self._scheduled()
                if self._has_goals and not jobs:
                    break
                is_idle = not jobs and self._clock.monotonic() >= self._paused_until
                wake_at = self._next(IDLE_SECONDS if is_idle else BUSY_SECONDS)
                self._start_due(jobs)
                timer = self._clock.call_at(wake_at, self._changed.set)
                await self._changed.wait()
                timer.cancel()

    @property
    def _changes(self) -> int:
        """The number of changes to the assigned partitions or source leaders. Each change outdates every `_IdleSet`."""
        return self._job_changes + self._source.leader_changes

    def _scheduled(self) -> list[_Job]:
        """Return the unfinished partitions that are scheduled individually, and not polled as part of an `_IdleSet`."""
        if not self._has_goals:
            return [job for job in self._jobs.values() if job.due != math.inf]
        return [
            job for job in self._jobs.values() if job.is_busy or not (job.is_done or self._is_given_up(job))
        ]

    def _is_given_up(self, job: _Job) -> bool:
        """Return whether the partition has failed for too long to keep retrying.

        The copier keeps retrying a tiered partition that is throttled while the target cluster frees disk space, because
        freeing the space may take several backups.
        """
        makes_room = self._target.name, ErrorCode.THROTTLING_QUOTA_EXCEEDED
        return (
            job.error is not None
            and (job.error.side, job.error.code) != makes_room
            and self._has_failed(job, GIVE_UP_SECONDS)
        )

    def _has_failed(self, job: _Job, seconds: float) -> bool:
        return job.error is not None and (
            job.error.is_refusal or self._clock.monotonic() - job.failing_since >= seconds
        )

    def _next(self, seconds: float) -> float:
        """Return the next monotonic time that is a multiple of `seconds`, so that partitions become due together."""
        return (self._clock.monotonic() // seconds + 1) * seconds

    def _start_due(self, jobs: list[_Job]) -> None:
        now = self._clock.monotonic()
        by_leader: dict[int, list[_Job]] = defaultdict(list)
        for job in jobs:
            if job.is_busy or job.due > now:
                continue
            tp = job.partition.tp
            if self._writing[self._target.leader_of(tp).id] >= WRITING_BYTES_MAX:
                continue
            if not job.is_located:
                self._start_step(job, LOCATE_BYTES, partial(self._locate, job))
            elif job.partition.is_in_doubt and job.has_arrived:
                if now >= self._paused_until:
                    self._start_step(job, 2 * READ_BYTES, partial(self._reread, job))
            elif (leader := self._source.leader_of(tp).id) < 0:
                self._fail(job, self._source.error_at(tp, ErrorCode.LEADER_NOT_AVAILABLE))
            elif leader not in self._fetching and now >= self._paused_until:
                by_leader[leader].append(job)
        if now >= self._paused_until:
            for leader in {*by_leader, *self._idle_sets} - self._fetching:
                self._start_fetch(leader, by_leader[leader], now)

    def _dissolve_idle_sets(self) -> None:
        """Dissolve the outdated idle sets, and the small ones that can share a fetch.

        If a target broker is congested, dissolve all sets, because only individual scheduling applies backpressure.
        """
        now = self._clock.monotonic()
        is_congested = max(self._writing.values(), default=0) >= WRITING_BYTES_MAX
        for sets in self._idle_sets.values():
            small = [each for each in sets if each.due <= now and len(each.jobs) < FETCH_PARTITIONS_MAX]
            outdated = [each for each in sets if is_congested or each.changes != self._changes]
            for each in {*outdated, *(small if len(small) > 1 else ())}:
                sets.remove(each)
                each.dissolve()

    def _start_fetch(self, leader: int, due: list[_Job], now: float) -> None:
        """Fetch the partitions or the idle set that have been due for the longest time."""
        jobs = sorted(due, key=lambda job: job.due)[:FETCH_PARTITIONS_MAX]
        idle = min(self._idle_sets[leader], key=lambda each: each.due, default=None)
        if idle is not None and idle.due <= (jobs[0].due if jobs else now):
            self._idle_sets[leader].remove(idle)
            jobs = idle.jobs
        elif jobs:
            idle = None
            for job in jobs:
                job.is_busy = True
        else:
            return
        self._fetching.add(leader)
        self._tasks.create_task(self._fetch(leader, jobs, idle, self._changes))

    async def _fetch(self, leader: int, jobs: list[_Job], idle: _IdleSet | None, changes: int) -> None:
        began, asked_ms = self._clock.monotonic(), self._clock.wall_ms()
        try:
            results = await self._send(leader, jobs, idle)
        except SideError as error:
            for job in jobs:
                self._fail(job, error)
            return
        finally:
            for job in jobs:
                job.is_busy = False
            self._fetching.remove(leader)
            self._changed.set()
        if results is None:
            for job in jobs:
                job.partition.confirm(job.partition.end, asked_ms)
            idle_jobs = jobs
        else:
            if idle is not None:
                idle.dissolve()
            idle_jobs = self._take_results(jobs, results, began, asked_ms)
            for job in idle_jobs:
                job.due = math.inf
        if idle_jobs:
            fetch = idle.fetch if idle is not None and len(idle_jobs) == len(jobs) else None
            self._idle_sets[leader].append(_IdleSet(idle_jobs, changes, self._next(IDLE_SECONDS), fetch))

    async def _send(
        self, leader: int, jobs: list[_Job], idle: _IdleSet | None
    ) -> dict[PartitionKey, FetchResult] | None:
        """Fetch the partitions in `jobs`. Return None if `idle` is given and its response is the same as last time."""
        source = self._source
        share = min(FETCHING_BYTES_MAX, self._rate) / max(len(source.cluster.brokers), 1)
        max_bytes = math.ceil(min(FETCH_BYTES_MAX, share))
        connection = await source.call(Cluster.broker, leader, patient=True)
        if idle is None:
            wait_ms = REMOTE_WAIT_MS if any(job.partition.may_be_remote for job in jobs) else 0
            return await source.fetch(
                connection, self._positions(jobs, connection), max_bytes, wait_ms=wait_ms
            )
        if idle.fetch is None or idle.fetch.connection is not connection:
            request = fetch_request(self._positions(jobs, connection), max_bytes, isolation=ISOLATION)
            idle.fetch = RepeatedFetch(connection, request)
        return await source.fetch_again(idle.fetch)

    def _positions(self, jobs: list[_Job], connection: Connection) -> dict[PartitionKey, FetchPosition]:
        partitions = (job.partition for job in jobs)
        return {
            each.tp: each.position(connection, self._source.leader_of(each.tp).epoch) for each in partitions
        }

    def _take_results(
        self, jobs: list[_Job], results: Mapping[PartitionKey, FetchResult], began: float, asked_ms: int
    ) -> list[_Job]:
        """Start or schedule each partition's next step after a fetch. Return the caught-up partitions for an `_IdleSet`."""
        size, idle_jobs = sum(len(each.records) for each in results.values()), []
        self._charge(size, began)
        for job in jobs:
            fetched = results[job.partition.tp]
            if fetched.outcome is Outcome.THROTTLED:
                job.due = self._next(BUSY_SECONDS)
                continue
            if size and job.partition.skip_if_crowded_out(fetched, asked_ms):
                # The partition keeps its due time, so it has priority in the next fetch.
                continue
            if self._has_goals and job.goal is None and not fetched.error_code:
                job.goal = fetched.high_watermark
            if not job.partition.take_if_idle(fetched, asked_ms):
                self._start_step(job, len(fetched.records), partial(self._take, job, fetched, asked_ms))
                continue
            job.error, job.due = None, self._next(IDLE_SECONDS)
            if not (self._has_goals or job.partition.is_in_doubt):
                idle_jobs.append(job)
        return idle_jobs

    def _charge(self, size: int, began: float) -> None:
        self._paused_until = max(self._paused_until, began - BUSY_SECONDS) + size / self._rate

    def _start_step(self, job: _Job, size: int, step: Callable[[], Awaitable[None]]) -> None:
        leader = self._target.leader_of(job.partition.tp).id

        async def run() -> None:
            try:
                await step()
            except SideError as error:
                self._fail(job, error)
            job.is_busy = False
            self._writing[leader] -= size
            self._changed.set()

        job.is_busy = True
        self._writing[leader] += size
        self._tasks.create_task(run())

    async def _locate(self, job: _Job) -> None:
        await job.partition.locate()
        job.is_located = True

    async def _take(self, job: _Job, fetched: FetchResult, asked_ms: int) -> None:
        partition = job.partition
        try:
            size = await partition.take(fetched, asked_ms, job.goal)
        except Diverged as reason:
            # Stop mirroring the topic only if the target partition is unchanged. If another mirror has appended to it, the
            # divergence check used stale data.
            if not await partition.locate():
                await self._stop(partition.copy, f"partition {partition.tp[1]}: {reason}")
            return
        self.copied_bytes += size
        if size or partition.lag == 0 or job.is_done:
            is_hurried = partition.lag or size >= FETCH_BYTES_MAX // 4
            job.error, job.due = None, self._clock.monotonic() if is_hurried else self._next(BUSY_SECONDS)

    async def _reread(self, job: _Job) -> None:
        partition, began = job.partition, self._clock.monotonic()
        try:
            self._charge(await partition.reread(), began)
        except Diverged as reason:
            await self._stop(partition.copy, f"partition {partition.tp[1]}: {reason}")
        job.error = None

    async def _stop(self, copy: Topic, reason: str) -> None:
        await marks.stop(self._target, copy, reason)
        self.stopped[copy.name] = reason
        self._job_changes += 1
        self._jobs = {tp: job for tp, job in self._jobs.items() if job.partition.copy.id != copy.id}

    def _fail(self, job: _Job, error: SideError) -> None:
        now = self._clock.monotonic()
        side = self._source if error.side == self._source.name else self._target
        is_overtaken = side is self._target and error.code is ErrorCode.OFFSET_OUT_OF_RANGE
        # If another mirror has appended first, restart the failure timer, so that this does not count as a persistent
        # failure.
        if job.error is None or is_overtaken:
            job.failing_since = now
        job.error = error.with_traceback(None)  # the traceback would keep the records in memory
        error.__context__ = None
        job.due = now + min(max(RETRY_SECONDS, now - job.failing_since), RETRY_SECONDS_MAX)
        job.is_located &= side is self._source
        if side not in self._refreshing and not is_overtaken:
            self._refreshing.add(side)
            self._tasks.create_task(self._refresh(side))

    async def _refresh(self, side: Side) -> None:
        with suppress(SideError):  # the failing partitions report their own errors
            await side.refresh()
        self._clock.call_at(self._next(IDLE_SECONDS), partial(self._refreshing.remove, side))
