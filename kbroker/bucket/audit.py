"""`Auditor`: finds the objects that the newest restore point or an archive needs, but the bucket has lost (rule T16).

Such an *audit* is based on a listing of the cluster's own prefix. Every sweep ends with an audit, and `kbroker backup
now` requests one. A lost object is handled as follows:

- If a partition's entry in the restore point needs the object, the next backup uploads that log again.
- If the object is a chunk of an archive, the leader rebuilds it, provided that its log still has the records.
- Any other loss of an archive is logged and reported to `LostObjects`.

The audit of a large cluster takes longer than a client's timeout. The audit then continues, and the repeated command
receives its result.

A sweep may delete objects for hours, so an audit does not wait for it. This is safe because a sweep keeps all objects
that its newest point and later points need (rules B7b and T8).

Invariants
----------
- A sweep begins only between audits. It could otherwise delete objects of the older point that an audit is checking.
- Only one listing is checked at a time, and never one that is older than the previously checked listing. A stale
  listing could otherwise clear the report of a real loss.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from math import inf
from typing import NamedTuple

from kbroker.bucket import layout
from kbroker.bucket.archive import inventory
from kbroker.bucket.archive.inventory import Needed
from kbroker.bucket.archive.manifest import extent_of
from kbroker.bucket.archive.store import read_extents
from kbroker.bucket.context import EXPECTED, BackupContext
from kbroker.bucket.layout import Extent, Key, PartitionEntry, Point
from kbroker.bucket.lost_objects import LostObjects, note_missing_bucket
from kbroker.bucket.methods import PUT_BACK, PutBack
from kbroker.bucket.object_sizes import ObjectSizes
from kbroker.bucket.points import OwnPoints
from kbroker.bucket.store import (
    DELETIONS_HINT,
    Bucket,
    BucketMissing,
    BucketUnavailable,
    Listed,
    ObjectDamaged,
    ObjectMissing,
    has_object,
)
from kbroker.cluster.archive import Archive
from kbroker.cooperative import Job, JobSemaphore, Resume, Steps, fan_out, in_thread
from kbroker.observe import logs

logger = logs.get_logger("backup")

# The number of listed objects that a worker thread returns to the event loop at a time.
OBJECTS_PER_STEP = 1000
# The number of archives whose manifests are read concurrently.
ARCHIVES_AT_ONCE = 4
# The maximum number of lost objects that an audit logs for each archive.
LOSSES_LOGGED_MAX = 10
# How long the result of a successful audit is kept for the retry of a client that timed out while waiting for it.
RESULT_SECONDS = 600.0

UploadAnew = Callable[[set[Key]], None]  # called with the partitions that have lost objects
OnListed = Callable[[list[Listed]], Steps[None]]


class _Listing(NamedTuple):
    """A listing of the cluster's objects in the bucket, with the restore point and archives to check against it.

    The restore point and the archives are captured before the listing begins.
    """

    number: int  # the sequence number, assigned when the listing begins
    newest: Point
    # The archives to check, or None while archives are being copied from the cluster's former prefixes. The copy job
    # (`PrefixCopier`) reports lost objects during that time.
    archives: list[Archive] | None
    seal_count: int
    stored: ObjectSizes


class Auditor:
    """Checks the bucket for lost objects during one controller term."""

    def __init__(
        self, context: BackupContext, points: OwnPoints, lost: LostObjects, upload_anew: UploadAnew
    ) -> None:
        self._context, self._state, self._bucket = context, context.cluster.state, context.bucket
        self._points = points
        self._lost = lost
        self._upload_anew = upload_anew
        self._job: Job[None] | None = None
        self._waiting: list[Resume] = []
        # The time at which a requested audit last succeeded, or -inf if no such result is cached.
        self._clean_at = -inf
        # Held during an audit, including the audit at the end of a sweep, so that only one runs at a time.
        self._turn = JobSemaphore(1, context.queue)
        self._listings = 0  # the number of bucket listings that have begun
        self.readers = context.threads.pool("archive-sweep", ARCHIVES_AT_ONCE, low_priority=True)
        # The number of times that an audit has scheduled a log to be uploaded again.
        self.broken_logs = 0
        # Whether the last audit found that a partition's entry in the newest restore point needs a lost object.
        self.is_point_broken = False

    def request(self, resume: Resume) -> None:
        """Call `resume` with the result of an audit, which may have begun before this request.

        The caller must call `forget_result` once it has the result. If an archive has lost objects, the error is
        ObjectMissing, or BucketUnavailable if the loss is being repaired from the leader's disk.
        """
        is_recent = self._context.clock.monotonic() < self._clean_at + RESULT_SECONDS
        if is_recent and not (self._lost.problem or self.is_point_broken):
            return resume("", None)
        self._waiting.append(resume)
        self.start()

    def start(self) -> None:
        """Start checking the bucket for lost objects, unless a check is already running."""
        if self._job is None:
            steps = self._turn.holding(self._run())
            self._job = Job(steps, self._context.queue, self._ended, expected=EXPECTED)
            self._job.start()

    def forget_result(self) -> None:
        """Discard the cached result of a successful audit, so that the next request starts a new audit."""
        self._clean_at = -inf

    def close(self, error: Exception) -> None:
        """Cancel the running audit, and fail the waiting requests with `error`."""
        if self._job is not None:
            self._job.cancel()
        self._ended(error)

    def _run(self) -> Steps[None]:
        seal_count = None
        # Repeat the audit if a backup repaired an archive meanwhile, because the result is then outdated.
        while seal_count != self._lost.seal_count:
            seal_count = self._lost.seal_count
            if self._points.newest is None:
                raise BucketUnavailable("the newest restore point is not known")
            yield from self.compare(self._points.newest)
        if self._lost.problem:
            kind = ObjectMissing if self._lost.needs_operator else BucketUnavailable
            raise kind(
                f"the restore point is stored, but {self._lost.problem}. Do not delete any former prefix"
            )

    def _ended(self, error: BaseException | None) -> None:
        waiting, self._waiting, self._job = self._waiting, [], None
        self._clean_at = self._context.clock.monotonic() if waiting and error is None else -inf
        for resume in waiting:
            self._context.queue.later(partial(resume, "", error))

    def wait_for_running(self) -> Steps[None]:
        """Wait until the running audit has ended, so that no audit is still checking an outdated restore point."""
        yield from self._turn.take()
        self._turn.leave()

    def list_for_sweep(self, newest: Point, on_listed: OnListed) -> Steps[None]:
        """List the bucket for a sweep, pass the listed objects to `on_listed` in batches, and check for lost objects.

        Other audits may run during the listing. If one of them has begun a newer listing, the check lists the bucket
        again.
        """
        listing = yield from self._list(newest, on_listed)

        def check() -> Steps[None]:
            if listing.number == self._listings:
                yield from self._check(listing)
            else:
                yield from self.compare(self._points.newest or newest)

        yield from self._turn.holding(check())

    def compare(self, newest: Point) -> Steps[None]:
        """List the prefix and check it for lost objects. The caller must hold the `_turn` semaphore."""
        yield from self._check((yield from self._list(newest)))

    def _list(self, newest: Point, on_listed: OnListed | None = None) -> Steps[_Listing]:
        self._listings += 1
        archives = (
            None
            if self._state.former_urls
            else [each for each in self._state.archives.values() if each.manifest]
        )
        listing = _Listing(self._listings, newest, archives, self._lost.seal_count, ObjectSizes())
        objects = _listing(self._bucket)
        while some := (yield from self._next_listed(objects)):
            listing.stored.update(dict(some))
            if on_listed is not None:
                yield from on_listed(some)
        return listing

    def _check(self, listing: _Listing) -> Steps[None]:
        broken_before = self.broken_logs
        for entry in listing.newest.entries:
            yield from self._check_entry(entry, listing.stored)
        self.is_point_broken = self.broken_logs > broken_before
        if listing.archives is not None:
            yield from self._check_archives(listing.archives, listing.stored, listing.seal_count)

    def _next_listed(self, listing: Iterator[Listed]) -> Steps[list[Listed]]:
        try:
            some: list[Listed] = yield in_thread(self._context.threads, _next_objects, listing)
        except BucketMissing:
            yield from note_missing_bucket(self._context)
            raise
        return some

    def _check_entry(self, entry: PartitionEntry, stored: ObjectSizes) -> Steps[None]:
        try:
            sizes = yield from objects_of(self._context, entry)
        except (ObjectDamaged, ObjectMissing) as error:
            return self._report_entry(entry, str(error))
        if lost := [name for name, size in sizes.items() if stored.size_of(name) < size]:
            self._report_entry(entry, f"{min(lost)} is missing or too short")
        yield len(sizes)

    def _report_entry(self, entry: PartitionEntry, why: str) -> None:
        logger.error(
            "the bucket has lost an object of a tiered partition's local log"
            if entry.key in self._state.archives
            else "the bucket has lost an object: the partition is uploaded anew",
            partition=self._context.name_of(entry.key),
            why=why,
            cure=DELETIONS_HINT,
        )
        self.broken_logs += 1
        self._upload_anew({entry.key})

    def _check_archives(self, archives: list[Archive], stored: ObjectSizes, seal_count: int) -> Steps[None]:
        store, lost = self._context.archives.with_retries(), dict[Key, list[Needed]]()

        def check(archive: Archive) -> Steps[None]:
            if found := (yield in_thread(self.readers, inventory.losses_of, store, archive, stored)):
                lost[archive.key] = found

        yield fan_out(map(check, archives), ARCHIVES_AT_ONCE, self._context.queue)
        # Commit the lost offsets to the metadata log first, so that replicas keep their local copies of these records
        # while the lost chunks are rebuilt.
        yield from self._lost.hold(lost)
        for key, found in lost.items():
            lost[key] = yield from self._put_back(key, found)
            self._report_archive(key, lost[key])
        yield from self._lost.note(lost, seal_count=seal_count)

    def _put_back(self, key: Key, lost: list[Needed]) -> Steps[list[Needed]]:
        """Ask the leader to rebuild the lost chunks from its log, newest first. Return the objects that are still lost."""
        context, chunks, stored = self._context, dict[str, list[Extent]](), set[str]()
        for block in (block for each in lost for block in each.blocks):
            chunks.setdefault(block.name, []).append(extent_of(block))
        for name, blocks in reversed(chunks.items()):
            topic = self._state.topics_by_id.get(key[0])
            if topic is None or (leader := topic.partitions[key[1]].leader) not in self._state.brokers:
                break
            request = PutBack(self._bucket.url, *key, blocks)
            response = (yield context.call_all(PUT_BACK, {leader: request}))[leader]
            if response is None or response.refusal:
                break
            if (
                yield in_thread(self.readers, has_object, self._bucket, name, blocks[-1].at + blocks[-1].size)
            ):
                stored.add(name)
        return [each for each in lost if each.name not in stored]

    def _report_archive(self, key: Key, lost: list[Needed]) -> None:
        hint = self._lost.hint(key, lost)
        for each in lost[:LOSSES_LOGGED_MAX]:
            logger.error(
                "the bucket has lost tiered records",
                partition=self._context.name_of(key),
                offsets=f"{each.base}-{each.end - 1}",
                object=each.name,
                cure=hint,
            )


def objects_of(context: BackupContext, entry: PartitionEntry) -> Steps[dict[str, int]]:
    """Return the objects that a partition's entry needs, as a map from name to minimum size in bytes."""
    if not entry.indexes:
        return _sizes(context.bucket, entry)
    sizes: dict[str, int] = yield in_thread(context.threads, _sizes, context.bucket, entry)
    return sizes


def _sizes(bucket: Bucket, entry: PartitionEntry) -> dict[str, int]:
    sizes = {each.name: each.size for each in entry.indexes}
    return sizes | {each.name: each.at + each.size for each in read_extents(bucket, entry)}


def _listing(bucket: Bucket) -> Iterator[Listed]:
    """Yield the bucket's data objects.

    This is a generator so that the first blocking request runs in the iterating thread, and not in the caller's.
    """
    yield from bucket.list(layout.DATA)


def _next_objects(listing: Iterator[Listed]) -> list[Listed]:
    return list(islice(listing, OBJECTS_PER_STEP))
