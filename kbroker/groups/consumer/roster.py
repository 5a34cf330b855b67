"""`Roster`: the `Holdings` of a consumer group, and its counts of profiles. Knows no records and no target."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from kbroker.groups.consumer.events import Partitions
from kbroker.groups.consumer.member import Member, reconcile
from kbroker.groups.indexes import Holders, count
from kbroker.groups.target import Assignment


class Roster:
    """Indexes over the members. Only `change` changes them. No counter holds a 0."""

    __slots__ = ("_protocols", "assignors", "classic", "holders")

    def __init__(self) -> None:
        self.classic = 0  # members of the classic protocol
        self.assignors: Counter[str] = Counter()  # members that name each
        # Assigned or being revoked. A partition has more than one holder only from a log that lacks tombstones.
        self.holders: Holders[bytes] = Holders()
        self._protocols: Counter[str] = Counter()  # classic members that support each

    def change(self, before: Member | None, after: Member | None) -> None:
        """Count a member that comes, changes or goes."""
        for member, step in ((before, -1), (after, 1)):
            if member is not None:
                self._count(member, step)

    def step(self, member: Member, epoch: int, wanted: Assignment, owned: Partitions | None) -> Member:
        """Return the member after its next step towards its part of a target."""
        return member._replace(current=reconcile(member.current, epoch, wanted, owned, self.holders.is_held))

    def common_protocol(self, names: Iterable[str]) -> str | None:
        """Return the first of these classic protocols that all classic members support."""
        return next((name for name in names if self._protocols[name] == self.classic), None)

    def _count(self, member: Member, step: int) -> None:
        _, profile, current = member
        if profile.assignor is not None:
            count(self.assignors, (profile.assignor,), step)
        if profile.classic is not None:
            self.classic += step
            count(self._protocols, {each.name for each in profile.classic.protocols}, step)
        self.holders.count(current.assigned, step)
        self.holders.count(current.revoking, step)
