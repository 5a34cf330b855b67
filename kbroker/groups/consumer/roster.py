"""`Roster`: tracks the partitions that a consumer group's members hold, and counts their assignors and protocols.

It also tracks which members have not acknowledged a change to their partitions, because the change may need to be resent.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from enum import Enum, auto
from typing import TYPE_CHECKING

from kbroker.groups.consumer.events import Partitions
from kbroker.groups.consumer.member import Member, reconcile
from kbroker.groups.held import owns_exactly
from kbroker.groups.indexes import Holders, count
from kbroker.groups.members import MemberState
from kbroker.groups.target import Assignment

if TYPE_CHECKING:
    from kbroker.groups.consumer.withholding import ConsumerWithholding


class Resend(Enum):
    """For how long heartbeat responses repeat a member's assignment."""

    ONCE = auto()
    UNTIL_ACKNOWLEDGED = auto()


class Roster:
    """Indexes over a group's members. Call `change` for every change to a member. Counters that reach 0 are removed."""

    __slots__ = ("_protocols", "assignors", "classic", "holders", "resending", "withholding")

    def __init__(self) -> None:
        # The number of members that use the classic protocol.
        self.classic = 0
        # The number of members that request each assignor.
        self.assignors: Counter[str] = Counter()
        # The partitions that are assigned or being revoked. A partition can have several holders only if the group was
        # loaded from a log with missing tombstones.
        self.holders: Holders[bytes] = Holders()
        # By id, the members whose assignment changed without a new member epoch, and that have not reported the new
        # assignment yet. The epoch in such a member's heartbeat does not show whether the member received the change.
        self.resending: dict[str, Resend] = {}
        self.withholding: ConsumerWithholding | None = None  # set only during a reset of offsets
        self._protocols: Counter[str] = Counter()  # the number of classic members that support each protocol

    def change(self, before: Member | None, after: Member | None) -> None:
        """Update the indexes for a member that joins (`before` is None), changes, or leaves (`after` is None)."""
        for member, step in ((before, -1), (after, 1)):
            if member is not None:
                self._count(member, step)
        if after is not None:
            self._plan_resend(before, after)
        elif before is not None:
            self.resending.pop(before.id, None)

    def _plan_resend(self, before: Member | None, after: Member) -> None:
        """Decide whether heartbeat responses must repeat the assignment of a member that was added or changed."""
        current = after.current
        if current.previous_epoch != current.epoch:
            # The epoch in the member's next heartbeat shows whether the member received this change.
            self.resending.pop(after.id, None)
        elif before is None:
            # The member was loaded from the log, which does not store acknowledgments. A member that is revoking
            # partitions still has to acknowledge that. Any other member may never report its assignment again.
            is_revoking = current.state is MemberState.UNREVOKED
            self.resending[after.id] = Resend.UNTIL_ACKNOWLEDGED if is_revoking else Resend.ONCE
        elif before.current.assigned != current.assigned:
            self.resending[after.id] = Resend.UNTIL_ACKNOWLEDGED

    def take_resend(self, member: Member, owned: Partitions | None) -> bool:
        """Process a heartbeat that reports `owned`, and return whether its response must repeat the assignment."""
        resend = self.resending.get(member.id)
        if resend is None:
            return False
        acknowledges = owned is not None and owns_exactly(owned, member.current.assigned)
        if acknowledges or resend is Resend.ONCE:
            del self.resending[member.id]
        return not acknowledges

    def step(self, member: Member, epoch: int, wanted: Assignment, owned: Partitions | None) -> Member:
        """Return the member after one reconciliation step towards `wanted`, its target assignment at `epoch`."""
        step = reconcile if self.withholding is None else self.withholding.reconcile
        return member._replace(current=step(member.current, epoch, wanted, owned, self.holders.is_held))

    def withhold(self, withholding: ConsumerWithholding | None) -> None:
        """Make `step` leave out the withheld partitions, or end that."""
        self.withholding = withholding

    def common_protocol(self, names: Iterable[str]) -> str | None:
        """Return the first protocol in `names` that all classic members support, or None."""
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
