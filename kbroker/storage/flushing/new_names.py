"""The flush of logs that have new names: each is new, has rolled, or was recovered by the start. Runs in a thread.

Thousands of logs are new at once when a producer begins on a large topic. Synced together, they share the writes of the
file system's metadata, the sync of the log directory, and that of the replica markers.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from kbroker.storage.files.durable import DIRTY_BYTES_PER_SYNC
from kbroker.storage.flushing.file_sync import sync_and_close

if TYPE_CHECKING:
    from uuid import UUID

    from kbroker.seams import File
    from kbroker.storage.flushing.context import FlushContext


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

    def __init__(self, context: FlushContext, flushes: list[NamesFlush]) -> None:
        self._context = context
        self._flushes = flushes
        self.errors: list[OSError | None] = []  # of each log, once `run` has returned
        self.step_began = context.clock.monotonic()  # the loop reads it: a long flush is not one that hangs

    def run(self) -> None:
        """Make the files and names durable. The error of one log does not stop the others."""
        self._write_back()
        errors = self.errors = [self._sync_folder(flush) for flush in self._flushes]
        new = [at for at, flush in enumerate(self._flushes) if flush.new_partition and errors[at] is None]
        if new:
            try:
                enter_folders(self._context, [self._flushes[at] for at in new])
            except OSError as error:
                for at in new:
                    errors[at] = error

    def _write_back(self) -> None:
        """Hand all files to the disk at once. Only the syncs that follow count: they report each file's errors."""
        context, files = self._context, [file for flush in self._flushes for file in flush.files]
        dirty_bytes_max = DIRTY_BYTES_PER_SYNC * (len(files) + len(self._flushes))
        with suppress(OSError):
            if context.disk.sync_file_system(context.path, dirty_bytes_max):
                return
        for file in files:
            with suppress(OSError):
                context.disk.write_back(file.path)

    def _sync_folder(self, flush: NamesFlush) -> OSError | None:
        self.step_began = self._context.clock.monotonic()
        try:
            for file in flush.files:
                sync_and_close(file)
            self._context.disk.sync_dir(flush.folder)
        except OSError as error:
            return error
        return None
