"""`Journal`: the journal of a log directory, as the logs and the flusher use it. Runs on the loop.

The files are made when a flush could first use them, or taken over from a run that has crashed. A clean stop removes
them. The journal gives each group its place, and `LiveEntries` makes room by retiring old groups.

While the journal takes no groups, logs sync their own files. That is so while the files are made, and from a write that
has lacked space until the next checkpoint.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial
from typing import TYPE_CHECKING, Final
from uuid import UUID

from kbroker.cooperative import Done, Queue
from kbroker.observe import logs
from kbroker.storage.journal.files import GroupWrite, JournalFiles, is_released, is_temporary
from kbroker.storage.journal.format import BLOCK_BYTES, ENTRY_HEAD_BYTES, GROUP_HEAD_BYTES
from kbroker.storage.journal.generation import NewGroup
from kbroker.storage.journal.group_writer import GroupWriter, Written
from kbroker.storage.journal.live_entries import LiveEntries

if TYPE_CHECKING:
    from kbroker.seams import Clock, Disk, Random, Threads
    from kbroker.storage.health import DirectoryHealth
    from kbroker.storage.pacing.pacer import Pacer

logger = logs.get_logger("storage")

# Both files together (kbroker.journal.bytes).
JOURNAL_BYTES: Final = 256 << 20
# While so many logs wait for a sync, a log stays in the journal although its flush is large: each would need a sync.
SHARED_ENTRIES_MIN: Final = 8
# Bytes of batches that logs keep for the next group. Beyond them logs sync their own files.
COPIES_BYTES_MAX = 8 << 20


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
        writer: GroupWriter,
        size_bytes: int,
        mark: Callable[[int], None],
    ) -> None:
        self._path = path
        self._disk = disk
        self._threads = threads
        self._live = LiveEntries(
            disk=disk, clock=clock, threads=threads, queue=queue, pacer=pacer, health=health
        )
        self.writer = writer
        self._random = random
        self._health = health
        self._mark = mark  # writes the journal's id into meta.properties, durably; 0: there is no journal
        self._size_bytes = size_bytes
        self.limit(size_bytes)
        self._files: JournalFiles | None = None
        self._may_begin = True  # the next flush that could use the journal has it take groups
        self._made = False  # the files and the mark are durable
        self._making = False
        # the last run's id, next sequence number and logs, until its entries are void
        self._inherited: tuple[int, int, Collection[tuple[UUID, int]]] | None = None
        self._after_take_over: list[Callable[[], None]] = []
        self._copies_bytes = 0  # that logs have kept since the last group began
        self.is_shared = False  # many logs have waited for a sync lately
        self.syncs = 0  # of groups, since the start

    @property
    def idle(self) -> bool:
        """Whether no thread makes the files, retires one, or syncs segments."""
        return not self._making and self._live.idle

    @property
    def live_bytes(self) -> int:
        """Bytes that a start would have to replay."""
        return self._live.size_bytes

    @property
    def paths(self) -> list[str]:
        """The files, if the journal has any."""
        return self._files.paths if self._made and self._files is not None else []

    def limit(self, size_bytes: int) -> None:
        """Keep further groups within this size of both files, and within the configured one."""
        self._live.limit(min(size_bytes, self._size_bytes))

    def first_offset(self, topic_id: UUID, partition: int) -> int | None:
        """Return the offset from which a log has live entries; None if it has none."""
        return self._live.first_offset(topic_id, partition)

    # -- making and removing the files

    def is_ready(self) -> bool:
        """Tell whether groups can be written. The first call has a thread make the files (rule J10)."""
        if self._may_begin and self._inherited is None:
            self._may_begin = False
            if self._live.file_bytes <= BLOCK_BYTES:
                return False
            if self._made:
                self._live.resume()
            else:
                self._files = self._files or self._open(self._random.getrandbits(63) + 1)
                self._making = True
                self._threads.run(partial(self._make, self._files), partial(self._was_made, self._files))
        return self._live.takes_groups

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

    def _was_made(self, files: JournalFiles, _: None, error: BaseException | None) -> None:
        self._making = False
        if error is None:
            self._live.begin(files, 1)
            self._live.resume()
            self._made = True
        elif not is_released(error):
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
        self._live.begin(files, sequence)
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
            self.release()
            self._files, self._made = None, False

    def release(self) -> None:
        """Leave the files as they are, as a crash would."""
        self._may_begin = False
        self._live.pause()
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
        live = self._live
        if not live.takes_groups:
            return NewGroup(live.active, 0)
        self.is_shared = entries >= SHARED_ENTRIES_MIN
        live.make_room(GROUP_HEAD_BYTES + entries * ENTRY_HEAD_BYTES + size)
        return NewGroup(live.active, live.file_bytes - live.active.end - GROUP_HEAD_BYTES - ENTRY_HEAD_BYTES)

    def write(self, group: NewGroup, done: Written) -> None:
        """Give a group its place, and begin to write and sync it. `done` must call `write_ended`."""
        files, live = self._files, self._live
        assert files is not None
        placed = GroupWrite(
            group.parts,
            group.size,
            number=live.active.number,
            at=live.active.end,
            sequence=live.sequence,
            file_bytes_max=live.file_bytes,
        )
        live.add_group(group.size, placed.end)
        self.writer.write(files, placed, done)

    def write_ended(self, error: BaseException | None) -> BaseException | None:
        """Take note of how a group's write ended. Return the error that fails the directory, if there is one.

        Without one, the group is durable unless `error` is set: then its logs have to sync their own files.
        """
        if error is None:
            self.syncs += 1
            self._live.sync_backlog()
            return None
        if not is_temporary(error):
            return error
        # No group may follow one that is not whole, until that one is void.
        logger.warning("journal not used until the next checkpoint", path=self._path, error=str(error))
        self._may_begin = False
        self._live.pause()
        self.retire(_nobody_waits, erase=True)
        return None

    # -- retiring

    def checkpoint(self, done: Done) -> None:
        """Retire and erase all entries so far, which bounds their age (rule J10). A paused journal is tried again then."""
        self._live.retire_paced(partial(self._checkpointed, self._live.sequence, done), erase=True)

    def _checkpointed(self, sequence: int, done: Done, error: BaseException | None) -> None:
        if (
            error is None
            and not (self._live.takes_groups or self._making)
            and sequence == self._live.sequence
        ):
            self._may_begin = True
        done(error)

    def retire(self, done: Done, *, erase: bool = False) -> None:
        """Call `done` once all entries so far are void, and with `erase` gone from the files; or with an error."""
        self._live.retire(done, erase=erase)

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
        if self._made:
            self._live.retire_now(erase=erase)


def _nobody_waits(error: BaseException | None) -> None:
    """End a retirement that nobody waits for; the directory's health knows of an error."""
