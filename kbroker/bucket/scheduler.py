"""`BackupScheduler`: decides when the controller takes the next backup, and remembers how the last one ended.

Requests to a bucket cost money, so an idle cluster should send none, and a bucket that is down must not be asked in a
tight loop. The scheduler therefore *checks for changes* first: it asks the leaders for their offsets, and compares
these and the cluster's state with the newest restore point. A check sends no request to the bucket.
A *restore point* is the result of a backup. It is *whole* if it has every partition, and else *partial*.

One job, `_run`, repeats four stages: wait, check for changes, take a backup if one is needed, answer the requests.

When the next backup begins
---------------------------
Never while another is running. Otherwise at the first of these moments:

1. A check finds a change, and the interval (`kbroker.bucket.interval.ms`) has passed since the last backup *began*.
2. A check finds that a sweep is due (`kbroker.bucket.sweep.interval.ms`), and the interval of 1 has passed. This backup
   needs no change. The sweep, which deletes old points, follows it and runs beside later backups.
3. A `BackupRequest` arrives: at once, whatever the interval. That of `kbroker backup now` is *forced*, and always gets
   a backup. That of a stopping broker gets one if its check finds a change.
4. This broker has become the controller: within a second.
5. Lost objects are found whose records the disks have: at once, to seal these anew.

Checks are a sixth of the interval apart. Once one has found a change, the next waits until a backup may begin. Either
may be a second late, because the job sleeps for up to a second at a time.

After a failed check, a failed backup or a partial point, a *backoff* replaces the interval until a point is whole. It
is 2 s, and doubles with each failure, up to the interval. Checks keep their distance all the same. A partial point
counts as a change, unless it is known that the next would be partial too, because a partition is still unavailable.

For example, with the default interval of 60 s, a busy cluster begins a backup every minute. One that has been idle for
a minute begins it within about 10 s of a write. A failure is retried after 10, 10, 10, 16 and 32 s, then every minute.

Invariants
----------
- A request is answered once, and only by a check that began after it, or with NOT_CONTROLLER by `close`.
- Every change before `_saved_until` is in a whole point.
- A scheduler lasts for one term of a controller. The next one starts from the cluster's state and the bucket.
"""

from __future__ import annotations

from functools import partial
from math import inf
from typing import NamedTuple

from kbroker.bucket.audit import Auditor
from kbroker.bucket.borrower import Borrower
from kbroker.bucket.context import EXPECTED, BackupContext
from kbroker.bucket.lost_objects import LostObjects, note_all_lost, note_missing_bucket
from kbroker.bucket.offset_snapshot import OffsetCollector, OffsetSnapshot
from kbroker.bucket.points import EmptiedPrefix, OwnPoints
from kbroker.bucket.runner import BackupRunner
from kbroker.bucket.running_time import RunningTime
from kbroker.bucket.store import BucketError, BucketMissing
from kbroker.bucket.sweep import Sweeper
from kbroker.cluster import features
from kbroker.cooperative import Event, JobGroup, Resume, Steps
from kbroker.errors import ErrorCode, KafkaError
from kbroker.observe import logs

logger = logs.get_logger("backup")

CHECKS_PER_INTERVAL = 6
# The longest sleep of the scheduler, so that it notices a changed interval.
SLEEP_SECONDS_MAX = 1.0
BACKOFF_SECONDS_MIN = 2.0
# A backup that lasts so long is shown in the status, and logged at this interval.
SLOW_BACKUP_SECONDS = 30.0


class BackupStatus(NamedTuple):
    """The backup as one broker sees it. Only the controller knows of problems."""

    unsaved_seconds: float  # no change that is older is missing in the newest whole point
    whole_point: int  # the newest; 0: there is none
    whole_point_ms: int
    is_controller: bool = False
    problem: str = ""  # why the last backup made no whole point
    sweep_problem: str = ""
    lost_objects: int = 0  # of archives, as the last audit or the copy of borrowed objects has found
    borrowed_bytes: int = 0  # of archives, still to be copied from former prefixes
    borrow_problem: str = ""  # why that copy has stopped


class BackupRequest(NamedTuple):
    """A caller of `BackupScheduler.request` that waits for its outcome."""

    resume: Resume
    is_forced: bool


class BackupScheduler:
    """Runs from its creation until `close`. `started_at` is the time at which the broker started."""

    def __init__(self, context: BackupContext, started_at: float) -> None:
        self._context, self._cluster, self._clock = context, context.cluster, context.clock
        self._collector = OffsetCollector(context)
        self.points = OwnPoints(context)
        running_time = RunningTime(context.cluster.state, self.points, context.clock)
        back_up = partial(self.request, lambda problem, error: None, is_forced=True)
        self.lost = LostObjects(context, back_up=back_up, check_again=self._check_objects)
        self._runner = BackupRunner(context, self.points, self._collector, running_time, self.lost)
        self.auditor = Auditor(context, self.points, self.lost, self._runner.upload_anew)
        self._was_gone = False  # the prefix, since the last point
        self._sweeper = Sweeper(context, self.points, running_time, self.auditor)
        self.borrower = Borrower(context, self.points, self.lost)
        self._pending: list[BackupRequest] = []  # wait for the next check
        self._requested = Event(context.queue)
        self._serving: list[BackupRequest] | None = None  # by the present check; None while the job sleeps
        self._checked_at = self._backed_up_at = -inf  # when the last one began
        self._backoff_seconds = 0.0  # 0 unless the last backup has made no whole point
        self._has_changes = True  # that no whole point holds, as far as the last check has shown
        self._problem: str | None = None  # None until the first outcome is logged
        whole, whole_ms = newest_whole(context)
        age_seconds = max(self._clock.wall_ms() - whole_ms, 0) * 0.001
        self._saved_until = self._clock.monotonic() - age_seconds if whole else started_at
        self.is_closed = False
        self._jobs = JobGroup(context.queue)
        self._jobs.start(self._run())

    @property
    def status(self) -> BackupStatus:
        """The age of the backup and its problems. The progress of a slow backup counts as one."""
        now = self._clock.monotonic()
        is_slow = self._serving is not None and now >= self._checked_at + SLOW_BACKUP_SECONDS
        problem = self.progress if is_slow else self._problem or ""
        whole = newest_whole(self._context)
        loss = "" if self._cluster.state.former_urls else self.lost.problem  # else the copy reports it
        return BackupStatus(
            now - self._saved_until,
            *whole,
            True,
            problem,
            loss or self._sweeper.problem,
            self._cluster.state.backup.lost_objects,
            self.borrower.bytes_left,
            self.borrower.problem,
        )

    @property
    def progress(self) -> str:
        """The uploads of the running backup, in words."""
        uploads = [
            f"broker {id} has uploaded {size >> 20:,} MiB" for id, size in self._runner.stored_bytes.items()
        ]
        return f"a backup is in progress: {', '.join(uploads) or 'the controller waits for the bucket or for a broker'}"

    def request(self, resume: Resume, *, is_forced: bool = False) -> None:
        """Wait for a point with all that is committed now. The result says why it is not whole, or is empty.

        The newest point counts if nothing has changed, unless the request `is_forced`. A failed backup raises its error.
        """
        if self.is_closed:
            return resume(None, _not_controller())
        self._pending.append(BackupRequest(resume, is_forced))
        self._requested.set()

    def close(self) -> None:
        """Cancel the backup, the sweep and the copy of borrowed objects, and fail all requests."""
        self.is_closed = True
        self._jobs.cancel()
        self.auditor.close(_not_controller())
        self._sweeper.cancel()
        self.borrower.cancel()
        for request in (*(self._serving or ()), *self._pending):
            request.resume(None, _not_controller())

    def _run(self) -> Steps[None]:
        while True:
            self.borrower.start_if_due()
            yield from self._requested.wait(min(SLEEP_SECONDS_MAX, self._check_seconds))
            if not (self._pending or self._is_check_due()):
                continue
            requests, self._pending = self._pending, []
            self._serving, self._checked_at = requests, self._clock.monotonic()
            progress_log, error = self._jobs.every(SLOW_BACKUP_SECONDS, self._log_progress), None
            try:
                yield from self._check_and_back_up(requests)
            except Exception as raised:  # noqa: BLE001 - a door: the requests get the error, and the loop goes on
                self._fail(error := raised)
            progress_log.cancel()
            self._serving = None
            for request in requests:  # outside this job, which a caller's error must not end
                self._context.queue.later(partial(request.resume, self._problem, error))

    @property
    def _interval_seconds(self) -> float:
        return self._context.settings.kbroker_bucket_interval_ms * 0.001

    @property
    def _check_seconds(self) -> float:
        return self._interval_seconds / CHECKS_PER_INTERVAL

    def _is_check_due(self) -> bool:
        if self._clock.monotonic() < self._checked_at + self._check_seconds:
            return False
        return self._has_interval_passed() or not self._has_changes

    def _has_interval_passed(self) -> bool:
        """Tell whether the interval, or else the backoff, has passed since the last backup began."""
        seconds = min(self._interval_seconds, self._backoff_seconds or inf)
        return self._clock.monotonic() >= self._backed_up_at + seconds

    def _check_and_back_up(self, requests: list[BackupRequest]) -> Steps[None]:
        may_back_up = bool(requests) or self._has_interval_passed()
        features.check_level(features.BACKUP, self._cluster.state.brokers.values())
        if requests:  # a controller that was replaced might see no change
            yield self._cluster.barrier
        check = yield from self._collector.check()
        self.lost.observe(check)
        has_changed = self._runner.has_changed(check)
        self._has_changes = has_changed or bool(check.missing)
        if not self._has_changes:
            self._saved_until = check.began
        if not has_changed:
            self._set_problem(check.problem)
        if not may_back_up:
            return
        is_forced = any(each.is_forced for each in requests)
        is_stopping = not all(each.is_forced for each in requests)  # a stop has no time to repack or seal
        back_up = partial(self._back_up, check, is_forced=is_forced, may_seal=not is_stopping)
        if not is_stopping and self._sweeper.is_due():
            try:
                yield from self._sweeper.start_after(back_up, self._checked_at)
            except EXPECTED:
                if self._has_changes or requests:  # else only the sweep has failed
                    raise
        elif has_changed or is_forced:
            yield from back_up(False)

    def _back_up(
        self, check: OffsetSnapshot, repacks: bool, *, is_forced: bool, may_seal: bool
    ) -> Steps[None]:
        self._backed_up_at = self._checked_at
        try:
            snapshot = yield from self._runner.run(
                check, repacks=repacks, is_forced=is_forced, may_seal=may_seal
            )
        except (EmptiedPrefix, BucketMissing) as error:
            self._was_gone, self.points.newest = True, None
            yield from (note_all_lost if isinstance(error, EmptiedPrefix) else note_missing_bucket)(
                self._context
            )
            raise
        if self._was_gone:
            self._was_gone = False
            self._sweeper.retry_soon()  # its audit ends the report of losses
        point = self.points.newest
        assert point is not None
        if point.summary.is_whole:
            self._saved_until, self._backoff_seconds, self._has_changes = snapshot.began, 0.0, False
        else:
            self._back_off()
        self._set_problem(point.summary.flaw)

    def _check_objects(self) -> None:
        """Have the archives compared with the prefix: by the copy while there is one, or else by an audit."""
        if self._cluster.state.former_urls:
            self.borrower.start_if_due(at_once=True)
        else:
            self.auditor.start()

    def _fail(self, error: Exception) -> None:
        self._back_off()
        problem = str(error) if isinstance(error, EXPECTED) else repr(error)
        if isinstance(error, BucketError):
            problem = self._context.at_broker(self._context.settings.node_id, problem)
        self._set_problem(problem)
        if not isinstance(error, EXPECTED):
            self._context.queue.report(error)

    def _back_off(self) -> None:
        self._backed_up_at, self._has_changes = self._checked_at, True
        self._backoff_seconds = min(2 * self._backoff_seconds, self._interval_seconds) or BACKOFF_SECONDS_MIN

    def _set_problem(self, problem: str) -> None:
        """Log each change of the problem once."""
        if problem and problem != self._problem:
            logger.warning("no whole restore point", why=problem)
        elif problem != self._problem:
            url, point = self._context.bucket.url, self._cluster.state.backup.whole
            logger.info("backup up to date", url=url, point=point)
        self._problem = problem

    def _log_progress(self) -> None:
        logger.info("backup takes long", url=self._context.bucket.url, progress=self.progress)


def newest_whole(context: BackupContext) -> tuple[int, int]:
    """Return the number and the time of the newest whole point in the broker's bucket."""
    progress = context.cluster.state.backup
    return (progress.whole, progress.whole_ms) if progress.url == context.bucket.url else (0, -1)


def _not_controller() -> KafkaError:
    return KafkaError(ErrorCode.NOT_CONTROLLER, "this broker is no longer the controller")
