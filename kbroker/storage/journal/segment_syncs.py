"""Syncs the segments that journal entries stand in for, before these entries become void (rule J2)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Protocol
from uuid import UUID

from kbroker.cooperative import Done, Queue, Steps, fan_out, in_thread
from kbroker.storage.segments.scan import check_written

if TYPE_CHECKING:
    from kbroker.errors import KafkaError
    from kbroker.model import TopicPartition
    from kbroker.seams import Disk, Threads
    from kbroker.storage.segments.segment import Segment
    from kbroker.storage.segments.segment_file import SegmentFile

# Threads that sync segments. More would be done sooner, and leave the journal's own syncs less room in the disk.
THREADS_MAX = 2
# Segments handed to a thread at a time.
SEGMENTS_PER_STEP = 32


class JournalledLog(Protocol):
    """The part of a `PartitionLog` that the journal uses."""

    @property
    def tp(self) -> TopicPartition: ...

    @property
    def flushed(self) -> int: ...

    @property
    def topic_id(self) -> UUID: ...

    @property
    def deleted(self) -> bool: ...

    @property
    def segments(self) -> list[Segment]: ...

    def unreadable(self, error: OSError) -> KafkaError:
        """Report that a file of the log is gone."""


Covered = tuple["Segment", JournalledLog]
_Missing = dict[int, FileNotFoundError]  # by the number of the file


def sync_in_threads(
    segments: Mapping[Segment, JournalledLog], disk: Disk, threads: Threads, queue: Queue, done: Done
) -> None:
    """Sync segments in threads, then call `done` with the first error, if there was one."""
    covered, pool = list(segments.items()), threads.pool("segment-sync", THREADS_MAX)

    def sync_some(end: int) -> Steps[None]:
        some = covered[max(0, end - SEGMENTS_PER_STEP) : end]
        try:
            missing = yield in_thread(pool, _sync, disk, _files(some))
        except Exception:
            _follow_up(some, {})
            raise
        _follow_up(some, missing)

    syncs = fan_out(map(sync_some, range(len(covered), 0, -SEGMENTS_PER_STEP)), THREADS_MAX, queue)
    syncs(lambda _, error: done(error))


def sync_now(segments: Mapping[Segment, JournalledLog], disk: Disk) -> None:
    """Sync segments on the loop. OSError."""
    covered = list(segments.items())
    _follow_up(covered, _sync(disk, _files(covered)))


def _files(covered: Sequence[Covered]) -> list[SegmentFile]:
    return [segment.file for segment, _ in covered]


def _sync(disk: Disk, files: Sequence[SegmentFile]) -> _Missing:
    """Sync files. Their write-back begins first: the disk works on all at once, and their metadata shares its writes."""
    for file in files[1:]:  # the first one's sync begins at once
        with suppress(OSError):  # the sync reports the same
            file.write_tail()
            disk.write_back(file.path)
    missing = {}
    for number, file in enumerate(files):
        try:
            file.sync(check_written)
        except FileNotFoundError as error:
            missing[number] = error
    return missing


def _follow_up(covered: Sequence[Covered], missing: _Missing) -> None:
    """Close the segments that were deleted meanwhile, and report those that something else has removed."""
    for number, (segment, log) in enumerate(covered):
        if log.deleted or segment not in log.segments:
            segment.release()
        elif number in missing:
            log.unreadable(missing[number])
