"""Syncs the segments that journal entries stand in for, before these entries become void (rule J2).

A busy segment is also synced earlier. Else the retirement, or the log's next large batch, would find megabytes in it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Protocol
from uuid import UUID

from kbroker.cooperative import Queue, Steps, fan_out, in_thread
from kbroker.storage.pacing.pace import SYNC_BYTES
from kbroker.storage.segments.scan import check_written

if TYPE_CHECKING:
    from kbroker.errors import KafkaError
    from kbroker.model import TopicPartition
    from kbroker.seams import Disk, Threads
    from kbroker.storage.pacing.pacer import Pacer
    from kbroker.storage.segments.segment import Segment
    from kbroker.storage.segments.segment_file import SegmentFile

# Threads that sync segments at full speed. More would leave the journal's own syncs less room in the disk.
THREADS_MAX = 2
# Segments handed to a thread at a time.
SEGMENTS_PER_STEP = 32
# A segment with so many unsynced bytes is synced before the retirement.
BACKLOG_BYTES_MAX = 512 << 10
# Unless they are fewer than those of so many groups: producers that wait for large groups would gain little.
BACKLOG_GROUPS_MAX = 4
# Journalled bytes between two searches for such segments, for each segment that is looked at.
SEARCH_BYTES_PER_SEGMENT = 8 << 10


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


class SegmentSyncs:
    """The threads that sync segments. Each method raises the first error of a sync."""

    def __init__(self, disk: Disk, threads: Threads, queue: Queue, pacer: Pacer) -> None:
        self._disk = disk
        self._threads = threads.pool("segment-sync", THREADS_MAX)
        self._queue = queue
        self._pacer = pacer

    def sync_all(
        self, segments: Mapping[Segment, JournalledLog], has_time: Callable[[], bool], arising: float
    ) -> Steps[None]:
        """Sync all these segments: paced while there is time, and the rest at full speed."""
        left = list(segments.items())
        yield from self.sync_paced(left, has_time, arising)
        yield fan_out(map(self._sync_some, self._parts(left)), THREADS_MAX, self._queue)

    def _parts(self, left: list[Covered]) -> Iterator[list[Covered]]:
        while left:
            yield _take(left, self._pacer.burst_bytes_max // THREADS_MAX, SEGMENTS_PER_STEP)

    def sync_paced(
        self, left: list[Covered], has_time: Callable[[], bool], arising: float = 0.0
    ) -> Steps[None]:
        """Take segments out of `left` and sync them while the pacer runs. The fullest go first: the others still grow."""
        left.sort(key=_cost)
        return self._pacer.run(partial(self._step, left), lambda: bool(left) and has_time(), arising)

    def _step(self, left: list[Covered], step_bytes: int) -> Steps[int]:
        some = _take(left, step_bytes, len(left))
        size = sum(map(_cost, some))
        yield from self._sync_some(some)
        return size

    def _sync_some(self, some: list[Covered]) -> Steps[None]:
        try:
            missing = yield in_thread(self._threads, _sync, self._disk, _files(some))
        except Exception:
            _follow_up(some, {})
            raise
        _follow_up(some, missing)

    def sync_now(self, segments: Mapping[Segment, JournalledLog]) -> None:
        """Sync segments on the loop."""
        covered = list(segments.items())
        _follow_up(covered, _sync(self._disk, _files(covered)))


def with_backlog(
    segments: Mapping[Segment, JournalledLog], *, group_bytes: int, burst_bytes_max: int
) -> tuple[list[Covered], int]:
    """Return the segments to sync before the retirement, and the journalled bytes after which to search again."""
    bytes_max = max(BACKLOG_BYTES_MAX, min(BACKLOG_GROUPS_MAX * group_bytes, burst_bytes_max // 2))
    found = [each for each in segments.items() if each[0].file.unsynced_bytes >= bytes_max]
    return found, max(bytes_max // 4, SEARCH_BYTES_PER_SEGMENT * len(segments))


def _take(left: list[Covered], bytes_max: int, count_max: int) -> list[Covered]:
    """Take the last segment out of a list, and as many further ones as the limits allow."""
    some = [left.pop()]
    size = _cost(some[0])
    while left and len(some) < count_max and size + _cost(left[-1]) <= bytes_max:
        size += _cost(left[-1])
        some.append(left.pop())
    return some


def _cost(covered: Covered) -> int:
    return covered[0].file.unsynced_bytes + SYNC_BYTES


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
