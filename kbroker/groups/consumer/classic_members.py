"""JoinGroup, SyncGroup, Heartbeat and LeaveGroup in a consumer group. A refused request changes nothing.

A classic member's generation is its member epoch. JoinGroup gets an immediate response without a leader, and SyncGroup
returns the broker's assignment. Heartbeat asks the member to rejoin whenever it must move towards its target assignment.
"""

from __future__ import annotations

from kbroker.errors import ErrorCode, KafkaError, ProtocolError
from kbroker.groups.classic.group import CONSUMER_PROTOCOL_TYPE
from kbroker.groups.consumer import classic_formats
from kbroker.groups.consumer.member import ClassicProfile, Member, Profile
from kbroker.groups.consumer.state import GroupState
from kbroker.groups.events import (
    Heartbeat,
    HeartbeatResult,
    Join,
    JoinResult,
    Leave,
    LeaveResult,
    LeavingMember,
    Now,
    Sync,
    SyncResult,
)
from kbroker.groups.limits import MEMBER_ID_PREFIX_MAX, PROTOCOLS_MAX
from kbroker.groups.members import MemberState
from kbroker.groups.target import NOTHING


def join(state: GroupState, request: Join, now: Now) -> JoinResult:
    """Add a classic member or update its subscription, and move it one step towards its target assignment."""
    # As in Kafka, this also refuses the classic members that the group already has (KAFKA-20640).
    if state.env.settings.group_consumer_migration_policy.lower() == "disabled":
        raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
    members, is_static = state.members, request.instance_id is not None
    if is_static and request.member_id:
        before: Member | None = members.find(request.member_id, request.instance_id)
    else:
        before = members.holder_of(request.instance_id) or members.by_id.get(request.member_id)
    if before is None:
        state.check_room()
    subscription = _subscription(state, request)
    prefix = (request.instance_id or request.client_id)[:MEMBER_ID_PREFIX_MAX]
    member_id = request.member_id or state.env.new_member_id(prefix)
    if not request.member_id and not is_static and request.needs_member_id:
        return JoinResult(ErrorCode.MEMBER_ID_REQUIRED, member_id)
    profile = Profile(
        instance_id=request.instance_id,
        rack_id=subscription.rack_id,
        client_id=request.client_id,
        client_host=request.client_host,
        topics=subscription.topics,
        rebalance_timeout_ms=request.rebalance_timeout_ms,
        classic=ClassicProfile(request.session_timeout_ms, request.protocols),
    )
    state.check_size(member_id, profile)
    if before is not None and before.id != member_id:
        state.replace(before, member_id, now)
    member = state.set_profile(member_id, profile)
    state.update_target(now)
    member = state.reconcile(member, subscription.owned, now)
    state.members.renew_session(member, now)
    state.members.await_rebalance(member, now)  # the member must send SyncGroup within its rebalance timeout
    protocol = request.protocols[0].name
    return JoinResult(ErrorCode.NONE, member.id, member.current.epoch, CONSUMER_PROTOCOL_TYPE, protocol)


def sync(state: GroupState, request: Sync, now: Now) -> SyncResult:
    """Return a member's assignment."""
    member, classic = _member(state, request)
    name, metadata = classic.protocols[0]
    if request.protocol_type not in (None, CONSUMER_PROTOCOL_TYPE) or request.protocol_name not in (
        None,
        name,
    ):
        raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
    state.members.renew_session(member, now)
    if member.current.state is not MemberState.UNREVOKED:
        if member.current.epoch < state.target.epoch:
            state.members.await_rebalance(member, now)
            return SyncResult(ErrorCode.REBALANCE_IN_PROGRESS)
        state.members.rebalances.drop(member.id)
    assignment = classic_formats.assignment_bytes(member.current.assigned, metadata, state.env.topics)
    return SyncResult(ErrorCode.NONE, CONSUMER_PROTOCOL_TYPE, name, assignment)


def heartbeat(state: GroupState, request: Heartbeat, now: Now) -> HeartbeatResult:
    """Renew a member's session, and tell it whether to join again."""
    member, _ = _member(state, request)
    state.members.renew_session(member, now)
    state.update_target(now)
    state.refusals.check(member.id)
    if not _must_rejoin(state, member):
        return HeartbeatResult(ErrorCode.NONE)
    if member.id not in state.members.rebalances:
        state.members.await_rebalance(member, now)
    return HeartbeatResult(ErrorCode.REBALANCE_IN_PROGRESS)


def leave(state: GroupState, request: Leave) -> LeaveResult:
    """Remove members of either protocol, because admin clients also use LeaveGroup to remove static members."""
    results = [(each.member_id, each.instance_id, _leave_one(state, each)) for each in request.members]
    return LeaveResult(ErrorCode.NONE, tuple(results))


def _leave_one(state: GroupState, leaving: LeavingMember) -> ErrorCode:
    holder = None if leaving.member_id else state.members.holder_of(leaving.instance_id)
    try:
        state.remove(holder or state.members.find(leaving.member_id, leaving.instance_id))
    except KafkaError as error:
        return error.code
    return ErrorCode.NONE


def _subscription(state: GroupState, request: Join) -> classic_formats.Subscription:
    """Return a JoinGroup's subscription.

    Raises INCONSISTENT_GROUP_PROTOCOL if it is malformed or does not fit the group.
    """
    fits = request.protocol_type == CONSUMER_PROTOCOL_TYPE and len(request.protocols) <= PROTOCOLS_MAX
    if not fits or state.roster.common_protocol(each.name for each in request.protocols) is None:
        raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
    try:
        return classic_formats.read_subscription(request.protocols[0].metadata, state.env.topics)
    except ProtocolError:
        raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL) from None


def _member(state: GroupState, request: Sync | Heartbeat) -> tuple[Member, ClassicProfile]:
    member = state.members.find(request.member_id, request.instance_id)
    if member.profile.classic is None:
        raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)
    if request.generation != member.current.epoch:
        raise KafkaError(ErrorCode.ILLEGAL_GENERATION)
    return member, member.profile.classic


def _must_rejoin(state: GroupState, member: Member) -> bool:
    current = member.current
    if current.epoch < state.target.epoch or current.state is MemberState.UNREVOKED:
        return True
    # An eager consumer stops consuming whenever it rejoins, so ask it to rejoin only once all the partitions that it
    # waits for are free.
    withholding = state.roster.withholding
    return current.state is MemberState.UNRELEASED and not any(
        state.roster.holders.is_held(topic_id, partition)
        or (withholding is not None and withholding.includes(topic_id, partition))
        for topic_id, partitions in state.target.assignments.get(member.id, NOTHING).items()
        for partition in partitions.difference(current.assigned.get(topic_id, ()))
    )
