"""Events and effects of a group, and the answers to its members. Data only; knows no wire versions.

Each request carries `to`, where its answer goes. The group never looks at it, and gives it back once in a `Reply`.
"""

from __future__ import annotations

import typing
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from kbroker.cooperative import Work
from kbroker.errors import ErrorCode
from kbroker.replication.transaction_rules import Permit

if typing.TYPE_CHECKING:
    from kbroker.coordination.record_building import Record


class Now(NamedTuple):
    """The time of an event: `monotonic` in seconds for what waits, `wall_ms` for what is written down."""

    monotonic: float
    wall_ms: int


# -- events


class Protocol(NamedTuple):
    """A way to assign partitions that a member supports, with the member's metadata for it (its subscription)."""

    name: str
    metadata: bytes


class Join(NamedTuple):
    """Event: a member joins or rejoins the group (JoinGroup)."""

    to: Any
    member_id: str  # "" for one who is new
    instance_id: str | None  # of a static member (KIP-345)
    client_id: str
    client_host: str
    session_timeout_ms: int
    rebalance_timeout_ms: int
    protocol_type: str
    protocols: tuple[Protocol, ...]  # the one it likes most first
    needs_member_id: bool  # v4+: a new dynamic member must come back with the id it is given (KIP-394)
    may_skip_assignment: bool  # v9+: a static leader that comes back may be told so (KIP-814)
    reason: str = ""


class Sync(NamedTuple):
    """Event: a member asks for its assignment; the leader brings those of all members (SyncGroup)."""

    to: Any
    generation: int
    member_id: str
    instance_id: str | None
    protocol_type: str | None  # None: not said (before v5)
    protocol_name: str | None
    assignments: tuple[tuple[str, bytes], ...]  # by member id; only the leader has any


class Heartbeat(NamedTuple):
    """Event: a member renews its session (Heartbeat)."""

    to: Any
    generation: int
    member_id: str
    instance_id: str | None


class LeavingMember(NamedTuple):
    """One member of a LeaveGroup request."""

    member_id: str  # "" with an instance id: whoever has that now
    instance_id: str | None
    reason: str = ""


class Leave(NamedTuple):
    """Event: members leave the group (LeaveGroup)."""

    to: Any
    members: tuple[LeavingMember, ...]


class Tick(NamedTuple):
    """The time that the group asked for in `alarm_at` has come, perhaps a little early."""


class Recall(NamedTuple):
    """Event: every member must give up all partitions or tasks that the broker assigned, and then gets them again."""


class Written(NamedTuple):
    """Outcome of the `Write` with this token: NONE once it is committed."""

    token: int
    error: ErrorCode


Event = Join | Sync | Heartbeat | Leave | Tick | Written  # of a classic group


class OtherRequest(typing.Protocol):
    """Event: a request of another protocol than the classic one."""

    @property
    def to(self) -> Any: ...

    def refused(self, error: ErrorCode) -> Answer:
        """Return the answer with this error."""


Request = Join | Sync | Heartbeat | Leave | OtherRequest


# -- effects


class MemberRecord(NamedTuple):
    """A member as the log stores it."""

    member_id: str
    instance_id: str | None
    client_id: str
    client_host: str
    rebalance_timeout_ms: int
    session_timeout_ms: int
    subscription: bytes
    assignment: bytes


class GroupRecord(NamedTuple):
    """A classic group as the log stores it (GroupMetadataValue)."""

    protocol_type: str
    generation: int
    protocol: str | None
    leader: str | None
    state_timestamp_ms: int  # wall clock, when it came into its state
    members: tuple[MemberRecord, ...]


class Reply(NamedTuple):
    """Effect: give `answer` to the requester."""

    to: Any
    answer: Answer


class Write(NamedTuple):
    """Effect: write a classic group to the log, in the order asked. The outcome comes back as `Written(token)`."""

    token: int
    record: GroupRecord
    encode: Callable[[GroupRecord], Work[Record]]


class Save(NamedTuple):
    """Effect: write a change that the group's memory has already. Later answers wait until it is committed.

    If the write fails, they are given with the error in their place, and the write is repeated with the next event.
    Records that fit one batch are committed together. If there are more, every prefix must be a safe state.
    """

    records: Sequence[Record]


class Run(NamedTuple):
    """Effect: do work in slices, and give its result to the group as an event."""

    work: Work[Any]


class Become(NamedTuple):
    """Effect: put a `Group` of another kind in the group's place. The offsets stay."""

    group: Any


class Log(NamedTuple):
    """Effect: write a line about the group to the broker's log."""

    event: str
    fields: Mapping[str, object]


Effect = Reply | Write | Save | Run | Become | Log


# -- answers


class JoinResult(NamedTuple):
    """Answer to Join."""

    error: ErrorCode
    member_id: str = ""
    generation: int = -1
    protocol_type: str | None = None
    protocol_name: str | None = None
    leader: str = ""
    skip_assignment: bool = False
    members: tuple[tuple[str, str | None, bytes], ...] = ()  # id, instance id, metadata: for the leader only


class SyncResult(NamedTuple):
    """Answer to Sync."""

    error: ErrorCode
    protocol_type: str | None = None
    protocol_name: str | None = None
    assignment: bytes = b""


class HeartbeatResult(NamedTuple):
    """Answer to Heartbeat."""

    error: ErrorCode


class LeaveResult(NamedTuple):
    """Answer to Leave: an error per member, in the order asked."""

    error: ErrorCode
    members: tuple[tuple[str, str | None, ErrorCode], ...] = ()


# -- offsets


class Offset(NamedTuple):
    """A committed offset of one partition."""

    offset: int
    leader_epoch: int  # -1: not said
    metadata: str
    commit_ms: int  # wall clock
    expire_ms: int  # wall clock; -1: as the broker's retention says
    topic_id: bytes  # 16 bytes; zero: not known


class Commit(NamedTuple):
    """OffsetCommit, reduced to partitions that exist and metadata that is not too long."""

    to: Any
    generation: int  # -1: by nobody in particular
    member_id: str
    instance_id: str | None
    offsets: tuple[tuple[str, int, Offset], ...]  # topic, partition, what to keep
    permit: Permit | None = None  # of the transaction that the offsets are part of (TxnOffsetCommit)
    knows_member_epochs: bool = True  # OffsetCommit v9+: the client understands STALE_MEMBER_EPOCH


class CommitResult(NamedTuple):
    """Answer to Commit: one error for all partitions."""

    error: ErrorCode


class DeleteOffsets(NamedTuple):
    """A request to delete committed offsets of a group (OffsetDelete)."""

    to: Any
    partitions: tuple[tuple[str, int], ...]


class DeleteOffsetsResult(NamedTuple):
    """Answer to DeleteOffsets: the group's error, then one per partition."""

    error: ErrorCode
    partitions: tuple[ErrorCode, ...] = ()


class Fetcher(NamedTuple):
    """The member that an OffsetFetch names."""

    member_id: str | None
    epoch: int


NO_MEMBER = Fetcher(None, -1)


class FetchedOffsets(NamedTuple):
    """Committed offsets of one group: all, or those of the requested partitions that have one."""

    error: ErrorCode
    offsets: dict[tuple[str, int], Offset]
    unstable: frozenset[tuple[str, int]] = frozenset()  # partitions with an offset in an open transaction


# -- looking at groups


class Listed(NamedTuple):
    """A group in ListGroups."""

    group_id: str
    protocol_type: str
    state: str  # Kafka's names: PreparingRebalance, CompletingRebalance, Stable, Dead, Empty
    kind: str  # "classic" | "consumer" | "share" | "streams"


class MemberView(NamedTuple):
    """A member in DescribeGroups."""

    member_id: str
    instance_id: str | None
    client_id: str
    client_host: str
    metadata: bytes
    assignment: bytes


class Described(NamedTuple):
    """A group in DescribeGroups. A group that does not exist: GROUP_ID_NOT_FOUND and state Dead."""

    error: ErrorCode
    state: str
    protocol_type: str = ""
    protocol_name: str = ""  # chosen; only of a Stable group
    members: tuple[MemberView, ...] = ()
    message: str = ""  # of the error, for a group of another kind


def not_classic(group_id: str) -> Described:
    """Return the answer of DescribeGroups for a group of another kind."""
    message = f"Group {group_id[:1000]} is not a classic group."
    return Described(ErrorCode.GROUP_ID_NOT_FOUND, "Dead", message=message)


class Answer(typing.Protocol):
    """The answer to any request. Its class makes a refusal from an error alone."""

    def __init__(self, error: ErrorCode, /) -> None: ...

    @property
    def error(self) -> ErrorCode: ...
