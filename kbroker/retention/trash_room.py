"""`TrashRoom`: how much of the disk the trash may use.

The trash normally keeps disk usage below `kbroker.trash.disk.percent`. The source of a running restore may exceed that
limit, because the restore needs room for a second copy. It is kept until the disk is nearly full.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from kbroker.config import Settings
    from kbroker.storage.directory import LogDirectory

# The trash stays this many percentage points below `kbroker.retention.disk.percent`.
MARGIN_PERCENT = 10
# On a disk that is already above the limit, such as a laptop's, the trash may still use this part of the free space.
SMALL_PARTS = 100
# The source of a running restore is kept until only this part of the disk, or this many bytes, are free.
FLOOR_PARTS = 20
FLOOR_BYTES_MAX = 1 << 30
# The trash is emptied when fewer than this part of the inodes are free.
INODE_PARTS = 5


class TrashRoom(NamedTuple):
    """One measurement of the disk."""

    free_bytes: int  # the free bytes, including those of files that are being removed from the trash
    kept_bytes: int  # the size of the trash
    headroom_bytes: int  # the bytes that the trash leaves free
    floor_bytes: int  # the bytes that even the source of a restore leaves free
    has_small_share: bool  # whether the trash may use a small part of the free space in any case
    is_exhausted: bool  # whether the disk is full or short of inodes

    @classmethod
    def measure(cls, directory: LogDirectory, settings: Settings) -> TrashRoom:
        """Measure the disk. May raise OSError."""
        disk, path, trash = directory.disk, directory.path, directory.trash
        total_bytes, (free_inodes, inodes) = disk.total_bytes(path), disk.inodes(path)
        percent, threshold = settings.kbroker_trash_disk_percent, settings.kbroker_retention_disk_percent
        floor_bytes = min(total_bytes // FLOOR_PARTS, FLOOR_BYTES_MAX)
        if threshold >= 0:
            percent = max(0, min(percent, threshold - MARGIN_PERCENT))
            floor_bytes = max(floor_bytes, total_bytes * (100 - threshold) // 100)
        return cls(
            disk.free_bytes(path) + trash.leaving_bytes,
            trash.kept_bytes,
            total_bytes * (100 - percent) // 100,
            floor_bytes,
            has_small_share=threshold < 0,
            is_exhausted=directory.health.lacks_space or free_inodes < inodes // INODE_PARTS,
        )

    def budget_bytes(self, deleted_bytes: int = 0) -> int:
        """Return the size that the trash may have, after logs of `deleted_bytes` have been deleted."""
        usable = self.free_bytes + self.kept_bytes + deleted_bytes
        if self.is_exhausted:
            return 0
        return max(usable - self.headroom_bytes, usable // SMALL_PARTS if self.has_small_share else 0)

    @property
    def restore_bytes(self) -> int:
        """The bytes that a restore can write before its source must be dropped. Negative if it must be dropped now."""
        return self.free_bytes - self.floor_bytes
