"""JoinGroup, SyncGroup, Heartbeat, LeaveGroup: pass the requests of the classic group protocol to the group as events.

The group decides when a member gets its response. `group_views` lists, describes and deletes groups.
"""

from __future__ import annotations

from functools import partial

from kbroker.cooperative import Awaited, Steps, slices
from kbroker.errors import ErrorCode
from kbroker.groups.events import (
    Heartbeat,
    HeartbeatResult,
    Join,
    JoinResult,
    Leave,
    LeaveResult,
    LeavingMember,
    Protocol,
    Sync,
    SyncResult,
)
from kbroker.groups.limits import PROTOCOLS_MAX
from kbroker.net.responses import Slot
from kbroker.protocol.messages.groups import (
    HeartbeatRequest,
    HeartbeatResponse,
    JoinGroupRequest,
    JoinGroupResponse,
    JoinGroupResponseMember,
    LeaveGroupRequest,
    LeaveGroupResponse,
    MemberIdentity,
    MemberResponse,
    SyncGroupRequest,
    SyncGroupResponse,
)
from kbroker.server.call import Call
from kbroker.server.handlers.pending import PendingResponse
from kbroker.server.services import Services

# The first JoinGroup version with a separate rebalance timeout.
REBALANCE_TIMEOUT_FROM = 1
# The first JoinGroup version in which a new member must rejoin with an assigned id (KIP-394).
MEMBER_ID_REQUIRED_FROM = 4
# The first JoinGroup version that returns null instead of "" if no protocol is chosen.
NO_PROTOCOL_IS_NULL_FROM = 7
# The first JoinGroup version that can tell a static leader to skip the assignment (KIP-814).
SKIPS_ASSIGNMENT_FROM = 9
# The first SyncGroup version that must specify the protocol type and name.
PROTOCOL_REQUIRED_FROM = 5
# The first LeaveGroup version that can list several members.
MANY_LEAVE_FROM = 3


def handle_join_group(services: Services, call: Call, request: JoinGroupRequest) -> JoinGroupResponse | Slot:
    """JoinGroup: v0-9.

    Responds when the new generation begins, or at once if the join is rejected. Later requests on the same connection
    wait, as in Kafka. If the connection closes, the member stays in the group until its session expires.
    v1 rebalance timeout · v4 MEMBER_ID_REQUIRED (KIP-394) · v5 instance ids (KIP-345) · v6 flexible · v7 protocol type
    (KIP-559) · v8 reason (KIP-800) · v9 skip assignment (KIP-814)
    """
    version, settings = call.version, services.settings
    if not request.group_id:
        return _join_response(JoinResult(ErrorCode.INVALID_GROUP_ID, request.member_id), version)
    shortest, longest = settings.group_min_session_timeout_ms, settings.group_max_session_timeout_ms
    # As in Kafka, the session timeout is validated before the member is looked up.
    if not shortest <= request.session_timeout_ms <= longest:
        return _join_response(JoinResult(ErrorCode.INVALID_SESSION_TIMEOUT, request.member_id), version)
    call.note_member(request.group_id, request.member_id)
    to = PendingResponse(_join_response, version)
    rebalance_timeout_ms = (
        request.rebalance_timeout_ms if version >= REBALANCE_TIMEOUT_FROM else request.session_timeout_ms
    )
    join = Join(
        to=to,
        member_id=request.member_id,
        instance_id=request.group_instance_id,
        client_id=call.client_id or "",
        client_host=call.client_host,
        session_timeout_ms=request.session_timeout_ms,
        rebalance_timeout_ms=rebalance_timeout_ms,
        protocol_type=request.protocol_type,
        protocols=tuple(
            # One protocol over the limit is enough for the group to reject the join, so do not copy the rest.
            [Protocol(each.name, each.metadata) for each in request.protocols[: PROTOCOLS_MAX + 1]]
        ),
        needs_member_id=version >= MEMBER_ID_REQUIRED_FROM,
        may_skip_assignment=version >= SKIPS_ASSIGNMENT_FROM,
        reason=request.reason or "",
    )
    services.groups.handle(request.group_id, join)
    return to.outcome()


def _join_response(joined: JoinResult, version: int) -> JoinGroupResponse:
    return JoinGroupResponse(
        error_code=joined.error,
        generation_id=joined.generation,
        protocol_type=joined.protocol_type,
        protocol_name=joined.protocol_name or (None if version >= NO_PROTOCOL_IS_NULL_FROM else ""),
        leader=joined.leader,
        skip_assignment=joined.skip_assignment,
        member_id=joined.member_id,
        members=[
            JoinGroupResponseMember(member_id=member_id, group_instance_id=instance_id, metadata=metadata)
            for member_id, instance_id, metadata in joined.members
        ],
    )


def handle_sync_group(services: Services, call: Call, request: SyncGroupRequest) -> SyncGroupResponse | Slot:
    """SyncGroup: v0-5.

    The leader's request carries the assignments. A follower's response waits for them, and responses on its connection
    stay in order. While the group is being loaded, the member is told to rejoin, because Java consumers and Connect workers
    treat COORDINATOR_LOAD_IN_PROGRESS as fatal here (KAFKA-21468).
    v3 instance ids (KIP-345) · v4 flexible · v5 protocol type and name (KIP-559), both required
    """
    version = call.version
    if not request.group_id:
        return SyncGroupResponse(error_code=ErrorCode.INVALID_GROUP_ID)
    if version >= PROTOCOL_REQUIRED_FROM and (request.protocol_type is None or request.protocol_name is None):
        return SyncGroupResponse(error_code=ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
    call.note_member(request.group_id, request.member_id)
    to = PendingResponse(partial(_sync_response, services, request.group_id), version)
    sync = Sync(
        to=to,
        generation=request.generation_id,
        member_id=request.member_id,
        instance_id=request.group_instance_id,
        protocol_type=request.protocol_type,
        protocol_name=request.protocol_name,
        assignments=tuple([(each.member_id, each.assignment) for each in request.assignments]),
    )
    services.groups.handle(request.group_id, sync)
    return to.outcome()


def _sync_response(services: Services, group_id: str, synced: SyncResult, version: int) -> SyncGroupResponse:
    if synced.error == ErrorCode.NONE:
        services.readers.note_assignment(group_id)
    elif synced.error == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS:
        return SyncGroupResponse(error_code=ErrorCode.REBALANCE_IN_PROGRESS)
    return SyncGroupResponse(
        error_code=synced.error,
        protocol_type=synced.protocol_type,
        protocol_name=synced.protocol_name,
        assignment=synced.assignment,
    )


def handle_heartbeat(services: Services, call: Call, request: HeartbeatRequest) -> HeartbeatResponse | Slot:
    """Heartbeat: v0-4.

    While the group is being loaded, the response reports success, as in Kafka, so that the member stays in the group.
    v3 instance ids (KIP-345) · v4 flexible
    """
    if not request.group_id:
        return HeartbeatResponse(error_code=ErrorCode.INVALID_GROUP_ID)
    call.note_member(request.group_id, request.member_id)
    to = PendingResponse(_heartbeat_response, call.version)
    services.groups.handle(
        request.group_id, Heartbeat(to, request.generation_id, request.member_id, request.group_instance_id)
    )
    return to.outcome()


def _heartbeat_response(beaten: HeartbeatResult, version: int) -> HeartbeatResponse:
    error = beaten.error
    return HeartbeatResponse(
        error_code=ErrorCode.NONE if error is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS else error
    )


def handle_leave_group(
    services: Services, call: Call, request: LeaveGroupRequest
) -> Steps[LeaveGroupResponse]:
    """LeaveGroup: v0-5.

    Returns one result per member, in request order. Before v3 there is only one member, and its error is the top-level
    error. A long list is processed in slices. If a later slice fails, its members get the error, and the earlier members
    have still left.
    v3 many members, instance ids (KIP-345) · v4 flexible · v5 reason (KIP-800)
    """
    if not request.group_id:
        return LeaveGroupResponse(error_code=ErrorCode.INVALID_GROUP_ID)
    if call.version < MANY_LEAVE_FROM:
        left = yield from _leave(services, request.group_id, [MemberIdentity(member_id=request.member_id)])
        return LeaveGroupResponse(
            error_code=left.members[0][2] if left.members and not left.error else left.error
        )
    response = LeaveGroupResponse()
    for members in list(slices(request.members)) or [[]]:
        left = yield from _leave(services, request.group_id, members)
        if left.error and not response.members:
            return LeaveGroupResponse(error_code=left.error)
        outcomes = left.members or [(each.member_id, each.group_instance_id, left.error) for each in members]
        response.members += [
            MemberResponse(member_id=member_id, group_instance_id=instance_id, error_code=error)
            for member_id, instance_id, error in outcomes
        ]
        yield len(members)
    return response


def _leave(services: Services, group_id: str, members: list[MemberIdentity]) -> Steps[LeaveResult]:
    leaving = [LeavingMember(each.member_id, each.group_instance_id, each.reason or "") for each in members]
    ended: Awaited[LeaveResult] = Awaited()
    services.groups.handle(group_id, Leave(ended, tuple(leaving)))
    return (yield from ended)
