"""`StreamsGroup`: the `Group` of the streams protocol. Passes each event to its steps, and fences commits.

         join, leave, new topics or configs        the target is computed        all members have their target
Empty, Stable ───────────────────► Assigning ──────────────────► Reconciling ───────────────────────► Stable

A group with members is NotReady while its topics are missing or do not fit. Its target is then empty.
"""

from __future__ import annotations

from typing import Any, cast

from kbroker.errors import ErrorCode, KafkaError
from kbroker.groups.events import Commit, Described, Effect, Listed, Now, Recall, Reply, Tick, not_classic
from kbroker.groups.kinds import STREAMS
from kbroker.groups.limits import REASON_LENGTH_MAX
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

_SETTLED = ("Empty", "Stable")


class StreamsGroup:
    """One streams group. Changes only in `handle`."""

    __slots__ = ("_logged", "_state", "group_id", "state")

    kind = STREAMS
    protocol_type = STREAMS
    expires = True
    state_timestamp_ms = -1  # offsets age from their commit, as in Kafka

    def __init__(self, state: GroupState) -> None:
        self.group_id = state.group_id
        self.state = state.name
        self._state = state
        self._logged: Status | None = None  # the problem that the broker's log has

    @property
    def alarm_at(self) -> float:
        """The time at which a session, a rebalance timeout or the delay of a target may be over."""
        state = self._state
        return min(state.sessions.alarm_at, state.rebalances.alarm_at, state.planning.alarm_at)

    # -- events

    def serves(self, kind: str, request: object) -> bool:
        """Tell whether a request is of the streams protocol."""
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
                self._remove_late_members(now)
            case Planned():
                state.planning.take_target(cast("Planned[Assignment]", event), state.roster.members, now)
            case Recall():
                state.recall_tasks()
        if had_members:
            state.update_target(now)

    def _remove_late_members(self, now: Now) -> None:
        state = self._state
        for deadlines, why in (
            (state.sessions, "its session timed out"),
            (state.rebalances, "it did not give up its tasks within its rebalance timeout"),
        ):
            for member_id in deadlines.take_some_due(now.monotonic):
                member = state.roster.members[member_id]
                state.remove(member)
                state.changes.log(
                    "member removed", member=member_id, client_id=member.profile.client_id, why=why
                )

    def _follow_state(self) -> None:
        """Take the new state. Log when a rebalance begins, why it cannot go on, and when it has ended."""
        state, log = self._state, self._state.changes.log
        was, self.state = self.state, state.name
        epoch = state.planning.target.group_epoch
        if self.state != was and self.state in _SETTLED:
            log(f"group {self.state.lower()}", epoch=epoch, members=self.members)
        elif self.state != was and was in _SETTLED:
            log("group rebalances", epoch=epoch, why=state.cause[:REASON_LENGTH_MAX])
        problem = None if self.is_empty else state.planning.layout.problem
        if problem is not None and problem != self._logged:
            log("group not ready", epoch=epoch, why=problem.detail)
        self._logged = problem

    def close(self, error: ErrorCode, now: Now) -> list[Effect]:
        """Return no effects: no request waits in a streams group."""
        return []

    # -- offsets

    def check_commit(self, commit: Commit, now: Now) -> ErrorCode:
        """Return the error for a commit. An older epoch passes for the tasks that were held since then."""
        in_transaction = commit.permit is not None
        if commit.generation < 0 and self.is_empty:
            return ErrorCode.NONE  # an admin tool
        if in_transaction and commit.generation < 0 and not commit.member_id and commit.instance_id is None:
            return ErrorCode.NONE  # TxnOffsetCommit names no member before v3 (KIP-447)
        member = self._state.roster.members.get(commit.member_id)
        if member is None:
            return ErrorCode.UNKNOWN_MEMBER_ID
        if not (in_transaction or commit.knows_member_epochs):
            return ErrorCode.UNSUPPORTED_VERSION
        if commit.generation == member.current.epoch or self._held_all(member, commit):
            return ErrorCode.NONE
        return ErrorCode.STALE_MEMBER_EPOCH

    def _held_all(self, member: Member, commit: Commit) -> bool:
        """Tell whether the member has had a task for each partition of a commit since the commit's epoch."""
        readers, current, epoch = self._state.planning.topology.readers, member.current, commit.generation
        return epoch < current.epoch and all(
            any(
                (since := current.active_since(id, partition)) is not None and since <= epoch
                for id in readers.get(topic, ())
            )
            for topic, partition, _ in commit.offsets
        )

    def check_fetch(self, member_id: str | None, member_epoch: int) -> ErrorCode:
        """Return the error for an OffsetFetch. One that names a member needs its exact epoch."""
        if not member_id and member_epoch < 0:
            return ErrorCode.NONE
        member = self._state.roster.members.get(member_id or "")
        if member is None:
            return ErrorCode.UNKNOWN_MEMBER_ID
        return ErrorCode.NONE if member_epoch == member.current.epoch else ErrorCode.STALE_MEMBER_EPOCH

    def subscribed(self) -> frozenset[str]:
        """Return the source and repartition topics."""
        return frozenset(self._state.planning.topology.readers)

    # -- views

    @property
    def members(self) -> int:
        """The number of members."""
        return len(self._state.roster.members)

    @property
    def is_empty(self) -> bool:
        """Whether the group has no members."""
        return not self._state.roster.members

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
        """Return the answer of DescribeGroups, which knows classic groups only."""
        return not_classic(self.group_id)

    def description(self) -> Description:
        """Return the group for StreamsGroupDescribe."""
        state, planning, target = self._state, self._state.planning, self._state.planning.target
        members = [
            (each, target.assignments.get(id, NO_TASKS), state.reported.get(id, Reported()))
            for id, each in state.roster.members.items()
        ]
        partitions = planning.layout.partitions
        return Description(
            self.state, target.group_epoch, target.epoch, planning.topology, partitions, members
        )
