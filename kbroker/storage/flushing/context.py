"""The part of a log directory's context that writes and flushes need."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kbroker.seams import Clock, Disk, FileSystem
    from kbroker.storage.flushing.tails import Tails
    from kbroker.storage.flushing.write_back import WriteBack
    from kbroker.storage.flushing.write_threads import WriteThreads
    from kbroker.storage.journal.journal import Journal
    from kbroker.storage.pacing.admission import Admission
    from kbroker.storage.replica_markers import ReplicaMarkers
    from kbroker.turn import Turn


@dataclass(slots=True, kw_only=True)
class FlushContext:
    """The disk, the clock, and the services that put bytes on the disk."""

    path: str
    disk: Disk
    clock: Clock
    turn: Turn
    fsync: bool  # False: files are synced by checkpoints only
    admission: Admission
    journal: Journal
    tails: Tails
    write_back: WriteBack
    write_threads: WriteThreads
    markers: ReplicaMarkers | None  # None for a single broker without a bucket
    file_system: FileSystem | None = None  # with `fsync`, once the directory is open

    def open_file_system(self) -> None:
        """Begin to notice failed writes, before the first one that a shared flush is to sync. OSError."""
        if self.fsync:
            self.file_system = self.disk.file_system(self.path)

    def close_file_system(self) -> None:
        """Let the volume be unmounted."""
        if self.file_system is not None:
            self.file_system.close()
