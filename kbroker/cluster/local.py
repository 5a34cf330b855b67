"""`LocalLog`: the metadata log of a single-broker cluster. A Raft log can later start from its state.

Commands that arrive while a group is being written form the next group, which needs one append and one fsync. They are
applied in order once their group is on disk. A failed fsync stops the log until the broker restarts. An append that
fails with a temporary error is rolled back, and so is a group whose fsync was not attempted for lack of a file
descriptor.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, NoReturn

import msgspec

from kbroker.cluster import commands, journal
from kbroker.cluster.commands import Command, FormCluster
from kbroker.cluster.log import OUT_OF_MEMORY, LogStatus, MemberStatus, Terms
from kbroker.cluster.state import Change, ClusterState
from kbroker.cooperative import Resume, run_now
from kbroker.errors import ErrorCode, KafkaError, StartError
from kbroker.model import BrokerId
from kbroker.observe import logs
from kbroker.seams import Disk, File, NotOpened, Threads
from kbroker.storage.files.durable import drop_unwritten
from kbroker.storage.files.failures import passes
from kbroker.storage.files.presence import is_missing
from kbroker.storage.files.reserve import Reserve

logger = logs.get_logger("cluster")

# The term never changes, because a single broker holds no elections. A Raft log that takes over starts at a higher term.
TERM = 1
# The journal size above which the state is written as a snapshot and a new journal is started. This is enough for tens
# of thousands of topic creations, and takes a few tenths of a second to replay at startup.
JOURNAL_BYTES_MAX = 8 << 20
# A shutdown compacts a journal with more entries of the change list, because startup would have to derive them again,
# at about 20 µs each. A running broker does not, because a compaction leaves it with several megabytes more memory.
CHANGES_MAX = 400
# The commands that may use the reserved disk space, because a broker needs them to start on a full disk and to free space.
_FREEING = (commands.RegisterBroker, commands.AlterConfigs, commands.DeleteTopics)


class _Pending(NamedTuple):
    """A proposed command or a barrier, with the callback for its result."""

    command: Command | None  # None for a barrier
    done: Resume


class _AppendUndone(OSError):
    """An append failed, most likely because the disk is full, and was rolled back, so the journal remains usable."""


class _CompactionFailed(Exception):
    """A compaction failed before the new journal was renamed into place, so the old journal stays in use."""


class LocalLog:
    """A ReplicatedLog of one broker. Opening it reads the snapshot and the journal, or forms a new cluster."""

    def __init__(
        self,
        folder: str,
        *,
        node_id: BrokerId,
        disk: Disk,
        threads: Threads,
        new_cluster_id: Callable[[], str],
        on_failure: Callable[[str, BaseException], None] = lambda why, error: None,
        fsync: bool = True,
        journal_bytes_max: int = JOURNAL_BYTES_MAX,
        reserve: Reserve | None = None,
    ) -> None:
        self.leader = node_id
        self.formed = False  # whether this instance found no stored state and formed a new cluster
        self._folder = folder
        self._disk = disk
        self._threads = threads
        self._on_failure = on_failure  # called when an error makes the log refuse all further commands
        self._fsync = fsync
        self._reserve = reserve
        self._journal_bytes_max = journal_bytes_max
        self._file: File
        self._listeners: list[Callable[[Change], None]] = []
        self._terms = Terms()
        self._terms.announce(leads=True)
        self._pending: list[_Pending] = []
        # Whether a group of commands is being written or applied, or the journal is being compacted.
        self._busy = False
        self._refusal: KafkaError | None = None  # the error for new commands after a failure or `close`
        self._closed = False
        # The size to which the journal must be truncated before the next append, because the bytes beyond it were never
        # acknowledged.
        self._truncate_to: int | None = None
        # Whether the folder must be synced before a write to the journal counts as durable.
        self._names_dirty = False
        self.state = ClusterState()
        self._index = 0  # the index of the last entry written
        self._snapshot_index = 0
        self._snapshot_bytes = 0
        self._compacted_changes = 0  # the number of the change list's last entry when a compaction last began
        # The journal's size when the last compaction failed. The next attempt waits until the journal has grown
        # further.
        self._not_compacted_bytes = 0
        self._open()
        if not self.state.cluster_id:
            self._form_cluster(new_cluster_id())

    @property
    def status(self) -> LogStatus:
        """The log's position and size, and why it refuses commands, if it does."""
        why = None if self._refusal is None else self._refusal.message
        voters = (MemberStatus(self.leader, self._index, 0, 0),)
        return LogStatus(
            self._index, TERM, len(self._pending), self._file.size, self._snapshot_index, why, voters
        )

    def on_change(self, call: Callable[[Change], None]) -> None:
        """Register a listener that is called after each command that changed the state, before the command's `done`."""
        self._listeners.append(call)

    def on_term(self, begin: Callable[[], None], end: Callable[[], None]) -> None:
        """Call `begin` now and `end` at `close` or after a MemoryError. A single broker has one term."""
        self._terms.listen(begin, end)

    def propose(self, command: Command, done: Resume) -> None:
        """Call `done(result, None)` once the command is durable and applied, or `done(None, KafkaError)` if it failed."""
        if self._refusal is not None:
            done(None, self._refusal)
            return
        self._pending.append(_Pending(command, done))
        self._write_next_group()

    def propose_as_leader(self, command: Command, done: Resume) -> None:
        """Propose a command as `propose` does, because a single broker is always the leader."""
        self.propose(command, done)

    def barrier(self, done: Resume) -> None:
        """Call `done(None, None)` once all previously proposed commands have been applied."""
        self._pending.append(_Pending(None, done))
        self._write_next_group()

    def close(self) -> None:
        """Reject new and queued commands. A group of commands that is already being written still completes."""
        changes = self.state.parts.changes.stored.last_number - self._compacted_changes
        should_compact = changes > CHANGES_MAX and self._refusal is None
        self._terms.announce(leads=False)
        self._refuse(KafkaError(ErrorCode.BROKER_NOT_AVAILABLE, "the broker is stopping"))
        self._closed = True
        if self._busy:
            return
        if should_compact:
            self._compact()
        else:
            self._file.close()

    # -- Writing and applying groups of commands

    def _write_next_group(self) -> None:
        """Write the queued commands as one group, unless a write is in progress.

        If fsync is disabled, all queued commands are written and applied before this method returns.
        """
        while self._pending and not self._busy:
            self._busy = True
            group, self._pending = self._pending, []
            written = (pending.command for pending in group if pending.command is not None)
            entries = [
                journal.Entry(number, TERM, commands.encode(command))
                for number, command in enumerate(written, self._index + 1)
            ]
            self._write(group, entries)

    def _write(self, group: list[_Pending], entries: list[journal.Entry]) -> None:
        work = self._work_to_write(entries)
        if self._reserve is not None and any(isinstance(each.command, _FREEING) for each in group):
            work = partial(self._reserve.spend, work, after=_AppendUndone)
        self._run(work, lambda _, error: self._group_written(group, entries, error))

    def _run(self, work: Callable[[], None], done: Resume) -> None:
        if self._fsync:
            self._threads.run(work, done)
            return
        try:
            work()
        except Exception as error:  # noqa: BLE001 - handed to `done`, as Threads does
            done(None, error)
        else:
            done(None, None)

    def _work_to_write(self, entries: list[journal.Entry]) -> Callable[[], None]:
        """Return a function that appends and syncs `entries`, and that can run on a worker thread."""
        file, fsync = self._file, self._fsync
        data = journal.frame(entries, synced_before=fsync) if entries else b""

        def write() -> None:
            if not data:
                return
            size = file.size
            try:
                self._sync_names()
            except NotOpened as error:
                raise _AppendUndone(error.errno, error.strerror, error.filename) from error
            try:
                if self._truncate_to is not None:
                    size = self._truncate_to
                    self._truncate_journal()
                file.append([data])
            except NotOpened as error:
                raise _AppendUndone(error.errno, error.strerror, error.filename) from error
            except OSError as error:
                if not passes(error):
                    raise
                self._undo_append(size, error)
            if fsync:
                try:
                    file.sync()
                except NotOpened as error:
                    self._undo_append(size, error)
            # Detect a deleted journal, because writes to an open file succeed even after it was deleted.
            if is_missing(self._disk, file.path):
                raise FileNotFoundError(errno.ENOENT, "it was removed", file.path)

        return write

    def _undo_append(self, size: int, error: OSError) -> NoReturn:
        """Truncate the journal to `size`, and raise `_AppendUndone`.

        If no file descriptor is available, the truncation is deferred until the next write.
        """
        self._truncate_to = size
        with suppress(NotOpened):
            self._truncate_journal()
        raise _AppendUndone(error.errno, error.strerror, error.filename) from error

    def _truncate_journal(self) -> None:
        assert self._truncate_to is not None
        self._file.truncate(self._truncate_to)
        if self._fsync:
            self._file.sync()
        self._truncate_to = None

    def _sync_names(self) -> None:
        if self._names_dirty:
            self._disk.sync_dir(self._folder)
            self._names_dirty = False

    def _group_written(
        self, group: list[_Pending], entries: list[journal.Entry], error: BaseException | None
    ) -> None:
        failures: list[Exception] = []
        if error is not None:
            self._group_failed(group, error)
        else:
            self._index += len(entries)
            failures = self._apply(group)
        self._finish_work()
        if failures:
            raise failures[0]

    def _group_failed(self, group: list[_Pending], error: BaseException) -> None:
        refusal = KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"the cluster log was not written: {error}")
        refusal.__cause__ = error
        if not isinstance(error, _AppendUndone):
            # Stop the log, because after a failed fsync the disk's content is unknown, and a retry would falsely succeed.
            self._fail(refusal, error)
        for pending in group:
            pending.done(None, refusal)

    def _apply(self, group: list[_Pending]) -> list[Exception]:
        """Apply a group of commands, and return the exceptions that their callbacks raised."""
        failures: list[Exception] = []
        for position, pending in enumerate(group):
            try:
                result = None if pending.command is None else self._apply_command(pending.command, failures)
            except MemoryError as error:
                # Dropping the traceback frees the memory that its frames hold.
                self._out_of_memory(group[position:], error.with_traceback(None))
                break
            self._call(failures, pending.done, result, None)
        return failures

    def _apply_command(self, command: Command, failures: list[Exception]) -> Any:
        """Apply a command, pass its change to the listeners, and return its result."""
        result, change = self.state.apply(command)
        if not change.empty:
            for call in self._listeners:
                try:
                    call(change)
                except MemoryError:
                    raise
                except Exception as error:  # noqa: BLE001 - raised again when all have been called
                    failures.append(error)
        return result

    def _out_of_memory(self, unapplied: list[_Pending], error: MemoryError) -> None:
        refusal = KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, OUT_OF_MEMORY)
        refusal.__cause__ = error
        self._pending = unapplied + self._pending
        try:
            self._fail(refusal, error)
        # Tell the listeners that this broker is no longer the controller, even if `_fail` runs out of memory too.
        finally:
            self._terms.announce(leads=False)

    def _call(self, failures: list[Exception], call: Callable[..., None], *facts: Any) -> None:
        """Run one callback. Add any exception to `failures`, so that the remaining callbacks still run."""
        try:
            call(*facts)
        except Exception as error:  # noqa: BLE001 - raised again when all have been called
            failures.append(error)

    def _finish_work(self) -> None:
        self._busy = False
        if self._closed:
            self._file.close()
        elif self._refusal is None and self._needs_compaction():
            self._compact()
        elif self._fsync:
            self._write_next_group()

    def _needs_compaction(self) -> bool:
        """Return whether the journal is large enough to compact.

        It must exceed both the size limit and twice the last snapshot. After a failed compaction, it must grow further
        first.
        """
        most = max(self._journal_bytes_max, 2 * self._snapshot_bytes)
        return self._file.size > max(most, self._not_compacted_bytes + most // 4)

    def _fail(self, refusal: KafkaError, error: BaseException) -> None:
        """Reject all commands until the broker restarts, and report the failure."""
        self._refuse(refusal)
        self._on_failure(str(refusal.message), error)

    def _refuse(self, refusal: KafkaError) -> None:
        self._refusal = self._refusal or refusal
        waiting, self._pending = self._pending, []
        for pending in waiting:
            pending.done(None, refusal)

    # -- Compacting, creating and opening the log's files

    def _compact(self) -> None:
        """Write the state as a snapshot and start a new journal. Commands are queued until this completes."""
        self._busy = True
        index, state = self._index, self.state.snapshot()
        self._compacted_changes = self.state.parts.changes.stored.last_number
        made: list[File] = []
        self._run(
            lambda: made.append(self._write_snapshot(index, state)),
            lambda _, error: self._compaction_ended(index, len(state), made, error),
        )

    def _write_snapshot(self, index: int, state: bytes) -> File:
        """Write a snapshot and a new, empty journal, and return the journal.

        Older files are removed once both are durable.
        """
        try:
            # Write both files before renaming either. The writes can fail for lack of space or descriptors, and a
            # snapshot without its journal is unusable.
            new = self._write_beside("journal.new", journal.JOURNAL_HEADER)
            snapshot = self._write_beside("snapshot.new", journal.snapshot_file(index, TERM, state))
            self._disk.rename(snapshot.path, f"{self._folder}/{journal.snapshot_name(index)}")
            self._name_journal(new, index + 1)
        except OSError as error:
            if not passes(error):
                raise
            raise _CompactionFailed(str(error)) from error
        # From here on a restart reads the new journal, so a failure must not fall back to the old journal.
        try:
            self._sync_names()
        except NotOpened as error:  # the next write syncs the folder before it appends to the journal
            logger.warning("cluster log's folder is synced later", why=str(error))
        else:
            self._remove_older(index)
        return new

    def _remove_older(self, index: int) -> None:
        """Remove the journals and snapshots that the snapshot at `index` supersedes.

        A failure is harmless, because startup ignores such files and the next compaction removes them.
        """
        disk, folder = self._disk, self._folder
        try:
            for name in disk.list(folder):
                older = journal.index_of(name, "journal"), journal.index_of(name, "snapshot")
                if (older[0] is not None and older[0] <= index) or (
                    older[1] is not None and older[1] < index
                ):
                    disk.remove(f"{folder}/{name}")
        except OSError as error:
            logger.warning("older files of the cluster log not removed", why=str(error))

    def _write_beside(self, name: str, content: bytes) -> File:
        """Write and sync a file under the temporary name `name`, which startup ignores."""
        disk, path = self._disk, f"{self._folder}/{name}"
        if disk.exists(path):
            disk.remove(path)
        file = disk.open(path, create=True)
        try:
            file.append([content])
            if self._fsync:
                file.sync()
        finally:
            file.close()
        return file

    def _compaction_ended(self, index: int, size: int, made: list[File], error: BaseException | None) -> None:
        if error is None:
            self._file.close()
            self._file = made[0]
            self._truncate_to = None
            self._snapshot_index, self._snapshot_bytes = index, size
            self._not_compacted_bytes = 0
        elif isinstance(error, _CompactionFailed):
            logger.warning("cluster log not compacted; it goes on in the old journal", why=str(error))
            self._not_compacted_bytes = self._file.size
        else:
            refusal = f"the cluster log was not compacted: {error}"
            self._fail(KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, refusal), error)
        self._busy = False
        if self._closed:
            self._file.close()
        else:
            self._write_next_group()

    def _new_journal(self, first_index: int) -> File:
        file = self._write_beside("journal.new", journal.JOURNAL_HEADER)
        self._name_journal(file, first_index)
        return file

    def _name_journal(self, file: File, first_index: int) -> None:
        """Rename a new journal into place. `_sync_names` makes the rename durable later.

        The header must already be synced, because a torn header followed by entries would look like damage.
        """
        path = f"{self._folder}/{journal.journal_name(first_index)}"
        self._disk.rename(file.path, path)
        file.path = path
        self._names_dirty = self._fsync

    def _open(self) -> None:
        disk, folder = self._disk, self._folder
        if not disk.exists(folder):
            disk.mkdir(folder)
            if self._fsync:
                disk.sync_dir(folder.rpartition("/")[0])
        # Have the first write sync the folder, because a previous run's renames may exist only in the page cache.
        # Losing the renames before that write is harmless, because the older files describe the same state.
        self._names_dirty = self._fsync
        names = disk.list(folder)
        if journal.RAFT_JOURNAL in names:
            raise StartError(
                f"{folder} belongs to a cluster of several brokers. Start this broker with "
                "kbroker.cluster.voters, --seed or kbroker.cluster.open=true as before, because every start "
                "needs the same options. If the other brokers' disks are permanently lost, see "
                "docs/lost-majority.md"
            )
        self.state, self._index, self._snapshot_bytes = _read_snapshot(disk, folder, names)
        self._snapshot_index = self._index
        self._compacted_changes = self.state.parts.changes.stored.last_number
        current, unused = _find_journals(folder, names, self._index)
        for first in unused:
            self._remove_unused_journal(first)
        if current is None:
            self._file = self._new_journal(1)
        else:
            self._read_journal(current)

    def _remove_unused_journal(self, first_index: int) -> None:
        """Remove an empty journal whose snapshot was lost in a power failure.

        If it stayed, a startup after the next snapshot could mistake it for the current journal.
        """
        path = f"{self._folder}/{journal.journal_name(first_index)}"
        _check_unused(self._disk, path)
        self._disk.remove(path)

    def _read_journal(self, first_index: int) -> None:
        path = f"{self._folder}/{journal.journal_name(first_index)}"
        if self._fsync:
            self._disk.sync_path(path)
            run_now(drop_unwritten(self._disk, path))
        data = self._disk.read(path)
        entries, end = journal.read_journal(data, path)
        self._index = _replay(self.state, self._index, entries, first_index, path)
        if not end:
            self._file = self._new_journal(first_index)
            return
        self._file = self._disk.open(path)
        if end < len(data):
            self._truncate_to = end
            self._truncate_journal()

    def _form_cluster(self, cluster_id: str) -> None:
        """Write and apply the first entry, which sets the cluster's id."""
        command: Any = FormCluster(cluster_id)
        entry = journal.Entry(self._index + 1, TERM, commands.encode(command))
        self._work_to_write([entry])()
        self._index += 1
        self.state.apply(command)
        self.formed = True


def read_state(disk: Disk, folder: str) -> tuple[ClusterState, int]:
    """Return a stopped broker's state and the index of its last entry, without changing any file.

    Raises StartError if a file is damaged or was written by a newer version.
    """
    names = disk.list(folder)
    state, index, _ = _read_snapshot(disk, folder, names)
    current, unused = _find_journals(folder, names, index)
    for first in unused:
        _check_unused(disk, f"{folder}/{journal.journal_name(first)}")
    if current is not None:
        path = f"{folder}/{journal.journal_name(current)}"
        index = _replay(state, index, journal.read_journal(disk.read(path), path).entries, current, path)
    return state, index


def _read_snapshot(disk: Disk, folder: str, names: list[str]) -> tuple[ClusterState, int, int]:
    """Return the state of the last snapshot, its index and its size."""
    indexes = [index for index in (journal.index_of(name, "snapshot") for name in names) if index is not None]
    if not indexes:
        return ClusterState(), 0, 0
    path = f"{folder}/{journal.snapshot_name(max(indexes))}"
    index, _, state = journal.read_snapshot(disk.read(path), path)
    try:
        return ClusterState.restore(state), index, len(state)
    # The checksum and the encoding are valid, so a newer version wrote it.
    except msgspec.ValidationError as error:
        raise journal.newer(path, str(error)) from error
    except msgspec.MsgspecError as error:
        raise journal.damaged(path, str(error)) from error


def _find_journals(folder: str, names: list[str], snapshot_index: int) -> tuple[int | None, list[int]]:
    """Return the first index of the journal that continues the snapshot, and the first indexes of any later journals."""
    firsts = sorted(
        first for first in (journal.index_of(name, "journal") for name in names) if first is not None
    )
    # Use the newest journal that leaves no gap after the snapshot. A crash during compaction can leave an older
    # journal, whose entries are all in the snapshot.
    if usable := [first for first in firsts if first <= snapshot_index + 1]:
        return usable[-1], firsts[len(usable) :]
    if firsts:
        raise journal.damaged(
            f"{folder}/{journal.journal_name(firsts[0])}", "the preceding entries are missing"
        )
    if snapshot_index:
        raise journal.damaged(f"{folder}/{journal.snapshot_name(snapshot_index)}", "its journal is missing")
    return None, []


def _check_unused(disk: Disk, path: str) -> None:
    if journal.read_journal(disk.read(path), path).entries:
        raise journal.damaged(path, "the preceding entries are missing")


def _replay(
    state: ClusterState, snapshot_index: int, entries: list[journal.Entry], first_index: int, path: str
) -> int:
    """Apply a journal's entries to the state of the snapshot, and return the last index."""
    for expected, entry in enumerate(entries, first_index):
        if entry.number != expected:
            raise journal.damaged(path, f"entry {expected} is missing")
        if entry.number > snapshot_index:
            state.apply(_command_in(entry, path))
    if first_index + len(entries) <= snapshot_index:
        raise journal.damaged(path, f"entries up to {snapshot_index} are missing")
    return first_index + len(entries) - 1


def _command_in(entry: journal.Entry, path: str) -> Command:
    try:
        return commands.decode(entry.command)
    # The checksum and the encoding are valid, so a newer version wrote it.
    except msgspec.ValidationError as error:
        raise journal.newer(path, f"entry {entry.number}: {error}") from error
    except msgspec.MsgspecError as error:
        raise journal.damaged(path, f"entry {entry.number} is not a command: {error}") from error
