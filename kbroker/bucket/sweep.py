"""`Sweep`: deletes old points and the objects that no kept point needs, and finds objects that the newest point lacks.

Later points reach only what the oldest kept point reaches, and objects with higher numbers (rule B7b). So two points
decide: that one, and the newest whole one up to it. Objects of other names are never touched.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice

from kbroker.bucket import layout
from kbroker.bucket.layout import Key, Point, Row, Summary
from kbroker.bucket.points import read_point
from kbroker.bucket.store import Bucket, Listed, ObjectDamaged, ObjectMissing
from kbroker.cluster.commands import SweepPoints
from kbroker.cluster.log import ReplicatedLog
from kbroker.cooperative import Steps, in_thread
from kbroker.errors import ErrorCode, KafkaError
from kbroker.observe import logs
from kbroker.seams import Threads

logger = logs.get_logger("backup")

# Objects that are listed or deleted in one go.
OBJECTS_PER_STEP = 1000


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

    def run(self, now_ms: int, keep_ms: int) -> Steps[None]:
        """Keep all points that a restore to the last `keep_ms` needs. Raise BucketError or KafkaError."""
        command = SweepPoints(self._bucket.url, *(yield from self._old_enough(now_ms, keep_ms)), now_ms)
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
            yield from self._sweep_data(0, needed)
            raise
        # Rule B8d: after a later sweep has deleted a point, a delayed write may store another under its number.
        yield self._cluster.barrier
        if self._cluster.state.backup.floor != floor:
            return
        # Points go before their objects: one that is listed is usable.
        old = [layout.point_name(each) for each in self._numbers if each < floor and each not in kept]
        for at in range(0, len(old), OBJECTS_PER_STEP):
            yield in_thread(self._threads, self._bucket.delete, old[at : at + OBJECTS_PER_STEP])
        yield from self._sweep_data(floor, needed)
        if old or self._objects:
            logger.info(
                "bucket swept", points=len(old), objects=self._objects, bytes=self._bytes, oldest_point=floor
            )

    def _old_enough(self, now_ms: int, keep_ms: int) -> Steps[tuple[int, int]]:
        """Return the newest point that is old enough, and the newest whole one."""
        floor, spared = self._cluster.state.backup.floor, self._cluster.state.backup.spared
        for number in (each for each in self._numbers if each > floor):
            summary: Summary | None = yield in_thread(self._threads, _summary_of, self._bucket, number)
            if summary is not None and summary.time_ms <= now_ms:  # else its clock was ahead
                if summary.time_ms > now_ms - keep_ms:
                    break
                floor, spared = number, number if summary.is_whole else spared
        return floor, spared

    def _objects_of(self, row: Row) -> Steps[dict[str, int]]:
        """Return the least size of each object that a row needs."""
        if not row.indexes:
            return _sizes(self._bucket, row)
        sizes: dict[str, int] = yield in_thread(self._threads, _sizes, self._bucket, row)
        return sizes

    def _sweep_data(self, floor: int, needed: set[str]) -> Steps[None]:
        """Delete the objects up to point `floor` that are not needed. Report those that the newest point misses."""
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
                if number is not None and 0 < number <= floor and each.name not in needed:
                    garbage.append(each)
            if garbage:
                yield in_thread(self._threads, self._bucket.delete, [each.name for each in garbage])
                self._objects += len(garbage)
                self._bytes += sum(each.size for each in garbage)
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
