"""`Usage` and `Room`: how many bytes of new replicas a broker can take. Every kind of move asks here. Pure.

*Free* room ends at the move's limit, or at the broker's share (`kbroker.retention.disk.percent`) if that is lower: a copy
within it deletes nothing. A broker with a share also has *deletable* room, which it makes by deleting its oldest records
while the copy arrives. Those records go on all replicas, so only a rebuild or a removal may use it, as a last resort.
"""

from __future__ import annotations

import msgspec


class Usage(msgspec.Struct, frozen=True, array_like=True):
    """A broker's disk, and the sizes of its replicas that have records, by topic and partition.

    Versions before 0.15 neither send nor read the last two fields.
    """

    total_bytes: int
    free_bytes: int
    sizes: dict[str, dict[int, int]] = {}
    share_percent: int = -1
    deletable_bytes: int = 0  # of the segments that the share may delete now

    @property
    def has_share(self) -> bool:
        """Whether the broker deletes records above a share of its disk."""
        return self.share_percent >= 0

    def room_bytes(self, percent: int | None = None) -> int:
        """Return the bytes until the disk is so full, or else at its share, or else full. Negative beyond that."""
        if percent is None:
            percent = self.share_percent if self.has_share else 100
        return self.free_bytes - (self.total_bytes - self.total_bytes * percent // 100)


class Room:
    """The room of one broker, less the copies that are under way or planned."""

    def __init__(self, usage: Usage, percent_max: int) -> None:
        self._usage = usage
        self._percent_max = percent_max
        self.incoming_bytes = 0

    @property
    def free_bytes(self) -> int:
        """The bytes that fit without a deletion; negative beyond the limit."""
        usage = self._usage
        return min(usage.room_bytes(self._percent_max), usage.room_bytes()) - self.incoming_bytes

    @property
    def bytes_with_deletion(self) -> int:
        """The bytes that fit if the broker deletes what it may."""
        usage = self._usage
        if not usage.has_share:
            return self.free_bytes
        by_deleting = usage.room_bytes() + usage.deletable_bytes
        return max(usage.room_bytes(self._percent_max), by_deleting) - self.incoming_bytes

    @property
    def deleted_bytes(self) -> int:
        """The bytes of records that the broker deletes for the incoming copies."""
        beyond = self.incoming_bytes - max(0, self._usage.room_bytes())
        return max(0, beyond) if self._usage.has_share else 0

    @property
    def limit(self) -> tuple[int, str]:
        """The percentage at which the free room ends, and the option that sets it."""
        if self._usage.has_share and self._usage.share_percent <= self._percent_max:
            return self._usage.share_percent, "kbroker.retention.disk.percent"
        return self._percent_max, "kbroker.move.disk.percent.max"
