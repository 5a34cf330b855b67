"""`Roster` holds a classic group's members, its leader, their waiting requests and their common protocols.

`ClassicGroup` owns the group's state and timers, and decides on the responses.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Self

from kbroker.errors import ErrorCode
from kbroker.groups.events import MemberRecord, MemberView, Protocol

# Stands in for a request's reply handle (its `to` field) when no request is waiting. None cannot be used, because None is
# a valid reply handle.
NOBODY: Any = object()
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
        # Whether the member has not been in a generation yet, and so cannot send heartbeats.
        self.is_new = is_new
        # The reply handle of the member's waiting JoinGroup. Only `Roster` sets it.
        self.join_to: Any = NOBODY
        # The reply handle of the member's waiting SyncGroup.
        self.sync_to: Any = NOBODY
        self.expires_at = NEVER  # the monotonic time at which the session expires unless it is renewed

    @classmethod
    def restored(cls, record: MemberRecord, protocol_name: str | None) -> Self:
        """Rebuild a member from its record, which has the metadata of only the generation's protocol."""
        unsaid = record.rebalance_timeout_ms == -1  # older record versions have no rebalance timeout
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

    def set_client(self, client_id: str, client_host: str) -> None:
        """Replace the client id and address with which the member first joined."""
        self.client_id, self.client_host = client_id, client_host

    def enter_generation(self) -> None:
        """Mark the member as part of a generation, so that it is expected to send heartbeats."""
        self.is_new = False

    def assign(self, assignment: bytes) -> None:
        """Set the member's assignment."""
        self.assignment = assignment

    def wait_for_assignment(self, to: Any) -> None:
        """Remember the SyncGroup request that waits for its answer."""
        self.sync_to = to

    def take_waiting_sync(self) -> Any:
        """Remove and return the reply handle of the waiting SyncGroup, or NOBODY if none is waiting."""
        to, self.sync_to = self.sync_to, NOBODY
        return to

    def metadata(self, protocol_name: str | None) -> bytes:
        """Return the member's metadata for a protocol."""
        for protocol in self.protocols:
            if protocol.name == protocol_name:
                return protocol.metadata
        return b""

    def record(self, protocol_name: str | None, assignment: bytes) -> MemberRecord:
        """Return the member's entry in the group's log record, with its metadata for `protocol_name`."""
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
        """Return the member for DescribeGroups. Its metadata is empty if `protocol_name` is None."""
        return MemberView(
            self.member_id,
            self.instance_id,
            self.client_id,
            self.client_host,
            self.metadata(protocol_name),
            self.assignment,
        )


def offered_bytes(protocols: tuple[Protocol, ...]) -> int:
    """Return the total size in bytes of the metadata in a member's protocols."""
    return sum([len(protocol.metadata) for protocol in protocols])


class Roster:
    """All members of a classic group. A group with members always has one of them as its leader."""

    __slots__ = ("_instances", "_supporters", "joining", "leader", "members", "offered_bytes")

    def __init__(self) -> None:
        self.members: dict[str, Member] = {}  # by member id, oldest first
        self.leader: str | None = None
        self.joining = 0  # the number of members with a waiting JoinGroup
        self.offered_bytes = 0  # the total size of all members' protocol metadata
        self._instances: dict[str, str] = {}  # instance id -> member id
        self._supporters: dict[str, int] = {}  # protocol -> how many members support it; never 0

    def __len__(self) -> int:
        return len(self.members)

    def check(self, member_id: str, instance_id: str | None) -> ErrorCode:
        """Return NONE if `member_id` is a member and owns `instance_id`, if one is given (KIP-345).

        Otherwise return the error.
        """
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

    # -- Adding, removing and updating members

    def add(self, member: Member) -> None:
        """Add a member whose id and instance id are not in use. The first member becomes the leader."""
        self.members[member.member_id] = member
        if member.instance_id is not None:
            self._instances[member.instance_id] = member.member_id
        if self.leader is None:
            self.leader = member.member_id
        self._count(member.protocols, 1)

    def remove(self, member: Member) -> None:
        """Remove a member that has no waiting requests. If it was the leader, the oldest member becomes the leader."""
        assert not member.waits, "answered before it goes"
        del self.members[member.member_id]
        if member.instance_id is not None:
            del self._instances[member.instance_id]
        if self.leader == member.member_id:
            self.leader = next(iter(self.members), None)
        self._count(member.protocols, -1)

    def rename(self, member: Member, member_id: str) -> None:
        """Change a static member's id, either because it has restarted or to undo a change that could not be written."""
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

    # -- Waiting JoinGroup requests and leader election

    def wait_to_join(self, member: Member, to: Any) -> None:
        """Park a JoinGroup until the next generation. The member must not have another one waiting."""
        assert member.join_to is NOBODY, "one waits at a time"
        member.join_to = to
        self.joining += 1

    def take_joiner(self, member: Member) -> Any:
        """Remove and return the reply handle of the member's waiting JoinGroup, or NOBODY if none is waiting."""
        to = member.join_to
        if to is not NOBODY:
            member.join_to = NOBODY
            self.joining -= 1
        return to

    def restore_leader(self, member_id: str | None) -> None:
        """Make `member_id`, from the group's stored record, the leader if it is a member."""
        if member_id in self.members:
            self.leader = member_id

    def elect_joined_leader(self) -> bool:
        """Choose the leader among the members that have rejoined, preferring the current one. Return False if none has."""
        if self.joining and self.leader is not None and self.members[self.leader].join_to is NOBODY:
            self.leader = next(m.member_id for m in self.members.values() if m.join_to is not NOBODY)
        return self.joining > 0

    # -- Protocols and timeouts across all members

    def supports(self, protocols: Iterable[Protocol]) -> bool:
        """Return whether at least one of these protocols is supported by all members."""
        return any(self._supporters.get(protocol.name, 0) == len(self.members) for protocol in protocols)

    def select_protocol(self) -> str:
        """Return the protocol with the most votes. Each member votes for its first protocol that all members support."""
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
        """Return the longest rebalance timeout among the members."""
        return max(0, max((member.rebalance_timeout_ms for member in self.members.values()), default=0))

    def _count(self, protocols: tuple[Protocol, ...], step: int) -> None:
        self.offered_bytes += step * offered_bytes(protocols)
        for name in {protocol.name for protocol in protocols}:  # a client may list a protocol twice
            supporters = self._supporters.get(name, 0) + step
            if supporters:
                self._supporters[name] = supporters
            else:
                del self._supporters[name]
