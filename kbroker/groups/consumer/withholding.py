"""`ConsumerWithholding`: keeps partitions from the members of a consumer group while their offsets are reset.

The target assignment keeps the partitions. Members are reconciled towards their target without them, and stay in the
state UNRELEASED, as if another member held them. That state is stored, so after a failover, a coordinator of any version
gives each member the rest of its target.

The group epoch is raised, so the partitions return in a later member epoch, which fences late commits for them.
"""

from __future__ import annotations

from collections.abc import Callable

from kbroker.groups.consumer.events import Partitions
from kbroker.groups.consumer.member import Current, Held, Member, reconcile
from kbroker.groups.events import Now
from kbroker.groups.held import STATIC_LEAVE_EPOCH, owns_any, split
from kbroker.groups.members import Members, MemberState
from kbroker.groups.target import Assignment


class ConsumerWithholding:
    """The partitions that no member of one consumer group may get."""

    def __init__(self, partitions: Assignment, timeout_ms: int) -> None:
        self.timeout_ms = timeout_ms  # the longest that the group waits for a member
        self._epoch = 0
        self._partitions = partitions

    def begin(self, members: Members[Member], now: Now) -> None:
        """Request a rebalance, and start the timeouts of the members that hold the partitions."""
        for member in list(members.by_id.values()):
            current = member.current
            if not any(owns_any(self._partitions, held) for held in (current.assigned, current.revoking)):
                continue
            if current.epoch == STATIC_LEAVE_EPOCH:
                # The member has left, so it has nothing to revoke.
                kept = current._replace(assigned=self.without(current.assigned))
                members.save_current(member._replace(current=kept), now)
            else:
                members.rebalances.set(member.id, now.monotonic + self.timeout_ms / 1000)
        members.rebalance_for(None, "offsets are reset")

    def last_until(self, epoch: int) -> None:
        """Set the first epoch in which the partitions may be assigned again."""
        self._epoch = epoch

    def has_released(self, target_epoch: int, is_held: Callable[[bytes, int], bool]) -> bool:
        """Return whether no member holds any of the partitions, and the next holder would get them in a new epoch."""
        return target_epoch >= self._epoch and not any(
            is_held(topic_id, at) for topic_id, some in self._partitions.items() for at in some
        )

    def includes(self, topic_id: bytes, partition: int) -> bool:
        """Return whether a partition is withheld."""
        return partition in self._partitions.get(topic_id, ())

    def without(self, held: Held) -> Held:
        """Return a member's partitions, except the withheld ones."""
        return split(held, self._partitions)[1]

    def reconcile(
        self,
        current: Current,
        target_epoch: int,
        target: Assignment,
        owned: Partitions | None,
        is_held: Callable[[bytes, int], bool],
    ) -> Current:
        """Return a member's next state like `member.reconcile`, but without the withheld partitions."""
        allowed = {id: some.difference(self._partitions.get(id, ())) for id, some in target.items()}
        after = reconcile(current, target_epoch, allowed, owned, is_held)
        if after.state is MemberState.STABLE and allowed != target:
            return after._replace(state=MemberState.UNRELEASED)
        return after
