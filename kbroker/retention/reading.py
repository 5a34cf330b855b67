"""`Reading`: one measurement of the disk, which `Survey` takes and `Feedback` decides on."""

from __future__ import annotations

from typing import NamedTuple


class Reading(NamedTuple):
    """One measurement of the disk. The sizes of logs are file lengths, which may differ from the space that they use."""

    at: float
    total_bytes: int
    free_bytes: int
    # The size of the broker's segment files and its journal.
    own_bytes: int
    # The part of `own_bytes` that is deleted but not yet removed.
    deleted_bytes: int = 0
    # The total size of the segment files removed since startup.
    removed_bytes: int = 0
    # On a full disk, the first deletions refill two reserves without raising `free_bytes`: the blocks that only root may
    # use, and the broker's own reserved space. This value is added to `free_bytes` so that such space counts as freed. It
    # is the free space in root's reserve, minus the bytes missing from the broker's reserve.
    reserved_bytes: int = 0
    journal_bytes: int = 0  # the journal's part of `own_bytes`

    @property
    def other_bytes(self) -> int:
        """The used disk space that the broker's segments and journal do not account for."""
        return max(0, self.total_bytes - self.free_bytes - self.own_bytes)

    @property
    def kept_bytes(self) -> int:
        """The size of the broker's segments and journal after the already deleted segments are removed."""
        return self.own_bytes - self.deleted_bytes

    def freed_since(self, earlier: Reading) -> int:
        """Return the bytes by which the free space has risen since an earlier reading."""
        return self.free_bytes + self.reserved_bytes - earlier.free_bytes - earlier.reserved_bytes

    def written_since(self, earlier: Reading) -> int:
        """Return how many bytes were written to the logs and the journal since an `earlier` reading."""
        return max(0, self.own_bytes + self.removed_bytes - earlier.own_bytes - earlier.removed_bytes)

    def excess_bytes(self, percent: float) -> int:
        """Return by how many bytes the used space exceeds `percent` of the disk. Negative if it is below that."""
        return self.total_bytes - self.free_bytes - int(self.total_bytes * percent // 100)

    def can_wait(self, percent: float) -> bool:
        """Return whether disk usage is still less than halfway between `percent` and a full disk."""
        return self.free_bytes > self.excess_bytes(percent)
