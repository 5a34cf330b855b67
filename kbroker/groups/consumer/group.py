"""`ConsumerGroup` implements `Group` for the consumer protocol, and dispatches each event to its handler.

  join, leave, new subscription or topics         the target is computed          all members have their target
Empty, Stable ───────────────────► Assigning ──────────────────► Reconciling ───────────────────────► Stable
"""

from __future__ import annotations

from typing import Any, NamedTuple, cast

from kbroker.errors import ErrorCode, KafkaError
from kbroker.groups.classic.group import CONSUMER_PROTOCOL_TYPE
from kbroker.groups.consumer import classic_members, heartbeats, migration
from kbroker.groups.consumer.events import ConsumerHeartbeat, ConsumerHeartbeatResult
from kbroker.groups.consumer.member import Member
from kbroker.groups.consumer.state import GroupState, Matched
from kbroker.groups.events import (
    Commit,
    Described,
    Effect,
    GroupResponse,
    Heartbeat,
    Join,
    Leave,
    Listed,
    Now,
    Offset,
    Recall,
    Reply,
    Sync,
    Tick,
    Withhold,
    not_classic,
)
from kbroker.groups.kinds import CLASSIC, CONSUMER
from kbroker.groups.records import Record
from kbroker.groups.responses import refusal
from kbroker.groups.target import NOTHING, Assignment, Planned


class Description(NamedTuple):
    """A snapshot of a group for ConsumerGroupDescribe."""

    state: str
    group_epoch: int
    assignment_epoch: int
    assignor: str
    members: list[tuple[Member, Assignment]]  # each member with its target assignment


class ConsumerGroup:
    """One consumer group. Only `handle` changes its state."""

    __slots__ = ("_state", "group_id", "state")

    kind = CONSUMER
    protocol_type = CONSUMER_PROTOCOL_TYPE
    expires = True

    def __init__(self, state: GroupState) -> None:
        self.group_id = state.group_id
        self.state = state.members.state
        self._state = state

    @property
    def alarm_at(self) -> float:
        """The earliest monotonic time at which a session or a rebalance timeout may expire."""
        return self._state.members.alarm_at

    @property
    def state_timestamp_ms(self) -> int:
        """The wall-clock time at which the group became empty, if it has no members."""
        return self._state.target.emptied_ms

    # -- Event handling

    def serves(self, kind: str, request: object) -> bool:
        """Return whether the group handles a request. Classic requests are handled only while the group has members."""
        return kind == CONSUMER or (kind == CLASSIC and not self.is_empty)

    def handle(self, event: Any, now: Now) -> list[Effect]:
        """Handle one event. Returns its effects, in the order in which they must be carried out."""
        state, roster, members = self._state, self._state.roster, self._state.members.by_id
        had_own_members = roster.classic < len(members)
        response = self._decide(event, now)
        downgrade = successor = None
        if had_own_members and 0 < roster.classic == len(members):
            if isinstance(event, Join) and event.instance_id is not None and state.members.state == "Stable":
                successor = event
            downgrade = migration.downgrade(state, successor, now)
        if downgrade is None:
            if response is None or not response.error:
                state.advance_epoch(now)
            was, self.state = self.state, state.members.state
            state.members.log_state(was, self.state)
        effects = state.changes.take()
        if downgrade is not None:
            effects += downgrade
        if response is not None and (downgrade is None or successor is None):
            effects.append(Reply(event.to, response))
        return effects

    def _decide(self, event: Any, now: Now) -> GroupResponse | None:
        state = self._state
        try:
            if isinstance(event, ConsumerHeartbeat | Heartbeat | Join | Sync):
                state.refusals.check(event.member_id)
            match event:
                case ConsumerHeartbeat():
                    return heartbeats.heartbeat(state, event, now)
                case Heartbeat():
                    return classic_members.heartbeat(state, event, now)
                case Join():
                    return classic_members.join(state, event, now)
                case Sync():
                    return classic_members.sync(state, event, now)
                case Leave():
                    return classic_members.leave(state, event)
                case Tick():
                    state.members.remove_late(state.remove, now)
                case Planned():
                    state.take_target(cast("Planned[Assignment]", event), now)
                case Matched():
                    state.take_matches(event, now)
                case Recall():
                    state.members.recall()
                case Withhold():
                    state.withhold(event.withholding, now)
        except KafkaError as error:
            if isinstance(event, ConsumerHeartbeat):
                return ConsumerHeartbeatResult(error.code, error.message)
            return refusal(event, error.code)
        return None

    def close(self, error: ErrorCode, now: Now) -> list[Effect]:
        """Return no effects, because a consumer group never has waiting requests."""
        return []

    # -- Checks for offset commits and fetches

    def check_commit(self, commit: Commit, now: Now) -> ErrorCode:
        """Return the error for a commit, or NONE."""
        return self._state.members.check_commit(commit, _held_since)

    def check_fetch(self, member_id: str | None, member_epoch: int) -> ErrorCode:
        """Return the error for an OffsetFetch, or NONE."""
        return self._state.members.check_fetch(member_id, member_epoch)

    def subscribed(self) -> frozenset[str]:
        """Return the topics that members subscribe to, by name or by pattern."""
        return self._state.target.subscribed()

    # -- Read-only views of the group

    @property
    def members(self) -> int:
        """The number of members."""
        return len(self._state.members.by_id)

    @property
    def is_empty(self) -> bool:
        """Whether the group has no members."""
        return not self._state.members.by_id

    @property
    def has_released(self) -> bool:
        """Whether the members have given up the partitions of the current `Withhold`."""
        roster, epoch = self._state.roster, self._state.target.epoch
        return roster.withholding is not None and roster.withholding.has_released(
            epoch, roster.holders.is_held
        )

    def deletion_error(self) -> ErrorCode:
        """Return NONE if the group may be deleted, else the error."""
        return ErrorCode.NONE if self.is_empty else ErrorCode.NON_EMPTY_GROUP

    def tombstones(self) -> list[Record]:
        """Return the records that remove the group from the log."""
        return self._state.tombstones()

    def listed(self) -> Listed:
        """Return the group for ListGroups."""
        return Listed(self.group_id, self.protocol_type, self.state, self.kind)

    def described(self) -> Described:
        """Return an error entry for DescribeGroups, which describes only classic groups."""
        return not_classic(self.group_id)

    def description(self) -> Description:
        """Return the group for ConsumerGroupDescribe."""
        state, target = self._state, self._state.target
        members = [(each, target.assignments.get(each.id, NOTHING)) for each in state.members.by_id.values()]
        return Description(self.state, target.group_epoch, target.epoch, state.assignor, members)


def _held_since(member: Member, topic: str, partition: int, offset: Offset) -> int | None:
    return member.current.held_since(offset.topic_id, partition)
