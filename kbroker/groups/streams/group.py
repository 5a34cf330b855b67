"""`StreamsGroup` implements `Group` for the streams protocol, and dispatches each event to its handler.

         join, leave, new topics or configs        the target is computed        all members have their target
Empty, Stable ───────────────────► Assigning ──────────────────► Reconciling ───────────────────────► Stable

A group with members is NotReady while its topics are missing or incorrectly partitioned. Its target assignment is then
empty.
"""

from __future__ import annotations

from typing import Any, cast

from kbroker.errors import ErrorCode, KafkaError
from kbroker.groups.events import (
    Commit,
    Described,
    Effect,
    Listed,
    Now,
    Offset,
    Recall,
    Reply,
    Tick,
    not_classic,
)
from kbroker.groups.kinds import STREAMS
from kbroker.groups.records import Record
from kbroker.groups.streams import heartbeats, records
from kbroker.groups.streams.events import (
    Description,
    Reported,
    Status,
    StreamsHeartbeat,
    StreamsHeartbeatResult,
)
from kbroker.groups.streams.member import NO_TASKS, Assignment, Member
from kbroker.groups.streams.state import GroupState
from kbroker.groups.target import Planned


class StreamsGroup:
    """One streams group. Only `handle` changes its state."""

    __slots__ = ("_logged", "_state", "group_id", "state")

    kind = STREAMS
    protocol_type = STREAMS
    expires = True

    def __init__(self, state: GroupState) -> None:
        self.group_id = state.group_id
        self.state = state.name
        self._state = state
        self._logged: Status | None = None  # the last logged reason for being NotReady

    @property
    def alarm_at(self) -> float:
        """The earliest monotonic time at which a session, a rebalance timeout or an assignment delay may expire."""
        return min(self._state.members.alarm_at, self._state.planning.alarm_at)

    @property
    def state_timestamp_ms(self) -> int:
        """The wall-clock time at which the group became empty, if it has no members."""
        return self._state.planning.target.emptied_ms

    # -- Event handling

    def serves(self, kind: str, request: object) -> bool:
        """Return whether a request belongs to the streams protocol."""
        return kind == STREAMS

    def handle(self, event: Any, now: Now) -> list[Effect]:
        """Handle one event. Returns its effects, in the order in which they must be carried out."""
        replies: list[Effect] = []
        if isinstance(event, StreamsHeartbeat):
            replies.append(Reply(event.to, self._heartbeat(event, now)))
        else:
            self._go_on(event, now)
        self._follow_state()
        return self._state.changes.take() + replies

    def _heartbeat(self, request: StreamsHeartbeat, now: Now) -> StreamsHeartbeatResult:
        try:
            return heartbeats.heartbeat(self._state, request, now)
        except KafkaError as error:
            return StreamsHeartbeatResult(error.code, error.message)

    def _go_on(self, event: Any, now: Now) -> None:
        state, had_members = self._state, not self.is_empty
        match event:
            case Tick():
                state.members.remove_late(state.remove, now)
            case Planned():
                state.planning.take_target(cast("Planned[Assignment]", event), state.members.by_id, now)
            case Recall():
                state.members.recall()
        if had_members:
            state.update_target(now)

    def _follow_state(self) -> None:
        """Update `state`, and log the start and end of a rebalance and any new reason for being NotReady."""
        state = self._state
        was, self.state = self.state, state.name
        state.members.log_state(was, self.state)
        problem = None if self.is_empty else state.planning.layout.problem
        if problem is not None and problem != self._logged:
            state.changes.log("group not ready", epoch=state.planning.target.group_epoch, why=problem.detail)
        self._logged = problem

    def close(self, error: ErrorCode, now: Now) -> list[Effect]:
        """Return no effects, because a streams group never has waiting requests."""
        return []

    # -- Checks for offset commits and fetches

    def check_commit(self, commit: Commit, now: Now) -> ErrorCode:
        """Return the error for a commit, or NONE."""
        return self._state.members.check_commit(commit, self._held_since)

    def check_fetch(self, member_id: str | None, member_epoch: int) -> ErrorCode:
        """Return the error for an OffsetFetch, or NONE."""
        return self._state.members.check_fetch(member_id, member_epoch)

    def _held_since(self, member: Member, topic: str, partition: int, offset: Offset) -> int | None:
        """Return the earliest epoch since which the member has held an active task that reads the partition, or None."""
        readers = self._state.planning.topology.readers.get(topic, ())
        epochs = (member.current.active_since(id, partition) for id in readers)
        return min((since for since in epochs if since is not None), default=None)

    def subscribed(self) -> frozenset[str]:
        """Return the source and repartition topics."""
        return frozenset(self._state.planning.topology.readers)

    # -- Read-only views of the group

    @property
    def members(self) -> int:
        """The number of members."""
        return len(self._state.members.by_id)

    @property
    def is_empty(self) -> bool:
        """Whether the group has no members."""
        return not self._state.members.by_id

    def deletion_error(self) -> ErrorCode:
        """Return NONE if the group may be deleted, else the error."""
        return ErrorCode.NONE if self.is_empty else ErrorCode.NON_EMPTY_GROUP

    def tombstones(self) -> list[Record]:
        """Return the records that remove a group without members from the log."""
        return records.TARGETS.group_tombstones(self.group_id)

    def listed(self) -> Listed:
        """Return the group for ListGroups."""
        return Listed(self.group_id, self.protocol_type, self.state, self.kind)

    def described(self) -> Described:
        """Return an error entry for DescribeGroups, which describes only classic groups."""
        return not_classic(self.group_id)

    def description(self) -> Description:
        """Return the group for StreamsGroupDescribe."""
        state, planning, target = self._state, self._state.planning, self._state.planning.target
        members = [
            (each, target.assignments.get(id, NO_TASKS), state.reported.get(id, Reported()))
            for id, each in state.members.by_id.items()
        ]
        partitions = planning.layout.partitions
        return Description(
            self.state, target.group_epoch, target.epoch, planning.topology, partitions, members
        )
