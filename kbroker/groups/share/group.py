"""`ShareGroup` holds a share group's members, their assignment, and the partitions that may have share state.

The group is a state machine without I/O. Partitions need not be revoked before they are reassigned, so each member gets
its target assignment with its next heartbeat.
"""

from __future__ import annotations

from typing import Any

from kbroker.cooperative import run_now
from kbroker.coordination.record_building import Record, size_of
from kbroker.errors import ErrorCode, KafkaError
from kbroker.groups.changes import Changes
from kbroker.groups.context import GroupEnvironment
from kbroker.groups.deadlines import Deadlines
from kbroker.groups.events import Commit, Described, Effect, GroupResponse, Listed, Now, Reply, Tick
from kbroker.groups.kinds import SHARE
from kbroker.groups.refusals import RAISE_LIMIT, Refusals
from kbroker.groups.share import planning, records
from kbroker.groups.share.events import (
    JOIN_EPOCH,
    LEAVE_EPOCH,
    ChangePartitions,
    Description,
    Member,
    PartitionsChanged,
    Profile,
    ShareHeartbeat,
    ShareHeartbeatResult,
)
from kbroker.groups.share.listing import ListingBuilder
from kbroker.groups.share.planning import SharePlanned
from kbroker.groups.target import NOTHING, TARGET_MARGIN_MS, Target

_LIST_TOO_LARGE = (
    "The list of the share group's topics and partitions would exceed {} bytes. Use fewer topics in one "
    f"group, delete its offsets for topics that it no longer reads, or {RAISE_LIMIT}."
)


class ShareGroup:
    """One share group. Only `handle` changes its state."""

    kind = SHARE
    protocol_type = "share"
    expires = False  # as in Kafka, the start offsets are kept until an admin deletes them
    state_timestamp_ms = -1

    def __init__(self, group_id: str, stored: records.StoredGroup, env: GroupEnvironment, now: Now) -> None:
        self.group_id = group_id
        self.listing = stored.listing
        self._env = env
        self._members = stored.members
        self._changes = Changes()
        self._target = Target(group_id, stored.target, records.TARGETS, env.topics, self._changes)
        self._sessions = Deadlines()
        self._refusals = Refusals()
        # By member id, the subscribed topics that did not exist when the member subscribed.
        self._missed: dict[str, frozenset[str]] = {}
        for member in self._members.values():
            self._resubscribe(member.id, frozenset(), member.profile.topics)
            self._renew_session(member.id, now)

    @property
    def state(self) -> str:
        """Kafka's name of the group's state."""
        return "Stable" if self._members else "Empty"

    @property
    def members(self) -> int:
        """The number of members."""
        return len(self._members)

    @property
    def is_empty(self) -> bool:
        """Whether the group has no members."""
        return not self._members

    @property
    def alarm_at(self) -> float:
        """The earliest monotonic time at which a member's session may expire."""
        return self._sessions.alarm_at

    # -- Event handling

    def serves(self, kind: str, request: object) -> bool:
        """Return whether a request belongs to the share group protocol."""
        return kind == SHARE

    def handle(self, event: Any, now: Now) -> list[Effect]:
        """Handle one event. Returns its effects, in the order in which they must be carried out."""
        response: GroupResponse | None = None
        try:
            match event:
                case ShareHeartbeat():
                    response = self._heartbeat(event, now)
                case ChangePartitions():
                    response = self._change_partitions(event)
                case SharePlanned():
                    self._take_target(event, now)
                case Tick():
                    for member_id in self._sessions.take_due(now.monotonic):
                        self._remove(self._members[member_id], "its session timed out")
        except KafkaError as error:
            response = event.refused(error.code)._replace(message=error.message)
        effects = self._changes.take()
        if response is not None:
            effects.append(Reply(event.to, response))
        return effects

    def close(self, error: ErrorCode, now: Now) -> list[Effect]:
        """Return no effects, because a share group never has waiting requests."""
        return []

    # -- Heartbeats and membership

    def _heartbeat(self, beat: ShareHeartbeat, now: Now) -> ShareHeartbeatResult:
        self._refusals.check(beat.member_id)
        before = self._members.get(beat.member_id)
        self._check_sender(beat, before)
        if before is not None and beat.epoch == LEAVE_EPOCH:
            self._remove(before, "it has left")
            return ShareHeartbeatResult(ErrorCode.NONE, None, beat.member_id, LEAVE_EPOCH)
        if not self._members and not self.listing.partitions:
            # Delay a new group's first assignment, so that members that start together all get a part of the first
            # records. Otherwise, the first member would fetch from all partitions.
            self._target.postpone(now.wall_ms)
        member = self._update_profile(before, beat)
        self._advance(changed=before is None or member.profile.topics != before.profile.topics)
        config, target = self._env.config_of(self.group_id), self._target
        interval_ms = config.share_heartbeat_interval_ms
        if target.is_outdated:
            wait_ms = target.wait_ms(now.wall_ms, config.share_assignment_interval_ms)
            interval_ms = min(interval_ms, wait_ms + TARGET_MARGIN_MS)
            self._plan(now, config.share_assignment_interval_ms)
        told = member.assigned
        # A member that resends its topics or sends an old epoch may have missed a response, so resend its assignment.
        is_known = beat.topics is None and beat.epoch == member.epoch
        if member.epoch != target.epoch:
            assigned = target.assignments.get(member.id, NOTHING)
            member = Member(member.id, member.profile, target.epoch, member.epoch, assigned)
            self._changes.save(records.current(self.group_id, member))
        self._members[member.id] = member
        self._renew_session(member.id, now)
        is_known = is_known and (member.assigned is told or member.assigned == told)
        return ShareHeartbeatResult(
            ErrorCode.NONE, None, member.id, member.epoch, interval_ms, None if is_known else member.assigned
        )

    def _check_sender(self, beat: ShareHeartbeat, member: Member | None) -> None:
        # A known member may also send the join epoch, to rejoin after it was fenced (KAFKA-19233).
        if beat.epoch == JOIN_EPOCH:
            size_max = self._env.settings.group_share_max_size
            if member is None and len(self._members) >= size_max:
                why = f"The share group has reached its maximum of {size_max} members. Raise group.share.max.size."
                raise KafkaError(ErrorCode.GROUP_MAX_SIZE_REACHED, why)
        elif member is None:
            why = f"Member {beat.member_id} is not a member of group {self.group_id}."
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID, why)
        # The previous epoch is accepted, because the response with the new epoch may have been lost.
        elif beat.epoch not in (LEAVE_EPOCH, member.epoch, member.previous_epoch):
            why = (
                f"The member sent epoch {beat.epoch}, but its current epoch is {member.epoch}. The member "
                "must rejoin the group."
            )
            raise KafkaError(ErrorCode.FENCED_MEMBER_EPOCH, why)

    def _update_profile(self, before: Member | None, beat: ShareHeartbeat) -> Member:
        member = before or Member(beat.member_id)
        old = member.profile
        topics = old.topics if beat.topics is None else beat.topics
        profile = Profile(beat.rack_id or old.rack_id, beat.client_id, beat.client_host, topics)
        if before is not None and profile == old:
            return member
        member = member._replace(profile=profile)
        record = records.profile(self.group_id, member)
        if size_of([record]) > self._env.batch_bytes():
            why = (
                "The subscription is too large to store in one record batch. Subscribe to fewer topics, or "
                f"{RAISE_LIMIT}."
            )
            raise KafkaError(ErrorCode.INVALID_REQUEST, why)
        self._changes.save(record)
        self._members[member.id] = member
        self._resubscribe(member.id, old.topics, topics)
        if before is None:
            self._log("member joined", member)
        return member

    def _resubscribe(self, member_id: str, before: frozenset[str], after: frozenset[str]) -> None:
        """Apply a member's change of subscription.

        Subscribed topics that do not exist are recorded now, so that the group will read them from offset 0. They may be
        created and written to before the next assignment is computed.
        """
        self._target.resubscribe(before, after)
        if missed := self._env.topics.missing(after) | (self._missed.pop(member_id, frozenset()) & after):
            self._missed[member_id] = self._env.topics.shared(missed)

    def _renew_session(self, member_id: str, now: Now) -> None:
        timeout_ms = self._env.config_of(self.group_id).share_session_timeout_ms
        self._sessions.set(member_id, now.monotonic + timeout_ms * 0.001)

    def _remove(self, member: Member, why: str) -> None:
        del self._members[member.id]
        self._sessions.drop(member.id)
        self._target.drop(member.id)
        self._resubscribe(member.id, member.profile.topics, frozenset())
        self._advance(changed=True)
        self._log("member removed", member, why=why)

    def _log(self, event: str, member: Member, **fields: object) -> None:
        client_id = member.profile.client_id
        self._changes.log(event, member=member.id, client_id=client_id, members=len(self._members), **fields)

    # -- Computing the target assignment

    def _advance(self, *, changed: bool) -> None:
        # A share group never expires, so it does not store when it became empty.
        if self._target.advance(self._target.assigned_ms, changed=changed, is_empty=self.is_empty):
            self._changes.save(records.group_epoch(self.group_id, self._target))

    def _plan(self, now: Now, interval_ms: int) -> None:
        if (plan := self._target.plan(now.wall_ms, interval_ms)) is not None:
            members = sorted(self._members.values())
            missed = list(self._missed.values())
            basis = planning.Basis(self.group_id, members, self.listing, missed, self._env.batch_bytes())
            self._changes.run(planning.compute(plan, basis, self._env.topics))

    def _take_target(self, outcome: SharePlanned, now: Now) -> None:
        """Install a computed target assignment.

        Nothing is installed if the partition list would be too large, or if an admin has changed that list in the
        meantime. The next heartbeat then starts a new computation.
        """
        basis, planned, listed = outcome
        if not self._target.finish(planned.plan) or basis.listing is not self.listing:
            return
        if planned.too_large:
            return self._refuse(basis, frozenset(planned.too_large))
        # Save the partition list before the assignment, because a partition leader creates share state only for listed
        # partitions.
        if listed:
            self.listing, record = listed
            self._changes.save(record)
        self._target.install(planned, self._members, now.wall_ms)

    def _refuse(self, basis: planning.Basis, member_ids: frozenset[str]) -> None:
        reason = _LIST_TOO_LARGE.format(basis.batch_bytes)
        for planned in basis.members:
            member = self._members.get(planned.id) if planned.id in member_ids else None
            if member is not None and member.profile.topics == planned.profile.topics:
                self._remove(member, reason)
                self._refusals.add(member.id, reason)

    # -- Admin changes to the list of partitions that may have share state

    def _change_partitions(self, change: ChangePartitions) -> PartitionsChanged:
        if self._members:
            raise KafkaError(ErrorCode.NON_EMPTY_GROUP, "The group has members. Stop its consumers first.")
        listed = ListingBuilder(self.group_id, self.listing, self._env.topics)
        run_now(listed.keep(but=change.remove))
        size_before, batch_bytes = listed.size_bytes, self._env.batch_bytes()
        run_now(listed.add(change.add))
        if listed.size_bytes > max(size_before, batch_bytes):
            raise KafkaError(ErrorCode.INVALID_REQUEST, _LIST_TOO_LARGE.format(batch_bytes))
        self.listing, record = run_now(listed.finish(batch_bytes))
        self._changes.save(records.group_epoch(self.group_id, self._target), record)
        return PartitionsChanged(ErrorCode.NONE, None, self.listing.partitions)

    # -- Methods that every group type implements

    def check_commit(self, commit: Commit, now: Now) -> ErrorCode:
        """Refuse a commit: a share group has no committed offsets."""
        return ErrorCode.GROUP_ID_NOT_FOUND

    def check_fetch(self, member_id: str | None, member_epoch: int) -> ErrorCode:
        """Allow an OffsetFetch, although a share group has no committed offsets to return."""
        return ErrorCode.NONE

    def subscribed(self) -> frozenset[str]:
        """Return the names of the subscribed topics."""
        return self._target.subscribed()

    def deletion_error(self) -> ErrorCode:
        """Return NONE if the group can be deleted, which requires that it has no members and no share state left."""
        if self._members:
            return ErrorCode.NON_EMPTY_GROUP
        return ErrorCode.COORDINATOR_LOAD_IN_PROGRESS if self.listing.partitions else ErrorCode.NONE

    def tombstones(self) -> list[Record]:
        """Return the records that remove the group."""
        return records.TARGETS.group_tombstones(self.group_id)

    def listed(self) -> Listed:
        """Return the group for ListGroups."""
        return Listed(self.group_id, self.protocol_type, self.state, SHARE)

    def described(self) -> Described:
        """Return an error entry for DescribeGroups, which describes only classic groups."""
        return Described(ErrorCode.GROUP_ID_NOT_FOUND, "Dead")

    def description(self) -> Description:
        """Return the group for ShareGroupDescribe."""
        return Description(
            self.state, self._target.group_epoch, self._target.epoch, list(self._members.values())
        )
