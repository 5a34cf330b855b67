"""The flush state of one log: the files and names that are written and not yet on the disk for good.

The next flush syncs them, or gives copies of a few small batches to the journal.
Threads get the returned calls; everything else runs on the event loop.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from kbroker.storage.flushing.file_sync import sync_and_close
from kbroker.storage.flushing.new_names import NamesFlush, enter_folders
from kbroker.storage.flushing.write_threads import LARGE_BYTES_MIN
from kbroker.storage.segments.segment import DELETED

if TYPE_CHECKING:
    from uuid import UUID

    from kbroker.errors import KafkaError
    from kbroker.model import TopicPartition
    from kbroker.seams import File
    from kbroker.storage.flushing.context import FlushContext
    from kbroker.storage.journal.journal import NewGroup
    from kbroker.storage.segments.segment import Segment

# Without fsync the write-back learns of written bytes in steps of this size, so that a small write costs no call.
WRITE_BACK_STEP_BYTES: Final = 64 << 10

# A larger batch is written once: its flush syncs the segment, not the journal.
JOURNALLED_BATCH_BYTES_MAX: Final = 32 << 10

# The files in flight while the journal does a flush. The list is never changed.
_NO_FILES: Final[list[File]] = []

# States of a truncation that a flush is to sync.
_NO_CUT: Final = 0
_CUT_WAITS: Final = 1
_CUT_IN_FLIGHT: Final = 2


class FlushedLog(Protocol):
    """The part of a `PartitionLog` that its flushes and the journal use."""

    __slots__ = ()

    @property
    def tp(self) -> TopicPartition: ...

    @property
    def topic_id(self) -> UUID: ...

    @property
    def folder(self) -> str: ...

    @property
    def deleted(self) -> bool: ...

    @property
    def segments(self) -> list[Segment]: ...

    @property
    def flushed(self) -> int: ...

    @property
    def readable(self) -> int: ...

    def unreadable(self, error: OSError) -> KafkaError:
        """Report that a file of the log is gone."""

    def flushed_to(self, end: int, cut_synced: bool) -> bool:
        """Take note of a flush that went well. Return whether more is written."""

    def flush_failed(self, error: BaseException) -> None:
        """Take out the records that were not flushed before."""

    def failed(self, error: BaseException) -> None:
        """Stop the log, which takes no more writes: one of its methods raised an error, which is a bug."""


class Unsynced:
    """Segments, other files and names to sync, and those that the flush in progress syncs."""

    __slots__ = (
        "_copies",
        "_copying",
        "_cut",
        "_end",
        "_folder_new",
        "_follower_end",
        "_in_flight",
        "_journal",
        "_others",
        "_position",
        "_segments",
        "awaits_group",
        "context",
        "files_removed",
        "fsync",
        "has_followers",
        "log",
        "names_new",
        "queued",
        "size",
    )

    def __init__(self, context: FlushContext, log: FlushedLog) -> None:
        self.context = context
        # for each write, since the context is not compiled
        self._journal = context.journal
        self.fsync = context.fsync
        self.log = log
        self.has_followers = False  # a commit waits for other replicas too
        self._follower_end = 0  # one of them has flushed up to here
        self.queued = False  # the flusher has it, or is syncing it
        self.awaits_group = False  # the flusher keeps it until the journal's next group begins
        self._end = 0  # the offset that the flush in progress will vouch for
        # None where there are none, as mostly: an empty list costs 56 bytes
        self._segments: list[Segment] | None = None  # their `.log`s were written since the last flush began
        self._others: list[File] | None = None  # other files, likewise
        self._in_flight: list[File] | None = None  # being synced
        self.size = 0  # bytes in `.log`s that neither a flush nor the write-back has taken
        self.names_new = False  # the folder has names that are not synced
        self._folder_new = False  # the folder's own name is not synced
        self.files_removed = False  # since the flush in progress began, by the log itself
        self._cut = _NO_CUT
        self._copies: list[bytes] | None = None  # of the batches that were written since the last flush began
        self._copying = context.fsync  # the copies are all of these batches
        self._position = 0  # of the first copy in its segment

    @property
    def has_cut(self) -> bool:
        """Whether the log was truncated, and the disk may still have the old end."""
        return self._cut != _NO_CUT

    @property
    def flushing(self) -> bool:
        """Whether a flush is in progress."""
        return self._in_flight is not None

    @property
    def is_copying(self) -> bool:
        """Whether the journal is likely to sync the next small batch."""
        return self._copying and not self.names_new

    @property
    def journal_bytes(self) -> int:
        """Bytes of the batches, if the journal can do the next flush; else 0."""
        if self._copies is None or self.names_new or self._others or self._cut:
            return 0
        return self.size

    # -- what was written

    def add_written(self, segment: Segment, batches: Sequence[bytes | memoryview], size: int) -> None:
        """Take note that `batches`, of `size` bytes together, were added to the end of the segment's `.log`."""
        self.add_segment(segment)
        self.size += size
        if self._copying:
            self._copy(segment, batches, size)
        elif self.size >= WRITE_BACK_STEP_BYTES and not self.fsync:
            self.context.write_back.add(segment.file.path, self.size)
            self.size = 0

    def add_held(self, segment: Segment, batches: list[bytes], size: int) -> None:
        """Take note of batches that were added to the segment's tail. The list belongs to this object now."""
        if (
            self._segments is not None
            or size > JOURNALLED_BATCH_BYTES_MAX
            or not self._journal.takes_copies(size)
        ):
            return self.add_written(segment, batches, size)
        self._segments, self._copies, self.size = [segment], batches, size
        self._position = segment.file.size - size

    def _copy(self, segment: Segment, batches: Sequence[bytes | memoryview], size: int) -> None:
        if (
            not batches  # a thread's large write has let go of them
            or (self.size >= LARGE_BYTES_MIN and not self._journal.is_shared)
            or self.names_new
            or (size > JOURNALLED_BATCH_BYTES_MAX and max(map(len, batches)) > JOURNALLED_BATCH_BYTES_MAX)
            or not self._journal.takes_copies(size)
        ):
            self.skip_journal()
            return
        copies = self._copies
        if copies is None:
            copies = self._copies = []
            self._position = segment.file.size - size
        for batch in batches:
            copies.append(batch if isinstance(batch, bytes) else bytes(batch))

    def skip_journal(self) -> None:
        """Have the next flush sync the segments themselves."""
        self._copying, self._copies = False, None

    def add_segment(self, segment: Segment) -> None:
        """Sync the segment's `.log` with the next flush."""
        segments = self._segments
        if segments is None:
            self._segments = [segment]
        elif segments[-1] is not segment and segment not in segments:
            segments.append(segment)

    def add_cut(self, segment: Segment) -> None:
        """Sync a truncated segment with the next flush."""
        self.add_segment(segment)
        self._cut = _CUT_WAITS

    def cut_synced(self) -> None:
        """Take note that the last segment was synced just now."""
        self._cut = _NO_CUT

    def end_at(self, end: int) -> None:
        """Take note that the records from `end` on were taken out. A flush in progress vouches for none (rule 15b)."""
        self._end = min(self._end, end)
        self.files_removed = True
        self.skip_journal()

    def add_files(self, files: Iterable[File]) -> None:
        """Sync these files, which are not `.log`s, with the next flush."""
        if self._others is None:
            self._others = []
        self._others += files

    def add_names(self, *, folder: bool = False) -> None:
        """Sync the names in the folder with the next flush, and the folder's own name if `folder`."""
        self.names_new = True
        self._folder_new |= folder

    def forget(self, segments: Sequence[Segment]) -> None:
        """Sync these segments no more: they were removed."""
        gone = set(segments)
        if gone.intersection(self._segments or ()):
            self.skip_journal()
        self._segments = [each for each in self._segments or () if each not in gone] or None
        self.files_removed = True

    def files_went(self) -> None:
        """Take note that the log removed files, which a flush in progress may miss."""
        self.files_removed = True

    def set_followers(self, *, has_followers: bool) -> None:
        """Take note of whether a commit waits for other replicas too."""
        self.has_followers, self._follower_end = has_followers, 0

    def follower_reached(self, offset: int) -> None:
        """Take note of the flushed end of a follower."""
        self._follower_end = max(self._follower_end, offset)

    @property
    def is_behind_follower(self) -> bool:
        """Whether a follower has flushed more than this log."""
        return self._follower_end > 0 and self._follower_end > self.log.flushed

    # -- a flush, as the flusher calls it

    def enqueued(self) -> None:
        """Take note that the flusher has it, until `end` or `fail`."""
        self.queued = True
        self.awaits_group = self.journal_bytes > 0

    def leave_group(self) -> None:
        """Take note that the flusher has it for a sync of its own files."""
        self.awaits_group = False
        self.skip_journal()

    def begin(self) -> list[Callable[[], object]]:
        """Begin a flush of all that is written now: return the calls for a thread. Their order matters."""
        files = self._begin_own()
        return [*(partial(sync_and_close, file) for file in files), *self.take_names(files)]

    def begin_with_others(self) -> NamesFlush:
        """Begin a flush of all that is written now, and of the folder's names: return it for a `SharedFlush`."""
        return self._take_flush(self._begin_own())

    def _begin_own(self) -> list[File]:
        files = self.take()
        self._begin(files)
        self._copying = True
        if self._cut:
            self._cut = _CUT_IN_FLIGHT
        return files

    def begin_in(self, group: NewGroup) -> None:
        """Begin a flush by the journal: add the copies to a group."""
        segments, copies, size = self._segments, self._copies, self.size
        assert segments is not None
        assert copies is not None
        (segment,) = segments  # a roll makes a new name, which the journal cannot sync
        self._segments = self._copies = None
        self.awaits_group = False
        self._begin(_NO_FILES)
        group.add(self.log, segment, self._position, self._end, copies, size)

    def _begin(self, files: list[File]) -> None:
        self._in_flight, self._end = files, self.log.readable
        self.size = 0
        self.files_removed = False

    def end(self) -> bool:
        """End a flush that went well. Return whether there is more to flush."""
        self._in_flight = None
        cut_synced = self._cut == _CUT_IN_FLIGHT
        if cut_synced:
            self._cut = _NO_CUT
        self.queued = self.log.flushed_to(self._end, cut_synced) or self.names_new or self.has_cut
        return self.queued

    def begin_again(self) -> None:
        """End a flush that has missed a file, or could not open one: all that it had to sync waits again.

        Files marked as deleted are left out: they may go at any time.
        """
        log = self.log
        ends = [*(each.base for each in log.segments[1:]), log.readable]
        for segment, end in zip(log.segments, ends, strict=False):
            if end > log.flushed or (self.has_cut and segment is log.segments[-1]):
                self.add_segment(segment)
        self.add_files(file for file in self._in_flight or () if not file.path.endswith((".log", DELETED)))
        self._in_flight = None
        self.add_names(folder=True)  # perhaps they are new

    def fail(self, error: BaseException) -> None:
        """End a flush whose fsync has failed, or refuse the one that waits. No segment is synced again."""
        self.queued, self._in_flight, self._end = False, None, self.log.flushed
        self.log.flush_failed(error)
        self.skip_journal()
        self._segments = None

    def moved(self, folder: str) -> None:
        """Follow the log's folder to its new name."""
        for file in self._in_flight or ():
            file.renamed(f"{folder}/{file.path.rpartition('/')[2]}")

    # -- handing over what waits: the caller syncs it

    def take(self) -> list[File]:
        """Take all files."""
        self.skip_journal()
        files: list[File] = [segment.file for segment in self._segments or ()]
        self._segments = None
        return files + self.take_others()

    def take_closed(self, active: Segment) -> list[File]:
        """Take the `.log`s of all segments but the active one."""
        segments = self._segments or []
        self._segments = [segment for segment in segments if segment is active] or None
        return [segment.file for segment in segments if segment is not active]

    def take_others(self) -> list[File]:
        """Take the files beside the `.log`s; older snapshots may be gone again."""
        files, self._others = self._others or [], None
        return self._existing(files)

    def take_names(self, files: list[File]) -> list[Callable[[], object]]:
        """Take the names: return the calls that sync them, once `files` are synced."""
        if not self.names_new:
            return []
        flush = self._take_flush(files)
        calls: list[Callable[[], object]] = [partial(self.context.disk.sync_dir, flush.folder)]
        if flush.new_partition is not None:
            calls.append(partial(enter_folders, self.context, [flush]))
        return calls

    def _take_flush(self, files: list[File]) -> NamesFlush:
        log = self.log
        flush = NamesFlush(files, log.folder, (log.topic_id, log.tp.partition) if self._folder_new else None)
        self.names_new = self._folder_new = False
        return flush

    def others(self) -> list[File]:
        """Return the files beside the `.log`s, those of the flush in progress too. They go on waiting."""
        in_flight = [file for file in self._in_flight or () if not file.path.endswith(".log")]
        return self._existing([*in_flight, *(self._others or ())])

    def _existing(self, files: list[File]) -> list[File]:
        exists = self.context.disk.exists
        return [file for file in files if exists(file.path)]
