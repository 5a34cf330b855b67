"""`Members`: the membership of a consumer or streams group. Owns sessions, revocations, static members and epochs.

A kind of group supplies its records, and its `Holdings`: the partitions or tasks that members hold. Pure.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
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
    UNREVOKED = 1  # must give up partitions or tasks before it gets the next epoch
    UNRELEASED = 2  # waits for partitions or tasks that others have


class _Member(Protocol):
    """A member at one moment. Its profile and its current assignment are named tuples of its kind."""

    @property
    def id(self) -> str: ...

    @property
    def profile(self) -> Any: ...  # has instance_id, client_id and rebalance_timeout_ms

    @property
    def current(self) -> Any: ...  # has epoch, previous_epoch and state

    def _replace(self, *, current: Any) -> Self: ...


M = TypeVar("M", bound=_Member)


class MemberKind(NamedTuple, Generic[M]):
    """The differences between the members of two kinds of groups."""

    holds: str  # for the log: "partitions" or "tasks"
    late: str  # for the log: why a member is removed after its rebalance timeout
    nothing: Any  # an empty part of the target
    profile_record: Callable[[str, str, Any], Record]
    current_record: Callable[[str, str, Any], Record]
    session_timeout_ms: Callable[[M, GroupConfig], int]
    is_classic: Callable[[M], bool] = lambda _: False


class Holdings(Protocol[M]):
    """The indexes of one group over what its members hold."""

    def change(self, before: M | None, after: M | None) -> None:
        """Count a member that comes, changes or goes."""

    def step(self, member: M, epoch: int, wanted: Any, owned: Any) -> M:
        """Return the member after its next step towards its part of a target, given what it says it owns."""


class Members(Generic[M]):
    """The members of one group. Each step changes memory and notes its records in `changes`."""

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
        # to give up what a member holds; of a classic member also to join and to sync
        self.rebalances = Deadlines()
        self.new_cause = ""  # a change of this event that calls for a new target
        self._group_id, self._kind, self._holdings = group_id, kind, holdings
        self._target, self._env, self._changes = target, env, changes
        self._sessions = Deadlines()
        self._static: dict[str, str] = {}  # member ids by instance id (KIP-345)
        self._stable_at: dict[int, int] = {}  # the number of stable members at each epoch
        self._recalled: set[str] = set()  # members that must give up all they hold once
        self._cause = ""  # of the last rebalance, for the log

    # -- joining and leaving

    def find(self, member_id: str, instance_id: str | None) -> M:
        """Return the member that a request names. KafkaError if there is none, or another has its instance id."""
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
        """Return the other member that keeps an instance id from one that joins. A classic member yields at once."""
        holder = self.holder_of(instance_id)
        if holder is None or holder.id == member_id:
            return None
        yields = holder.current.epoch == STATIC_LEAVE_EPOCH or self._kind.is_classic(holder)
        return None if yields and member_id not in self.by_id else holder

    def restore(self, member: M, now: Now) -> None:
        """Add a member that the log has. Its timers begin again."""
        self._put(member)
        self.renew_session(member, now)
        self._time_revocation(member, now)

    def save_profile(self, member: M) -> None:
        """Add a member, or take its new profile."""
        if member.id not in self.by_id:
            self.rebalance_for(member, "joins")
        self._put(member)
        self._changes.save(self._kind.profile_record(self._group_id, member.id, member.profile))

    def save_current(self, member: M, now: Now) -> M:
        """Take a member's new epoch, and what it holds now."""
        self._put(member)
        self._changes.save(self._kind.current_record(self._group_id, member.id, member.current))
        self._time_revocation(member, now)
        return member

    def keep_for_successor(self, member: M, kept: Any, now: Now) -> None:
        """Let a static member leave, and keep what it holds for the next one with its instance id."""
        current = type(member.current)(STATIC_LEAVE_EPOCH, member.current.epoch, assigned=kept)
        self.save_current(member._replace(current=current), now)
        self._cause = f"{_name_of(member)} has left, and keeps its {self._kind.holds}"

    def hand_over(self, old: M, successor: M) -> None:
        """Give a member's part of the target to its successor, without a new group epoch. `save_current` must follow."""
        part = self._target.assignments.get(old.id, self._kind.nothing)
        self._drop(old)
        self._changes.save(self._kind.profile_record(self._group_id, successor.id, successor.profile))
        self._target.give(successor.id, part)

    def remove(self, member: M, why: str | None = None) -> None:
        """Remove a member, and free what it holds. `why` is the reason if the member has not asked for it."""
        self._drop(member)
        self.rebalance_for(member, "has left")
        if not self.by_id:  # the group may be deleted before work for it ends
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

    # -- time

    @property
    def alarm_at(self) -> float:
        """The time at which a session or a rebalance timeout may be over."""
        return min(self._sessions.alarm_at, self.rebalances.alarm_at)

    def renew_session(self, member: M, now: Now) -> None:
        """Let a member's session begin again."""
        timeout_ms = self._kind.session_timeout_ms(member, self._env.config_of(self._group_id))
        self._sessions.set(member.id, now.monotonic + timeout_ms / 1000)

    def await_rebalance(self, member: M, now: Now) -> None:
        """Give a member its rebalance timeout for its next step."""
        self.rebalances.set(member.id, now.monotonic + member.profile.rebalance_timeout_ms / 1000)

    def remove_late(self, remove: Callable[[M, str], None], now: Now) -> None:
        """Have the group remove some of the members whose time is over."""
        for deadlines, why in ((self._sessions, "its session timed out"), (self.rebalances, self._kind.late)):
            for member_id in deadlines.take_some_due(now.monotonic):
                remove(self.by_id[member_id], why)

    def _time_revocation(self, member: M, now: Now) -> None:
        if member.current.state is MemberState.UNREVOKED:
            self.await_rebalance(member, now)
        else:
            self.rebalances.drop(member.id)

    # -- rebalances

    @property
    def state(self) -> str:
        """The group's state, by Kafka's names."""
        if not self.by_id:
            return "Empty"
        if self._target.is_outdated:
            return "Assigning"
        return "Stable" if self._stable_at.get(self._target.epoch, 0) == len(self.by_id) else "Reconciling"

    def rebalance_for(self, member: M | None, cause: str) -> None:
        """Call for a new target, because of a member or of the whole group."""
        self.new_cause = cause if member is None else f"{_name_of(member)} {cause}"

    def recall(self) -> None:
        """Have every member give up all that it holds once."""
        self._recalled = set(self.by_id)
        self.new_cause = f"all {self._kind.holds} are recalled"

    def epoch_rose(self, other_cause: str) -> None:
        """Note that the group epoch has risen: for `new_cause`, else for the other one."""
        self._cause, self.new_cause = self.new_cause or other_cause, ""

    def log_state(self, was: str, state: str) -> None:
        """Log when a rebalance begins, and when it has ended."""
        epoch = self._target.group_epoch
        if state != was and state in _SETTLED:
            self._changes.log(f"group {state.lower()}", epoch=epoch, members=len(self.by_id))
        elif state != was and was in _SETTLED:
            self._changes.log("group rebalances", epoch=epoch, why=self._cause[:REASON_LENGTH_MAX])

    def reconcile(self, member: M, owned: Any, now: Now, narrowed: Any = None) -> M:
        """Move a member one step towards its part of the target, or towards what is left of it: `narrowed`."""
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

    # -- offsets

    def check_commit(
        self, commit: Commit, held_since: Callable[[M, str, int, Offset], int | None]
    ) -> ErrorCode:
        """Return the error for a commit. An older epoch passes for partitions held since then (KIP-1251)."""
        in_transaction, epoch = commit.permit is not None, commit.generation
        if epoch < 0 and not self.by_id:
            return ErrorCode.NONE  # an admin tool, or a consumer that assigns its partitions itself
        if in_transaction and epoch < 0 and not commit.member_id and commit.instance_id is None:
            return ErrorCode.NONE  # TxnOffsetCommit names no member before v3 (KIP-447)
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
        """Return the error for an OffsetFetch. One that names a member needs its exact epoch."""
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
    """Tell whether a heartbeat has a wrong epoch. The previous one passes after a lost answer: it owns no more then."""
    current = member.current
    if epoch == current.previous_epoch < current.epoch:
        return owned is None or not is_within(owned, current.assigned)
    return bool(epoch != current.epoch)


def _name_of(member: _Member) -> str:
    return member.profile.instance_id or f"{member.profile.client_id} ({member.id})"
