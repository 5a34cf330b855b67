"""Garbage collection of the bucket. `Sweeper` decides when it is due, and a `Sweep` performs it.

A sweep deletes old restore points, and the objects that no retained point needs. Its listing is also used for an audit
(see `audit`). The *floor* is the newest point that is older than `kbroker.bucket.keep.ms`. Later points use only the
floor's objects and objects with higher numbers (rule B7b). So two points determine which older objects are needed: the
floor, and the newest whole point at or below it. If the cluster has left the prefix and returned, the point numbers
have a gap, and the first point after the gap counts too. The last point before the loss of a partition's only replica is
kept with its objects for as long as that partition is offline.

Objects whose names kbroker did not generate are never deleted. If the store protects some objects from deletion, the
sweep deletes the others, and the protected points stay usable (rule B8e).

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

# The maximum number of restore points that are deleted in one call to the bucket.
OBJECTS_PER_STEP = 1000
# After a bulk deletion fails, the objects are deleted in groups of this size, and individually if a group fails too.
OBJECTS_PER_GROUP = 32
# After this many consecutive failed deletions, the remaining objects of a batch are skipped. If a retention policy
# caused the failures, it protects the remaining objects too, because they are newer.
FAILURES_MAX = 5
# A failed sweep is retried after this fraction of the sweep interval, unless it failed on delete-protected objects.
RETRY_FRACTION = 0.1


class Now(NamedTuple):
    """The time of a sweep by the wall clock, and by `RunningTime`."""

    wall_ms: int
    running_ms: int

    def age_ms(self, summary: Summary) -> int:
        """Return a restore point's age by the wall clock or by `RunningTime`, whichever is lower.

        The wall clock is needed as a limit, because a controller older than 0.12 makes `RunningTime` jump ahead.
        """
        return min(self.wall_ms - summary.time_ms, self.running_ms - summary.ages_from_ms)


class Sweeper:
    """Runs the bucket's garbage collection on the controller, one sweep at a time, and keeps the last sweep's error."""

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
        self.problem = ""  # why the last sweep failed, or empty

    def is_due(self) -> bool:
        """Tell whether `kbroker.bucket.sweep.interval.ms` has passed, or a failed sweep should be retried."""
        swept_ms = self._context.cluster.state.backup.swept_ms
        interval_ms = self._context.settings.kbroker_bucket_sweep_interval_ms
        if swept_ms < 0 or (self._job is not None and not self._job.ended):
            return False
        if self._context.clock.monotonic() < self._tried_at + interval_ms * 0.001 * RETRY_FRACTION:
            return False
        has_failed = self._needs_retry or self._context.cluster.state.backup.lost_objects > 0
        return has_failed or self._running_time.now_ms() - swept_ms >= interval_ms

    def start_after(self, back_up: Callable[[bool], Steps[None]], began: float) -> Steps[None]:
        """Run the `back_up` callback, and then start a sweep as a background job. Errors from the backup are raised.

        The callback's argument says whether to upload logs again to drop deleted records. The sweep starts even if the
        store rejected the backup, because the store may be full. In that case the sweep is repeated soon, as after a
        failure, to delete the restore points that expire meanwhile. No sweep starts unless the prefix is confirmed to
        belong to this cluster.
        """
        context, points, self._tried_at = self._context, self._points, began
        # With `repacks`, the backup uploads logs again to drop their deleted records. That is expensive, so while a
        # failed sweep is being retried, it is done at most once per sweep interval.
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
            # List the points again, because a copy of this cluster may have swept the prefix during a long backup (rule
            # B6b).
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
        """Skip the delay before a failed sweep is retried, because the cause of the failure is gone."""
        self._tried_at = -inf

    def cancel(self) -> None:
        """Cancel the running sweep, if there is one."""
        if self._job is not None:
            self._job.cancel()

    def _ended(self, error: BaseException | None, *, lacks_backup: bool = False) -> None:
        problem = "" if error is None else str(error)
        if problem and problem != self.problem:
            logger.warning("bucket not swept", url=self._context.bucket.url, why=problem)
        self.problem = problem
        self._needs_retry = lacks_backup or (error is not None and not isinstance(error, ObjectProtected))


class Sweep:
    """One garbage collection of the bucket, which runs concurrently with backups.

    `numbers` are the numbers of the restore points in the bucket, and `newest` is the last of these points.
    """

    def __init__(self, context: BackupContext, numbers: list[int], newest: Point, auditor: Auditor) -> None:
        self._bucket, self._cluster, self._threads = context.bucket, context.cluster, context.threads
        self._store, self._queue = context.archives, context.queue
        self._context, self._readers = context, auditor.readers
        self._needed = ObjectSizes()
        self._numbers = numbers
        self._newest = newest
        self._auditor = auditor
        self._objects = self._bytes = 0  # the number and total size of the deleted data objects
        self._failure: BucketError | None = None  # the error of the first failed deletion

    def run(self, now: Now, keep_ms: int) -> Steps[None]:
        """Delete the restore points and objects that are not needed to restore to any time in the last `keep_ms`.

        Raises BucketError if the bucket fails, and KafkaError if the sweep cannot be committed to the metadata log.
        """
        yield from self._auditor.wait_for_running()
        command = SweepPoints(self._bucket.url, *(yield from self._old_enough(now, keep_ms)), now.running_ms)
        # Commit which restore points are retained before anything is deleted (rule B8a).
        if not (yield partial(self._cluster.propose_as_leader, command)):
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
        # If a retained restore point or one of its index objects or manifests is lost, the set of needed objects is
        # unknown. So delete nothing, and only check for lost objects. A later sweep will start from a newer restore
        # point.
        except LOSSES:
            yield from self._sweep_data(0, set())
            raise
        # `floor` is the number below which restore points expire. Apply the latest metadata, and delete nothing if
        # another sweep has changed `floor`, because the points read above may since have been deleted and replaced (rule
        # B8d). Also delete nothing if `floor` is above the newest listed point, because this sweep would then delete the
        # objects of points that it has not listed.
        yield self._cluster.barrier
        if self._cluster.state.backup.floor != floor or floor > self._newest.summary.number:
            return
        # Delete restore points before their objects, so that every point in the bucket is usable.
        of_losses = self._cluster.state.parts.lost_partitions.kept_points(self._bucket.url)
        old = [each for each in self._numbers if each < floor and each not in kept]
        staying = of_losses.intersection(old)
        staying |= yield from self._delete_points([each for each in old if each not in of_losses])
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
        """Delete restore points, oldest first. Return the numbers of those that may still exist."""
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
        """Mark the objects that these restore points use as needed.

        A point that directly follows a marked point is not read, because it uses only its predecessor's objects and new
        uploads (rule B7b). `covered` is a point whose objects are already marked.
        """
        for number in sorted(points):
            # Skip an unreadable restore point, and read the next one instead.
            with suppress(ObjectDamaged, ObjectMissing):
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
        """Return two restore point numbers: the newest point older than `keep_ms`, and the newest such whole point."""
        floor, spared = self._cluster.state.backup.floor, self._cluster.state.backup.spared
        for number in (each for each in self._numbers if each > floor):
            summary: Summary | None = yield in_thread(self._threads, _summary_of, self._bucket, number)
            # Ignore a point with a negative age, because the clock of its controller was ahead.
            if summary is not None and now.age_ms(summary) >= 0:
                if now.age_ms(summary) < keep_ms:
                    break
                floor, spared = number, number if summary.is_whole else spared
        return floor, spared

    def _sweep_data(self, floor: int, staying: set[int]) -> Steps[None]:
        """Delete the unneeded data objects that were uploaded for the restore points up to number `floor`.

        The objects of the points in `staying` are kept. The bucket is also checked for lost objects, even if nothing
        can be deleted.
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
    """Delete objects, retrying in smaller groups after a failure. Return the remaining objects and the first error."""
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
