"""`Usage` and `Room`: how many bytes of new replicas a broker can take. Every kind of move asks here. Pure.

*Free* room ends at the move's limit, or at the broker's share (`kbroker.retention.disk.percent`) if that is lower: a copy
within it deletes nothing. A broker with a share also has *deletable* room, which it makes by deleting its oldest records
while the copy arrives. Those records go on all replicas, so only a rebuild or a removal may use it, as a last resort.

Sealed segments of tiered topics neither take room nor need any, since a disk that fills offloads them.

Brokers that share a volume, as containers on one host do, have one room together: the copies to any of them count.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass

import msgspec


class Usage(msgspec.Struct, frozen=True, array_like=True):
    """A broker's disk, and the sizes of its replicas that have records, by topic and partition.

    Versions before 0.15 neither send nor read the fields after `sizes`, and later ones may lack the last two.
    """

    total_bytes: int
    free_bytes: int
    sizes: dict[str, dict[int, int]] = {}
    share_percent: int = -1
    deletable_bytes: int = 0  # of the segments that the share may delete now
    volume: str = ""  # equal for brokers on one volume; empty if it is not known
    sealed: dict[str, dict[int, int]] = {}  # the archived parts of `sizes`; `free_bytes` includes them

    @property
    def has_share(self) -> bool:
        """Whether the broker deletes records above a share of its disk."""
        return self.share_percent >= 0

    def room_bytes(self, percent: float | None = None) -> int:
        """Return the bytes until the disk is so full, or else at its share, or else full. Negative beyond that."""
        if percent is None:
            percent = self.share_percent if self.has_share else 100
        return self.free_bytes - (self.total_bytes - int(self.total_bytes * percent // 100))


@dataclass(slots=True)
class _Incoming:
    """The copies to one volume."""

    size_bytes: int = 0


def rooms_of(usage: Mapping[int, Usage], percent_max: int) -> dict[int, Room]:
    """Return the room of each broker, with no copy counted yet."""
    volumes: dict[str | int, _Incoming] = defaultdict(_Incoming)
    return {id: Room(each, percent_max, volumes[each.volume or id]) for id, each in usage.items()}


class Room:
    """The room of one broker, less the copies that are under way or planned."""

    def __init__(self, usage: Usage, percent_max: int, incoming: _Incoming) -> None:
        self._usage = usage
        self._percent_max = percent_max
        self._own_bytes = 0  # the part of the volume's incoming bytes that this broker gets
        self._incoming = incoming

    def take(self, size_bytes: int) -> None:
        """Count a copy, or with a negative size give its room back."""
        self._own_bytes += size_bytes
        self._incoming.size_bytes += size_bytes

    @property
    def free_bytes(self) -> int:
        """The bytes that fit without a deletion; negative beyond the limit."""
        usage = self._usage
        return min(usage.room_bytes(self._percent_max), usage.room_bytes()) - self._incoming.size_bytes

    @property
    def bytes_with_deletion(self) -> int:
        """The bytes that fit if the broker deletes what it may."""
        usage = self._usage
        if not usage.has_share:
            return self.free_bytes
        by_deleting = usage.room_bytes() + usage.deletable_bytes
        return max(usage.room_bytes(self._percent_max), by_deleting) - self._incoming.size_bytes

    @property
    def bytes_until_full(self) -> int:
        """The bytes that the disk can hold at all, if the broker deletes what it may."""
        return self._usage.free_bytes + self._usage.deletable_bytes - self._incoming.size_bytes

    @property
    def deleted_bytes(self) -> int:
        """The bytes of records that the broker deletes for the incoming copies."""
        beyond = self._incoming.size_bytes - max(0, self._usage.room_bytes())
        return (
            beyond * self._own_bytes // self._incoming.size_bytes
            if beyond > 0 and self._usage.has_share
            else 0
        )

    @property
    def limit(self) -> tuple[int, str]:
        """The percentage at which the free room ends, and the option that sets it."""
        if self._usage.has_share and self._usage.share_percent <= self._percent_max:
            return self._usage.share_percent, "kbroker.retention.disk.percent"
        return self._percent_max, "kbroker.move.disk.percent.max"
