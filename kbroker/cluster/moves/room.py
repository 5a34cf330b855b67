"""`Usage` and `Room`: how many bytes of new replicas a broker can take, for every kind of move. No I/O.

*Free* room is the space below the move's disk usage limit, or below the broker's *share* of the disk
(`kbroker.retention.disk.percent`) if that is lower. A broker with a share also has *deletable* room, which it makes by
deleting its oldest records while the copy arrives. Those records are deleted on all replicas, so only a rebuild or a
broker removal may use deletable room, as a last resort.

Segments of tiered topics that are already archived in the bucket count neither as used nor as needed space, because a
broker deletes its local copies when its disk fills.

Brokers on the same volume, such as containers on one host, have the same room. A copy to any of them reduces it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass

import msgspec


class Usage(msgspec.Struct, frozen=True, array_like=True):
    """A broker's disk usage, and the sizes of its non-empty replicas by topic and partition."""

    total_bytes: int
    free_bytes: int
    sizes: dict[str, dict[int, int]] = {}
    threshold_percent: int = -1
    deletable_bytes: int = 0  # the size of the segments that disk-based retention may delete now
    volume: str = ""  # identifies the volume, which brokers may share; empty if unknown

    # For each replica in `sizes`, the bytes of its segments that are already archived in the bucket. `free_bytes`
    # counts these bytes as free, because the broker can offload the segments when its disk fills.
    sealed: dict[str, dict[int, int]] = {}

    @property
    def has_threshold(self) -> bool:
        """Whether the broker deletes its oldest records when its disk is over `threshold_percent` full."""
        return self.threshold_percent >= 0

    def room_bytes(self, percent: float | None = None) -> int:
        """Return the bytes that fit until the disk is `percent` full, or a negative number if it is already fuller.

        `percent` defaults to `threshold_percent` if that is set, and to 100 otherwise.
        """
        if percent is None:
            percent = self.threshold_percent if self.has_threshold else 100
        return self.free_bytes - (self.total_bytes - int(self.total_bytes * percent // 100))


@dataclass(slots=True, eq=False, repr=False)
class _Incoming:
    """The total size of the replica copies to one volume, shared by the `Room` of each broker on that volume."""

    size_bytes: int = 0


def rooms_of(usage: Mapping[int, Usage], percent_max: int) -> dict[int, Room]:
    """Return each broker's `Room` for new replicas, up to `percent_max` of its disk, with nothing reserved yet."""
    volumes: dict[str | int, _Incoming] = defaultdict(_Incoming)
    return {id: Room(each, percent_max, volumes[each.volume or id]) for id, each in usage.items()}


class Room:
    """The disk space that one broker has for new replicas, minus the copies that are in progress or planned."""

    def __init__(self, usage: Usage, percent_max: int, incoming: _Incoming) -> None:
        self._usage = usage
        self._percent_max = percent_max
        # The bytes reserved for copies to this broker, excluding copies to other brokers on the same volume.
        self._own_bytes = 0
        self._incoming = incoming

    def take(self, size_bytes: int) -> None:
        """Reserve space for a replica copy. A negative size releases the space."""
        self._own_bytes += size_bytes
        self._incoming.size_bytes += size_bytes

    @property
    def free_bytes(self) -> int:
        """The bytes that fit without deleting records. Negative if the disk is over its limit."""
        usage = self._usage
        return min(usage.room_bytes(self._percent_max), usage.room_bytes()) - self._incoming.size_bytes

    @property
    def bytes_with_deletion(self) -> int:
        """The bytes of new replicas that fit if disk-based retention deletes all the old records that it may."""
        usage = self._usage
        if not usage.has_threshold:
            return self.free_bytes
        by_deleting = usage.room_bytes() + usage.deletable_bytes
        return max(usage.room_bytes(self._percent_max), by_deleting) - self._incoming.size_bytes

    @property
    def bytes_until_full(self) -> int:
        """The bytes that fit until the disk is 100% full, if the broker deletes all the old records that it may."""
        return self._usage.free_bytes + self._usage.deletable_bytes - self._incoming.size_bytes

    @property
    def deleted_bytes(self) -> int:
        """The bytes of records that the broker deletes for the incoming copies."""
        beyond = self._incoming.size_bytes - max(0, self._usage.room_bytes())
        return (
            beyond * self._own_bytes // self._incoming.size_bytes
            if beyond > 0 and self._usage.has_threshold
            else 0
        )

    @property
    def limit(self) -> tuple[int, str]:
        """The disk percentage that limits `free_bytes`, and the name of the config that sets it."""
        if self._usage.has_threshold and self._usage.threshold_percent <= self._percent_max:
            return self._usage.threshold_percent, "kbroker.retention.disk.percent"
        return self._percent_max, "kbroker.move.disk.percent.max"
