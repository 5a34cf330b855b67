"""The bucket's garbage collection. `Sweeper` decides whether it is due, and a `Sweep` does it.

A sweep deletes old points and the objects that no kept point needs, and its listing serves an audit (see `audit`).
Later points reach only what the oldest kept point reaches, and objects with higher numbers (rule B7b). So two points
decide: that one, and the newest whole one up to it. After a return to the prefix, the numbers of its points have a
gap, and the first point behind it decides too. Objects of other names are never touched.
A store may protect objects for a time. The sweep deletes the others, and the protected points stay usable (rule B8e).

A point also needs the objects of its archives and seals. Nothing is deleted while one of their manifests is unreadable
(rule T8).
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from typing import NamedTuple

from kbroker.bucket import layout
from kbroker.bucket.archive import inventory
from kbroker.bucket.audit import ARCHIVES_AT_ONCE, Auditor, objects_of
from kbroker.bucket.context import EXPECTED, BackupContext
from kbroker.bucket.layout import Point, Summary
from kbroker.bucket.object_sizes import ObjectSizes
from kbroker.bucket.points import OwnPoints, read_point
from kbroker.bucket.running_time import RunningTime
from kbroker.bucket.store import (
    LOSSES,
    Bucket,
    BucketError,
    BucketRefused,
    BucketUnavailable,
    Listed,
    ObjectDamaged,
    ObjectMissing,
    ObjectProtected,
    read_decoded,
)
from kbroker.cluster.archive import Archive
from kbroker.cluster.commands import SweepPoints
from kbroker.cooperative import Job, Steps, fan_out, in_thread, slices
from kbroker.errors import ErrorCode, KafkaError
from kbroker.observe import logs

logger = logs.get_logger("backup")

# Objects that are deleted in one go.
OBJECTS_PER_STEP = 1000
# After a failure they are deleted in groups of this size, and one by one only within a group that fails too.
OBJECTS_PER_GROUP = 32
# After so many failed deletions in a row the younger objects are left alone: a retention policy protects them too.
FAILURES_MAX = 5
# A sweep that has failed is repeated after this share of the time between sweeps, unless objects were protected.
RETRY_SHARE = 0.1


class Now(NamedTuple):
    """The time of a sweep by the wall clock, and by `RunningTime`."""

    wall_ms: int
    running_ms: int

    def age_ms(self, summary: Summary) -> int:
        """Return the lower of a point's two ages. A controller before 0.12 makes the running time jump ahead."""
        return min(self.wall_ms - summary.time_ms, self.running_ms - summary.ages_from_ms)


class Sweeper:
    """Starts one sweep at a time for a controller, and remembers how the last one ended."""

    def __init__(
        self, context: BackupContext, points: OwnPoints, running_time: RunningTime, auditor: Auditor
    ) -> None:
        self._context = context
        self._points = points
        self._running_time = running_time
        self._auditor = auditor
        self._job: Job[None] | None = None
        self._tried_at = self._repacked_at = -inf
        self._needs_retry = False
        self.problem = ""  # of the last sweep

    def is_due(self) -> bool:
        """Tell whether `kbroker.bucket.sweep.interval.ms` has passed, or a failed sweep should be retried."""
        swept_ms = self._context.cluster.state.backup.swept_ms
        interval_ms = self._context.settings.kbroker_bucket_sweep_interval_ms
        if swept_ms < 0 or (self._job is not None and not self._job.ended):
            return False
        if self._context.clock.monotonic() < self._tried_at + interval_ms * 0.001 * RETRY_SHARE:
            return False
        has_failed = self._needs_retry or self._context.cluster.state.backup.lost_objects > 0
        return has_failed or self._running_time.now_ms() - swept_ms >= interval_ms

    def start_after(self, back_up: Callable[[bool], Steps[None]], began: float) -> Steps[None]:
        """Run `back_up(repacks)`, and then start a sweep in a job of its own. An error before that is raised too.

        A full store refuses the backup until it is swept. So the sweep needs only `catch_up`, which proves the prefix
        to be the cluster's. It is then repeated as a failed one is, since further points expire.
        """
        context, points, self._tried_at = self._context, self._points, began
        # A repack uploads logs anew, so the retries of a failed sweep go without it.
        interval_seconds = context.settings.kbroker_bucket_sweep_interval_ms * 0.001
        repacks = not self._needs_retry or began >= self._repacked_at + interval_seconds
        refusal = None
        try:
            try:
                yield from back_up(repacks)
                self._repacked_at = began if repacks else self._repacked_at
            except (BucketRefused, BucketUnavailable) as error:
                if points.newest is None:
                    raise
                refusal = error
            # Rule B6b: the backup may have taken long enough for a twin to sweep.
            yield from points.catch_up(lists_all=True)
        except EXPECTED as error:
            self._ended(error)
            raise
        if points.newest is not None:
            sweep = Sweep(context, points.numbers, points.newest, self._auditor)
            now = Now(context.clock.wall_ms(), self._running_time.now_ms())
            steps = sweep.run(now, context.settings.kbroker_bucket_keep_ms)
            ended = partial(self._ended, lacks_backup=refusal is not None)
            self._job = Job(steps, context.queue, ended, expected=EXPECTED)
            self._job.start()
        if refusal is not None:
            raise refusal

    def retry_soon(self) -> None:
        """Skip the pause after a failed sweep, since its cause is gone."""
        self._tried_at = -inf

    def cancel(self) -> None:
        """Give up the running sweep."""
        if self._job is not None:
            self._job.cancel()

    def _ended(self, error: BaseException | None, *, lacks_backup: bool = False) -> None:
        problem = "" if error is None else str(error)
        if problem and problem != self.problem:
            logger.warning("bucket not swept", url=self._context.bucket.url, why=problem)
        self.problem = problem
        self._needs_retry = lacks_backup or (error is not None and not isinstance(error, ObjectProtected))


class Sweep:
    """One sweep, beside the backups. `numbers` are the points in the bucket, of which `newest` is the last."""

    def __init__(self, context: BackupContext, numbers: list[int], newest: Point, auditor: Auditor) -> None:
        self._bucket, self._cluster, self._threads = context.bucket, context.cluster, context.threads
        self._store, self._queue = context.archives, context.queue
        self._context, self._readers = context, auditor.readers
        self._needed = ObjectSizes()
        self._numbers = numbers
        self._newest = newest
        self._auditor = auditor
        self._objects = self._bytes = 0  # deleted
        self._failure: BucketError | None = None  # of the first deletion that has failed

    def run(self, now: Now, keep_ms: int) -> Steps[None]:
        """Keep all points that a restore to the last `keep_ms` needs. Raise BucketError or KafkaError."""
        yield from self._auditor.wait_for_running()
        command = SweepPoints(self._bucket.url, *(yield from self._old_enough(now, keep_ms)), now.running_ms)
        if not (yield partial(self._cluster.propose_as_leader, command)):  # rule B8a
            raise KafkaError(ErrorCode.NOT_CONTROLLER, "the cluster has changed its bucket")
        floor, kept = self._cluster.state.backup.floor, self._cluster.state.backup.oldest_kept
        archives = list(self._cluster.state.archives.values())
        try:
            for number in sorted(kept.intersection([floor, *self._numbers])):
                point = yield in_thread(self._threads, read_point, self._bucket, number)
                for entry in point.entries:
                    yield from self._keep((yield from objects_of(self._context, entry)))
                archives += inventory.archives_in(point)
            yield from self._keep_archives(archives)
        except LOSSES:  # nothing is deleted; a later sweep has another floor
            yield from self._sweep_data(0, set())
            raise
        # Rule B8d: after a later sweep has deleted a point, a delayed write may store another under its number.
        # And with a floor beyond its listing, this sweep would delete the objects of points that it leaves there.
        yield self._cluster.barrier
        if self._cluster.state.backup.floor != floor or floor > self._newest.summary.number:
            return
        # Points go before their objects: one that is listed is usable.
        old = [each for each in self._numbers if each < floor and each not in kept]
        staying = yield from self._delete_points(old)
        yield from self._add_objects_of(staying)
        if floor:
            yield from self._add_objects_of({each for each in self._numbers if each > floor}, covered=floor)
        yield from self._sweep_data(floor, staying)
        if (points := len(old) - len(staying)) or self._objects:
            logger.info(
                "bucket swept", points=points, objects=self._objects, bytes=self._bytes, oldest_point=floor
            )
        if isinstance(self._failure, ObjectProtected):
            fix = (
                "raise kbroker.bucket.keep.ms above the retention period during which the store protects "
                "objects from deletion"
            )
            raise ObjectProtected(f"{self._failure}: {fix}")
        if self._failure is not None:
            raise self._failure

    def _delete_points(self, old: list[int]) -> Steps[set[int]]:
        """Delete points, the oldest first. Return those that may still be there."""
        staying: set[int] = set()
        for at in range(0, len(old), OBJECTS_PER_STEP):
            some = old[at : at + OBJECTS_PER_STEP]
            left = yield from self._delete([layout.point_name(each) for each in some])
            staying.update(each for each in some if layout.point_name(each) in left)
        return staying

    def _delete(self, names: list[str]) -> Steps[set[str]]:
        """Delete objects, and return those that may still be there."""
        left: set[str]
        left, failure = yield in_thread(self._threads, _delete, self._bucket, names)
        self._failure = self._failure or failure
        return left

    def _add_objects_of(self, points: set[int], *, covered: int = -1) -> Steps[None]:
        """Add the older objects that some points reach. Of a series of points the first reaches them all (rule B7b)."""
        for number in sorted(points):
            with suppress(ObjectDamaged, ObjectMissing):  # this point is of no use; the next may be
                if number != covered + 1:
                    point = yield in_thread(self._threads, read_point, self._bucket, number)
                    for entry in point.entries:
                        with suppress(ObjectDamaged, ObjectMissing):
                            yield from self._keep((yield from objects_of(self._context, entry)))
                    yield from self._keep_archives(inventory.archives_in(point))
                covered = number

    def _keep(self, sizes: dict[str, int]) -> Steps[None]:
        for some in slices(list(sizes.items())):
            self._needed.update(dict(some))
            yield len(some)

    def _keep_archives(self, archives: list[Archive]) -> Steps[None]:
        visited: set[str] = set()

        def keep(archive: Archive) -> Steps[None]:
            yield from self._keep(
                (yield in_thread(self._readers, inventory.sizes_of, self._store, archive, visited))
            )

        yield fan_out(map(keep, dict.fromkeys(archives)), ARCHIVES_AT_ONCE, self._queue)

    def _old_enough(self, now: Now, keep_ms: int) -> Steps[tuple[int, int]]:
        """Return the newest point that is old enough, and the newest whole one."""
        floor, spared = self._cluster.state.backup.floor, self._cluster.state.backup.spared
        for number in (each for each in self._numbers if each > floor):
            summary: Summary | None = yield in_thread(self._threads, _summary_of, self._bucket, number)
            if summary is not None and now.age_ms(summary) >= 0:  # else its clock was ahead
                if now.age_ms(summary) < keep_ms:
                    break
                floor, spared = number, number if summary.is_whole else spared
        return floor, spared

    def _sweep_data(self, floor: int, staying: set[int]) -> Steps[None]:
        """Delete the objects up to point `floor`, but for the needed ones and those uploaded for `staying` points.

        Report the objects that the newest point or an archive misses, also if nothing can be deleted.
        """

        def delete_garbage(some: list[Listed]) -> Steps[None]:
            garbage = []
            for each in some:
                number = layout.data_number(each.name)
                if number and number <= floor and number not in staying and each.name not in self._needed:
                    garbage.append(each)
            if garbage:
                left = yield from self._delete(sorted(each.name for each in garbage))
                self._objects += len(garbage) - len(left)
                self._bytes += sum(each.size for each in garbage if each.name not in left)

        yield from self._auditor.list_for_sweep(self._newest, delete_garbage)


def _delete(bucket: Bucket, names: list[str]) -> tuple[set[str], BucketError | None]:
    """Delete objects, in smaller groups after a failure. Return those left, and the first cause."""
    left, errors = set(names), list[BucketError]()

    def is_deleted(some: list[str]) -> bool:
        try:
            bucket.delete(some)
        except BucketError as error:
            errors.append(error)
            return False
        left.difference_update(some)
        return True

    if len(names) > OBJECTS_PER_GROUP and is_deleted(names):
        return left, None
    first, failures = None, 0
    for at in range(0, len(names), OBJECTS_PER_GROUP):
        if is_deleted(group := names[at : at + OBJECTS_PER_GROUP]):
            failures = 0
            continue
        for name in group:
            failures = 0 if is_deleted([name]) else failures + 1
            first = first or (errors[-1] if failures else None)
            if failures == FAILURES_MAX:
                return left, first
    return left, first


def _summary_of(bucket: Bucket, number: int) -> Summary | None:
    name = layout.point_name(number)
    get = partial(bucket.get, name, 0, layout.SUMMARY_BYTES_MAX)
    try:
        return read_decoded(name, get, partial(layout.decode_summary, name))
    except (ObjectDamaged, ObjectMissing):
        return None
