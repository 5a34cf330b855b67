"""`Term`: the backup's work at the controller. Decides when rounds and sweeps run, and knows how they have ended."""

from __future__ import annotations

from typing import NamedTuple

from kbroker.bucket.cuts import Cut, Cutter
from kbroker.bucket.layout import Key
from kbroker.bucket.points import OwnPoints
from kbroker.bucket.rounds import Rounds
from kbroker.bucket.running_time import RunningTime
from kbroker.bucket.store import Bucket, BucketError, ObjectProtected
from kbroker.bucket.sweep import Now, Sweep
from kbroker.cluster import features
from kbroker.cluster.log import ReplicatedLog
from kbroker.config import Settings
from kbroker.cooperative import Job, Queue, Resume, Steps
from kbroker.coordination.calls import Calls
from kbroker.errors import ErrorCode, KafkaError
from kbroker.observe import logs
from kbroker.seams import Clock, Random, Threads, Timer

logger = logs.get_logger("backup")

# Longest time between two checks of the controller whether anything is due.
TICK_SECONDS = 1.0
# While nothing has changed, the controller looks for changes so many times in an interval.
LOOKS_PER_INTERVAL = 6
# A round without a whole point is repeated after this time. The time doubles, up to the interval.
RETRY_SECONDS = 2.0
# A round that lasts so long is shown in the status, and logged again and again.
LONG_ROUND_SECONDS = 30.0
# A sweep that has failed is repeated after this share of the time between sweeps, unless objects were protected.
SWEEP_RETRY_SHARE = 0.1

EXPECTED = (BucketError, KafkaError)


class BackupStatus(NamedTuple):
    """The backup as one broker sees it. Only the controller knows of problems."""

    unsaved_seconds: float  # no change that is older is missing in the newest whole point
    whole_point: int  # the newest; 0: there is none
    whole_point_ms: int
    is_controller: bool = False
    problem: str = ""  # why the last round made no whole point
    sweep_problem: str = ""


class _Wish(NamedTuple):
    """A caller of `Term.next_round`."""

    resume: Resume
    is_forced: bool


class Term:
    """The time in which this broker is the controller: starts rounds and sweeps when they are due."""

    def __init__(
        self,
        bucket: Bucket,
        started_at: float,
        *,
        settings: Settings,
        cluster: ReplicatedLog,
        calls: Calls,
        clock: Clock,
        threads: Threads,
        queue: Queue,
        random: Random,
    ) -> None:
        self._bucket = bucket
        self._settings = settings
        self._cluster = cluster
        self._clock = clock
        self._threads = threads
        self.queue = queue
        self._points = OwnPoints(bucket, cluster, threads=threads, random=random)
        self._cutter = Cutter(
            bucket.url, settings=settings, cluster=cluster, calls=calls, clock=clock, random=random
        )
        self._running_time = RunningTime(cluster.state, self._points, clock)
        self._rounds = Rounds(
            bucket,
            self._points,
            self._cutter,
            self._running_time,
            node_id=settings.node_id,
            cluster=cluster,
            calls=calls,
            clock=clock,
            threads=threads,
            queue=queue,
        )
        self._work: Job[None] | None = None  # a look, and perhaps a round
        self._sweep: Job[None] | None = None
        self._wishes: list[_Wish] = []  # for the next work
        self._served: list[_Wish] = []  # by the present work
        self.is_over = False
        self._looked_at = self._round_at = self._sweep_tried_at = float("-inf")  # when the last one began
        self._retry_seconds: float | None = None  # set while the last round has made no whole point
        self._has_changes = True  # that no whole point holds, as far as the last look has shown
        self._problem = self._sweep_problem = ""
        self._repeats_sweep = False
        self._tidied_at = float("-inf")
        self._has_logged = False
        self._reported_at = float("-inf")  # the progress of a long round
        # All changes before this time are in a whole point.
        self._saved_until = started_at
        whole, whole_ms = newest_whole(cluster, bucket.url)
        if whole:
            self._saved_until = clock.monotonic() - max(clock.wall_ms() - whole_ms, 0) * 0.001
        self._timer = self._next_tick()

    @property
    def status(self) -> BackupStatus:
        unsaved = self._clock.monotonic() - self._saved_until
        whole = newest_whole(self._cluster, self._bucket.url)
        return BackupStatus(unsaved, *whole, True, self._long_round or self._problem, self._sweep_problem)

    @property
    def saved_ends(self) -> list[tuple[Key, int]]:
        """The offsets up to which the newest point has the records of the logs."""
        point = self._points.newest
        return [(row.key, row.end) for row in point.rows if row.start < row.end] if point else []

    @property
    def _long_round(self) -> str:
        """The progress of the round under way, if that is a long one."""
        if (
            self._work is None
            or self._work.ended
            or self._clock.monotonic() < self._looked_at + LONG_ROUND_SECONDS
        ):
            return ""
        return self.progress

    @property
    def progress(self) -> str:
        """The uploads of the round under way, in words."""
        uploads = [
            f"broker {id} has uploaded {size >> 20:,} MiB" for id, size in self._rounds.stored_bytes.items()
        ]
        return f"a round is under way: {', '.join(uploads) or 'the controller waits for the bucket or for a broker'}"

    def next_round(self, resume: Resume, *, is_forced: bool = False) -> None:
        """A `Wait` for a point with all that is committed now. Its result is why that is not whole, or "".

        The newest point counts if nothing has changed, unless the round `is_forced`.
        """
        if self.is_over:
            return resume(None, _ended())
        self._wishes.append(_Wish(resume, is_forced))
        self._tick_now()

    def end(self) -> None:
        """Give up the round and the sweep, and tell those that wait."""
        self.is_over = True
        self._timer.cancel()
        for job in (self._work, self._sweep):
            if job is not None:
                job.cancel()
        for wish in (*self._served, *self._wishes):
            wish.resume(None, _ended())

    def _tick_now(self) -> None:
        self._timer.cancel()
        self._timer = self._clock.call_at(self._clock.monotonic(), self._tick)

    def _next_tick(self) -> Timer:
        seconds = min(TICK_SECONDS, self._settings.kbroker_bucket_interval_ms * 0.001 / LOOKS_PER_INTERVAL)
        return self._clock.call_at(self._clock.monotonic() + seconds, self._tick)

    def _tick(self) -> None:
        self._timer = self._next_tick()
        if self._work is not None and not self._work.ended:
            if self._long_round and self._clock.monotonic() >= self._reported_at + LONG_ROUND_SECONDS:
                self._reported_at = self._clock.monotonic()
                logger.info("backup takes long", url=self._bucket.url, progress=self._long_round)
            return
        now, interval = self._clock.monotonic(), self._settings.kbroker_bucket_interval_ms * 0.001
        is_round_due = now >= self._round_at + min(interval, self._retry_seconds or interval)
        is_look_due = now >= self._looked_at + interval / LOOKS_PER_INTERVAL
        if self._wishes or (is_look_due and (is_round_due or not self._has_changes)):
            self._looked_at, self._served, self._wishes = now, self._wishes, []
            steps = self._look(may_write=is_round_due or bool(self._served))
            self._work = Job(steps, self.queue, self._work_ended, expected=EXPECTED)
            self._work.start()

    @property
    def _is_forced(self) -> bool:
        return any(wish.is_forced for wish in self._served)

    def _look(self, *, may_write: bool) -> Steps[None]:
        features.check_level(features.BACKUP, self._cluster.state.brokers.values())
        if self._served:  # a controller that was replaced might see no change
            yield self._cluster.barrier
        look = yield from self._cutter.look()
        has_changed = self._rounds.has_changed(look)
        self._has_changes = has_changed or bool(look.lacks)
        if not self._has_changes:
            self._saved_until = look.began
        if not has_changed:
            self._note_lacks(look)
        is_urgent = not all(wish.is_forced for wish in self._served)  # a stop has no time for tidying
        if may_write and not is_urgent and self._is_sweep_due():
            yield from self._round_and_sweep(look)
        elif self._is_forced or (may_write and has_changed):
            yield from self._round(look, tidies=False)

    def _round(self, look: Cut, *, tidies: bool) -> Steps[None]:
        self._round_at = self._looked_at
        cut = yield from self._rounds.run(look, tidies=tidies, is_forced=self._is_forced)
        point = self._points.newest
        assert point is not None
        if point.summary.is_whole:
            self._saved_until, self._retry_seconds, self._has_changes = cut.began, None, False
        else:
            self._back_off()
        self._note(point.summary.flaw)

    def _note_lacks(self, look: Cut) -> None:
        """Say what keeps a whole point from being made, where no round is worth its requests."""
        key = next(iter(look.lacks), None)
        self._note("" if key is None else f"{look.names[key]}-{key[1]} cannot be saved: {look.lacks[key]}")

    def _work_ended(self, error: BaseException | None) -> None:
        if error is not None:
            self._round_at = self._looked_at
            self._back_off()
            self._note(str(error) if isinstance(error, EXPECTED) else repr(error))
        served, self._served = self._served, []
        for wish in served:
            wish.resume(self._problem, error)
        if self._wishes and not self.is_over:
            self._tick_now()

    def _back_off(self) -> None:
        self._has_changes = True
        interval = self._settings.kbroker_bucket_interval_ms * 0.001
        self._retry_seconds = min(2 * self._retry_seconds, interval) if self._retry_seconds else RETRY_SECONDS

    def _note(self, problem: str) -> None:
        if problem and problem != self._problem:
            logger.warning("no whole restore point", why=problem)
        elif not problem and (self._problem or not self._has_logged):
            logger.info("backup up to date", url=self._bucket.url, point=self._cluster.state.backup.whole)
        self._problem, self._has_logged = problem, True

    # -- sweeps

    def _is_sweep_due(self) -> bool:
        swept_ms, every_ms = (
            self._cluster.state.backup.swept_ms,
            self._settings.kbroker_bucket_sweep_interval_ms,
        )
        if swept_ms < 0 or (self._sweep is not None and not self._sweep.ended):
            return False
        if self._clock.monotonic() < self._sweep_tried_at + every_ms * 0.001 * SWEEP_RETRY_SHARE:
            return False
        return self._repeats_sweep or self._running_time.now_ms() - swept_ms >= every_ms

    def _round_and_sweep(self, look: Cut) -> Steps[None]:
        self._sweep_tried_at = self._looked_at
        try:
            # Tidying uploads logs anew, so the repetitions of a failed sweep go without it.
            every_seconds = self._settings.kbroker_bucket_sweep_interval_ms * 0.001
            tidies = not self._repeats_sweep or self._looked_at >= self._tidied_at + every_seconds
            yield from self._round(look, tidies=tidies)
            self._tidied_at = self._looked_at if tidies else self._tidied_at
            yield from self._begin_sweep()
        except EXPECTED as error:
            self._sweep_ended(error)
            if self._has_changes or self._served:
                raise

    def _begin_sweep(self) -> Steps[None]:
        points = self._points
        yield from points.catch_up()  # rule B6b: the round may have taken long enough for a twin to sweep
        if points.newest is not None:
            sweep = Sweep(
                self._bucket,
                self._cluster,
                points.numbers,
                points.newest,
                threads=self._threads,
                upload_anew=self._rounds.upload_anew,
            )
            now = Now(self._clock.wall_ms(), self._running_time.now_ms())
            steps = sweep.run(now, self._settings.kbroker_bucket_keep_ms)
            self._sweep = Job(steps, self.queue, self._sweep_ended, expected=EXPECTED)
            self._sweep.start()

    def _sweep_ended(self, error: BaseException | None) -> None:
        problem = "" if error is None else str(error)
        if problem and problem != self._sweep_problem:
            logger.warning("bucket not swept", url=self._bucket.url, why=problem)
        self._sweep_problem = problem
        self._repeats_sweep = error is not None and not isinstance(error, ObjectProtected)


def newest_whole(cluster: ReplicatedLog, url: str) -> tuple[int, int]:
    """Return the number and the time of the newest whole point at a URL."""
    progress = cluster.state.backup
    return (progress.whole, progress.whole_ms) if progress.url == url else (0, -1)


def _ended() -> KafkaError:
    return KafkaError(ErrorCode.NOT_CONTROLLER, "this broker is no longer the controller")
