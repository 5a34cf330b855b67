"""`SyncMark`: records how much of the Raft journal was synced, so that a lost end is not taken for a torn write.

The mark is the name of an empty file beside the journal. A rename is atomic and needs no free block. The mark moves only
after an fsync of the journal: it may lag, and a whole journal is never behind it.
"""

from __future__ import annotations

import re
from typing import NamedTuple
from zlib import crc32

from kbroker.cluster.raft.format import HEADER
from kbroker.seams import Disk

_PREFIX = f"raft.synced.v{HEADER[-1]}"
_NAME = re.compile(re.escape(_PREFIX) + r"-([0-9]+)-([0-9]+)-([0-9a-f]{8})")


class Synced(NamedTuple):
    """The synced content of a journal's file."""

    snapshot_index: int = 0  # of the file's first frame
    size: int = 0
    crc: int = 0

    def extended(self, data: bytes) -> Synced:
        """Return the content after an append."""
        return Synced(self.snapshot_index, self.size + len(data), crc32(data, self.crc))

    def is_start_of(self, data: bytes) -> bool:
        """Tell whether `data` begins with this content."""
        return len(data) >= self.size and crc32(memoryview(data)[: self.size]) == self.crc


class SyncMark:
    """The mark in one folder. The caller syncs the folder."""

    def __init__(self, disk: Disk, folder: str) -> None:
        self._disk = disk
        self._folder = folder

    def read(self) -> Synced | None:
        """Return what was last marked. None without a mark, as in the folder of an earlier release."""
        return max(self._found().values(), default=None)

    def move(self, synced: Synced) -> None:
        """Mark a content as synced."""
        path = f"{self._folder}/{_PREFIX}-{synced.snapshot_index}-{synced.size}-{synced.crc:08x}"
        found = self._found()
        if not found:
            self._disk.open(path, create=True).close()
        for former in found:
            if former != path:
                self._disk.rename(former, path)

    def remove(self) -> None:
        """Remove the mark of a journal that is gone."""
        for path in self._found():
            self._disk.remove(path)

    def _found(self) -> dict[str, Synced]:
        """Return the marks by path. A copy that was unpacked over the folder leaves two."""
        names = filter(None, map(_NAME.fullmatch, self._disk.list(self._folder)))
        return {
            f"{self._folder}/{name[0]}": Synced(int(name[1]), int(name[2]), int(name[3], 16))
            for name in names
        }
