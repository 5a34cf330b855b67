"""The events that a group receives, the effects that it returns, and its responses, independent of wire versions.

Each request has a field `to`, the destination of its response. The group treats `to` as opaque, and returns it in
exactly one `Reply`.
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
    """The time of an event: `monotonic` seconds for timeouts, and `wall_ms` for stored timestamps."""

    monotonic: float
    wall_ms: int


# -- Events that a group receives


class Protocol(NamedTuple):
    """An assignment protocol that a member supports, with the member's metadata for it (its subscription)."""

    name: str
    metadata: bytes


class Join(NamedTuple):
    """Event: a member joins or rejoins the group (JoinGroup)."""

    to: Any
    member_id: str  # empty for a new member
    instance_id: str | None  # set for a static member (KIP-345)
    client_id: str
    client_host: str
    session_timeout_ms: int
    rebalance_timeout_ms: int
    protocol_type: str
    # The member's assignment protocols, in order of preference.
    protocols: tuple[Protocol, ...]
    # True from v4, where a new dynamic member must rejoin with the id that it is given (KIP-394).
    needs_member_id: bool
    # True from v9, where a static leader that rejoins can be told to skip the assignment (KIP-814).
    may_skip_assignment: bool
    reason: str = ""


class Sync(NamedTuple):
    """Event: a member requests its assignment, and the leader also supplies the assignments of all members (SyncGroup)."""

    to: Any
    generation: int
    member_id: str
    instance_id: str | None
    # None before v5, whose requests do not have this field.
    protocol_type: str | None
    protocol_name: str | None
    # Pairs of member id and assignment. Only the leader sends any.
    assignments: tuple[tuple[str, bytes], ...]


class Heartbeat(NamedTuple):
    """Event: a member renews its session (Heartbeat)."""

    to: Any
    generation: int
    member_id: str
    instance_id: str | None


class LeavingMember(NamedTuple):
    """One member of a LeaveGroup request."""

    # If empty, the request removes whichever member currently has `instance_id`.
    member_id: str
    instance_id: str | None
    reason: str = ""


class Leave(NamedTuple):
    """Event: members leave the group (LeaveGroup)."""

    to: Any
    members: tuple[LeavingMember, ...]


class Tick(NamedTuple):
    """Event: the time in the group's `alarm_at` has come. It may arrive slightly early."""


class Recall(NamedTuple):
    """Event: every member must revoke all that the broker assigned, and then receives it again. For fault injection."""


class Withhold(NamedTuple):
    """Event: rebalance, and keep some partitions from all members for a reset of their offsets. None ends that."""

    withholding: Any  # a `ClassicWithholding` or a `ConsumerWithholding`, to match the group


class Written(NamedTuple):
    """Event: the `Write` with this token has finished. The error is NONE if the record is committed."""

    token: int
    error: ErrorCode


Event = Join | Sync | Heartbeat | Leave | Tick | Withhold | Written  # the events of a classic group


class OtherRequest(typing.Protocol):
    """Event: a request of the consumer, share or streams group protocol."""

    @property
    def to(self) -> Any: ...

    def refused(self, error: ErrorCode) -> GroupResponse:
        """Return the error response to this request."""


Request = Join | Sync | Heartbeat | Leave | OtherRequest


# -- Effects that a group returns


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
    state_timestamp_ms: int  # the wall-clock time of the group's last state change
    members: tuple[MemberRecord, ...]


class Reply(NamedTuple):
    """Effect: send `response` to the requester."""

    to: Any
    response: GroupResponse


class Write(NamedTuple):
    """Effect: write a classic group's record to the log, after earlier writes. The group then gets a `Written` event."""

    token: int
    record: GroupRecord
    encode: Callable[[GroupRecord], Work[Record]]


class Save(NamedTuple):
    """Effect: write a change that the group has already made in memory. Later responses wait until it is committed.

    If the write fails, those responses are replaced by the error, and the write is retried with the next event. Records
    that fit in one batch are committed atomically. If there are more, every prefix of them must be a valid state.
    """

    records: Sequence[Record]


class Run(NamedTuple):
    """Effect: run work between other requests, and pass its result to the group as an event."""

    work: Work[Any]


class Become(NamedTuple):
    """Effect: replace the group with a `Group` of another kind. The committed offsets are kept."""

    group: Any


class Log(NamedTuple):
    """Effect: write a line about the group to the broker's log."""

    event: str
    fields: Mapping[str, object]


Effect = Reply | Write | Save | Run | Become | Log


# -- Responses to membership requests


class JoinResult(NamedTuple):
    """The response to a `Join`."""

    error: ErrorCode
    member_id: str = ""
    generation: int = -1
    protocol_type: str | None = None
    protocol_name: str | None = None
    leader: str = ""
    skip_assignment: bool = False
    # The member id, instance id and metadata of each member. Only the leader receives this list.
    members: tuple[tuple[str, str | None, bytes], ...] = ()


class SyncResult(NamedTuple):
    """The response to a `Sync`."""

    error: ErrorCode
    protocol_type: str | None = None
    protocol_name: str | None = None
    assignment: bytes = b""


class HeartbeatResult(NamedTuple):
    """The response to a `Heartbeat`."""

    error: ErrorCode


class LeaveResult(NamedTuple):
    """The response to a `Leave`, with an error code for each member, in request order."""

    error: ErrorCode
    members: tuple[tuple[str, str | None, ErrorCode], ...] = ()


# -- Requests and responses for committed offsets


class Offset(NamedTuple):
    """A committed offset of one partition."""

    offset: int
    # The leader epoch of the offset, or -1 if the client did not send one.
    leader_epoch: int
    metadata: str
    # The wall-clock time of the commit.
    commit_ms: int
    # The wall-clock expiration time, or -1 to use the broker's offset retention.
    expire_ms: int
    topic_id: bytes  # the 16-byte topic id, or all zeros if it is unknown


class Commit(NamedTuple):
    """An offset commit request, without the entries for unknown partitions or with oversized metadata."""

    to: Any
    # The generation or member epoch, or -1 for a client that is not a group member.
    generation: int
    member_id: str
    instance_id: str | None
    # Each entry is a topic, a partition and the offset to commit.
    offsets: tuple[tuple[str, int, Offset], ...]
    # Permission to write these offsets in the producer's transaction. Set only for TxnOffsetCommit.
    permit: Permit | None = None
    # True from OffsetCommit v9, where the client understands STALE_MEMBER_EPOCH.
    knows_member_epochs: bool = True
    # Whether one of kbroker's own tools sends the commit, without being a member.
    is_by_tool: bool = False


class CommitResult(NamedTuple):
    """The response to a `Commit`, with one error code for all partitions."""

    error: ErrorCode
    # Only for a reset: the offset that each of the commit's offsets has replaced, or -1.
    replaced: list[int] | None = None
    had_members: bool = False  # only for a reset


class DeleteOffsets(NamedTuple):
    """A request to delete committed offsets of a group (OffsetDelete)."""

    to: Any
    partitions: tuple[tuple[str, int], ...]


class DeleteOffsetsResult(NamedTuple):
    """The response to `DeleteOffsets`, with an error code for the group and one for each partition."""

    error: ErrorCode
    partitions: tuple[ErrorCode, ...] = ()


class Fetcher(NamedTuple):
    """The sender of an OffsetFetch request. Only the consumer and streams protocols provide a member id and epoch."""

    member_id: str | None
    epoch: int
    client_id: str = ""
    client_host: str = ""
    needs_stable: bool = (
        False  # whether the response omits the offsets of partitions with an open transaction
    )


class FetchedOffsets(NamedTuple):
    """The response to an offset fetch. Partitions without a committed offset are omitted."""

    error: ErrorCode
    offsets: dict[tuple[str, int], Offset]
    unstable: frozenset[tuple[str, int]] = frozenset()  # partitions with an offset in an open transaction


# -- Results of listing and describing groups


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
    """A group in DescribeGroups. For a missing group, the error is GROUP_ID_NOT_FOUND and the state is Dead."""

    error: ErrorCode
    state: str
    protocol_type: str = ""
    protocol_name: str = ""  # the selected protocol, set only for a Stable group
    members: tuple[MemberView, ...] = ()
    message: str = ""  # the error message for a group that is not classic


def not_classic(group_id: str) -> Described:
    """Return the DescribeGroups response for a group that is not classic."""
    message = f"Group {group_id[:1000]} is not a classic group."
    return Described(ErrorCode.GROUP_ID_NOT_FOUND, "Dead", message=message)


class GroupResponse(typing.Protocol):
    """The response to any group request. Calling its class with only an error code creates an error response."""

    def __init__(self, error: ErrorCode, /) -> None: ...

    @property
    def error(self) -> ErrorCode: ...
