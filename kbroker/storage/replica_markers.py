"""`ReplicaMarkers`: the partitions that have a folder in a log directory, as one empty file each.

Folders are made on first use, and checkpoints name them up to a minute later. Without a marker, a replica whose folder was
removed after a crash would pass for one that never had records. In a cluster it could be elected, and with a bucket it
could reuse the offsets of a restore point (rule T32). A single broker without a bucket has no other copy to protect, so
it keeps no markers. Flushes write the entries, so there are none with `kbroker.fsync.before.ack=false`.
"""

from __future__ import annotations

import re
from contextlib import suppress
from uuid import UUID

from kbroker.seams import Disk, NotOpened
from kbroker.storage.files.failures import FULL

FOLDER = "replicas"
_NAME = re.compile(r"([0-9a-f]{32})-(\d+)")


class ReplicaMarkers:
    """The files `replicas/TOPIC_ID-PARTITION`."""

    def __init__(self, disk: Disk, directory: str) -> None:
        self._disk = disk
        self._directory = directory
        self._path = f"{directory}/{FOLDER}"

    def open(self, found: set[tuple[UUID, int]], *, fsync: bool) -> set[tuple[UUID, int]]:
        """Enter the folders that a start has `found` and synced. Return the entries that have no folder."""
        if not self._disk.exists(self._path):
            self._disk.mkdir(self._path)
            self._disk.sync_dir(self._directory)
        names = map(_NAME.fullmatch, self._disk.list(self._path))
        entered = {(UUID(name[1]), int(name[2])) for name in names if name}
        if fsync:
            self.add(sorted(found - entered))
        return entered - found

    def add(self, partitions: list[tuple[UUID, int]]) -> None:
        """Enter partitions, durably. A thread calls this once their folders are synced, before their records count.

        An earlier entry could outlive the folder in a power cut, and all replicas would report a loss.
        """
        if not partitions:
            return
        try:
            for topic_id, index in partitions:
                self._disk.open(f"{self._path}/{topic_id.hex}-{index}", create=True).close()
        except OSError as error:
            if error.errno in FULL:  # no reason to end the broker: the next checkpoint names the partition
                return
            raise NotOpened(error.errno, error.strerror, error.filename) from error
        self._disk.sync_dir(self._path)

    def remove(self, topic_id: UUID, partition: int) -> None:
        """Remove a partition. An entry that stays is removed by the next start."""
        with suppress(OSError):
            self._disk.remove(f"{self._path}/{topic_id.hex}-{partition}")
