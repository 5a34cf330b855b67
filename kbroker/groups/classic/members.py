"""`Roster`: the members of one classic group, its leader, the requests that wait, and the protocols in common.

Knows no group state, no timers and no answers: `classic` decides.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Self

from kbroker.errors import ErrorCode
from kbroker.groups.events import MemberRecord, MemberView, Protocol

NOBODY: Any = object()  # nobody waits (`to` may be anything, None too)
NEVER = float("inf")


class Member:
    """A member of a classic group: its ids, timeouts, protocols, assignment and waiting requests."""

    __slots__ = (
        "assignment",
        "client_host",
        "client_id",
        "expires_at",
        "instance_id",
        "is_new",
        "join_to",
        "member_id",
        "protocols",
        "rebalance_timeout_ms",
        "session_timeout_ms",
        "sync_to",
    )

    def __init__(
        self,
        *,
        member_id: str,
        instance_id: str | None,
        client_id: str,
        client_host: str,
        rebalance_timeout_ms: int,
        session_timeout_ms: int,
        protocols: tuple[Protocol, ...],
        assignment: bytes = b"",
        is_new: bool = False,
    ) -> None:
        self.member_id = member_id
        self.instance_id = instance_id
        self.client_id = client_id
        self.client_host = client_host
        self.rebalance_timeout_ms = rebalance_timeout_ms
        self.session_timeout_ms = session_timeout_ms
        self.protocols = protocols
        self.assignment = assignment
        self.is_new = is_new  # in no generation yet: it knows no member id and cannot send heartbeats
        self.join_to: Any = NOBODY  # gets the answer to its JoinGroup; set by the Roster alone
        self.sync_to: Any = NOBODY  # gets the answer to its SyncGroup
        self.expires_at = NEVER  # monotonic: its session ends then, unless a request renews it

    @classmethod
    def restored(cls, record: MemberRecord, protocol_name: str | None) -> Self:
        """Return a member from its record. Of its protocols only that of its generation is known."""
        unsaid = record.rebalance_timeout_ms == -1  # written by an old broker
        return cls(
            member_id=record.member_id,
            instance_id=record.instance_id,
            client_id=record.client_id,
            client_host=record.client_host,
            rebalance_timeout_ms=record.session_timeout_ms if unsaid else record.rebalance_timeout_ms,
            session_timeout_ms=record.session_timeout_ms,
            protocols=(Protocol(protocol_name or "", record.subscription),),
            assignment=record.assignment,
        )

    @property
    def waits(self) -> bool:
        """Whether a JoinGroup or SyncGroup of the member waits for its answer.

        A member that waits counts as alive.
        """
        return self.join_to is not NOBODY or self.sync_to is not NOBODY

    def live_until(self, monotonic: float) -> None:
        """Set the end of the member's session."""
        self.expires_at = monotonic

    def enter_generation(self) -> None:
        """Count the member among those that know their id and send heartbeats."""
        self.is_new = False

    def assign(self, assignment: bytes) -> None:
        """Set the member's assignment."""
        self.assignment = assignment

    def wait_for_assignment(self, to: Any) -> None:
        """Remember the SyncGroup request that waits for its answer."""
        self.sync_to = to

    def take_waiting_sync(self) -> Any:
        """Return the SyncGroup request that waits, and remember none."""
        to, self.sync_to = self.sync_to, NOBODY
        return to

    def metadata(self, protocol_name: str | None) -> bytes:
        """Return the member's metadata for a protocol."""
        for protocol in self.protocols:
            if protocol.name == protocol_name:
                return protocol.metadata
        return b""

    def record(self, protocol_name: str | None, assignment: bytes) -> MemberRecord:
        """Return the member as the log stores it."""
        return MemberRecord(
            self.member_id,
            self.instance_id,
            self.client_id,
            self.client_host,
            self.rebalance_timeout_ms,
            self.session_timeout_ms,
            self.metadata(protocol_name),
            assignment,
        )

    def view(self, protocol_name: str | None) -> MemberView:
        """Return the member for DescribeGroups; without a protocol its metadata is left out."""
        return MemberView(
            self.member_id,
            self.instance_id,
            self.client_id,
            self.client_host,
            self.metadata(protocol_name),
            self.assignment,
        )


def offered_bytes(protocols: tuple[Protocol, ...]) -> int:
    """Return the bytes of a member's metadata in all its protocols."""
    return sum([len(protocol.metadata) for protocol in protocols])


class Roster:
    """All members of a group. Its leader, if it has one, is a member; a group with members has one."""

    __slots__ = ("_instances", "_supporters", "joining", "leader", "members", "offered_bytes")

    def __init__(self) -> None:
        self.members: dict[str, Member] = {}  # by id, those longest here first
        self.leader: str | None = None
        self.joining = 0  # members who wait for the answer to their JoinGroup
        self.offered_bytes = 0  # the metadata of all protocols of all members
        self._instances: dict[str, str] = {}  # instance id -> member id
        self._supporters: dict[str, int] = {}  # protocol -> how many members support it; never 0

    def __len__(self) -> int:
        return len(self.members)

    def check(self, member_id: str, instance_id: str | None) -> ErrorCode:
        """Return NONE if these ids are those of a member that also holds the instance id (KIP-345), else the error."""
        if instance_id is not None:
            holder = self._instances.get(instance_id)
            if holder is not None and holder != member_id:
                return ErrorCode.FENCED_INSTANCE_ID
            if holder is None:
                return ErrorCode.UNKNOWN_MEMBER_ID
        return ErrorCode.NONE if member_id in self.members else ErrorCode.UNKNOWN_MEMBER_ID

    def holder_of(self, instance_id: str | None) -> Member | None:
        """Return the static member that has this instance id."""
        member_id = None if instance_id is None else self._instances.get(instance_id)
        return None if member_id is None else self.members[member_id]

    # -- who is in it

    def add(self, member: Member) -> None:
        """Add a member whose id and instance id are free. The first member leads."""
        self.members[member.member_id] = member
        if member.instance_id is not None:
            self._instances[member.instance_id] = member.member_id
        if self.leader is None:
            self.leader = member.member_id
        self._count(member.protocols, 1)

    def remove(self, member: Member) -> None:
        """Remove a member whose requests are answered. If it led, the member that joined first leads now."""
        assert not member.waits, "answered before it goes"
        del self.members[member.member_id]
        if member.instance_id is not None:
            del self._instances[member.instance_id]
        if self.leader == member.member_id:
            self.leader = next(iter(self.members), None)
        self._count(member.protocols, -1)

    def rename(self, member: Member, member_id: str) -> None:
        """Give a static member another id: it came back, or that could not be written. The rest of it stays."""
        assert member.instance_id is not None, "only a static member"
        del self.members[member.member_id]
        if self.leader == member.member_id:
            self.leader = member_id
        member.member_id = member_id
        self.members[member_id] = member
        self._instances[member.instance_id] = member_id

    def update(
        self, member: Member, protocols: tuple[Protocol, ...], rebalance_ms: int, session_ms: int
    ) -> None:
        """Replace a member's protocols and timeouts by those of its newest JoinGroup."""
        self._count(member.protocols, -1)
        member.protocols = protocols
        self._count(protocols, 1)
        member.rebalance_timeout_ms = rebalance_ms
        member.session_timeout_ms = session_ms

    # -- who has joined

    def wait_to_join(self, member: Member, to: Any) -> None:
        """Let a JoinGroup wait for the next generation. An earlier one of this member is answered already."""
        assert member.join_to is NOBODY, "one waits at a time"
        member.join_to = to
        self.joining += 1

    def take_joiner(self, member: Member) -> Any:
        """Return the `to` of the member's waiting JoinGroup, to be answered now; NOBODY if none waits."""
        to = member.join_to
        if to is not NOBODY:
            member.join_to = NOBODY
            self.joining -= 1
        return to

    def restore_leader(self, member_id: str | None) -> None:
        """Make the leader of a stored generation the leader, if it is a member."""
        if member_id in self.members:
            self.leader = member_id

    def elect_joined_leader(self) -> bool:
        """Tell whether any member has joined. If so the leader is one that has, the old one if possible."""
        if self.joining and self.leader is not None and self.members[self.leader].join_to is NOBODY:
            self.leader = next(m.member_id for m in self.members.values() if m.join_to is not NOBODY)
        return self.joining > 0

    # -- what they can

    def supports(self, protocols: Iterable[Protocol]) -> bool:
        """Tell whether all members support one of these protocols."""
        return any(self._supporters.get(protocol.name, 0) == len(self.members) for protocol in protocols)

    def select_protocol(self) -> str:
        """Return the protocol with the most votes. Each member votes for its first one that all members support."""
        everybody = len(self.members)
        common = [name for name, supporters in self._supporters.items() if supporters == everybody]
        if len(common) == 1:
            return common[0]
        votes: dict[str, int] = {}
        for member in self.members.values():
            name = next(p.name for p in member.protocols if self._supporters[p.name] == everybody)
            votes[name] = votes.get(name, 0) + 1
        return max(votes, key=votes.__getitem__)

    def rebalance_timeout_ms(self) -> int:
        """The most patient member's."""
        return max(0, max((member.rebalance_timeout_ms for member in self.members.values()), default=0))

    def _count(self, protocols: tuple[Protocol, ...], step: int) -> None:
        self.offered_bytes += step * offered_bytes(protocols)
        for name in {protocol.name for protocol in protocols}:  # a list may name one twice
            supporters = self._supporters.get(name, 0) + step
            if supporters:
                self._supporters[name] = supporters
            else:
                del self._supporters[name]
