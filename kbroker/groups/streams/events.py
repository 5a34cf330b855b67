"""The requests of a streams group and their answers. Data only; knows no wire versions."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import IntEnum
from typing import Any, NamedTuple

from kbroker.errors import ErrorCode
from kbroker.groups.streams.endpoints import Host
from kbroker.groups.streams.member import Assignment, Endpoint, Held, Member, Task
from kbroker.groups.streams.topology import Topology
from kbroker.protocol.messages.streams_groups import TopicInfo

TaskOffsets = Mapping[Task, int]  # the sum of the offsets in each task's changelogs
_NO_OFFSETS: TaskOffsets = {}


class StatusCode(IntEnum):
    """The conditions that a member is told beside its tasks, with Kafka's numbers."""

    STALE_TOPOLOGY = 0
    MISSING_SOURCE_TOPICS = 1
    INCORRECTLY_PARTITIONED_TOPICS = 2
    MISSING_INTERNAL_TOPICS = 3
    SHUTDOWN_APPLICATION = 4
    ASSIGNMENT_DELAYED = 5
    MISSING_CLIENT_TAGS = 6


class Status(NamedTuple):
    """A condition, with words for the client's log."""

    code: StatusCode
    detail: str


class StreamsHeartbeat(NamedTuple):
    """Event: a member joins, stays or leaves (StreamsGroupHeartbeat). None, and a timeout of -1: unchanged."""

    to: Any
    member_id: str
    epoch: int
    client_id: str = ""
    client_host: str = ""
    instance_id: str | None = None
    rack_id: str | None = None
    rebalance_timeout_ms: int = -1
    topology: Topology | None = None  # of a member that joins
    process_id: str | None = None
    endpoint: Endpoint | None = None  # of a member that joins, None is none
    tags: tuple[tuple[str, str], ...] | None = None
    owned: Assignment | None = None
    offsets: TaskOffsets | None = None  # of the state that the member has
    end_offsets: TaskOffsets | None = None
    endpoints_epoch: int = 0
    shuts_down: bool = False  # the whole application

    def refused(self, error: ErrorCode) -> StreamsHeartbeatResult:
        """Return the answer with this error."""
        return StreamsHeartbeatResult(error)


class StreamsHeartbeatResult(NamedTuple):
    """Answer to StreamsHeartbeat."""

    error: ErrorCode
    message: str | None = None
    member_id: str = ""
    epoch: int = 0
    interval_ms: int = 0
    statuses: Sequence[Status] = ()
    assignment: Held | None = None  # None: unchanged
    endpoints_epoch: int = 0
    hosts: Sequence[Host] | None = None  # None: unchanged
    to_create: Sequence[TopicInfo] = ()  # internal topics, with the rights of this member


class Reported(NamedTuple):
    """The offsets of a member's tasks as it reported them last. They are not written to the log."""

    offsets: TaskOffsets = _NO_OFFSETS
    end_offsets: TaskOffsets = _NO_OFFSETS


class Description(NamedTuple):
    """A group in StreamsGroupDescribe. Later changes of the group do not reach it."""

    state: str
    group_epoch: int
    assignment_epoch: int
    topology: Topology
    partitions: Mapping[str, int]  # by topic, as far as they are known
    members: list[tuple[Member, Assignment, Reported]]  # each with its target
