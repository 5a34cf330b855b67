"""`Journal`: the live entries of a log directory's journal, and the place of the next group. Runs on the loop.

Groups go to one of two files. When that one is full they go to the other, and the first is *retired*: threads sync the
segments that its entries stand in for, and then make the entries void. The `Pacer` spreads that work, unless somebody
waits for it or the journal is nearly full. Only the file that takes no groups is ever truncated.
Knows files as `JournalFiles`.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Collection
from functools import partial
from typing import TYPE_CHECKING, Final
from uuid import UUID

from kbroker.cooperative import Done, Job, Queue, Steps, in_thread
from kbroker.observe import logs
from kbroker.seams import NotOpened
from kbroker.storage.files.failures import NotWritten, passes
from kbroker.storage.journal.files import JournalFiles
from kbroker.storage.journal.format import (
    BLOCK_BYTES,
    ENTRY_HEAD_BYTES,
    ENTRY_PLACE,
    GROUP_HEAD_BYTES,
    PLACED_ENTRY,
    whole_blocks,
)
from kbroker.storage.journal.segment_syncs import JournalledLog, SegmentSyncs, with_backlog
from kbroker.storage.pacing.pace import arising_rate

if TYPE_CHECKING:
    from kbroker.seams import Clock, Disk, Random, Threads
    from kbroker.storage.health import DirectoryHealth
    from kbroker.storage.pacing.pacer import Pacer
    from kbroker.storage.segments.segment import Segment

logger = logs.get_logger("storage")

# Both files together (kbroker.journal.bytes).
JOURNAL_BYTES: Final = 256 << 20
# Each retirement costs every busy log one sync. A file is retired before it is full, once it has a quarter of its largest
# size and these bytes, and was in use for this time. So only a load that needs the rest makes it grow further.
RETIRED_BYTES_MIN = 32 << 20
RETIRED_SECONDS_MIN: Final = 1.0
# The disk frees so many bytes of a file in the time in which it writes one.
ERASED_PER_WRITTEN_BYTE: Final = 4
# While so many logs wait for a sync, a log stays in the journal although its flush is large: each would need a sync.
SHARED_ENTRIES_MIN: Final = 8
# Bytes of batches that logs keep for the next group. Beyond them logs sync their own files.
COPIES_BYTES_MAX = 8 << 20


# For each entry. A name of an uncompiled module is looked up at each use.
_pack_entry: Final = PLACED_ENTRY.pack
_ENTRY_HEAD_BYTES: Final[int] = ENTRY_HEAD_BYTES

_ABSENT: Final = 0  # the first flush that could use the files has them made
_READY: Final = 1
_PAUSED: Final = 2  # while the files are made, or until the next checkpoint: logs sync their own files

# Each partition of a deleted topic waits for its entries to be void.
_WAITERS_PER_TURN = 1000


class _Generation:
    """The live groups of one file."""

    __slots__ = ("began", "end", "number", "offsets", "places", "segments")

    def __init__(self, number: int, began: float) -> None:
        self.number = number  # of the file
        self.began = began
        self.end = BLOCK_BYTES  # the position of the next group
        self.segments: dict[Segment, JournalledLog] = {}
        self.places: dict[Segment, bytes] = {}  # the beginning of a segment's entries
        # by topic id and partition: where a log's entries begin
        self.offsets: dict[tuple[UUID, int], int] = {}


class NewGroup:
    """Collects the entries that one sync is to make durable."""

    __slots__ = ("_generation", "parts", "room", "size")

    def __init__(self, generation: _Generation, room: int) -> None:
        self._generation = generation
        self.room = room  # bytes for the batches of the next entry
        self.parts: list[bytes] = []
        self.size = 0

    def add(
        self, log: JournalledLog, segment: Segment, position: int, end: int, batches: list[bytes], size: int
    ) -> None:
        """Add `size` bytes of batches, which lie at `position` of a segment and end before offset `end`.

        All that the log has before `position` is durable (rule J1).
        """
        generation = self._generation
        place = generation.places.get(segment)
        if place is None:
            generation.segments[segment] = log
            generation.offsets.setdefault((log.topic_id, log.tp.partition), log.flushed)
            place = generation.places[segment] = ENTRY_PLACE.pack(
                log.topic_id.bytes, log.tp.partition, segment.base
            )
        self.parts.append(_pack_entry(place, position, end, size))
        self.parts += batches
        self.size += _ENTRY_HEAD_BYTES + size
        self.room -= _ENTRY_HEAD_BYTES + size


class Journal:
    """The journal of one log directory. Its files exist from the first use until a clean stop."""

    def __init__(
        self,
        path: str,
        *,
        disk: Disk,
        clock: Clock,
        threads: Threads,
        queue: Queue,
        pacer: Pacer,
        random: Random,
        health: DirectoryHealth,
        size_bytes: int,
        mark: Callable[[int], None],
    ) -> None:
        self._path = path
        self._disk = disk
        self._clock = clock
        self._threads = threads
        self._queue = queue
        self._pacer = pacer
        self._segment_syncs = SegmentSyncs(disk, threads, queue, pacer)
        self._random = random
        self._health = health
        self._mark = mark  # writes the journal's id into meta.properties, durably; 0: there is no journal
        self._size_bytes = size_bytes
        self._file_bytes = 0
        self.limit(size_bytes)
        self._files: JournalFiles | None = None
        self._state = _ABSENT
        self._made = False  # the files and the mark are durable
        self._making = False
        self._sequence = 1  # of the next group
        self._first = 1  # the groups before are void
        self._oldest: dict[int, int] = {}  # by file: its first group since it was erased
        self._urgent_to = 0  # somebody waits for the groups before to be void
        self._active = _Generation(0, clock.monotonic())
        self._retiring: _Generation | None = None
        self._stalled = False  # its retirement has failed, and may be tried again
        self._retiring_to = 0  # the sequence number behind its groups
        # each waits for the groups before a sequence number to be void, or erased too
        self._waiters: list[tuple[int, bool, Done]] = []
        # the last run's id, next sequence number and logs, until its entries are void
        self._inherited: tuple[int, int, Collection[tuple[UUID, int]]] | None = None
        self._after_take_over: list[Callable[[], None]] = []
        self._copies_bytes = 0  # that logs have kept since the last group began
        self._backlog_search_in = 0  # journalled bytes
        self._group_bytes = 0  # a moving average
        self._is_syncing_backlog = False
        self.is_shared = False  # many logs have waited for a sync lately
        self.syncs = 0  # of groups, since the start

    @property
    def idle(self) -> bool:
        """Whether no thread makes the files, retires one, or syncs segments."""
        return not (self._making or self._is_syncing_backlog) and (self._retiring is None or self._stalled)

    @property
    def live_bytes(self) -> int:
        """Bytes that a start would have to replay."""
        retiring = self._retiring
        return self._active.end - BLOCK_BYTES + (0 if retiring is None else retiring.end - BLOCK_BYTES)

    @property
    def paths(self) -> list[str]:
        """The files, if the journal has any."""
        return self._files.paths if self._made and self._files is not None else []

    def limit(self, size_bytes: int) -> None:
        """Keep further groups within this size of both files, and within the configured one."""
        self._file_bytes = min(size_bytes, self._size_bytes) // 2 // BLOCK_BYTES * BLOCK_BYTES

    def first_offset(self, topic_id: UUID, partition: int) -> int | None:
        """Return the offset from which a log has live entries; None if it has none."""
        key, retiring = (topic_id, partition), self._retiring
        if retiring is not None and key in retiring.offsets:
            return retiring.offsets[key]
        return self._active.offsets.get(key)

    # -- making and removing the files

    def is_ready(self) -> bool:
        """Tell whether groups can be written. The first call has a thread make the files (rule J10)."""
        if self._state == _ABSENT and self._inherited is None:
            self._state = _PAUSED
            if self._file_bytes <= BLOCK_BYTES:
                return False
            if self._made:
                self._state = _READY
            else:
                self._files = self._files or self._open(self._random.getrandbits(63) + 1)
                self._making = True
                self._threads.run(partial(self._make, self._files), self._was_made)
        return self._state == _READY

    def _open(self, journal_id: int) -> JournalFiles:
        return JournalFiles(self._disk, self._path, journal_id, self._health.reserve)

    def _make(self, files: JournalFiles) -> None:
        files.check_space()
        try:
            files.begin(1)
        except OSError:
            files.remove()
            raise
        self._mark(files.journal_id)  # rule J9

    def _was_made(self, _: None, error: BaseException | None) -> None:
        self._making = False
        if error is None:
            self._made, self._state = True, _READY
        elif not _is_released(error):
            self._health.not_written("journal", error)

    def inherit(self, journal_id: int, sequence: int, logs: Collection[tuple[UUID, int]]) -> None:
        """Take note of the last run's files, whose entries for `logs` were replayed. The next group is `sequence`."""
        self._inherited = (journal_id, sequence, logs)

    def when_taken_over(self, call: Callable[[], None]) -> None:
        """Call `call` once no entry of the last run is live."""
        if self._inherited is None:
            call()
        else:
            self._after_take_over.append(call)

    def take_over(self) -> None:
        """Make the entries of the last run void, if there are any, and go on in its files. OSError."""
        if self._inherited is None:
            return
        journal_id, sequence, _ = self._inherited
        files = self._files = self._open(journal_id)
        try:
            files.begin(sequence)
        except OSError:
            self._files = None
            files.release()
            raise
        self._made, self._inherited = True, None
        self._sequence = self._first = sequence
        while self._after_take_over:
            self._after_take_over.pop(0)()

    def close(self) -> None:
        """Sync all segments, lower the mark and remove the files: the directory is Kafka's again (rule J9). OSError."""
        self.take_over()
        files = self._files
        if files is not None:
            self.retire_now(erase=True)
            self._health.reserve.spend(partial(self._mark, 0))
            files.remove()
            files.release()
            self._files, self._made, self._state = None, False, _PAUSED

    def release(self) -> None:
        """Leave the files as they are, as a crash would."""
        self._state = _PAUSED
        if self._files is not None:
            self._files.release()

    # -- groups, one at a time

    def takes_copies(self, size: int) -> bool:
        """Tell whether a log may keep `size` more bytes for the next group."""
        if self._copies_bytes + size > COPIES_BYTES_MAX or not self.is_ready():
            return False
        self._copies_bytes += size
        return True

    def copies_taken(self) -> None:
        """Take note that the next group gets all copies so far."""
        self._copies_bytes = 0

    def note_own_syncs(self, waiting: int) -> None:
        """Take note of the logs that wait to sync their own files. Many of them are served sooner by the journal."""
        if waiting >= SHARED_ENTRIES_MIN:
            self.is_shared = True

    def new_group(self, entries: int, size: int) -> NewGroup:
        """Begin a group for so many entries with `size` bytes of batches. It may have room for fewer, or for none."""
        if self._state != _READY:
            return NewGroup(self._active, 0)
        wanted = GROUP_HEAD_BYTES + entries * ENTRY_HEAD_BYTES + size
        self.is_shared = entries >= SHARED_ENTRIES_MIN
        if self._active.segments and (self._active.end + wanted > self._file_bytes or self._is_due()):
            self._retire()
        return NewGroup(
            self._active, self._file_bytes - self._active.end - GROUP_HEAD_BYTES - ENTRY_HEAD_BYTES
        )

    def _is_due(self) -> bool:
        active = self._active
        is_large = active.end >= max(RETIRED_BYTES_MIN, self._file_bytes // 4)
        return is_large and self._clock.monotonic() - active.began >= RETIRED_SECONDS_MIN

    def begin_write(self, group: NewGroup) -> Callable[[], None]:
        """Give a group its place. Return the call that writes and syncs it; `write_ended` follows before the next."""
        files, active = self._files, self._active
        assert files is not None
        work = partial(
            files.write, active.number, active.end, self._sequence, group.parts, group.size, self._file_bytes
        )
        self._oldest.setdefault(active.number, self._sequence)
        self._pacer.note_group(group.size)
        self._backlog_search_in -= group.size
        self._group_bytes += (group.size - self._group_bytes) // 4
        self._sequence += 1
        active.end += whole_blocks(GROUP_HEAD_BYTES + group.size)
        return work

    def write_ended(self, error: BaseException | None) -> BaseException | None:
        """Take note of how a group's call ended. Return the error that fails the directory, if there is one.

        Without one, the group is durable unless `error` is set: then its logs have to sync their own files.
        """
        if error is None:
            self.syncs += 1
            if self._backlog_search_in <= 0 and not self._is_syncing_backlog:
                self._sync_backlog()
            return None
        if not _passes(error):
            return error
        # No group may follow one that is not whole, until that one is void.
        logger.warning("journal not used until the next checkpoint", path=self._path, error=str(error))
        self._state = _PAUSED
        self.retire(_nobody_waits, erase=True)
        return None

    def _sync_backlog(self) -> None:
        busy, self._backlog_search_in = with_backlog(
            self._active.segments, group_bytes=self._group_bytes, burst_bytes_max=self._pacer.burst_bytes_max
        )
        if busy:
            self._is_syncing_backlog = True
            Job(
                self._segment_syncs.sync_paced(busy, self._has_time), self._queue, self._backlog_synced
            ).start()

    def _backlog_synced(self, error: BaseException | None) -> None:
        self._is_syncing_backlog = False
        if error is not None and not _passes(error):
            self._health.fsync_failed(error)

    def _has_time(self) -> bool:
        """Tell whether background work may be paced: nobody waits for it, and the journal is far from full."""
        fullest = max(self._active.end, 0 if self._retiring is None else self._retiring.end)
        return (
            self._state == _READY
            and self._health.failed is None
            and self._urgent_to <= self._first
            and fullest <= self._file_bytes * 3 // 4
        )

    # -- retiring

    def checkpoint(self, done: Done) -> None:
        """Retire and erase all entries so far, which bounds their age (rule J10). A paused journal is tried again then."""
        self._wait(partial(self._checkpointed, self._sequence, done), erase=True)

    def _checkpointed(self, sequence: int, done: Done, error: BaseException | None) -> None:
        if error is None and self._state == _PAUSED and not self._making and sequence == self._sequence:
            self._state = _ABSENT
        done(error)

    def retire(self, done: Done, *, erase: bool = False) -> None:
        """Call `done` once all entries so far are void, and with `erase` gone from the files; or with an error."""
        self._urgent_to = self._sequence
        self._wait(done, erase=erase)
        self._pacer.wake()

    def _wait(self, done: Done, *, erase: bool) -> None:
        if self._health.failed is not None or self._is_over(self._sequence, erase):
            done(self._health.failed)
        else:
            self._waiters.append((self._sequence, erase, done))
            self._retire()

    def _is_over(self, sequence: int, erase: bool) -> bool:
        return sequence <= self._first and not (
            erase and any(each < sequence for each in self._oldest.values())
        )

    def _serve_waiters(self, error: BaseException | None = None) -> None:
        failure, waiters, self._waiters = self._health.failed or error, self._waiters, []
        served = []
        for sequence, erase, done in waiters:
            if failure is not None or self._is_over(sequence, erase):
                served.append(done)
            else:
                self._waiters.append((sequence, erase, done))
        if self._waiters:
            self._retire()
        self._tell(served, failure)

    def _tell(self, waiters: list[Done], failure: BaseException | None) -> None:
        if later := waiters[_WAITERS_PER_TURN:]:
            self._threads.run(_nothing, lambda result, error: self._tell(later, failure))
        for done in waiters[:_WAITERS_PER_TURN]:
            try:
                done(failure)
            except Exception as raised:  # a door: the other waiters are served
                logger.exception("a wait for the journal failed", raised)

    def _retire(self) -> None:
        """Go on in the other file and retire this one, unless the other one is not free yet, or must be erased first."""
        if self._retiring is not None:
            return
        other = _Generation(1 - self._active.number, self._clock.monotonic())
        if self._must_erase(other.number):
            self._retiring, self._retiring_to = other, self._first
        else:
            self._retiring, self._retiring_to, self._active = self._active, self._sequence, other
        self._begin_retirement(self._retiring)

    def _must_erase(self, number: int) -> bool:
        oldest = self._oldest.get(number, self._sequence)
        return any(erase and oldest < sequence for sequence, erase, _ in self._waiters)

    def _begin_retirement(self, old: _Generation) -> None:
        if old is self._retiring:
            self._stalled = False
            Job(
                self._retirement(old),
                self._queue,
                partial(self._retirement_ended, old),
                expected=(Exception,),
            ).start()

    def _retirement(self, old: _Generation) -> Steps[None]:
        """Sync a file's segments, make its entries void, and erase it on request. `retire_now` may overtake it."""
        files, has_time = self._files, partial(self._may_pace, old)
        assert files is not None
        arising = arising_rate(old.end, len(old.segments), self._active.began - old.began)
        yield from self._segment_syncs.sync_all(old.segments, has_time, arising)
        if old is not self._retiring or self._health.failed is not None:  # rule J8: the entries stay
            return
        yield in_thread(self._threads, files.void, self._retiring_to)
        old.segments, old.offsets = {}, {}  # their logs need not wait for the erasure
        if self._must_erase(old.number):
            yield from self._erasure(files, old)

    def _erasure(self, files: JournalFiles, old: _Generation) -> Steps[None]:
        yield from self._pacer.run(
            partial(self._erase_some, files, old), partial(self._is_erasing, files, old)
        )
        if old is self._retiring:
            yield in_thread(self._threads, files.erase, old.number)
        if old is self._retiring:
            del self._oldest[old.number]

    def _may_pace(self, old: _Generation) -> bool:
        return old is self._retiring and self._has_time()

    def _is_erasing(self, files: JournalFiles, old: _Generation) -> bool:
        return self._may_pace(old) and files.void_bytes(old.number) > 0

    def _erase_some(self, files: JournalFiles, old: _Generation, step_bytes: int) -> Steps[int]:
        yield in_thread(
            self._threads, files.erase, old.number, whole_blocks(ERASED_PER_WRITTEN_BYTE * step_bytes)
        )
        return step_bytes

    def _retirement_ended(self, old: _Generation, error: BaseException | None) -> None:
        if error is not None or self._health.failed is not None:
            self._not_retired(old, error)
        elif old is self._retiring:
            self._retiring, self._first = None, self._retiring_to
            self._serve_waiters()

    def _not_retired(self, old: _Generation, error: BaseException | None) -> None:
        """Keep the entries, and tell the waiters: a stop must not wait for space or descriptors."""
        if error is not None and not _passes(error):
            self._health.fsync_failed(error)
        if old is not self._retiring:
            return
        self._stalled = True
        if self._health.failed is not None:
            self._state = _PAUSED
        elif error is not None and not _is_released(error):
            self._health.try_again("journal not retired", partial(self._begin_retirement, old), error)
        self._serve_waiters(error)

    def retire_entries_of(self, topic_id: UUID, partition: int, done: Done) -> None:
        """Call `done` once a log has no live entry, at once if it has none; or with an error."""
        if self.first_offset(topic_id, partition) is None:
            done(None)
        else:
            self.retire(done)

    def void_entries_of(self, topic_id: UUID, partition: int, *, below: int | None = None) -> None:
        """Make sure that a log has no live entry, or none below an offset, before its files change (rule J4). OSError.

        The loop waits for the disk if it has one. Callers that can wait themselves call `retire_entries_of` first.
        """
        if self._inherited is not None and (topic_id, partition) in self._inherited[2]:
            self.take_over()
        first = self.first_offset(topic_id, partition)
        if first is not None and (below is None or first < below):
            self.retire_now()

    def retire_now(self, *, erase: bool = False) -> None:
        """Sync all segments and make all entries void, on the loop. OSError."""
        files, retiring = self._files, self._retiring
        if files is None or not self._made:
            return
        try:
            active = self._active.segments
            self._segment_syncs.sync_now(active if retiring is None else retiring.segments | active)
            if self._health.failed is not None:
                raise OSError(str(self._health.failed))
            files.void(self._sequence)
            if erase:
                for number in self._oldest:
                    files.erase(number)
        except OSError as error:
            if not _passes(error) and self._health.failed is None:
                self._health.fsync_failed(error)
            raise
        self._first, self._retiring = self._sequence, None
        self._active = _Generation(self._active.number, self._clock.monotonic())
        if self._waiters:  # not from inside the caller's change
            self._threads.run(_nothing, lambda result, error: self._serve_waiters())


def _passes(error: BaseException) -> bool:
    """Tell whether no fsync has failed: space, memory or descriptors were lacking, or the directory is closed."""
    return _is_released(error) or (isinstance(error, NotWritten | NotOpened) and passes(error))


def _is_released(error: BaseException) -> bool:
    return isinstance(error, NotWritten) and error.errno == errno.ECANCELED


def _nobody_waits(error: BaseException | None) -> None:
    """End a retirement that nobody waits for; the directory's health knows of an error."""


def _nothing() -> None:
    """Do nothing in a thread: what follows it runs in a later turn."""
