"""`RecentCounts`: counts one kind of event of share groups, such as expired locks or dead letters, in memory.

The counts outlive their share partitions, which end with their last member or with a change of the leader.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import NamedTuple

from kbroker.model import TopicPartition
from kbroker.seams import Clock

# A group's counts are forgotten when it has had no event for this time, or beyond this number of groups.
KEPT_SECONDS = 3600.0
GROUPS_MAX = 10_000


class Count(NamedTuple):
    """The records of a partition or a group that the event has happened to. A record counts each time."""

    records: int
    last_at: float  # monotonic seconds


_NONE = Count(0, 0.0)


class RecentCounts:
    """The counts of one broker."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._groups: OrderedDict[str, Count] = OrderedDict()  # in the order of their last event
        self._partitions: dict[str, dict[TopicPartition, Count]] = {}  # by group

    def count(self, group_id: str, tp: TopicPartition, records: int) -> None:
        """Count records that the event has just happened to."""
        self._forget_old()
        now, partitions = self._clock.monotonic(), self._partitions.setdefault(group_id, {})
        partitions[tp] = Count(partitions.get(tp, _NONE).records + records, now)
        self._groups[group_id] = Count(self._groups.pop(group_id, _NONE).records + records, now)

    def by_partition(self, group_id: str) -> dict[TopicPartition, Count]:
        """Return the counts of one group."""
        self._forget_old()
        return dict(self._partitions.get(group_id, {}))

    def by_group(self) -> dict[str, int]:
        """Return the number of records of each group that has some."""
        self._forget_old()
        return {group_id: count.records for group_id, count in self._groups.items()}

    def ages_by_group(self) -> dict[str, float]:
        """Return the seconds since the last event of each group that has some."""
        self._forget_old()
        now = self._clock.monotonic()
        return {group_id: now - count.last_at for group_id, count in self._groups.items()}

    def _forget_old(self) -> None:
        groups, since = self._groups, self._clock.monotonic() - KEPT_SECONDS
        while groups and (len(groups) > GROUPS_MAX or next(iter(groups.values())).last_at < since):
            group_id, _ = groups.popitem(last=False)
            del self._partitions[group_id]
