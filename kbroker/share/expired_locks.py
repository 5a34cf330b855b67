"""`ExpiredLocks`: counts the records that members of share groups have not acknowledged in time, in memory.

The counts outlive their share partitions, which end with their last member or with a change of the leader.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import NamedTuple

from kbroker.model import TopicPartition
from kbroker.seams import Clock

# A group's counts are forgotten when none of its locks has expired for this time, or beyond this number of groups.
KEPT_SECONDS = 3600.0
GROUPS_MAX = 10_000


class Expired(NamedTuple):
    """The records of a partition or a group whose locks have expired. A record counts once for each delivery."""

    records: int
    last_at: float  # monotonic seconds


_NONE = Expired(0, 0.0)


class ExpiredLocks:
    """The counts of one broker."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._groups: OrderedDict[str, Expired] = OrderedDict()  # in the order of their last expiry
        self._partitions: dict[str, dict[TopicPartition, Expired]] = {}  # by group

    def count(self, group_id: str, tp: TopicPartition, records: int) -> None:
        """Count records whose locks have just expired."""
        self._forget_old()
        now, partitions = self._clock.monotonic(), self._partitions.setdefault(group_id, {})
        partitions[tp] = Expired(partitions.get(tp, _NONE).records + records, now)
        self._groups[group_id] = Expired(self._groups.pop(group_id, _NONE).records + records, now)

    def by_partition(self, group_id: str) -> dict[TopicPartition, Expired]:
        """Return the counts of one group."""
        self._forget_old()
        return dict(self._partitions.get(group_id, {}))

    def by_group(self) -> dict[str, int]:
        """Return the number of records of each group that has some."""
        self._forget_old()
        return {group_id: expired.records for group_id, expired in self._groups.items()}

    def _forget_old(self) -> None:
        groups, since = self._groups, self._clock.monotonic() - KEPT_SECONDS
        while groups and (len(groups) > GROUPS_MAX or next(iter(groups.values())).last_at < since):
            group_id, _ = groups.popitem(last=False)
            del self._partitions[group_id]
