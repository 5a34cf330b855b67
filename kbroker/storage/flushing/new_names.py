"""The flush of logs that have new names: each is new, has rolled, or was recovered by the start. Runs in a thread.

Thousands of logs are new at once when a producer begins on a large topic. Synced together, they share the writes of the
file system's metadata, the sync of the log directory, and that of the replica markers. Where a sync of the whole
file system reports every error, it stands for the syncs of their files and folders too.

That sync also writes all other unsynced data of the machine, so it is chosen only where it is quicker than the syncs that
it replaces. These include the ones that earlier flushes of the burst have made: the other data is written once, and
would otherwise keep each of hundreds of small flushes from sharing a sync.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from kbroker.storage.files.durable import DIRTY_BYTES_PER_SYNC
from kbroker.storage.flushing.file_sync import close_synced, sync_and_close
from kbroker.storage.segments.segment_file import SegmentFile

if TYPE_CHECKING:
    from uuid import UUID

    from kbroker.seams import File, FileSystem
    from kbroker.storage.flushing.context import FlushContext

# Earlier syncs count up to this sum, which 250 new logs reach by themselves. It bounds the wait for other data.
COUNTED_SYNCS_MAX = 750


class NamesFlush(NamedTuple):
    """The files of one log, and the folder whose names are synced after them."""

    files: list[File]
    folder: str
    new_partition: tuple[UUID, int] | None  # its topic id and number, if the folder's own name is not synced

    @property
    def has_moved(self) -> bool:
        """Whether the log was deleted or put aside meanwhile. Another log may have a folder of this name now."""
        return any(not file.path.startswith(f"{self.folder}/") for file in self.files)


def enter_folders(context: FlushContext, flushes: list[NamesFlush]) -> None:
    """Make the names of new folders durable, and then their replica markers. Their content is synced. OSError."""
    context.disk.sync_dir(context.path)
    if context.markers is not None:
        context.markers.add(
            [each.new_partition for each in flushes if each.new_partition is not None and not each.has_moved]
        )


class SharedFlush:
    """The flushes of several logs, which one thread runs together."""

    def __init__(self, context: FlushContext, flushes: list[NamesFlush], *, earlier_syncs: int) -> None:
        self._context = context
        self._flushes = flushes
        self.syncs = sum(len(flush.files) + 1 for flush in flushes)  # if each file and folder needs its own
        self._counted_syncs = max(self.syncs, min(self.syncs + earlier_syncs, COUNTED_SYNCS_MAX))
        self.has_synced_file_system = False  # in place of these
        self.errors: list[OSError | None] = []  # of each log, once `run` has returned
        self.step_began = context.clock.monotonic()  # the loop reads it: a long flush is not one that hangs

    def run(self) -> None:
        """Make the files and names durable. The error of one log does not stop the others."""
        errors = self.errors = self._sync_folders()
        new = [at for at, flush in enumerate(self._flushes) if flush.new_partition and errors[at] is None]
        if new:
            try:
                enter_folders(self._context, [self._flushes[at] for at in new])
            except OSError as error:
                for at in new:
                    errors[at] = error

    def _sync_folders(self) -> list[OSError | None]:
        file_system, files = (
            self._context.file_system,
            [file for flush in self._flushes for file in flush.files],
        )
        dirty_bytes_max = DIRTY_BYTES_PER_SYNC * self._counted_syncs
        if file_system is not None and _write_tails(files) and file_system.sync(dirty_bytes_max):
            self.has_synced_file_system = True
            return self._confirm(file_system)
        self._write_back(files, DIRTY_BYTES_PER_SYNC * self.syncs)
        return [self._sync_folder(flush) for flush in self._flushes]

    def _confirm(self, file_system: FileSystem) -> list[OSError | None]:
        """Sync one log by itself, which completes the sync of the file system, and each log that lies elsewhere."""
        errors: list[OSError | None] = []
        is_confirmed = False
        for flush in self._flushes:
            is_covered = all(map(file_system.holds, [flush.folder, *(file.path for file in flush.files)]))
            errors.append(self._sync_folder(flush, is_durable=is_covered and is_confirmed))
            if is_covered and flush.files and not is_confirmed:
                is_confirmed = not any(errors)
        return errors

    def _write_back(self, files: list[File], dirty_bytes_max: int) -> None:
        """Hand all files to the disk at once. Only the syncs that follow count: they report each file's errors."""
        context = self._context
        with suppress(OSError):
            if context.disk.sync_file_system(context.path, dirty_bytes_max):
                return
        for file in files:
            with suppress(OSError):
                context.disk.write_back(file.path)

    def _sync_folder(self, flush: NamesFlush, *, is_durable: bool = False) -> OSError | None:
        self.step_began = self._context.clock.monotonic()
        try:
            for file in flush.files:
                (close_synced if is_durable else sync_and_close)(file)
            if not is_durable:
                self._context.disk.sync_dir(flush.folder)
        except OSError as error:
            return error
        return None


def _write_tails(files: list[File]) -> bool:
    """Write what segments hold in memory (rule J12). Return False after an error, which the file's sync reports."""
    try:
        for file in files:
            if isinstance(file, SegmentFile):
                file.write_tail()
    except OSError:
        return False
    return True
