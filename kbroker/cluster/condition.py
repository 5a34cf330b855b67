"""`Condition`: what the cluster knows of a partition's replicas beyond its ISR, and which of them it trusts. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum

import msgspec

from kbroker.model import NO_BROKER


class Stage(IntEnum):
    """The stages of a repair. A repair ends when its replica has joined the ISR."""

    DAMAGED = 1  # the replica follows as before, and leads only where no member is whole
    RELEASED = 2  # it is outside the ISR, and puts its files aside
    COPYING = 3


class Condition(msgspec.Struct, array_like=True):
    """The replicas of one partition that are in doubt. Only `Leadership` changes it."""

    # Log ends of the members that have left the ISR after a crash. Nothing is committed while there are any (rule 25b).
    unproven: dict[int, int] = {}
    offered: dict[int, int] = {}  # log ends of the other replicas, while the partition has no leader
    repairs: dict[int, Stage] = {}
    source: int = NO_BROKER  # the leader that has read its whole log, and found no damage
    # The last leader epochs of unproven logs after `kbroker recover`, while the partition has no leader.
    last_epochs: dict[int, int] = {}

    @property
    def damaged(self) -> list[int]:
        """The replicas that still have their damaged files."""
        return list(filter(self.is_damaged, self.repairs))

    def is_damaged(self, replica: int) -> bool:
        """Tell whether a replica still has its damaged files."""
        return self.repairs.get(replica, Stage.COPYING) != Stage.COPYING

    def whole(self, replicas: Iterable[int]) -> tuple[int, ...]:
        """Return those of `replicas` in which no damage is known."""
        return tuple(each for each in replicas if not self.is_damaged(each))

    def may_join(self, replica: int, leader: int) -> bool:
        """Tell whether a replica may join the ISR. A damaged one may only where no whole leader can repair it."""
        if self.repairs.get(replica) == Stage.DAMAGED:
            return self.is_damaged(leader)
        return not self.is_damaged(replica)

    def proven(self, isr: Sequence[int], replicas: Sequence[int], majority: int) -> Sequence[int]:
        """Return the replicas that enter the ISR by the length of their logs (rule 25c).

        A majority of the unproven logs has a whole one, which holds all committed records. Damage that recovery cannot
        see only shortens a log, so the longest holds them too.
        """
        compared = len(self.unproven) >= max(2, majority)
        if whole := self.whole(self.unproven):
            # A recovery may have lost the election that deposed a member, whose uncommitted end can be the longest.
            if all(each in self.last_epochs for each in whole):
                latest = max(self.last_epochs[each] for each in whole)
                whole = tuple(each for each in whole if self.last_epochs[each] == latest)
            ends = {each: self.unproven[each] for each in whole}
            return _longest(ends) if compared or not self.whole(isr) else ()
        if isr or not self.unproven:
            return _longest(self.unproven) if compared and not self.whole(isr) else ()
        # All members are damaged. A whole replica that was outside the ISR may hold more than they do.
        others = self.whole(replicas)
        if any(each not in self.offered for each in others):
            return ()
        longest = _longest(self.unproven | {each: end for each in others if (end := self.offered[each])})
        return self.whole(longest)[:1] or longest

    def has_end_of(self, replica: int) -> bool:
        """Tell whether a replica has reported the end of its log."""
        return replica in self.unproven or replica in self.offered

    def end_of(self, replica: int) -> int | None:
        """Return the log end that a replica has reported: 0 for an empty log, None without a report."""
        return self.unproven.get(replica) or self.offered.get(replica, self.unproven.get(replica))

    def rank(self, replica: int) -> tuple[bool, bool, int]:
        """Return a replica's rank in an unclean election: whole logs first, then former members, then long logs."""
        end = self.end_of(replica) or 0
        return end > 0 and not self.is_damaged(replica), end > 0 and replica in self.unproven, end

    def forget(self, replica: int) -> None:
        """Forget a replica whose files are gone."""
        self.unproven.pop(replica, None)
        self.offered.pop(replica, None)
        self.last_epochs.pop(replica, None)
        self.repairs.pop(replica, None)

    def prune(self, isr: Sequence[int], replicas: Sequence[int]) -> None:
        """Forget the replicas that have moved away, and the doubts that end with joining the ISR."""
        for replica in {*self.unproven, *self.offered, *self.repairs}.difference(replicas):
            self.forget(replica)
        for member in self.whole(isr):
            self.repairs.pop(member, None)
        for member in isr:
            self.unproven.pop(member, None)
            self.last_epochs.pop(member, None)
        if not self.damaged or self.is_damaged(self.source):
            self.source = NO_BROKER


SOUND = Condition()  # of a partition without doubts; never changed


def _longest(ends: Mapping[int, int]) -> list[int]:
    return sorted(each for each, end in ends.items() if end == max(ends.values()))
