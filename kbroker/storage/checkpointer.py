"""Saves the logs of a directory now and then, so that recovery has little to check: a round through all that moved.

The journal is retired first. Logs write their indexes and epochs on the loop; threads sync them;
then the recovery points rise.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING

from kbroker.model import TopicPartition
from kbroker.seams import Disk, File, NotOpened, Threads
from kbroker.storage.health import DirectoryHealth
from kbroker.storage.journal.journal import Journal
from kbroker.storage.offset_checkpoints import OffsetCheckpoints
from kbroker.storage.unsynced import sync_and_close

if TYPE_CHECKING:
    from kbroker.storage.log import PartitionLog

# Logs saved on the loop before their files are handed to a thread: 200 take about 10 ms when all have something new.
LOGS_PER_STEP = 200


class Checkpointer:
    """Saves the logs that changed and raises their recovery points, one round at a time."""

    __slots__ = (
        "_checkpoints",
        "_disk",
        "_folders",
        "_fsync",
        "_health",
        "_journal",
        "_logs",
        "_running",
        "_saved",
        "_threads",
        "_todo",
    )

    def __init__(
        self,
        logs: Mapping[TopicPartition, PartitionLog],
        checkpoints: OffsetCheckpoints,
        journal: Journal,
        *,
        disk: Disk,
        threads: Threads,
        health: DirectoryHealth,
        fsync: bool,
    ) -> None:
        self._logs = logs
        self._checkpoints = checkpoints
        self._journal = journal
        self._disk = disk
        self._threads = threads
        self._health = health
        self._fsync = fsync
        self._running = False
        self._todo: list[PartitionLog] = []
        self._saved: list[tuple[PartitionLog, int, int]] = []  # their recovery points are not on the disk yet
        self._folders: set[str] = set()  # their names are to be synced before the recovery points count

    @property
    def idle(self) -> bool:
        """Whether no round is in progress."""
        return not self._running

    def begin(self) -> None:
        """Save what moved, sync it, then write the recovery points. Does nothing while a round is in progress."""
        if self._running or self._health.failed is not None:
            return
        self._running = True
        self._journal.checkpoint(self._journal_retired)

    def _journal_retired(self, error: BaseException | None) -> None:
        if error is not None:
            self._running = False
            return
        self._todo = [each for each in self._logs.values() if each.unsaved]
        self._step()

    def _step(self) -> None:
        """Let some logs write their indexes and epochs into files, and a thread sync these."""
        group, self._todo = self._todo[:LOGS_PER_STEP], self._todo[LOGS_PER_STEP:]
        if not group:
            self._sync_folders()
            return
        files: list[File] = []
        points: list[tuple[PartitionLog, int, int]] = []
        for each in group:
            if each.deleted:
                continue
            try:
                point, written = each.save()
            except BaseException as error:
                self._give_up([each, *(saved for saved, _, _ in points)])
                if not isinstance(error, OSError):
                    raise
                self._health.write_failed(each.tp, error)
                return
            files += written
            points.append((each, point, each.truncations))
        self._threads.run(partial(_sync_files, files), partial(self._step_done, points))

    def _step_done(
        self, points: list[tuple[PartitionLog, int, int]], _: None, error: BaseException | None
    ) -> None:
        if error is not None:
            self._give_up([each for each, _, _ in points])
            # a file that was removed meanwhile, or no descriptor for it: the next round tries again
            if not isinstance(error, FileNotFoundError | NotOpened):
                self._health.fsync_failed(error)
            return
        for number, (each, point, truncations) in enumerate(points):
            if each.deleted:
                continue
            if each.truncations != truncations:
                each.derived.not_saved()  # cut meanwhile: what was synced says nothing of what is there now
                continue
            try:
                if each.derived.saved():
                    self._folders.add(each.folder)
            except BaseException as failed:
                self._give_up([later for later, _, _ in points[number:]])
                if not isinstance(failed, OSError):
                    raise
                self._health.write_failed(each.tp, failed)
                return
            self._checkpoints.raise_point(each.tp, point)
            self._saved.append((each, point, truncations))
        self._step()

    def _give_up(self, logs: list[PartitionLog]) -> None:
        """End the round; the next one saves these logs."""
        self._running = False
        self._saved = []
        for each in logs:
            each.derived.not_saved()

    def _sync_folders(self) -> None:
        if self._folders and self._fsync:
            work = partial(_sync_folders, self._disk, sorted(self._folders))
            self._threads.run(work, self._folders_synced)
        else:
            self._folders_synced(None, None)

    def _folders_synced(self, _: None, error: BaseException | None) -> None:
        if error is None:
            self._folders.clear()
            self._checkpoints.save(self._end)
        else:
            self._health.not_written("checkpoint", error)
            self._end(error)

    def _end(self, error: BaseException | None) -> None:
        self._running = False
        saved, self._saved = self._saved, []
        for each, point, truncations in saved if error is None else ():
            if each.truncations == truncations:
                each.point_saved(point)


def _sync_files(files: list[File]) -> None:
    for file in files:
        sync_and_close(file)


def _sync_folders(disk: Disk, folders: list[str]) -> None:
    for folder in folders:
        if disk.exists(folder):
            disk.sync_dir(folder)
