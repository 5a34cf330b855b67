"""`Condition`: which replicas of a partition may have lost records or are damaged, and which can be trusted.

A replica is *unproven* if it left the in-sync set after a crash, and *whole* if it has no known damage. This module
does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum

import msgspec

from kbroker.model import NO_BROKER


class Stage(IntEnum):
    """The stages of a damaged replica's repair. The repair ends when the replica has rejoined the in-sync set."""

    DAMAGED = 1  # the replica still follows, but leads only if every in-sync member is damaged
    RELEASED = 2  # the replica has left the in-sync set, and is moving its damaged files aside
    COPYING = 3


class Condition(msgspec.Struct, array_like=True):
    """The replicas of one partition that are damaged or may have lost records. Only `Leadership` changes this state."""

    # The log end offset of each replica that left the in-sync set after a crash and may have lost records, by broker
    # id. The high watermark does not advance until this dict is empty (rule 25b).
    unproven: dict[int, int] = {}
    # The log end offsets that replicas report while the partition has no leader, by broker id. An election compares
    # them to find the longest log.
    offered: dict[int, int] = {}
    repairs: dict[int, Stage] = {}
    # The leader that has verified its entire log, so that damaged replicas may be repaired from it.
    source: int = NO_BROKER
    # The last leader epoch in the log of each crashed replica in `unproven`, by broker id. Replicas report these epochs
    # only after `kbroker recover`, and the entries are kept until a leader is elected.
    last_epochs: dict[int, int] = {}

    @property
    def damaged(self) -> list[int]:
        """The replicas that still have their damaged files."""
        return list(filter(self.is_damaged, self.repairs))

    def is_damaged(self, replica: int) -> bool:
        """Tell whether a replica still has its damaged files."""
        return self.repairs.get(replica, Stage.COPYING) != Stage.COPYING

    def whole(self, replicas: Iterable[int]) -> tuple[int, ...]:
        """Return the `replicas` that have no known damage."""
        return tuple(each for each in replicas if not self.is_damaged(each))

    def may_join(self, replica: int, leader: int) -> bool:
        """Return whether a replica may join the in-sync set.

        A damaged replica may join only if its repair has not begun and the leader is damaged too.
        """
        if self.repairs.get(replica) == Stage.DAMAGED:
            return self.is_damaged(leader)
        return not self.is_damaged(replica)

    def proven(self, isr: Sequence[int], replicas: Sequence[int], majority: int) -> Sequence[int]:
        """Return the replicas that may enter the in-sync set after crashes, because their logs are the longest (rule 25c).

        `unproven` has the in-sync members that crashed. Once they are a majority of the replicas, at least one of them
        still has all committed records, because one bad disk cannot have shortened all their logs. Undetected damage
        only shortens a log, so the longest of these logs has all committed records too.
        """
        compared = len(self.unproven) >= max(2, majority)
        if whole := self.whole(self.unproven):
            # Compare last leader epochs before lengths. After `kbroker recover`, the metadata may not show that a
            # former leader was deposed, and its uncommitted records can make its log the longest.
            if all(each in self.last_epochs for each in whole):
                latest = max(self.last_epochs[each] for each in whole)
                whole = tuple(each for each in whole if self.last_epochs[each] == latest)
            ends = {each: self.unproven[each] for each in whole}
            return _longest(ends) if compared or not self.whole(isr) else ()
        if isr or not self.unproven:
            return _longest(self.unproven) if compared and not self.whole(isr) else ()
        # All former members of the in-sync set are damaged, so also compare the undamaged replicas from outside the
        # set, whose logs may be longer.
        others = self.whole(replicas)
        if any(each not in self.offered for each in others):
            return ()
        longest = _longest(self.unproven | {each: end for each in others if (end := self.offered[each])})
        return self.whole(longest)[:1] or longest

    def has_end_of(self, replica: int) -> bool:
        """Tell whether a replica has reported the end of its log."""
        return replica in self.unproven or replica in self.offered

    def end_of(self, replica: int) -> int | None:
        """Return the log end offset that a replica has reported, or None if it has not reported one."""
        return self.unproven.get(replica) or self.offered.get(replica, self.unproven.get(replica))

    def rank(self, replica: int) -> tuple[bool, bool, int]:
        """Return a replica's sort key for an unclean election, in which the highest key wins.

        Undamaged logs rank first, then former in-sync members, then longer logs. An empty log ranks last.
        """
        end = self.end_of(replica) or 0
        return end > 0 and not self.is_damaged(replica), end > 0 and replica in self.unproven, end

    def forget(self, replica: int) -> None:
        """Forget a replica whose files are gone."""
        self.unproven.pop(replica, None)
        self.offered.pop(replica, None)
        self.last_epochs.pop(replica, None)
        self.repairs.pop(replica, None)

    def prune(self, isr: Sequence[int], replicas: Sequence[int]) -> None:
        """Remove obsolete entries, such as those of unassigned replicas and the crash reports of in-sync members."""
        for replica in {*self.unproven, *self.offered, *self.repairs}.difference(replicas):
            self.forget(replica)
        for member in self.whole(isr):
            self.repairs.pop(member, None)
        for member in isr:
            self.unproven.pop(member, None)
            self.last_epochs.pop(member, None)
        if not self.damaged or self.is_damaged(self.source):
            self.source = NO_BROKER


# The condition of a partition without damaged or crashed replicas. It is shared, and must never be changed.
SOUND = Condition()


def _longest(ends: Mapping[int, int]) -> list[int]:
    return sorted(each for each, end in ends.items() if end == max(ends.values()))
