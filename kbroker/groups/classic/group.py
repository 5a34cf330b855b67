"""A group of the classic kind: JoinGroup, SyncGroup, Heartbeat and LeaveGroup, as one pure state machine.

The input is events and the current time, and the output is responses and records to write. The module has no clock, does
no I/O and is independent of API versions. The members' metadata is opaque, except for the subscribed topics.

                     join                        all have joined, or time is up
        Empty ───────────────► PreparingRebalance ───────────────► CompletingRebalance
          ▲                     │   ▲        ▲                              │     │ the leader's assignment
          └── no members left ──┘   │        └── join, leave, expiry ───────┘     ▼ is written
                                    └─────────────── join, leave, expiry ─────── Stable
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, Self

from kbroker.coordination.failures import client_error_of
from kbroker.errors import ErrorCode
from kbroker.groups.classic.join_phase import JoinPhase
from kbroker.groups.classic.members import NEVER, NOBODY, Member, Roster, offered_bytes
from kbroker.groups.classic.subscriptions import topics_of
from kbroker.groups.events import (
    Commit,
    Described,
    Effect,
    Event,
    GroupRecord,
    GroupResponse,
    Heartbeat,
    HeartbeatResult,
    Join,
    JoinResult,
    Leave,
    LeaveResult,
    LeavingMember,
    Listed,
    Now,
    Protocol,
    Reply,
    Sync,
    SyncResult,
    Tick,
    Withhold,
    Write,
    Written,
)
from kbroker.groups.kinds import CLASSIC
from kbroker.groups.limits import (
    MEMBER_ID_PREFIX_MAX,
    NEW_MEMBER_JOIN_TIMEOUT_S,
    PENDING_MAX,
    POSTPONE_MIN_S,
    PROTOCOLS_MAX,
    SESSION_GRAIN_PER_MEMBER_S,
    SESSION_GRAIN_S_MAX,
    GroupLimits,
)
from kbroker.groups.records import Record, group_key, group_record

if TYPE_CHECKING:
    from kbroker.groups.classic.withholding import ClassicWithholding

CONSUMER_PROTOCOL_TYPE = "consumer"


class GroupState(StrEnum):
    """The states of a group, by Kafka's names."""

    EMPTY = "Empty"
    PREPARING = "PreparingRebalance"
    COMPLETING = "CompletingRebalance"
    STABLE = "Stable"
    DEAD = "Dead"


class _AssignmentWrite(NamedTuple):
    """A pending write of the leader's assignment."""

    generation: int
    assignments: dict[str, bytes]


class _RenameWrite(NamedTuple):
    """A pending write of a restarted static member's new id, with the old values to restore if the write fails."""

    member_id: str
    may_skip_assignment: bool
    old_member_id: str
    old_leader: str
    old_protocols: tuple[Protocol, ...]
    old_rebalance_timeout_ms: int
    old_session_timeout_ms: int


_ALIVE = HeartbeatResult(ErrorCode.NONE)


class ClassicGroup:
    """One classic group. Only `handle` and `close` change it, except that `check_commit` renews the member's session."""

    __slots__ = (
        "_effects",
        "_join_phase",
        "_limits",
        "_new_member_id",
        "_now",
        "_pending",
        "_roster",
        "_subscribed",
        "_sync_at",
        "_tokens",
        "_unsynced",
        "_withholding",
        "_writes",
        "alarm_at",
        "generation",
        "group_id",
        "protocol_name",
        "protocol_type",
        "state",
        "state_timestamp_ms",
    )

    kind = CLASSIC
    expires = True

    def __init__(
        self, group_id: str, *, limits: GroupLimits, new_member_id: Callable[[str], str], now: Now
    ) -> None:
        self.group_id = group_id
        self.state = GroupState.EMPTY
        # Wall-clock time of the last state change, or -1 if unknown.
        self.state_timestamp_ms = now.wall_ms
        # The protocol type is "" until the first member joins, and is kept when the last member leaves.
        self.protocol_type = ""
        # The protocol that was selected for the current generation.
        self.protocol_name: str | None = None
        # The generation id, which never decreases.
        self.generation = 0
        # The monotonic time at which the group needs its next `Tick`. It may be too early, but never too late.
        self.alarm_at = NEVER
        self._limits = limits
        self._new_member_id = new_member_id
        self._roster = Roster()
        # Member ids that were issued (KIP-394) but not yet used to join, with the monotonic time at which each expires.
        self._pending: dict[str, float] = {}
        self._unsynced: set[str] = set()  # members of this generation that have not sent SyncGroup
        self._subscribed: frozenset[str] | None = None
        # Pending writes of the group's record, by the token of their `Write` effect.
        self._writes: dict[int, _AssignmentWrite | _RenameWrite] = {}
        self._tokens = 0
        self._withholding: ClassicWithholding | None = None  # set only during a reset of offsets
        # Members that have not rejoined by the end of the join phase are removed.
        self._join_phase = JoinPhase()
        # The monotonic deadline after which members that have not sent SyncGroup are removed.
        self._sync_at = NEVER
        # `_now` and `_effects` are valid only while one event is being handled.
        self._now = now
        self._effects: list[Effect] = []

    @classmethod
    def restore(
        cls,
        group_id: str,
        record: GroupRecord,
        *,
        limits: GroupLimits,
        new_member_id: Callable[[str], str],
        now: Now,
    ) -> Self:
        """Rebuild a group from its record. The members keep their generation, and their session timers restart."""
        group = cls(group_id, limits=limits, new_member_id=new_member_id, now=now)
        group.state_timestamp_ms = record.state_timestamp_ms
        group.protocol_type = record.protocol_type
        group.protocol_name = (record.protocol or "") if record.members else None
        group.generation = record.generation
        for written in record.members:
            member = Member.restored(written, record.protocol)
            known = member.member_id in group._roster.members or group._roster.holder_of(member.instance_id)
            if not known:  # skip duplicate ids, which only a faulty broker can have written
                group._roster.add(member)
                group._renew_session(member)
        group._roster.restore_leader(record.leader)
        group._subscribed = group._subscribed_topics()
        if group._roster.members:
            group.state = GroupState.STABLE
        if len(group._roster) > limits.size_max:
            # group.max.size has been lowered, so rebalance and keep only the members that rejoin first.
            group._prepare_rebalance()
        return group

    # -- Event handling

    def serves(self, kind: str, request: object) -> bool:
        """Return whether a request belongs to the classic protocol."""
        return kind == CLASSIC

    def handle(self, event: Event, now: Now) -> list[Effect]:
        """Handle one event. Returns its effects, in the order in which they must be carried out."""
        if type(event) is Heartbeat:
            error = self._heartbeat(event, now)
            return [Reply(event.to, HeartbeatResult(error) if error else _ALIVE)]
        effects: list[Effect] = []
        self._effects, self._now = effects, now
        match event:
            case Join():
                self._join(event)
            case Sync():
                self._sync(event)
            case Leave():
                self._leave(event)
            case Tick():
                self._tick()
            case Written():
                self._written(event)
            case Withhold():
                self._withhold(event.withholding)
        self._effects = []
        return effects

    def close(self, error: ErrorCode, now: Now) -> list[Effect]:
        """Close the group on this broker, because it was deleted or its coordinator has moved.

        Waiting requests fail with `error`, and later requests fail with COORDINATOR_NOT_AVAILABLE.
        """
        effects: list[Effect] = []
        self._effects, self._now = effects, now
        for member in self._roster.members.values():
            self._respond_to_waiting(member, JoinResult(error, member.member_id), SyncResult(error))
        self._enter(GroupState.DEAD)
        self._roster = Roster()
        self._pending.clear()
        self._unsynced.clear()
        self._writes.clear()
        self._join_phase.end()
        self.alarm_at = self._sync_at = NEVER
        self._effects = []
        return effects

    def check_commit(self, commit: Commit, now: Now) -> ErrorCode:
        """Return the error for a commit, or NONE. A commit by a member renews its session."""
        if self.state is GroupState.DEAD:
            return ErrorCode.COORDINATOR_NOT_AVAILABLE
        if commit.generation < 0 and self.state is GroupState.EMPTY:
            return ErrorCode.NONE  # a commit from an admin tool or a manually assigned consumer
        if commit.generation < 0 and not commit.member_id and commit.instance_id is None:
            # Accept a transactional commit that names no member, because TxnOffsetCommit has no member id before v3
            # (KIP-447).
            return ErrorCode.UNKNOWN_MEMBER_ID if commit.permit is None else ErrorCode.NONE
        if error := self._roster.check(commit.member_id, commit.instance_id):
            return error
        if commit.generation != self.generation:
            return ErrorCode.ILLEGAL_GENERATION
        if commit.permit is not None:
            # A transactional commit comes from a producer, so it is allowed during a rebalance and renews no session.
            return ErrorCode.NONE
        if self.state is GroupState.COMPLETING:
            # The member has the new generation but not yet its assignment, so its offsets are from the old assignment.
            return ErrorCode.REBALANCE_IN_PROGRESS
        self._now = now
        self._renew_session(self._roster.members[commit.member_id])
        return ErrorCode.NONE

    def check_fetch(self, member_id: str | None, member_epoch: int) -> ErrorCode:
        """Return NONE: anybody may fetch the offsets of a classic group."""
        return ErrorCode.NONE

    # -- Read-only views of the group

    @property
    def is_empty(self) -> bool:
        """Whether the group has no members, and no issued member ids that are waiting to be used."""
        return self.state is GroupState.EMPTY and not self._pending

    @property
    def is_synced(self) -> bool:
        """Whether every member has been sent its assignment, and no rebalance is in progress."""
        return self.state is GroupState.STABLE and not self._unsynced

    @property
    def members(self) -> int:
        """The number of members."""
        return len(self._roster.members)

    def each_member(self) -> Iterable[Member]:
        """Return the members. The caller must not modify them."""
        return self._roster.members.values()

    def subscribed(self) -> frozenset[str] | None:
        """Return the topics that the current generation subscribes to, or None if unknown or if this is not a consumer
        group.
        """
        return self._subscribed

    def deletion_error(self) -> ErrorCode:
        """Return NONE if the group may be deleted, else the error."""
        if self.state in (GroupState.EMPTY, GroupState.DEAD):
            return ErrorCode.NONE
        return ErrorCode.NON_EMPTY_GROUP

    def tombstones(self) -> list[Record]:
        """Return the record that removes the group from the log."""
        return [(group_key(self.group_id), None)]

    def listed(self) -> Listed:
        """Return the group for ListGroups."""
        return Listed(self.group_id, self.protocol_type, self.state.value, self.kind)

    def described(self) -> Described:
        """Return the group for DescribeGroups.

        The protocol and the members' metadata are included only in the Stable state.
        """
        stable = self.state is GroupState.STABLE
        return Described(
            ErrorCode.NONE,
            self.state.value,
            self.protocol_type,
            (self.protocol_name or "") if stable else "",
            tuple(
                member.view(self.protocol_name if stable else None)
                for member in self._roster.members.values()
            ),
        )

    # -- JoinGroup

    def _join(self, event: Join) -> None:
        if error := self._join_error(event):
            self._reply(event.to, JoinResult(error, event.member_id))
        elif not self._has_room_for(event):
            self._refuse_for_size(event)
        elif not event.member_id:
            self._join_without_id(event)
        elif event.member_id in self._pending and event.instance_id is None:
            del self._pending[event.member_id]
            self._add(event, event.member_id)
        elif error := self._roster.check(event.member_id, event.instance_id):
            self._reply(event.to, JoinResult(error, event.member_id))
        else:
            self._rejoin(event, self._roster.members[event.member_id])

    def offered_bytes_beside(self, event: Join) -> int:
        """Return the total size of the members' protocol metadata, excluding the member that sent this JoinGroup."""
        member = self._roster.members.get(event.member_id) or self._roster.holder_of(event.instance_id)
        return self._roster.offered_bytes - (0 if member is None else offered_bytes(member.protocols))

    def _join_error(self, event: Join) -> ErrorCode:
        """Return the error for a JoinGroup that is invalid regardless of who sent it, or NONE."""
        limits = self._limits
        if not limits.session_timeout_ms_min <= event.session_timeout_ms <= limits.session_timeout_ms_max:
            return ErrorCode.INVALID_SESSION_TIMEOUT
        if self.state is GroupState.DEAD:
            return ErrorCode.COORDINATOR_NOT_AVAILABLE
        if len(event.protocols) > PROTOCOLS_MAX:
            return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        if self.state is GroupState.EMPTY:
            fits = bool(event.protocol_type and event.protocols)
        else:
            fits = event.protocol_type == self.protocol_type and self._roster.supports(event.protocols)
        return ErrorCode.NONE if fits else ErrorCode.INCONSISTENT_GROUP_PROTOCOL

    def _has_room_for(self, event: Join) -> bool:
        """Return whether the group stays within group.max.size if the sender of this JoinGroup is admitted."""
        member = self._roster.members.get(event.member_id) or self._roster.holder_of(event.instance_id)
        match self.state:
            case GroupState.PREPARING:
                # Count only the members that have rejoined, so that an oversized group drops the last ones to rejoin.
                waits = member is not None and member.join_to is not NOBODY
                return waits or self._roster.joining < self._limits.size_max
            case GroupState.COMPLETING | GroupState.STABLE:
                return member is not None or len(self._roster) < self._limits.size_max
            case _:
                return True

    def _refuse_for_size(self, event: Join) -> None:
        """Answer GROUP_MAX_SIZE_REACHED, and remove the sender if it was a member."""
        self._reply(event.to, JoinResult(ErrorCode.GROUP_MAX_SIZE_REACHED))
        self._pending.pop(event.member_id, None)
        member = self._roster.members.get(event.member_id)
        if member is not None:
            self._remove(member)
        self._complete_if_all_joined()

    def _join_without_id(self, event: Join) -> None:
        """Handle the JoinGroup of a client that has no member id."""
        prefix = event.client_id if event.instance_id is None else event.instance_id
        member_id = self._new_member_id(prefix[:MEMBER_ID_PREFIX_MAX])
        holder = self._roster.holder_of(event.instance_id)
        if holder is not None:
            self._replace_static(event, holder, member_id)
        elif event.instance_id is None and event.needs_member_id:
            # Issue an id before the member joins (KIP-394). Otherwise, each retry of a timed-out JoinGroup would leave an
            # orphaned member behind.
            if len(self._pending) >= PENDING_MAX:
                del self._pending[next(iter(self._pending))]
            self._pending[member_id] = self._alarm_in(event.session_timeout_ms / 1000)
            self._reply(event.to, JoinResult(ErrorCode.MEMBER_ID_REQUIRED, member_id))
        else:
            self._add(event, member_id)

    def _add(self, event: Join, member_id: str) -> None:
        """Add a member, and rebalance."""
        member = Member(
            member_id=member_id,
            instance_id=event.instance_id,
            client_id=event.client_id,
            client_host=event.client_host,
            rebalance_timeout_ms=event.rebalance_timeout_ms,
            session_timeout_ms=event.session_timeout_ms,
            protocols=event.protocols,
            is_new=True,
        )
        member.live_until(self._alarm_in(NEW_MEMBER_JOIN_TIMEOUT_S))
        if not self._roster.members:
            self.protocol_type = event.protocol_type
        self._join_phase.note_newcomer()
        self._roster.add(member)
        self._roster.wait_to_join(member, event.to)
        self._rebalance()

    def _rejoin(self, event: Join, member: Member) -> None:
        """Handle a JoinGroup from an existing member.

        The group rebalances if the member's protocols have changed. A Stable group also rebalances if the member is the
        leader, because the leader may have seen a metadata change.
        """
        unchanged = member.protocols == event.protocols
        if self.state is GroupState.COMPLETING and unchanged:
            # Repeat the JoinGroup response, because the member may not have received it.
            self._reply(event.to, self._join_result(member))
        elif self.state is GroupState.STABLE and unchanged and member.member_id != self._roster.leader:
            self._reply(event.to, self._join_result(member))
        else:
            self._wait_to_join(event, member)
            self._rebalance()

    def _wait_to_join(self, event: Join, member: Member) -> None:
        """Park a member's JoinGroup until the next generation, and fail its previous JoinGroup if that is still waiting."""
        to = self._roster.take_joiner(member)
        if to is not NOBODY:
            self._reply(to, JoinResult(ErrorCode.REBALANCE_IN_PROGRESS, member.member_id))
        self._roster.update(member, event.protocols, event.rebalance_timeout_ms, event.session_timeout_ms)
        if self._withholding is not None:
            # A reset recognizes the member's OffsetFetch by its client, which changes when a static member restarts.
            member.set_client(event.client_id, event.client_host)
        self._roster.wait_to_join(member, event.to)

    # -- Static membership (KIP-345)

    def _replace_static(self, event: Join, member: Member, member_id: str) -> None:
        """Give a restarted static member a new member id (KIP-345), and fence the client that has the old id.

        A Stable group continues without a rebalance if its selected protocol stays the same.
        """
        old_id = member.member_id
        fenced = ErrorCode.FENCED_INSTANCE_ID
        self._respond_to_waiting(member, JoinResult(fenced, old_id), SyncResult(fenced))
        change = _RenameWrite(
            member_id,
            event.may_skip_assignment,
            old_id,
            self._roster.leader or "",
            member.protocols,
            member.rebalance_timeout_ms,
            member.session_timeout_ms,
        )
        self._rename(member, member_id)
        member.enter_generation()
        self._wait_to_join(event, member)
        if self.state is GroupState.STABLE and self._roster.select_protocol() == self.protocol_name:
            self._write({m.member_id: m.assignment for m in self._roster.members.values()}, change)
        else:
            # Rebalance in CompletingRebalance too, because the leader may already be assigning partitions to the old id.
            self._rebalance()

    def _rename(self, member: Member, member_id: str) -> None:
        if member.member_id in self._unsynced:
            self._unsynced.remove(member.member_id)
            self._unsynced.add(member_id)
        self._roster.rename(member, member_id)

    def _rename_written(self, change: _RenameWrite, error: ErrorCode) -> None:
        """Respond to a restarted static member after its new id was written. If the write failed, restore the old id."""
        member = self._roster.members.get(change.member_id)
        if member is None or member.join_to is NOBODY or self.state is not GroupState.STABLE:
            return  # a rebalance started during the write, and will respond to the JoinGroup
        to = self._roster.take_joiner(member)
        if error:
            self._rename(member, change.old_member_id)
            self._roster.update(
                member, change.old_protocols, change.old_rebalance_timeout_ms, change.old_session_timeout_ms
            )
            response = self._join_result(
                member, error=error, member_id="", leader=change.old_leader, members=()
            )
        elif change.may_skip_assignment:
            # Tell a restarted leader that it is the leader, but must skip the assignment (KIP-814).
            response = self._join_result(member, skip=member.member_id == self._roster.leader)
        else:
            # An older client would compute a new assignment if it saw itself as the leader, so send it the leader's old
            # id.
            response = self._join_result(member, leader=change.old_leader, members=())
        self._renew_session(member)
        self._reply(to, response)

    # -- Rebalancing

    def _rebalance(self) -> None:
        """Begin a rebalance after a change of members or protocols.

        If one has begun, complete it once all members have joined.
        """
        if self.state is GroupState.PREPARING:
            self._complete_if_all_joined()
        else:
            self._prepare_rebalance()

    def _prepare_rebalance(self) -> None:
        if self.state is GroupState.COMPLETING:
            self._distribute({}, ErrorCode.REBALANCE_IN_PROGRESS)
        self._unsynced.clear()
        self._sync_at = NEVER
        is_first = self.state is GroupState.EMPTY
        self._enter(GroupState.PREPARING)
        now, timeout_ms = self._now.monotonic, self._rebalance_timeout_ms()
        delay_ms = self._limits.initial_rebalance_delay_ms
        if is_first and delay_ms > 0:
            self._join_phase.begin_first(delay_ms, timeout_ms, now)
        elif is_first or self._all_joined():
            self._complete_join()
        else:
            self._join_phase.begin(timeout_ms, now)
        self._alarm_at(self._join_phase.ends_at)

    def _rebalance_timeout_ms(self) -> int:
        timeout_ms = self._roster.rebalance_timeout_ms()
        return timeout_ms if self._withholding is None else min(timeout_ms, self._withholding.timeout_ms)

    def _withhold(self, withholding: ClassicWithholding | None) -> None:
        """Begin, confirm or end a withholding. Rebalance, unless the next assignment is still to come."""
        self._withholding = withholding
        if self.state is GroupState.PREPARING and withholding is not None:
            self._join_phase.shorten(withholding.timeout_ms, self._now.monotonic)
            self._alarm_at(self._join_phase.ends_at)
        elif self.state is GroupState.STABLE or (
            self.state is GroupState.COMPLETING and (withholding is not None or self._is_writing_assignment())
        ):
            self._prepare_rebalance()

    def _all_joined(self) -> bool:
        return self._roster.joining == len(self._roster) and not self._pending

    def _complete_if_all_joined(self) -> None:
        # The first rebalance of an empty group always waits out the initial delay, because more members may follow.
        if self.state is GroupState.PREPARING and not self._join_phase.is_first and self._all_joined():
            self._complete_join()

    def _join_time_is_over(self) -> None:
        if not self._join_phase.extend(self._limits.initial_rebalance_delay_ms, self._now.monotonic):
            self._complete_join()

    def _complete_join(self) -> None:
        """Start the next generation with the members that have rejoined, and the static members whose session is alive.

        During a withholding, static members must rejoin too, because that shows that they have revoked the partitions.
        """
        roster = self._roster
        for member in [m for m in roster.members.values() if m.join_to is NOBODY]:
            if member.instance_id is None or self._withholding is not None:
                self._remove(member)
        if roster.members and not roster.elect_joined_leader():
            self._join_phase.postpone(
                max(roster.rebalance_timeout_ms() / 1000, POSTPONE_MIN_S), self._now.monotonic
            )
            self._alarm_at(self._join_phase.ends_at)
            return
        self._join_phase.end()
        self.generation += 1
        if roster.members:
            self._begin_generation()
        else:
            self.protocol_name = None
            self._subscribed = self._subscribed_topics()
            self._enter(GroupState.EMPTY)
            self._write({}, None)

    def _begin_generation(self) -> None:
        """Respond to all waiting JoinGroups, and start waiting for the members' SyncGroup requests."""
        roster = self._roster
        self.protocol_name = roster.select_protocol()
        self._subscribed = self._subscribed_topics()
        self._enter(GroupState.COMPLETING)
        self._unsynced = set(roster.members)
        self._sync_at = self._alarm_in(self._rebalance_timeout_ms() / 1000)
        leader, generation = roster.leader or "", (self.generation, self.protocol_type, self.protocol_name)
        # There may be thousands of members, so the loop body must not iterate over all of them again.
        for member in roster.members.values():
            member.enter_generation()
            self._renew_session(member)
            to = roster.take_joiner(member)
            if to is NOBODY:
                continue
            if member.member_id == leader:
                self._reply(to, self._join_result(member))
            else:
                self._reply(to, JoinResult(ErrorCode.NONE, member.member_id, *generation, leader))

    # -- SyncGroup

    def _sync(self, event: Sync) -> None:
        if error := self._sync_error(event):
            self._reply(event.to, SyncResult(error))
            return
        member = self._roster.members[event.member_id]
        self._unsynced.discard(member.member_id)
        if not self._unsynced:
            self._sync_at = NEVER
        if self.state is GroupState.STABLE:
            self._reply(event.to, self._sync_result(member))
            return
        if member.sync_to is not NOBODY:  # fail the member's previous SyncGroup, which is still waiting
            self._reply(member.sync_to, SyncResult(ErrorCode.REBALANCE_IN_PROGRESS))
        member.wait_for_assignment(event.to)
        if member.member_id == self._roster.leader and not self._is_writing_assignment():
            given = dict(event.assignments)
            assignments = {member_id: given.get(member_id, b"") for member_id in self._roster.members}
            if self._withholding is not None:
                assignments = {id: self._withholding.without(each) for id, each in assignments.items()}
            self._write(assignments, _AssignmentWrite(self.generation, assignments))

    def _sync_error(self, event: Sync) -> ErrorCode:
        if self.state is GroupState.DEAD:
            return ErrorCode.COORDINATOR_NOT_AVAILABLE
        if error := self._roster.check(event.member_id, event.instance_id):
            return error
        if event.generation != self.generation:
            return ErrorCode.ILLEGAL_GENERATION
        if event.protocol_type not in (None, self.protocol_type):
            return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        if event.protocol_name is not None and self.protocol_name not in (None, event.protocol_name):
            return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        return ErrorCode.REBALANCE_IN_PROGRESS if self.state is GroupState.PREPARING else ErrorCode.NONE

    def _is_writing_assignment(self) -> bool:
        return any(
            type(w) is _AssignmentWrite and w.generation == self.generation for w in self._writes.values()
        )

    def _assignment_written(self, assigned: _AssignmentWrite, error: ErrorCode) -> None:
        """Distribute the leader's assignment after it was written, or rebalance if the write failed."""
        if self.state is not GroupState.COMPLETING or assigned.generation != self.generation:
            return  # another rebalance started during the write
        if error:
            self._distribute({}, error)
            self._prepare_rebalance()
        else:
            self._enter(GroupState.STABLE)
            self._distribute(assigned.assignments, ErrorCode.NONE)

    def _distribute(self, assignments: dict[str, bytes], error: ErrorCode) -> None:
        """Set each member's assignment, and respond to the waiting SyncGroup requests, with `error` if it is set."""
        for member in self._roster.members.values():
            member.assign(assignments.get(member.member_id, b""))
            if member.sync_to is not NOBODY:
                to = member.take_waiting_sync()
                self._renew_session(member)
                self._reply(to, SyncResult(error) if error else self._sync_result(member))

    # -- Heartbeat

    def _heartbeat(self, event: Heartbeat, now: Now) -> ErrorCode:
        # Every member sends a heartbeat every few seconds, so this path creates no timers and never loops over members.
        member = self._roster.members.get(event.member_id)
        if member is None or (event.instance_id is not None and event.instance_id != member.instance_id):
            if self.state is GroupState.DEAD:
                return ErrorCode.COORDINATOR_NOT_AVAILABLE
            return self._roster.check(event.member_id, event.instance_id)
        if event.generation != self.generation:
            return ErrorCode.ILLEGAL_GENERATION
        at = now.monotonic + member.session_timeout_ms / 1000
        member.live_until(at)
        if at < self.alarm_at:
            self.alarm_at = at
        if self._withholding is not None:
            self._withholding.note_heartbeat(member.member_id, event.generation)
        return ErrorCode.REBALANCE_IN_PROGRESS if self.state is GroupState.PREPARING else ErrorCode.NONE

    # -- LeaveGroup

    def _leave(self, event: Leave) -> None:
        if self.state is GroupState.DEAD:
            self._reply(event.to, LeaveResult(ErrorCode.COORDINATOR_NOT_AVAILABLE))
            return
        size = len(self._roster)
        member_responses = tuple(
            (each.member_id, each.instance_id, self._leave_one(each)) for each in event.members
        )
        self._reply(event.to, LeaveResult(ErrorCode.NONE, member_responses))
        if len(self._roster) < size:
            self._rebalance()
        else:
            # The rebalance may have been waiting only for a pending member id that has just left.
            self._complete_if_all_joined()

    def _leave_one(self, leaving: LeavingMember) -> ErrorCode:
        if not leaving.member_id:
            # An administrator removes a static member by its instance id.
            member = self._roster.holder_of(leaving.instance_id)
            if member is None:
                return ErrorCode.UNKNOWN_MEMBER_ID
        elif self._pending.pop(leaving.member_id, None) is not None:
            return ErrorCode.NONE
        else:
            if error := self._roster.check(leaving.member_id, leaving.instance_id):
                return error
            member = self._roster.members[leaving.member_id]
        self._remove(member)
        return ErrorCode.NONE

    # -- Timeouts

    def _tick(self) -> None:
        self._expire_sessions()
        if self._join_phase.ends_at <= self._now.monotonic:
            self._join_time_is_over()
        if self._sync_at <= self._now.monotonic:
            self._sync_time_is_over()
        grain = min(
            (len(self._roster) + len(self._pending)) * SESSION_GRAIN_PER_MEMBER_S, SESSION_GRAIN_S_MAX
        )
        self.alarm_at = min(self._join_phase.ends_at, self._sync_at, self._first_session_end() + grain)

    def _expire_sessions(self) -> None:
        now = self._now.monotonic
        roster, pending = self._roster, self._pending
        before = len(roster), len(pending)
        for member_id in [member_id for member_id, at in pending.items() if at <= now]:
            del pending[member_id]
        for member in [m for m in roster.members.values() if m.expires_at <= now]:
            if member.waits and not member.is_new:
                # A member with a waiting request is alive. Its session restarts when the request gets its response.
                member.live_until(NEVER)
            else:
                self._remove(member)
        if self.state is GroupState.PREPARING:
            if before != (len(roster), len(pending)) and self._all_joined():
                self._complete_join()
        elif len(roster) < before[0]:
            self._prepare_rebalance()

    def _sync_time_is_over(self) -> None:
        """Remove the members that have not sent SyncGroup, and rebalance."""
        for member_id in list(self._unsynced):
            self._remove(self._roster.members[member_id])
        self._prepare_rebalance()

    def _first_session_end(self) -> float:
        members = min((member.expires_at for member in self._roster.members.values()), default=NEVER)
        return min(members, min(self._pending.values(), default=NEVER))

    def _renew_session(self, member: Member) -> None:
        """Restart a member's session timeout."""
        member.live_until(self._alarm_in(member.session_timeout_ms / 1000))

    def _alarm_in(self, seconds: float) -> float:
        """Return the monotonic time `seconds` from now, and make sure that the group gets a `Tick` by then."""
        at = self._now.monotonic + seconds
        self._alarm_at(at)
        return at

    def _alarm_at(self, at: float) -> None:
        if at < self.alarm_at:
            self.alarm_at = at

    # -- Writing the group's record

    def _write(self, assignments: dict[str, bytes], what: _AssignmentWrite | _RenameWrite | None) -> None:
        self._tokens += 1
        if what is not None:
            self._writes[self._tokens] = what
        self._effects.append(
            Write(self._tokens, self._record(assignments), partial(group_record, self.group_id))
        )

    def _record(self, assignments: dict[str, bytes]) -> GroupRecord:
        name = self.protocol_name
        members = tuple(m.record(name, assignments[m.member_id]) for m in self._roster.members.values())
        if self._withholding is not None and members:
            members += (self._withholding.placeholder,)
        return GroupRecord(
            self.protocol_type,
            self.generation,
            self.protocol_name,
            self._roster.leader,
            self.state_timestamp_ms,
            members,
        )

    def _written(self, event: Written) -> None:
        what = self._writes.pop(event.token, None)
        error = client_error_of(event.error)
        # `what` is None for a write of the Empty state, whose failure is ignored. At worst, a restart restores the old
        # members, which then time out.
        match what:
            case _AssignmentWrite():
                self._assignment_written(what, error)
            case _RenameWrite():
                self._rename_written(what, error)

    # -- Building responses

    def _reply(self, to: Any, response: GroupResponse) -> None:
        self._effects.append(Reply(to, response))

    def _join_result(
        self,
        member: Member,
        *,
        error: ErrorCode = ErrorCode.NONE,
        member_id: str | None = None,
        leader: str | None = None,
        members: tuple[tuple[str, str | None, bytes], ...] | None = None,
        skip: bool = False,
    ) -> JoinResult:
        """Return a member's JoinGroup response for the current generation.

        By default, the leader's response lists all members with their metadata. `member_id`, `leader` and `members`
        override the response's fields, and `skip` tells the leader to skip the assignment.
        """
        if members is None:
            members = self._members_with_metadata() if member.member_id == self._roster.leader else ()
        return JoinResult(
            error,
            member.member_id if member_id is None else member_id,
            self.generation,
            self.protocol_type,
            self.protocol_name,
            (self._roster.leader or "") if leader is None else leader,
            skip,
            members,
        )

    def _members_with_metadata(self) -> tuple[tuple[str, str | None, bytes], ...]:
        name = self.protocol_name
        return tuple((m.member_id, m.instance_id, m.metadata(name)) for m in self._roster.members.values())

    def _sync_result(self, member: Member) -> SyncResult:
        return SyncResult(ErrorCode.NONE, self.protocol_type, self.protocol_name, member.assignment)

    def _respond_to_waiting(self, member: Member, joined: JoinResult, synced: SyncResult) -> None:
        """Answer the member's waiting JoinGroup and SyncGroup."""
        to = self._roster.take_joiner(member)
        if to is not NOBODY:
            self._reply(to, joined)
        if member.sync_to is not NOBODY:
            to = member.take_waiting_sync()
            self._reply(to, synced)

    # -- Helpers for members and group state

    def _remove(self, member: Member) -> None:
        """Remove a member. Its waiting requests fail with UNKNOWN_MEMBER_ID, so the client can rejoin as a new member."""
        gone = ErrorCode.UNKNOWN_MEMBER_ID
        self._respond_to_waiting(member, JoinResult(gone), SyncResult(gone))
        self._roster.remove(member)
        self._unsynced.discard(member.member_id)

    def _enter(self, state: GroupState) -> None:
        self.state = state
        self.state_timestamp_ms = self._now.wall_ms

    def _subscribed_topics(self) -> frozenset[str] | None:
        if self.protocol_type != CONSUMER_PROTOCOL_TYPE:
            return None
        return topics_of(member.metadata(self.protocol_name) for member in self._roster.members.values())
