"""The part of a log directory's context that writes and flushes need."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kbroker.seams import Clock, Disk, FileSystem
    from kbroker.storage.flushing.write_back import WriteBack
    from kbroker.storage.flushing.write_buffers import WriteBuffers
    from kbroker.storage.flushing.write_threads import WriteThreads
    from kbroker.storage.journal.journal import Journal
    from kbroker.storage.pacing.admission import Admission
    from kbroker.storage.replica_markers import ReplicaMarkers
    from kbroker.turn import Turn


@dataclass(slots=True, kw_only=True, eq=False, repr=False)
class FlushContext:
    """The disk, the clock, and the services that write and sync the logs of one directory."""

    path: str
    disk: Disk
    clock: Clock
    turn: Turn
    fsync: bool  # if False, only checkpoints sync files
    admission: Admission
    journal: Journal
    write_buffers: WriteBuffers
    write_back: WriteBack
    write_threads: WriteThreads
    # The files that record which replicas exist; None for a single broker without a bucket.
    markers: ReplicaMarkers | None
    # The handle for syncing the whole file system. It is set when the directory is opened, and only if `fsync` is on.
    file_system: FileSystem | None = None

    def open_file_system(self) -> None:
        """Open the handle with which shared flushes sync the whole file system. Raises OSError on failure.

        Call this before the first write, because the handle reports only the write errors that occur after it was
        opened.
        """
        if self.fsync:
            self.file_system = self.disk.file_system(self.path)

    def close_file_system(self) -> None:
        """Close the file system's handle, so that the volume can be unmounted."""
        if self.file_system is not None:
            self.file_system.close()
