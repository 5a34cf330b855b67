"""Decides which offsets a group gets at the target. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

Place = tuple[str, int]


class Offset(NamedTuple):
    """A group's position, without a leader epoch: the target has other epochs, and Java waits for a higher one."""

    offset: int
    metadata: str = ""


Offsets = Mapping[Place, Offset]


def capped(offsets: Offsets, ends: Mapping[Place, int]) -> dict[Place, Offset]:
    """Return the offsets in the copies that have these ends. A consumer beyond an end would reset its position."""
    return {
        place: Offset(min(each.offset, ends[place]), each.metadata)
        for place, each in offsets.items()
        if place in ends
    }


def share_start(offset: int, lag: int | None, earlier_end: int) -> Offset:
    """Return a share group's start. Kafka's start offset trails, but without lag all before an earlier end is done."""
    return Offset(max(offset, earlier_end) if lag == 0 else offset)


def ahead(wanted: Offsets, present: Offsets, written: Offsets) -> set[Place]:
    """Return the partitions in which the group itself has gone further at the target. The mirror leaves those alone."""
    return {
        place
        for place, each in present.items()
        if place in wanted and each.offset > wanted[place].offset and each != written.get(place)
    }
