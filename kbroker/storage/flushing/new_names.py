"""Flushes logs that have new directory entries, because they were created, rolled or recovered. Runs in a thread.

Thousands of logs are created at once when a producer starts writing to a large topic. If they are synced together, they
share the file system's metadata writes, the sync of the log directory, and the sync of the replica markers. On a file
system whose `syncfs` reports every error, one `syncfs` also replaces the fsyncs of their files and folders.

`syncfs` also writes the unsynced data of other programs, so it is used only if it is quicker than the fsyncs that it
replaces. That estimate includes the fsyncs of earlier flushes in the same burst. The other data has to be written only
once, but would otherwise prevent each of hundreds of small flushes from using `syncfs`.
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

# A flush uses `syncfs` if that is estimated to be quicker than its own fsyncs plus those of the flushes just before it.
# The earlier flushes raise the count only up to this total (the fsyncs of 250 new logs). The cap limits how long a
# flush may wait while `syncfs` writes other programs' data.
COUNTED_SYNCS_MAX = 750


class NamesFlush(NamedTuple):
    """The files of one log to sync, and the log's folder, which is synced after the files."""

    files: list[File]
    folder: str
    # The topic id and partition number if the folder is new, so that its entry in the log directory needs a sync too.
    new_partition: tuple[UUID, int] | None

    @property
    def has_moved(self) -> bool:
        """Whether the log's folder was renamed after the flush began.

        Another log may have a folder with the old name now.
        """
        return any(not file.path.startswith(f"{self.folder}/") for file in self.files)


def enter_folders(context: FlushContext, flushes: list[NamesFlush]) -> None:
    """Sync the log directory to make new folders durable, and then create their replica markers.

    The folders' contents must already be synced. Raises OSError on failure.
    """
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
        self.syncs = sum(len(flush.files) + 1 for flush in flushes)  # the fsyncs needed without `syncfs`
        self._counted_syncs = max(self.syncs, min(self.syncs + earlier_syncs, COUNTED_SYNCS_MAX))
        self.has_synced_file_system = False  # whether one `syncfs` replaced the individual fsyncs
        self.errors: list[OSError | None] = []  # one result per log, set by `run`

        # The time at which the current step began. It is updated for each log, so that the event loop can distinguish a
        # long flush from a flush that hangs.
        self.step_began = context.clock.monotonic()

    def run(self) -> None:
        """Make the files and directory entries of all logs durable. An error in one log does not stop the others."""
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
        if file_system is not None and _write_out_buffers(files) and file_system.sync(dirty_bytes_max):
            self.has_synced_file_system = True
            return self._confirm(file_system)
        self._write_back(files, DIRTY_BYTES_PER_SYNC * self.syncs)
        return [self._sync_folder(flush) for flush in self._flushes]

    def _confirm(self, file_system: FileSystem) -> list[OSError | None]:
        """Make the preceding `syncfs` durable with an ordinary fsync, and return each log's error or None.

        `syncfs` counts as durable only once an fsync has succeeded after it, so one log is still synced individually.
        Logs on another file system are also synced individually.
        """
        errors: list[OSError | None] = []
        is_confirmed = False
        for flush in self._flushes:
            is_covered = all(map(file_system.holds, [flush.folder, *(file.path for file in flush.files)]))
            errors.append(self._sync_folder(flush, is_durable=is_covered and is_confirmed))
            if is_covered and flush.files and not is_confirmed:
                is_confirmed = not any(errors)
        return errors

    def _write_back(self, files: list[File], dirty_bytes_max: int) -> None:
        """Start writing all files to the disk at once. Errors are ignored, because each file's fsync will report them."""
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


def _write_out_buffers(files: list[File]) -> bool:
    """Write the segments' write buffers to their files (rule J12).

    Return False after an error, which the file's own sync will report.
    """
    try:
        for file in files:
            if isinstance(file, SegmentFile):
                file.write_out_buffer()
    except OSError:
        return False
    return True
