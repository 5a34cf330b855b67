"""A log's start offset. It is on the disk before the segments below it go."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from kbroker.observe import logs
from kbroker.seams import NotOpened
from kbroker.storage.flushing.file_sync import sync_and_close
from kbroker.storage.segments.segment import SNAPSHOT

if TYPE_CHECKING:
    from kbroker.seams import Disk, File
    from kbroker.storage.flushing.unsynced import Unsynced
    from kbroker.storage.log_folder import LogFolder

logger = logs.get_logger("storage")


class LogStart:
    """The first offset that may be read, and the one that is on the disk."""

    __slots__ = ("_folder", "_unsynced", "offset", "saved")

    def __init__(self, folder: LogFolder, unsynced: Unsynced) -> None:
        self._folder = folder
        self._unsynced = unsynced
        self.offset = 0
        # on the disk, as far as this run has put it there: nothing from here on may go. saved <= offset
        self.saved = 0

    def open_at(self, offset: int) -> None:
        """Begin at `offset`, which was read from the checkpoint or the segments."""
        self.offset = offset

    def raise_to(self, offset: int) -> None:
        """Let readers begin at `offset` at least."""
        self.offset = max(self.offset, offset)

    def restart_at(self, offset: int) -> None:
        """Begin anew at `offset`, which may be lower: all records were removed."""
        self.offset = offset
        self.saved = min(self.saved, offset)

    def save(self, done: Callable[[BaseException | None], None]) -> None:
        """Put the offset on the disk; call `done` then."""
        context, tp = self._folder.context, self._folder.tp
        context.checkpoints.move_start(tp, self.offset, partial(self._is_saved, self.offset, done))

    def _is_saved(
        self, start: int, done: Callable[[BaseException | None], None], error: BaseException | None
    ) -> None:
        """Take note that `start` is on the disk. The log's start may be higher by now, or lower where the log began anew.

        After a power loss the log starts at `start` again, and the records from there on are read.
        """
        if error is None:
            self.saved = max(self.saved, min(start, self.offset))
        else:
            logger.error("log start not saved", partition=str(self._folder.tp), start=start, error=str(error))
        done(error)

    def release(self, remove: Callable[[int], None]) -> None:
        """Call `remove` with an offset below which segments may go.

        Before that, the producers' snapshot and the names of the segments that follow are synced. A flush in progress is
        not waited for, as under load there always is one.
        """
        context, unsynced = self._folder.context, self._unsynced
        snapshots = []
        if context.fsync:
            snapshots = [file for file in unsynced.others() if file.path.endswith(SNAPSHOT)]
            if snapshots or unsynced.names_new or unsynced.flushing:
                work = partial(_sync, snapshots, context.disk, self._folder.path)
                context.threads.run(work, partial(self._synced, self.saved, snapshots, remove))
                return
        remove(self.saved)

    def _synced(
        self,
        start: int,
        snapshots: list[File],
        remove: Callable[[int], None],
        _: None,
        error: BaseException | None,
    ) -> None:
        context = self._folder.context
        if self._folder.deleted or context.health.failed is not None:
            return
        if error is None:
            if all(context.disk.exists(file.path) for file in snapshots):
                remove(min(start, self.saved))
            # otherwise newer ones have taken their places, and are not synced: retention looks again
        elif not isinstance(error, FileNotFoundError | NotOpened):  # gone likewise, or no descriptor: as well
            context.health.fsync_failed(error)


def _sync(files: list[File], disk: Disk, folder: str) -> None:
    for file in files:
        sync_and_close(file)
    disk.sync_dir(folder)
