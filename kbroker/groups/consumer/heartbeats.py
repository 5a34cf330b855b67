"""ConsumerGroupHeartbeat in a consumer group: a member joins, stays or leaves. A refused request changes nothing."""

from __future__ import annotations

from kbroker.errors import ErrorCode, KafkaError
from kbroker.groups.consumer.events import ConsumerHeartbeat, ConsumerHeartbeatResult
from kbroker.groups.consumer.member import Member, Profile
from kbroker.groups.consumer.state import GroupState
from kbroker.groups.events import Now
from kbroker.groups.held import JOIN_EPOCH, STATIC_LEAVE_EPOCH, held_from, is_within
from kbroker.groups.limits import MEMBER_ID_PREFIX_MAX
from kbroker.groups.members import MemberState, is_fenced

# The heartbeat interval for a member that is waiting for partitions. It is short because a member learns its assignment
# only from heartbeat responses.
WAITING_INTERVAL_MS = 500


def heartbeat(state: GroupState, request: ConsumerHeartbeat, now: Now) -> ConsumerHeartbeatResult:
    """Handle a heartbeat. Raises KafkaError if it is rejected."""
    if request.epoch < JOIN_EPOCH:
        return _leave(state, request, now)
    member = _join(state, request, now) if request.epoch == JOIN_EPOCH else _stay(state, request)
    if member.profile.pattern:
        state.match(member.profile.pattern, request.may_describe, now)
    state.update_target(now)
    # Kafka resends an assignment only after a full request. However, librdkafka abandons a heartbeat after one heartbeat
    # interval, and does not follow it with a full request. One slow response would then stall the rebalance.
    may_have_missed = state.roster.take_resend(member, request.owned) or request.epoch != member.current.epoch
    must_send = may_have_missed or request.is_full or request.epoch == JOIN_EPOCH
    before, member = member.current, state.reconcile(member, request.owned, now)
    state.members.renew_session(member, now)
    current = member.current
    interval_ms = state.env.config_of(state.group_id).consumer_heartbeat_interval_ms
    if current.state is MemberState.UNRELEASED or state.awaits_target(member):
        interval_ms = min(interval_ms, WAITING_INTERVAL_MS)
    has_changed = current is not before and current.assigned != before.assigned
    assignment = current.assigned if must_send or has_changed else None
    return ConsumerHeartbeatResult(ErrorCode.NONE, None, member.id, current.epoch, interval_ms, assignment)


def _join(state: GroupState, request: ConsumerHeartbeat, now: Now) -> Member:
    """Add a member. A known member rejoins this way after it was fenced, and then owns no partitions (KAFKA-19233)."""
    member_id = request.member_id or state.env.new_member_id(request.client_id[:MEMBER_ID_PREFIX_MAX])
    if rival := state.members.rival_of(member_id, request.instance_id):
        raise KafkaError(
            ErrorCode.UNRELEASED_INSTANCE_ID,
            f"Static member {member_id} with instance id {request.instance_id} cannot join the group because "
            f"the instance id is owned by {rival.id} member.",
        )
    before = state.members.by_id.get(member_id) or state.members.holder_of(request.instance_id)
    if before is None:
        state.check_room()
    profile = _updated(Profile() if before is None else before.profile, request)
    state.check_size(member_id, profile)
    if before is not None and before.id != member_id:
        state.replace(before, member_id, now)
    return state.set_profile(member_id, profile)


def _stay(state: GroupState, request: ConsumerHeartbeat) -> Member:
    member = state.members.find(request.member_id, request.instance_id)
    if is_fenced(member, request.epoch, request.owned, is_within):
        raise KafkaError(
            ErrorCode.FENCED_MEMBER_EPOCH,
            f"The consumer group member has a {'greater' if request.epoch > member.current.epoch else 'smaller'} member "
            f"epoch ({request.epoch}) than the one known by the group coordinator ({member.current.epoch}). The member "
            "must abandon all its partitions and rejoin.",
        )
    profile = _updated(member.profile, request)
    if profile == member.profile:
        return member
    state.check_size(member.id, profile)
    return state.set_profile(member.id, profile)


def first_profile(request: ConsumerHeartbeat) -> Profile:
    """Return a new member's client and subscription details from its first heartbeat."""
    return _updated(Profile(), request)


def _updated(profile: Profile, request: ConsumerHeartbeat) -> Profile:
    return Profile(
        request.instance_id or profile.instance_id,
        request.rack_id or profile.rack_id,
        request.client_id,
        request.client_host,
        profile.topics if request.topics is None else request.topics,
        profile.pattern if request.pattern is None else request.pattern,
        profile.rebalance_timeout_ms if request.rebalance_timeout_ms == -1 else request.rebalance_timeout_ms,
        request.assignor or profile.assignor,
    )


def _leave(state: GroupState, request: ConsumerHeartbeat, now: Now) -> ConsumerHeartbeatResult:
    member = state.members.find(request.member_id, request.instance_id)
    # Reset the partitions' assignment epochs, so that the static member's next instance can commit at any epoch.
    if request.epoch == STATIC_LEAVE_EPOCH:
        kept, withholding = member.current.assigned, state.roster.withholding
        if withholding is not None:
            kept = withholding.without(kept)
        state.members.keep_for_successor(member, held_from(kept, JOIN_EPOCH), now)
    else:
        state.remove(member)
    return ConsumerHeartbeatResult(ErrorCode.NONE, None, member.id, request.epoch)
