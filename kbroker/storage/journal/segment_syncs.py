"""Syncs the segments that have journal entries, before those entries become void (rule J2).

A busy segment is also synced earlier. Otherwise, the retirement of the journal file, or the flush of the log's next
large batch, would have to wait for megabytes of unsynced data.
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

# The number of threads that sync segments at full speed. More threads would delay the journal's own fsyncs.
THREADS_MAX = 2
# The most segments that a thread is given at a time.
SEGMENTS_PER_STEP = 32
# A segment with this many unsynced bytes is synced early, so that a later sync that others wait for has little to
# write.
BACKLOG_BYTES_MAX = 512 << 10
# BACKLOG_BYTES_MAX is raised to this many times the average journal write, if that is larger, but to at most half of
# `Pacer.burst_bytes_max`. Producers that already wait for large journal writes would gain little from earlier segment
# syncs.
BACKLOG_GROUPS_MAX = 4
# The search for segments to sync early visits every journalled segment. To keep that cheap, the next search waits until
# this many bytes per segment have been journalled.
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
        """Report that one of the log's files is missing, and return the error for clients."""


Covered = tuple["Segment", JournalledLog]
_Missing = dict[int, FileNotFoundError]  # the errors of missing files, by index in the list of files to sync


class SegmentSyncs:
    """Syncs segments in a thread pool. Each method raises the first error that a sync reports."""

    def __init__(self, disk: Disk, threads: Threads, queue: Queue, pacer: Pacer) -> None:
        self._disk = disk
        self._threads = threads.pool("segment-sync", THREADS_MAX)
        self._queue = queue
        self._pacer = pacer

    def sync_all(
        self, segments: Mapping[Segment, JournalledLog], has_time: Callable[[], bool], arising: float
    ) -> Steps[None]:
        """Sync all `segments`, at a background pace while `has_time()` is true, and then at full speed.

        `arising` is the rate, in bytes per second, at which this work has accumulated. The pacer uses it to set the
        pace.
        """
        left = list(segments.items())
        yield from self.sync_paced(left, has_time, arising)
        yield fan_out(map(self._sync_some, self._parts(left)), THREADS_MAX, self._queue)

    def _parts(self, left: list[Covered]) -> Iterator[list[Covered]]:
        while left:
            yield _take(left, self._pacer.burst_bytes_max // THREADS_MAX, SEGMENTS_PER_STEP)

    def sync_paced(
        self, left: list[Covered], has_time: Callable[[], bool], arising: float = 0.0
    ) -> Steps[None]:
        """Sync the segments in `left` at a background pace while `has_time()` is true, and remove them from the list.

        The segments with the most unsynced bytes go first, because the others are still filling up. `arising` is the
        rate, in bytes per second, at which this work has accumulated.
        """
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
        """Sync segments, blocking the event loop."""
        covered = list(segments.items())
        _follow_up(covered, _sync(self._disk, _files(covered)))


def with_backlog(
    segments: Mapping[Segment, JournalledLog], *, group_bytes: int, burst_bytes_max: int
) -> tuple[list[Covered], int]:
    """Return the segments with enough unsynced bytes to sync early, and the bytes to journal before checking again."""
    bytes_max = max(BACKLOG_BYTES_MAX, min(BACKLOG_GROUPS_MAX * group_bytes, burst_bytes_max // 2))
    found = [each for each in segments.items() if each[0].file.unsynced_bytes >= bytes_max]
    return found, max(bytes_max // 4, SEARCH_BYTES_PER_SEGMENT * len(segments))


def _take(left: list[Covered], bytes_max: int, count_max: int) -> list[Covered]:
    """Remove and return segments from the end of `left`: at least one, and more if the limits allow."""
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
    """Sync files, and return the errors of those that no longer exist.

    Write-back is started first, so that the disk works on all files at once and can combine their metadata writes.
    """
    # Skip the first file, because it is synced immediately and gains nothing from an early write-back.
    for file in files[1:]:
        with suppress(OSError):  # the sync will report the same error
            file.write_out_buffer()
            disk.write_back(file.path)
    missing = {}
    for number, file in enumerate(files):
        try:
            file.sync(check_written)
        except FileNotFoundError as error:
            missing[number] = error
    return missing


def _follow_up(covered: Sequence[Covered], missing: _Missing) -> None:
    """Close the segments that their log deleted during the sync, and report those that another program removed."""
    for number, (segment, log) in enumerate(covered):
        if log.deleted or segment not in log.segments:
            segment.release()
        elif number in missing:
            log.unreadable(missing[number])
