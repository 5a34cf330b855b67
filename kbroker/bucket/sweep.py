"""`Sweep`: deletes old points and the objects that no kept point needs, and finds objects that the newest point lacks.

Later points reach only what the oldest kept point reaches, and objects with higher numbers (rule B7b). So two points
decide: that one, and the newest whole one up to it. Objects of other names are never touched.
A store may protect objects for a time. The sweep deletes the others, and the protected points stay usable (rule B8e).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import NamedTuple

from kbroker.bucket import layout
from kbroker.bucket.layout import Key, Point, Row, Summary
from kbroker.bucket.points import read_point
from kbroker.bucket.store import Bucket, BucketError, Listed, ObjectDamaged, ObjectMissing, ObjectProtected
from kbroker.cluster.commands import SweepPoints
from kbroker.cluster.log import ReplicatedLog
from kbroker.cooperative import Steps, in_thread
from kbroker.errors import ErrorCode, KafkaError
from kbroker.observe import logs
from kbroker.seams import Threads

logger = logs.get_logger("backup")

# Objects that are listed or deleted in one go.
OBJECTS_PER_STEP = 1000
# After so many failed deletions in a row the younger objects are left alone: a retention policy protects them too.
FAILURES_MAX = 5


class Now(NamedTuple):
    """The time of a sweep by the wall clock, and by `RunningTime`."""

    wall_ms: int
    running_ms: int

    def age_ms(self, summary: Summary) -> int:
        """Return the lower of a point's two ages. A controller before 0.12 makes the running time jump ahead."""
        return min(self.wall_ms - summary.time_ms, self.running_ms - summary.ages_from_ms)


class Sweep:
    """One sweep, beside the rounds. `numbers` are the points in the bucket, of which `newest` is the last."""

    def __init__(
        self,
        bucket: Bucket,
        cluster: ReplicatedLog,
        numbers: list[int],
        newest: Point,
        *,
        threads: Threads,
        upload_anew: Callable[[set[Key]], None],
    ) -> None:
        self._bucket = bucket
        self._cluster = cluster
        self._numbers = numbers
        self._newest = newest
        self._threads = threads
        self._upload_anew = upload_anew
        self._objects = self._bytes = 0  # deleted
        self._failure: BucketError | None = None  # of the first deletion that has failed

    def run(self, now: Now, keep_ms: int) -> Steps[None]:
        """Keep all points that a restore to the last `keep_ms` needs. Raise BucketError or KafkaError."""
        command = SweepPoints(self._bucket.url, *(yield from self._old_enough(now, keep_ms)), now.running_ms)
        if not (yield partial(self._cluster.propose_as_leader, command)):  # rule B8a
            raise KafkaError(ErrorCode.NOT_CONTROLLER, "the cluster has changed its bucket")
        floor, kept = self._cluster.state.backup.floor, self._cluster.state.backup.oldest_kept
        needed: set[str] = set()
        try:
            for number in sorted(kept.intersection([floor, *self._numbers])):
                point = yield in_thread(self._threads, read_point, self._bucket, number)
                for row in point.rows:
                    needed.update((yield from self._objects_of(row)))
        except (ObjectDamaged, ObjectMissing):  # nothing is deleted; a later sweep has another floor
            yield from self._sweep_data(0, needed, set())
            raise
        # Rule B8d: after a later sweep has deleted a point, a delayed write may store another under its number.
        # And with a floor beyond its listing, this sweep would delete the objects of points that it leaves there.
        yield self._cluster.barrier
        if self._cluster.state.backup.floor != floor or floor > self._newest.summary.number:
            return
        # Points go before their objects: one that is listed is usable.
        old = [each for each in self._numbers if each < floor and each not in kept]
        staying = yield from self._delete_points(old)
        yield from self._add_objects_of(staying, needed)
        yield from self._sweep_data(floor, needed, staying)
        if (points := len(old) - len(staying)) or self._objects:
            logger.info(
                "bucket swept", points=points, objects=self._objects, bytes=self._bytes, oldest_point=floor
            )
        if isinstance(self._failure, ObjectProtected):
            fix = "raise kbroker.bucket.keep.ms above the time for which the store protects objects"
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

    def _add_objects_of(self, points: set[int], needed: set[str]) -> Steps[None]:
        """Add the older objects that some points reach. Of a series of points the first reaches them all (rule B7b)."""
        covered = -1
        for number in sorted(points):
            with suppress(ObjectDamaged, ObjectMissing):  # this point is of no use; the next may be
                if number != covered + 1:
                    point = yield in_thread(self._threads, read_point, self._bucket, number)
                    for row in point.rows:
                        with suppress(ObjectDamaged, ObjectMissing):
                            needed.update((yield from self._objects_of(row)))
                covered = number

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

    def _objects_of(self, row: Row) -> Steps[dict[str, int]]:
        """Return the least size of each object that a row needs."""
        if not row.indexes:
            return _sizes(self._bucket, row)
        sizes: dict[str, int] = yield in_thread(self._threads, _sizes, self._bucket, row)
        return sizes

    def _sweep_data(self, floor: int, needed: set[str], staying: set[int]) -> Steps[None]:
        """Delete the objects up to point `floor`, but for the needed ones and those uploaded for `staying` points.

        Report the objects that the newest point misses, also if nothing can be deleted.
        """
        missing: dict[str, int] = {}
        for row in self._newest.rows:
            for name, size in ((yield from self._readable_objects_of(row)) or {}).items():
                missing[name] = max(size, missing.get(name, 0))
        listing = _listing(self._bucket)
        while some := (yield in_thread(self._threads, _next_objects, listing)):
            garbage = []
            for each in some:
                if missing.get(each.name, each.size + 1) <= each.size:
                    del missing[each.name]
                number = layout.data_number(each.name)
                if number and number <= floor and number not in staying and each.name not in needed:
                    garbage.append(each)
            if garbage:
                left = yield from self._delete(sorted(each.name for each in garbage))
                self._objects += len(garbage) - len(left)
                self._bytes += sum(each.size for each in garbage if each.name not in left)
        for row in self._newest.rows if missing else ():
            if lost := missing.keys() & ((yield from self._readable_objects_of(row)) or ()):
                self._report(row, f"{min(lost)} is missing or too short")

    def _readable_objects_of(self, row: Row) -> Steps[dict[str, int] | None]:
        try:
            return (yield from self._objects_of(row))
        except (ObjectDamaged, ObjectMissing) as error:
            self._report(row, str(error))
            return None

    def _report(self, row: Row, why: str) -> None:
        topic = self._cluster.state.topics_by_id.get(row.topic_id)
        logger.error(
            "the bucket has lost an object: the partition is uploaded anew",
            partition=f"{row.topic_id if topic is None else topic.name}-{row.partition}",
            why=why,
            cure="let no lifecycle rule and no other program delete below the prefix",
        )
        self._upload_anew({row.key})


def _delete(bucket: Bucket, names: list[str]) -> tuple[set[str], BucketError | None]:
    """Delete objects, one by one if the store does not take them together. Return those left, and the first cause."""
    with suppress(BucketError):
        bucket.delete(names)
        return set(), None
    left, first, failures = set(names), None, 0
    for name in names:
        try:
            bucket.delete([name])
            left.remove(name)
            failures = 0
        except BucketError as error:
            first, failures = first or error, failures + 1
            if failures == FAILURES_MAX:
                break
    return left, first


def _summary_of(bucket: Bucket, number: int) -> Summary | None:
    name = layout.point_name(number)
    try:
        return layout.decode_summary(name, bucket.get(name, 0, layout.SUMMARY_BYTES_MAX))
    except (ObjectDamaged, ObjectMissing):
        return None


def _sizes(bucket: Bucket, row: Row) -> dict[str, int]:
    sizes = {each.name: each.size for each in row.indexes}
    return sizes | {each.name: each.at + each.size for each in layout.extents_of(row, bucket.get)}


def _listing(bucket: Bucket) -> Iterator[Listed]:
    """Yield the data objects. The thread that takes the first one makes the first request."""
    yield from bucket.list(layout.DATA)


def _next_objects(listing: Iterator[Listed]) -> list[Listed]:
    return list(islice(listing, OBJECTS_PER_STEP))
