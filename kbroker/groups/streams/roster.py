"""`Roster`: the members of a streams group, with the indexes over them. Knows no records and no target."""

from __future__ import annotations

from kbroker.groups.indexes import Holders, Instances, count
from kbroker.groups.streams.member import Member, MemberState


class Roster:
    """The members by id. Only `put` and `remove` change it."""

    __slots__ = ("_by_process", "_instances", "_stable_at", "active", "members")

    def __init__(self) -> None:
        self.members: dict[str, Member] = {}
        self.active: Holders[str] = Holders()  # assigned or being revoked
        self._by_process: dict[str, Holders[str]] = {}  # tasks in any role
        self._instances = Instances()
        self._stable_at: dict[int, int] = {}  # stable members by their epoch

    def put(self, member: Member) -> None:
        """Add a member, or replace the one with its id."""
        if (before := self.members.get(member.id)) is not None:
            self._count(before, -1)
        self.members[member.id] = member
        self._count(member, 1)

    def remove(self, member: Member) -> None:
        """Remove a member, and free its tasks."""
        del self.members[member.id]
        self._count(member, -1)

    def find(self, member_id: str, instance_id: str | None) -> Member:
        """Return the member that a request names. KafkaError if there is none, or another has its instance id."""
        self._instances.check(member_id, instance_id, self.members)
        return self.members[member_id]

    def holder_of(self, instance_id: str | None) -> Member | None:
        """Return the static member with an instance id."""
        member_id = self._instances.member_id_of(instance_id)
        return None if member_id is None else self.members[member_id]

    def of_process(self, process_id: str) -> Holders[str]:
        """Return the tasks that the members of a process hold."""
        return self._by_process.get(process_id) or Holders()

    def is_stable_at(self, epoch: int) -> bool:
        """Tell whether all members are stable at an epoch."""
        return self._stable_at.get(epoch, 0) == len(self.members)

    def _count(self, member: Member, step: int) -> None:
        current, process_id = member.current, member.profile.process_id
        self._instances.count(member.id, member.profile.instance_id, step)
        if current.state is MemberState.STABLE:
            count(self._stable_at, (current.epoch,), step)
        process = self._by_process[process_id] = self.of_process(process_id)
        for held in (current.assigned, current.revoking):
            self.active.count(held.active, step)
            process.count(held.active, step)
            process.count(held.standby, step)
        if not process:
            del self._by_process[process_id]
