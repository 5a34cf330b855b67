"""`Evidence`: shows that the bucket still has sealed records, before a leader deletes their local copy (rule T31).

A seal proves that the bucket had the records once. Offloading may come days later, when the bucket has been deleted,
its volume unmounted, or a lifecycle rule has taken the older objects. That no loss is noted proves nothing, because
sweeps are hours apart. So a leader checks first:

1. The cluster's committed prefix has its newest restore point, whole or partial, and no later one of another cluster.
   This broker's own `kbroker.bucket.url` plays no part. All partitions share this check, which reads two summaries.
2. Some prefix has the manifest and each chunk of the segments that a partition wants to offload.

`local.retention.*` can wait, so it needs both to succeed. A disk above its share cannot. It makes only the second check,
and only a loss holds it: after an outage, a refusal or ROOM_SECONDS it offloads all the same.

A failed check only delays. It asks the controller for a backup or an audit, which finds out whether the cause is a loss,
commits that, and shows it in the status. The next check of retention, or the next seal, tries again.

A reader that meets a loss causes the second check too, since a returning follower keeps only what is committed as lost.

Invariants
----------
- No request is sent unless a segment is due, or a read has failed.
- A check of the prefix is used for at most REUSE_SECONDS and REUSE_INTERVALS backup intervals after its response.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from typing import NamedTuple

from kbroker.bucket import layout
from kbroker.bucket.archive.store import ArchiveStore, retried
from kbroker.bucket.layout import Key, Summary
from kbroker.bucket.store import LOSSES, Bucket, BucketError, ObjectMissing, has_object
from kbroker.cluster.archive import Archive
from kbroker.cluster.backup import BackupProgress
from kbroker.cluster.state import ClusterState
from kbroker.config import Settings
from kbroker.cooperative import TIMED_OUT, JobGroup, Queue, Resume, Steps, in_thread, with_timeout
from kbroker.observe import logs
from kbroker.seams import Clock, Threads

logger = logs.get_logger("tiering")

# One check serves the partitions of a round of retention. A failed one is repeated after a backup interval.
REUSE_SECONDS, REUSE_INTERVALS = 1.0, 3
# The longest delay of an offload for a disk above its share.
ROOM_SECONDS = 1.0
# The least time between two checks that the readers of one archive cause. Changed bytes pass each of them.
READER_SECONDS = 10.0


class _Checked(NamedTuple):
    token: bytes  # of the newest point at that time
    problem: str
    until: float


class Evidence:
    """The checks of one broker. `ask_for_backup` takes the archives that lack an object, and may be called often."""

    def __init__(
        self,
        store: ArchiveStore,
        state: ClusterState,
        *,
        ask_for_backup: Callable[[list[Key]], None],
        settings: Settings,
        clock: Clock,
        threads: Threads,
        jobs: JobGroup,
        queue: Queue,
    ) -> None:
        self._store, self._state, self._settings = store.with_retries(), state, settings
        self._ask_for_backup = ask_for_backup
        self._clock, self._threads = clock, threads
        self._jobs, self._queue = jobs, queue
        self._waiting: list[Resume] = []  # for the check of the prefix that is under way
        self._last = _Checked(b"", "", -inf)
        self._room_deadlines: list[float] = []  # of the searches of `check_for_loss` that have not ended
        self._read_failed_at: dict[Key, float] = {}  # within the last READER_SECONDS

    def check(self, archive: Archive, start: int, end: int) -> Steps[bool]:
        """Tell whether an archive's offsets from `start` to below `end` may go. BucketError if a chunk is not found."""
        # First, so that an outage costs no request for each partition.
        if not (yield from self._has_prefix()):
            return False
        yield partial(self._search, archive.trimmed(start), end)
        return (yield from self._has_prefix())  # again, if the search has taken long

    def check_for_loss(self, archive: Archive, start: int, end: int) -> Steps[None]:
        """Raise one of LOSSES if the bucket soon responds that it lacks some of these offsets."""
        if self._room_deadlines and self._clock.monotonic() >= self._room_deadlines[0]:
            return  # the bucket hangs, so further searches would only queue up
        deadline = self._clock.monotonic() + ROOM_SECONDS

        def search(resume: Resume) -> None:
            def ended(value: object, error: BaseException | None) -> None:
                self._room_deadlines.remove(deadline)
                is_open = isinstance(error, BucketError) and not isinstance(error, LOSSES)
                resume(value, None if is_open else error)

            self._room_deadlines.append(deadline)
            self._search(archive.trimmed(start), end, ended)

        yield with_timeout(self._clock, ROOM_SECONDS, search)

    def has_objects(self, archive: Archive, start: int, end: int, seconds: float) -> Steps[bool | None]:
        """Tell whether the bucket has the objects of these offsets. None if it does not say within `seconds`."""
        try:
            search = partial(self._search, archive.trimmed(start), end)
            return None if (yield with_timeout(self._clock, seconds, search)) is TIMED_OUT else True
        except BucketError as error:
            return False if isinstance(error, LOSSES) else None

    def note_failed_read(self, archive: Archive, offset: int) -> None:
        """Tell the controller if the object of this offset is lost, unless it knows of a loss there."""
        now, failed_at = self._clock.monotonic(), self._read_failed_at
        if self._state.backup.loss_of(archive.key) or now < failed_at.get(archive.key, -inf) + READER_SECONDS:
            return
        self._read_failed_at = {key: at for key, at in failed_at.items() if now < at + READER_SECONDS}
        self._read_failed_at[archive.key] = now
        self._jobs.start(self._check_read(archive, offset))

    def _check_read(self, archive: Archive, offset: int) -> Steps[None]:
        yield from self.has_objects(archive, offset, offset + 1, READER_SECONDS)

    def _search(self, archive: Archive, end: int, resume: Resume) -> None:
        """Look for an archive's chunks below `end`, and tell the controller of a loss."""

        def ended(value: object, error: BaseException | None) -> None:
            if isinstance(error, LOSSES):
                self._ask_for_backup([archive.key])
            resume(value, error)

        in_thread(self._threads, _find_chunks, self._store, archive, end)(ended)

    def _has_prefix(self) -> Steps[bool]:
        if not self._state.backup.token:  # after a restore or a recovery, until the first point
            return True
        last = self._last
        if self._clock.monotonic() >= last.until or (last.problem and last.token != self._state.backup.token):
            yield self._join_check
        return self._clock.monotonic() < self._last.until and not self._last.problem

    def _join_check(self, resume: Resume) -> None:
        self._waiting.append(resume)
        if len(self._waiting) == 1:
            self._jobs.start(self._check_for_all())

    def _check_for_all(self) -> Steps[None]:
        try:
            yield from self._check_prefix()
        finally:
            waiting, self._waiting = self._waiting, []
            for resume in waiting:
                self._queue.later(partial(resume, None, None))

    def _check_prefix(self) -> Steps[None]:
        last, progress = self._last, self._state.backup
        problem = yield from self._problem_of(progress)
        if problem and self._state.backup.token not in (progress.token, b""):
            # A sweep may have taken that point.
            problem = yield from self._problem_of(progress := self._state.backup)
        interval_seconds = self._settings.kbroker_bucket_interval_ms * 0.001
        seconds = interval_seconds if problem else min(REUSE_SECONDS, REUSE_INTERVALS * interval_seconds)
        self._last = _Checked(progress.token, problem, self._clock.monotonic() + seconds)
        if problem:
            self._ask_for_backup([])
        if problem and not last.problem:
            logger.warning("sealed records stay on the disk", why=problem, see="docs/tiering.md")
        elif last.problem and not problem:
            logger.info("sealed records leave the disk again", url=progress.url)

    def _problem_of(self, progress: BackupProgress) -> Steps[str]:
        try:
            newest, following = yield in_thread(self._threads, _summaries, self._store, progress)
        except BucketError as error:
            return str(error)
        if newest is None:
            return f"{progress.url} lacks restore point {progress.newest}"
        if newest.token != progress.token:
            return f"point {newest.number} at {progress.url} is not this cluster's"
        if following is None or self._state.backup.is_own(following.number, following.token):
            return ""
        return f"point {following.number} at {progress.url} is not this cluster's"


def _summaries(store: ArchiveStore, progress: BackupProgress) -> list[Summary | None]:
    """Return the summaries of the newest point and of the next one. Blocks."""
    bucket = store.bucket_at(progress.url)
    return [retried(partial(_summary, bucket, each)) for each in (progress.newest, progress.newest + 1)]


def _summary(bucket: Bucket, number: int) -> Summary | None:
    name = layout.point_name(number)
    try:
        return layout.decode_summary(name, bucket.get(name, 0, layout.SUMMARY_BYTES_MAX))
    except ObjectMissing:
        return None


def _find_chunks(store: ArchiveStore, archive: Archive, end: int) -> None:
    """Raise BucketError unless some prefix has each chunk with offsets below `end`. Blocks."""
    sizes = {}
    for block in store.blocks_of(archive):
        if block.base >= end:
            break
        sizes[block.name] = block.at + block.size
    for name, size in sizes.items():
        store.read(partial(_require, name, size))


def _require(name: str, size: int, bucket: Bucket) -> None:
    if not has_object(bucket, name, size):
        raise ObjectMissing(f"{bucket.url}/{name} is missing or too short")
