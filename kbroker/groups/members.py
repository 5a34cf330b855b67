"""`Members`: the membership of a consumer or streams group, with its sessions, revocations, static members and epochs.

Each kind of group supplies its record formats, and a `Holdings` object that tracks the partitions or tasks that members
hold.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from math import inf
from typing import Any, Generic, NamedTuple, Protocol, Self, TypeVar

from kbroker.config.groups import GroupConfig
from kbroker.errors import ErrorCode, KafkaError
from kbroker.groups.changes import Changes
from kbroker.groups.context import GroupEnvironment
from kbroker.groups.deadlines import Deadlines
from kbroker.groups.events import Commit, Now, Offset
from kbroker.groups.held import STATIC_LEAVE_EPOCH
from kbroker.groups.indexes import count
from kbroker.groups.limits import REASON_LENGTH_MAX
from kbroker.groups.records import Record
from kbroker.groups.target import Target

_SETTLED = ("Empty", "Stable")


class MemberState(IntEnum):
    """The states of a member, with Kafka's numbers for consumer groups."""

    STABLE = 0
    UNREVOKED = 1  # must revoke partitions or tasks before it gets the next epoch
    UNRELEASED = 2  # waits for partitions or tasks that other members still hold


class _Member(Protocol):
    """An immutable snapshot of a member. Each kind of group has its own named tuples for `profile` and `current`."""

    @property
    def id(self) -> str: ...

    @property
    def profile(self) -> Any: ...  # has instance_id, client_id and rebalance_timeout_ms

    @property
    def current(self) -> Any: ...  # has epoch, previous_epoch and state

    def _replace(self, *, current: Any) -> Self: ...


M = TypeVar("M", bound=_Member)


class MemberKind(NamedTuple, Generic[M]):
    """The member handling that differs between consumer groups and streams groups."""

    holds: str  # the word in log lines for what members hold: "partitions" or "tasks"
    late: str  # the logged reason for removing a member after its rebalance timeout
    nothing: Any  # the empty target assignment of a member
    profile_record: Callable[[str, str, Any], Record]
    current_record: Callable[[str, str, Any], Record]
    session_timeout_ms: Callable[[M, GroupConfig], int]
    is_classic: Callable[[M], bool] = lambda _: False


class Holdings(Protocol[M]):
    """A group's indexes of the partitions or tasks that its members hold."""

    def change(self, before: M | None, after: M | None) -> None:
        """Update the indexes for a member that joins (`before` is None), changes, or leaves (`after` is None)."""

    def step(self, member: M, epoch: int, wanted: Any, owned: Any) -> M:
        """Return the member after one reconciliation step towards the assignment `wanted` and the member epoch `epoch`.

        `owned` is the partitions or tasks that the member reports.
        """


class Members(Generic[M]):
    """The members of one group. Changes are made in memory immediately, and their records are queued in `changes`."""

    def __init__(
        self,
        group_id: str,
        kind: MemberKind[M],
        holdings: Holdings[M],
        target: Target[Any],
        env: GroupEnvironment,
        changes: Changes,
    ) -> None:
        self.by_id: dict[str, M] = {}
        # Each member's deadline for revoking partitions or tasks. For a classic member, it is also the deadline for
        # JoinGroup and SyncGroup.
        self.rebalances = Deadlines()
        # Caps the members' rebalance timeouts while partitions are withheld.
        self._rebalance_timeout_ms_max = inf
        # Why the current event requires a new target assignment, or "" if it does not.
        self.new_cause = ""
        self._group_id, self._kind, self._holdings = group_id, kind, holdings
        self._target, self._env, self._changes = target, env, changes
        self._sessions = Deadlines()
        # Member ids by instance id (KIP-345).
        self._static: dict[str, str] = {}
        # The number of stable members at each epoch.
        self._stable_at: dict[int, int] = {}
        # The ids of the members that must still revoke their entire assignment because of a `Recall` event.
        self._recalled: set[str] = set()
        self._cause = ""  # the cause of the last rebalance, for the log

    # -- Joining and leaving the group

    def find(self, member_id: str, instance_id: str | None) -> M:
        """Return the member that sent a request.

        Raises KafkaError if it is unknown, or another member has its instance id.
        """
        if instance_id is None:
            if member_id not in self.by_id:
                raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID, f"Member {member_id} is not in the group.")
        elif (holder := self._static.get(instance_id)) is None:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID, f"Instance id {instance_id} is unknown.")
        elif holder != member_id:
            why = f"Static member {member_id} with instance id {instance_id} was fenced by member {holder}."
            raise KafkaError(ErrorCode.FENCED_INSTANCE_ID, why)
        return self.by_id[member_id]

    def holder_of(self, instance_id: str | None) -> M | None:
        """Return the static member with an instance id."""
        return self.by_id[self._static[instance_id]] if instance_id in self._static else None

    def rival_of(self, member_id: str, instance_id: str | None) -> M | None:
        """Return the other member that prevents a joining member from using an instance id, or None.

        A classic member, or a static member that has left, can be replaced by a new member immediately.
        """
        holder = self.holder_of(instance_id)
        if holder is None or holder.id == member_id:
            return None
        yields = holder.current.epoch == STATIC_LEAVE_EPOCH or self._kind.is_classic(holder)
        return None if yields and member_id not in self.by_id else holder

    def restore(self, member: M, now: Now) -> None:
        """Add a member that was loaded from the log, and restart its timeouts."""
        self._put(member)
        self.renew_session(member, now)
        self._time_revocation(member, now)

    def save_profile(self, member: M) -> None:
        """Add a member or update its client details and settings (`profile`), and queue the log record."""
        if member.id not in self.by_id:
            self.rebalance_for(member, "joins")
        self._put(member)
        self._changes.save(self._kind.profile_record(self._group_id, member.id, member.profile))

    def save_current(self, member: M, now: Now) -> M:
        """Store a member's new epoch and current assignment, and queue the record."""
        self._put(member)
        self._changes.save(self._kind.current_record(self._group_id, member.id, member.current))
        self._time_revocation(member, now)
        return member

    def keep_for_successor(self, member: M, kept: Any, now: Now) -> None:
        """Let a static member leave, and reserve its assignment `kept` for the next member with its instance id."""
        current = type(member.current)(STATIC_LEAVE_EPOCH, member.current.epoch, assigned=kept)
        self.save_current(member._replace(current=current), now)
        self._cause = f"{_name_of(member)} has left, and keeps its {self._kind.holds}"

    def hand_over(self, old: M, successor: M) -> None:
        """Replace the member `old` with `successor`, which takes over its target assignment.

        The group epoch is not bumped. Call `save_current` afterwards.
        """
        part = self._target.assignments.get(old.id, self._kind.nothing)
        self._drop(old)
        self._changes.save(self._kind.profile_record(self._group_id, successor.id, successor.profile))
        self._target.give(successor.id, part)

    def remove(self, member: M, why: str | None = None) -> None:
        """Remove a member, and free its assignment. Pass the reason to log as `why` unless the member left voluntarily."""
        self._drop(member)
        self.rebalance_for(member, "has left")
        # Abandon the assignment being computed, because an empty group may be deleted before the computation ends.
        if not self.by_id:
            self._target.abandon()
        if why is not None:
            self._changes.log("member removed", member=member.id, client_id=member.profile.client_id, why=why)

    def _put(self, member: M) -> None:
        before = self.by_id.get(member.id)
        self.by_id[member.id] = member
        self._index(before, member)

    def _drop(self, member: M) -> None:
        self._index(self.by_id.pop(member.id), None)
        self._target.drop(member.id)
        self._sessions.drop(member.id)
        self.rebalances.drop(member.id)
        self._recalled.discard(member.id)

    def _index(self, before: M | None, after: M | None) -> None:
        self._holdings.change(before, after)
        for member, step in ((before, -1), (after, 1)):
            if member is not None and member.current.state is MemberState.STABLE:
                count(self._stable_at, (member.current.epoch,), step)
        if before is None or after is None or before.profile is not after.profile:
            if before is not None and self._static.get(before.profile.instance_id) == before.id:
                del self._static[before.profile.instance_id]
            if after is not None and after.profile.instance_id is not None:
                self._static[after.profile.instance_id] = after.id

    # -- Session and rebalance timeouts

    @property
    def alarm_at(self) -> float:
        """The earliest time at which a session or a rebalance timeout may expire."""
        return min(self._sessions.alarm_at, self.rebalances.alarm_at)

    def renew_session(self, member: M, now: Now) -> None:
        """Restart a member's session timeout."""
        timeout_ms = self._kind.session_timeout_ms(member, self._env.config_of(self._group_id))
        self._sessions.set(member.id, now.monotonic + timeout_ms / 1000)

    def cap_rebalance_timeouts(self, timeout_ms: float) -> None:
        """Limit the rebalance timeouts that start from now on. inf removes the limit."""
        self._rebalance_timeout_ms_max = timeout_ms

    def await_rebalance(self, member: M, now: Now) -> None:
        """Start a member's rebalance timeout, within which it must revoke its partitions, join or sync."""
        timeout_ms = min(member.profile.rebalance_timeout_ms, self._rebalance_timeout_ms_max)
        self.rebalances.set(member.id, now.monotonic + timeout_ms / 1000)

    def remove_late(self, remove: Callable[[M, str], None], now: Now) -> None:
        """Call `remove` for members whose session or rebalance timeout has expired, up to a limit per call."""
        for deadlines, why in ((self._sessions, "its session timed out"), (self.rebalances, self._kind.late)):
            for member_id in deadlines.take_some_due(now.monotonic):
                remove(self.by_id[member_id], why)

    def _time_revocation(self, member: M, now: Now) -> None:
        if member.current.state is MemberState.UNREVOKED:
            self.await_rebalance(member, now)
        else:
            self.rebalances.drop(member.id)

    # -- Rebalancing

    @property
    def state(self) -> str:
        """The group's state, by Kafka's names."""
        if not self.by_id:
            return "Empty"
        if self._target.is_outdated:
            return "Assigning"
        return "Stable" if self._stable_at.get(self._target.epoch, 0) == len(self.by_id) else "Reconciling"

    def rebalance_for(self, member: M | None, cause: str) -> None:
        """Request a new target assignment, and record its cause. `member` is None if no single member caused it."""
        self.new_cause = cause if member is None else f"{_name_of(member)} {cause}"

    def recall(self) -> None:
        """Make every member revoke its entire assignment once."""
        self._recalled = set(self.by_id)
        self.new_cause = f"all {self._kind.holds} are recalled"

    def epoch_rose(self, other_cause: str) -> None:
        """Record the cause of a new group epoch for the log: `new_cause` if it is set, or else `other_cause`."""
        self._cause, self.new_cause = self.new_cause or other_cause, ""

    def log_state(self, was: str, state: str) -> None:
        """Log a line if the group's change of state from `was` to `state` begins or ends a rebalance."""
        epoch = self._target.group_epoch
        if state != was and state in _SETTLED:
            self._changes.log(f"group {state.lower()}", epoch=epoch, members=len(self.by_id))
        elif state != was and was in _SETTLED:
            self._changes.log("group rebalances", epoch=epoch, why=self._cause[:REASON_LENGTH_MAX])

    def reconcile(self, member: M, owned: Any, now: Now, narrowed: Any = None) -> M:
        """Move a member one step towards its target assignment, or towards the subset `narrowed` if that is given."""
        current, target, nothing = member.current, self._target, self._kind.nothing
        if member.id in self._recalled:
            self._recalled.remove(member.id)
            after = self._holdings.step(member, current.epoch, nothing, owned)
            if after.current.state is MemberState.UNREVOKED:
                return self.save_current(after, now)
        if current.state is MemberState.STABLE and current.epoch == target.epoch and narrowed is None:
            return member
        wanted = target.assignments.get(member.id, nothing) if narrowed is None else narrowed
        after = self._holdings.step(member, target.epoch, wanted, owned)
        if after.current._replace(previous_epoch=current.previous_epoch) == current:
            return member
        return self.save_current(after, now)

    # -- Validating offset commits and fetches

    def check_commit(
        self, commit: Commit, held_since: Callable[[M, str, int, Offset], int | None]
    ) -> ErrorCode:
        """Return the error for an offset commit, or NONE.

        An older member epoch is accepted if the member has held all of the committed partitions since that epoch
        (KIP-1251). `held_since` returns the epoch at which the member got a partition, or None.
        """
        in_transaction, epoch = commit.permit is not None, commit.generation
        if epoch < 0 and not self.by_id:
            return ErrorCode.NONE  # an admin tool, or a consumer that assigns its partitions itself
        if in_transaction and epoch < 0 and not commit.member_id and commit.instance_id is None:
            # Before v3, TxnOffsetCommit does not identify a member (KIP-447).
            return ErrorCode.NONE
        member = self.by_id.get(commit.member_id)
        if member is not None and not self._kind.is_classic(member):
            if not (in_transaction or commit.knows_member_epochs):
                return ErrorCode.UNSUPPORTED_VERSION
            if epoch < member.current.epoch and all(
                (since := held_since(member, *each)) is not None and since <= epoch for each in commit.offsets
            ):
                return ErrorCode.NONE
        return self._check_epoch(member, epoch)

    def check_fetch(self, member_id: str | None, member_epoch: int) -> ErrorCode:
        """Return the error for an OffsetFetch, or NONE. A request from a member must have that member's exact epoch."""
        if not member_id and member_epoch < 0:
            return ErrorCode.NONE
        return self._check_epoch(self.by_id.get(member_id or ""), member_epoch)

    def _check_epoch(self, member: M | None, epoch: int) -> ErrorCode:
        if member is None:
            return ErrorCode.UNKNOWN_MEMBER_ID
        if epoch == member.current.epoch:
            return ErrorCode.NONE
        return ErrorCode.ILLEGAL_GENERATION if self._kind.is_classic(member) else ErrorCode.STALE_MEMBER_EPOCH


def is_fenced(member: _Member, epoch: int, owned: Any, is_within: Callable[[Any, Any], bool]) -> bool:
    """Return whether a heartbeat's member epoch is invalid.

    The previous epoch is accepted, because the last response may have been lost, but only if the member owns nothing
    beyond its current assignment.
    """
    current = member.current
    if epoch == current.previous_epoch < current.epoch:
        return owned is None or not is_within(owned, current.assigned)
    return bool(epoch != current.epoch)


def _name_of(member: _Member) -> str:
    return member.profile.instance_id or f"{member.profile.client_id} ({member.id})"
