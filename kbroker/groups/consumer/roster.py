"""`Roster`: the members of a consumer group, with the indexes over them. Knows no records and no target."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from kbroker.groups.consumer.member import Current, Member, MemberState, Profile
from kbroker.groups.indexes import Holders, Instances, count


class Roster:
    """The members by id. Only `put` and `remove` change it. No counter holds a 0."""

    __slots__ = ("_holders", "_instances", "_protocols", "_stable_at", "assignors", "classic", "members")

    def __init__(self) -> None:
        self.members: dict[str, Member] = {}
        self.classic = 0  # members of the classic protocol
        self.assignors: Counter[str] = Counter()  # members that name each
        self._protocols: Counter[str] = Counter()  # classic members that support each
        self._instances = Instances()
        self._stable_at: Counter[int] = Counter()  # stable members by their epoch
        # A partition has more than one holder only from a log that lacks tombstones.
        self._holders: Holders[bytes] = Holders()

    def put(self, member: Member) -> None:
        """Add a member, or replace the one with its id."""
        before = self.members.get(member.id)
        self.members[member.id] = member
        if before is None or before.profile is not member.profile:
            if before is not None:
                self._count_profile(member.id, before.profile, -1)
            self._count_profile(member.id, member.profile, 1)
        if before is None or before.current is not member.current:
            if before is not None:
                self._count_current(before.current, -1)
            self._count_current(member.current, 1)

    def remove(self, member: Member) -> None:
        """Remove a member, and free its partitions."""
        del self.members[member.id]
        self._count_profile(member.id, member.profile, -1)
        self._count_current(member.current, -1)

    def find(self, member_id: str, instance_id: str | None) -> Member:
        """Return the member that a request names. KafkaError if there is none, or another has its instance id."""
        self._instances.check(member_id, instance_id, self.members)
        return self.members[member_id]

    def holder_of(self, instance_id: str | None) -> Member | None:
        """Return the static member with an instance id."""
        member_id = self._instances.member_id_of(instance_id)
        return None if member_id is None else self.members[member_id]

    def is_held(self, topic_id: bytes, partition: int) -> bool:
        """Tell whether a partition is assigned to a member, or being revoked from one."""
        return self._holders.is_held(topic_id, partition)

    def is_stable_at(self, epoch: int) -> bool:
        """Tell whether all members are stable at an epoch."""
        return self._stable_at.get(epoch, 0) == len(self.members)

    def common_protocol(self, names: Iterable[str]) -> str | None:
        """Return the first of these classic protocols that all classic members support."""
        return next((name for name in names if self._protocols[name] == self.classic), None)

    def _count_profile(self, member_id: str, profile: Profile, step: int) -> None:
        if profile.assignor is not None:
            count(self.assignors, (profile.assignor,), step)
        if profile.classic is not None:
            self.classic += step
            count(self._protocols, {each.name for each in profile.classic.protocols}, step)
        self._instances.count(member_id, profile.instance_id, step)

    def _count_current(self, current: Current, step: int) -> None:
        if current.state is MemberState.STABLE:
            count(self._stable_at, (current.epoch,), step)
        self._holders.count(current.assigned, step)
        self._holders.count(current.revoking, step)
