"""`PrefixCopier`: copies the objects of archives from the cluster's former prefixes to its own prefix (rule T11).

After a restore, a recovery or a change of `kbroker.bucket.url`, the archives refer to objects that exist only under
another prefix. These objects are *borrowed*, and readers fetch them from there. The controller copies them under the
same names, concurrently with backups, in *passes*:

1. List the cluster's own prefix. The listing is the only record of progress, so any controller can resume the copy.
2. Copy the missing manifests and indexes, and count the bytes of the missing chunks. Manifests and indexes come first
   because a source cluster that is still running replaces its manifests and deletes the old ones.
3. Copy the chunks. Each chunk is verified before it is stored, and read back afterwards.

If someone else has put objects under the cluster's own prefix, they are verified too, and copied again if damaged.

A pass covers the committed archives and the archives of the retained restore points. Once a pass finds nothing to copy,
the cluster forgets its former prefixes. It keeps them if a committed archive needs an object that no prefix has, and
reports that object to `LostObjects`. It also keeps them if a former prefix denies access, which is not a loss.

Invariants
----------
- Nothing is written under a former prefix, and nothing is deleted anywhere.
- An object that is intact under the cluster's own prefix does not count as lost, whatever an earlier pass has read.
- A pass begins only while the newest restore point under the cluster's own prefix belongs to this cluster.
- Only worker threads keep objects in memory, one each. A pass uses 12 bytes per name in each of its four tables.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from math import inf

from kbroker.bucket import layout
from kbroker.bucket.archive import inventory
from kbroker.bucket.archive.inventory import Needed
from kbroker.bucket.archive.manifest import Block
from kbroker.bucket.archive.store import retried
from kbroker.bucket.context import EXPECTED, BackupContext
from kbroker.bucket.layout import Key
from kbroker.bucket.lost_objects import LostObjects
from kbroker.bucket.object_sizes import ObjectSizes
from kbroker.bucket.points import OwnPoints, read_point, stored_numbers
from kbroker.bucket.store import (
    LOSSES,
    Bucket,
    BucketError,
    BucketRefused,
    BucketUnavailable,
    ObjectDamaged,
    ObjectMissing,
    read_decoded,
)
from kbroker.cluster.archive import Archive
from kbroker.cluster.backup import BackupProgress
from kbroker.cluster.commands import EndBorrowing
from kbroker.cooperative import Job, Steps, as_long_as, fan_out, in_thread
from kbroker.observe import logs
from kbroker.seams import Buffer
from kbroker.text.sizes import counted, size_text

logger = logs.get_logger("backup")

# The number of objects that are copied concurrently. Each copy keeps a chunk of 8 MiB in memory twice.
COPIES_AT_ONCE = 4
# The number of an archive's objects that a worker thread returns to the event loop at a time.
OBJECTS_PER_STEP = 64
# The backoff after a failed attempt to copy archives from former prefixes starts at RETRY_SECONDS_MIN, and doubles up to
# RETRY_FRACTION_MAX times `kbroker.bucket.sweep.interval.ms`. The cap depends on that interval because an attempt sends
# about as many requests as the bucket's garbage collection.
RETRY_SECONDS_MIN, RETRY_FRACTION_MAX = 2.0, 0.1
# The minimum time between two updates of the lost objects in the metadata log while archives are being copied. Copying
# may take days, so losses are committed as they are found.
HOLD_SECONDS = 1.0


class PrefixCopier:
    """Copies archives from the bucket prefixes that the cluster used before to its current prefix.

    It runs on the controller, makes one attempt (a pass) at a time, and keeps the last attempt's error.
    """

    def __init__(self, context: BackupContext, points: OwnPoints, lost: LostObjects) -> None:
        self._context, self._state = context, context.cluster.state
        self._points = points
        self._lost = lost
        self._job: Job[None] | None = None
        # The running copy pass, if any.
        self._pass: _Pass | None = None
        # The bytes that remained to be copied after the last pass.
        self._bytes_left: int | None = None
        # The names of objects that may be damaged under the current prefix. The next copy attempt must read and verify
        # these objects, even if the bucket's listing shows them.
        self._unconfirmed: set[str] = set()
        self._checked = ObjectSizes()  # the objects under the cluster's own prefix that have been verified
        self._retry_at, self._retry_seconds = -inf, 0.0
        self.problem = ""

    @property
    def bytes_left(self) -> int:
        """The number of bytes that remain to be copied. Until a pass has counted them, this is the size of all archives."""
        if not self._state.former_urls:
            return 0
        if self._pass is not None and self._pass.has_counted:
            return self._pass.bytes_left
        if self._bytes_left is not None:
            return self._bytes_left
        return sum(each.size for each in self._state.archives.values())

    @property
    def progress(self) -> str:
        """A message that says why the former prefixes are still needed, or an empty string if there are none."""
        if not (urls := " and ".join(self._state.former_urls)):
            return ""
        amount = f"{size_text(self.bytes_left)} of " if self.bytes_left else ""
        left = f"{amount}tiered records are still to be copied from {urls}"
        return f"{left}, so do not delete anything there" + (f". {self.problem}" if self.problem else "")

    def start_if_due(self, *, at_once: bool = False) -> None:
        """Start copying if the cluster still depends on a former prefix. `at_once` skips the backoff after a failure."""
        is_due = at_once or self._context.clock.monotonic() >= self._retry_at
        if is_due and self._job is None and self._may_copy():
            self._job = Job(self._run(), self._context.queue, self._ended, expected=EXPECTED)
            self._job.start()

    def cancel(self) -> None:
        """Cancel the running copy, if there is one."""
        if self._job is not None:
            self._job.cancel()

    def _may_copy(self) -> bool:
        is_own = self._points.newest is not None and self._state.backup.url == self._context.bucket.url
        return is_own and bool(self._state.former_urls)

    def _run(self) -> Steps[None]:
        command = EndBorrowing(self._context.bucket.url, self._state.former_urls)
        sources = ",".join(command.former_urls)
        if not self.problem:
            logger.info("copying tiered records: keep the former prefix", former=sources, url=command.url)
        while self._may_copy():
            seal_count = self._lost.seal_count
            done = yield from self._run_pass()
            # Start over if a backup repaired an archive during this copy attempt, because the objects that the attempt
            # found to be lost may no longer be needed.
            if seal_count != self._lost.seal_count:
                continue
            yield from self._lost.note(done.lost, seal_count=seal_count, unknown=done.refused)
            if done.lost:
                count = sum(map(len, done.lost.values()))
                raise ObjectMissing(f"{counted(count, 'object')} cannot be copied. {self._lost.problem}")
            for key, needed in done.refused.items():
                raise BucketRefused(
                    f"{self._lacking(key, needed)}. Grant the brokers read access to the former prefix"
                )
            if done.refused_earlier:
                raise BucketRefused(
                    "Some records could not be copied, but only older restore points need them "
                    f"({done.refused_earlier}). Grant the "
                    "brokers read access to the former prefix, or wait until those points expire "
                    "(kbroker.bucket.keep.ms)"
                )
            if not done.has_copied:
                if (yield partial(self._context.cluster.propose_as_leader, command)):
                    logger.info("tiered records copied: the former prefix is read no more", former=sources)
                return

    def _lacking(self, key: Key, needed: Needed) -> str:
        return f"{self._context.name_of(key)} lacks offsets {needed.base}-{needed.end - 1} ({needed.error})"

    def _run_pass(self) -> Steps[_Pass]:
        self._pass = running = _Pass(
            self._context, self._lost, self._unconfirmed, self._checked, self._note_copy
        )
        try:
            yield from running.run()
        finally:
            self._bytes_left, self._pass = self.bytes_left, None
        return running

    def _note_copy(self) -> None:
        self._retry_seconds = 0.0
        if not self._lost.problem:
            self.problem = ""

    def _ended(self, error: BaseException | None) -> None:
        problem = "" if error is None else str(error)
        if problem and problem != self.problem:
            log = logger.error if self._lost.problem else logger.warning
            log("tiered records not copied", former=",".join(self._state.former_urls), why=problem)
        seconds_max = self._context.settings.kbroker_bucket_sweep_interval_ms * 0.001 * RETRY_FRACTION_MAX
        self._retry_seconds = max(min(2 * self._retry_seconds, seconds_max), RETRY_SECONDS_MIN)
        self._retry_at = self._context.clock.monotonic() + self._retry_seconds
        self._job, self.problem = None, problem


_Visit = Callable[[Archive, Needed], Steps[None]]


class _Pass:
    """One attempt to copy all archives from former prefixes. `on_copy` is called for each copied or verified object."""

    def __init__(
        self,
        context: BackupContext,
        lost: LostObjects,
        unconfirmed: set[str],
        checked: ObjectSizes,
        on_copy: Callable[[], None],
    ) -> None:
        self._bucket, self._state, self._queue = context.bucket, context.cluster.state, context.queue
        self._store = context.archives.with_retries()
        self._threads = context.threads.pool("archive-copy", COPIES_AT_ONCE, low_priority=True)
        self._unconfirmed = unconfirmed
        self._on_copy = on_copy
        self._checked, self._checks_bytes = checked, self._state.backup.is_copied
        self._lost_objects, self._clock = lost, context.clock
        # `_is_held` says whether all lost objects found so far are recorded in the metadata log. `_hold_at` is the
        # earliest time to record more.
        self._is_held, self._hold_at = True, -inf
        # The archives in the cluster's state, captured before the bucket is listed. Later changes to an archive need no
        # copy, because they add objects only under the current prefix.
        self._committed = dict(self._state.archives)
        self._stored, self._counted, self._copied = ObjectSizes(), ObjectSizes(), ObjectSizes()
        self._damaged: set[str] = set()
        self._is_running = True
        self.has_counted = self.has_copied = False
        self.bytes_left = 0
        # The lost objects of each archive, with their errors.
        self.lost: dict[Key, list[Needed]] = {}
        # For each archive, one object to which a former prefix denies access.
        self.refused: dict[Key, Needed] = {}
        # The last "access denied" error for an object that only older restore points need, or empty.
        self.refused_earlier = ""

    def run(self) -> Steps[None]:
        """Copy all needed objects that a former prefix has. Raises BucketError if an object store fails."""
        try:
            of_losses = self._state.parts.lost_partitions.kept_points(self._bucket.url)
            kept = yield in_thread(
                self._threads, _archives_of_points, self._bucket, self._state.backup, of_losses
            )
            self._stored = yield in_thread(self._threads, retried, partial(_listed, self._bucket))
            yield from self._visit_all(kept, self._copy_manifest_or_count)
            self.has_counted = True
            if self.bytes_left:
                yield from self._visit_all(kept, self._copy_chunk)
        finally:
            self._is_running = False
            # Make the next copy attempt read and verify the damaged objects. The bucket's listing does not prove that
            # they are intact, because a partly damaged chunk is still copied for the sake of its intact blocks.
            self._unconfirmed |= self._damaged

    def _visit_all(self, kept: list[Archive], visit: _Visit) -> Steps[None]:
        """Call `visit` for each object that must still be copied or verified.

        `kept` has the archives of the retained restore points. Each index is visited only once, so the current archives
        go first. The loss of a shared object then counts against the current archive.
        """
        visited: set[str] = set()
        older = (each for each in kept if each != self._committed.get(each.key))
        for archives in (self._committed.values(), older):
            yield from self._side_by_side(self._visit(each, visited, visit) for each in archives)

    def _visit(self, archive: Archive, visited: set[str], visit: _Visit) -> Steps[None]:
        objects = self._objects_of(archive, visited)
        while some := (yield in_thread(self._threads, list, islice(objects, OBJECTS_PER_STEP))):
            yield from self._side_by_side(visit(archive, each) for each in some if self._lacks(each))

    def _objects_of(self, archive: Archive, visited: set[str]) -> Iterator[Needed]:
        """Yield the objects that an archive needs. Blocks.

        If access to a manifest is denied, the error is yielded instead of raised, so that other archives are still
        copied.
        """
        try:
            yield from inventory.objects_of(self._store, archive, visited)
        except BucketRefused as error:
            yield Needed("", 0, archive.start, archive.end, error)

    def _side_by_side(self, jobs: Iterator[Steps[None]]) -> Steps[None]:
        def while_running(steps: Steps[None]) -> Steps[None]:
            # Cancelling the copy attempt does not cancel the jobs that `fan_out` started, so each job checks whether the
            # attempt is still running.
            if self._is_running:
                yield from as_long_as(lambda: self._is_running, steps)

        yield fan_out(map(while_running, jobs), COPIES_AT_ONCE, self._queue)

    def _lacks(self, needed: Needed) -> bool:
        if needed.error is not None or needed.name in self._unconfirmed:
            return True
        if self._checks_bytes and _checked_as(needed) not in self._checked:
            return True
        return max(self._stored.size_of(needed.name), self._copied.size_of(needed.name)) < needed.size

    def _copy_manifest_or_count(self, archive: Archive, needed: Needed) -> Steps[None]:
        if needed.error is not None:
            yield from self._note_failure(archive, needed, needed.error)
        elif not needed.blocks:
            yield from self._copy(archive, needed)
        elif needed.name not in self._counted:
            self._counted.update({needed.name: needed.size})
            self.bytes_left += needed.size

    def _copy_chunk(self, archive: Archive, needed: Needed) -> Steps[None]:
        if needed.blocks:
            yield from self._copy(archive, needed)

    def _copy(self, archive: Archive, needed: Needed) -> Steps[None]:
        name = needed.name
        is_there = self._stored.size_of(name) >= needed.size
        is_sound = is_there and (yield in_thread(self._threads, _is_sound, self._bucket, needed))
        outcome: int | BucketError = (
            needed.size if is_sound else (yield in_thread(self._threads, self._transfer, needed))
        )
        if isinstance(outcome, BucketError):
            if is_there:
                outcome = ObjectDamaged(f"{self._bucket.url}/{name} is damaged, and {outcome}")
            return (yield from self._note_failure(archive, needed, outcome))
        if name not in self._copied:
            self._copied.update({name: outcome})
            self.bytes_left -= max(self._counted.size_of(name), 0)
        if self._checks_bytes:
            self._checked.update({_checked_as(needed): outcome})
        self.has_copied |= not is_sound
        self._on_copy()
        yield from self._hold_if_due()

    def _transfer(self, needed: Needed) -> int | BucketError:
        """Copy an object and return its size, or return the error if no former prefix can supply it. Blocks."""
        try:
            data = self._store.read(partial(_read_complete, needed=needed), skips_own=True)
        except (BucketRefused, ObjectDamaged, ObjectMissing) as error:
            # Return a new exception, because the traceback of the original would keep the object's data in memory.
            return type(error)(str(error))
        self._unconfirmed.add(needed.name)
        retried(partial(_put_checked, self._bucket, needed.name, data))
        self._unconfirmed.discard(needed.name)
        return len(data)

    def _note_failure(self, archive: Archive, needed: Needed, error: BucketError) -> Steps[None]:
        """Record that an object is lost, or that access to it is denied.

        A loss is ignored if only older restore points need the object. `kbroker backup verify --at` reports such
        losses.
        """
        is_refused = not isinstance(error, LOSSES)  # a denied request does not show that the object is lost
        if archive is not self._committed.get(archive.key):
            self.refused_earlier = str(error) if is_refused else self.refused_earlier
        elif is_refused:
            self.refused.setdefault(archive.key, needed._replace(error=error))
        else:
            self.lost.setdefault(archive.key, []).append(needed._replace(error=error))
            if isinstance(error, ObjectDamaged):
                self._damaged.add(needed.name)
            self._is_held = False
            yield from self._hold_if_due()

    def _hold_if_due(self) -> Steps[None]:
        if not self._is_held and (now := self._clock.monotonic()) >= self._hold_at:
            self._is_held, self._hold_at = True, now + HOLD_SECONDS
            yield from self._lost_objects.hold(self.lost)


def _archives_of_points(bucket: Bucket, progress: BackupProgress, of_losses: set[int]) -> list[Archive]:
    """Return the archives of the retained restore points, which include those in `of_losses`.

    Apart from the newest point, a point is skipped if it directly follows a point that is already covered. A point uses
    only its predecessor's objects and new uploads (rule B7b), so it needs nothing more from a former prefix.
    """
    archives, covered, numbers = [], -1, retried(partial(stored_numbers, bucket))
    # Do not write to a prefix without the last restore point, because its volume may be unmounted (rule T28).
    if max(numbers, default=0) < progress.newest:
        raise BucketUnavailable(f"{bucket.url} is missing the last restore point, so nothing is copied there")
    for number in numbers:
        if progress.may_have(bucket.url, number) or number in of_losses:
            # Skip an unreadable restore point, and read the next one instead.
            with suppress(ObjectDamaged, ObjectMissing):
                if number != covered + 1 or number == progress.newest:
                    archives += inventory.archives_in(retried(partial(read_point, bucket, number)))
                covered = number
    return list(dict.fromkeys(archives))


def _listed(bucket: Bucket) -> ObjectSizes:
    stored = ObjectSizes()
    for name, size in bucket.list(layout.DATA):
        stored.update({name: size})
    return stored


def _checked_as(needed: Needed) -> str:
    """Return the key under which an object is recorded as verified.

    The key includes the offset range, because two indexes may need different parts of the same chunk.
    """
    return f"{needed.name} {needed.base} {needed.end}"


def _is_sound(bucket: Bucket, needed: Needed) -> bool:
    """Return whether the bucket has an intact copy of the parts of an object that an archive needs."""
    get, check = partial(bucket.get, needed.name), partial(_check_parts, needed)
    try:
        retried(partial(read_decoded, needed.name, get, check))
    except (ObjectDamaged, ObjectMissing):
        return False
    return True


def _check_parts(needed: Needed, data: Buffer) -> None:
    for part in needed.parts:
        at = part.at if isinstance(part, Block) else 0
        layout.check(part, memoryview(data)[at : at + part.size])


def _read_complete(bucket: Bucket, needed: Needed) -> bytes:
    """Read an entire object, and verify the parts that `needed` lists.

    The object may contain other blocks, whose checksums are not known here. In that case, or if a checksum is wrong,
    the object is read a second time, and both reads must return the same bytes.
    """
    if layout.data_number(needed.name) is None:
        raise ObjectDamaged(f"{needed.name} was not written by kbroker")
    data = bucket.get(needed.name)
    damage = None
    try:
        _check_parts(needed, data)
    except ObjectDamaged as error:
        damage = str(error)
    is_certain = damage is None and sum(each.size for each in needed.parts) == len(data)
    if not is_certain and bucket.get(needed.name) != data:
        raise BucketUnavailable(f"two reads of {bucket.url}/{needed.name} differ")
    if damage is not None:
        raise ObjectDamaged(f"{bucket.url}/{damage}")
    return data


def _put_checked(bucket: Bucket, name: str, data: bytes) -> None:
    bucket.put(name, data)
    if bucket.get(name) != data:
        raise BucketUnavailable(f"{bucket.url}/{name} had different contents when it was read back")
