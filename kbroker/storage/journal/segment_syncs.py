"""`SegmentSyncs`: syncs the segments that journal entries stand in for, before these entries become void (rule 2)."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Protocol
from uuid import UUID

if TYPE_CHECKING:
    from kbroker.errors import KafkaError
    from kbroker.model import TopicPartition
    from kbroker.seams import Disk, File, Threads
    from kbroker.storage.segment import Segment

# Threads that sync segments. More would be done sooner, and leave the journal's own syncs less room in the disk.
THREADS_MAX = 2
# Segments handed to a thread at a time.
SEGMENTS_PER_STEP = 32


class JournalledLog(Protocol):
    """The part of a `PartitionLog` that the journal uses."""

    tp: TopicPartition
    flushed: int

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
    """Syncs segments in threads, then calls `done` with the first error, if there was one."""

    def __init__(
        self,
        segments: Mapping[Segment, JournalledLog],
        disk: Disk,
        threads: Threads,
        done: Callable[[BaseException | None], None],
    ) -> None:
        self._left = list(segments.items())
        self._disk = disk
        self._threads = threads.pool("segment-sync", THREADS_MAX)
        self._done = done
        self._running = 0
        self._error: BaseException | None = None

    def start(self) -> None:
        """Begin; call it once."""
        for _ in range(THREADS_MAX):
            self._next()
        if not self._running:
            self._done(None)

    def _next(self) -> None:
        step = self._left[-SEGMENTS_PER_STEP:]
        if step and self._error is None:
            del self._left[-SEGMENTS_PER_STEP:]
            self._running += 1
            self._threads.run(partial(_sync, self._disk, _files(step)), partial(self._synced, step))

    def _synced(self, step: list[Covered], missing: _Missing | None, error: BaseException | None) -> None:
        self._running -= 1
        self._error = self._error or error
        _follow_up(step, missing or {})
        self._next()
        if not self._running:
            self._done(self._error)


def sync_now(segments: Mapping[Segment, JournalledLog], disk: Disk) -> None:
    """Sync segments on the loop. OSError."""
    covered = list(segments.items())
    _follow_up(covered, _sync(disk, _files(covered)))


def _files(covered: Sequence[Covered]) -> list[File]:
    return [segment.file for segment, _ in covered]


def _sync(disk: Disk, files: Sequence[File]) -> _Missing:
    """Sync files. Their write-back begins first: the disk works on all at once, and their metadata shares its writes."""
    for file in files[1:]:  # the first one's sync begins at once
        with suppress(OSError):  # the sync reports the same
            disk.write_back(file.path)
    missing = {}
    for number, file in enumerate(files):
        try:
            file.sync()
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
