"""ShareGroupHeartbeat and ShareGroupDescribe: the members of share groups (KIP-932)."""

from __future__ import annotations

from kbroker.cluster import features
from kbroker.cooperative import Awaited, Steps, Work
from kbroker.errors import ErrorCode, KafkaError
from kbroker.groups.kinds import SHARE
from kbroker.groups.share import assignor
from kbroker.groups.share.events import JOIN_EPOCH, LEAVE_EPOCH, Member, ShareHeartbeat, ShareHeartbeatResult
from kbroker.groups.share.group import ShareGroup
from kbroker.groups.share.kind import not_found
from kbroker.net.responses import Slot
from kbroker.protocol.messages.consumer_groups import ConsumerGroupAssignment
from kbroker.protocol.messages.share_groups import (
    DescribedShareGroup,
    DescribedShareGroupMember,
    ShareGroupDescribeRequest,
    ShareGroupDescribeResponse,
    ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
)
from kbroker.security.acls import Resource
from kbroker.server.call import Call
from kbroker.server.handlers.assignments import described_assignment, heartbeat_assignment
from kbroker.server.handlers.levels import use_level
from kbroker.server.handlers.pending import PendingResponse
from kbroker.server.handlers.share_acknowledge import MEMBER_ID_CHARACTERS_MAX
from kbroker.server.handlers.shared import check_topics, named_too_often, shortened
from kbroker.server.needs import denial
from kbroker.server.services import Services

# The most topics in one subscription. The group processes them without yielding, which takes a few milliseconds.
TOPICS_MAX = 10_000

_LOGGED = (ErrorCode.UNSUPPORTED_VERSION, ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.GROUP_MAX_SIZE_REACHED)


def handle_share_group_heartbeat(
    services: Services, call: Call, request: ShareGroupHeartbeatRequest
) -> ShareGroupHeartbeatResponse | Slot | Steps[ShareGroupHeartbeatResponse]:
    """ShareGroupHeartbeat: v1.

    The first heartbeat of a cluster creates `__share_group_state`. A member that is waiting for a new assignment gets a
    short heartbeat interval. Returns UNSUPPORTED_VERSION while an older broker is registered.
    """
    try:
        beat = _heartbeat_of(call, request)
    except KafkaError as error:
        return ShareGroupHeartbeatResponse(error_code=error.code, error_message=error.message)
    call.note_member(request.group_id, request.member_id)
    if beat.epoch == JOIN_EPOCH or beat.topics or not services.gate.is_in_use(features.SHARE_GROUPS):
        return _subscribe(services, call, request, beat)
    to = PendingResponse(_heartbeat_response, call.version)
    services.groups.handle(request.group_id, beat._replace(to=to), SHARE)
    return to.outcome()


def _heartbeat_of(call: Call, request: ShareGroupHeartbeatRequest) -> ShareHeartbeat:
    names, why = request.subscribed_topic_names, None
    if not request.group_id.strip():
        why = "GroupId can't be empty."
    elif not request.member_id.strip() or len(request.member_id) > MEMBER_ID_CHARACTERS_MAX:
        why = f"MemberId must have 1 to {MEMBER_ID_CHARACTERS_MAX} characters."
    elif request.rack_id is not None and not request.rack_id.strip():
        why = "RackId can't be empty."
    elif request.member_epoch < LEAVE_EPOCH:
        why = "MemberEpoch is invalid."
    elif request.member_epoch == JOIN_EPOCH and not names:
        why = "SubscribedTopicNames must be set in first request."
    elif names is not None and len(names) > TOPICS_MAX:
        why = f"A member may subscribe to at most {TOPICS_MAX} topics."
    if why is not None:
        raise KafkaError(ErrorCode.INVALID_REQUEST, why)
    topics = None if names is None else frozenset(names)
    return ShareHeartbeat(
        None,
        request.member_id,
        request.member_epoch,
        topics,
        request.rack_id,
        call.client_id or "",
        call.client_host,
    )


def _subscribe(
    services: Services, call: Call, request: ShareGroupHeartbeatRequest, beat: ShareHeartbeat
) -> Steps[ShareGroupHeartbeatResponse]:
    """Handle a heartbeat that lists topics or may create a group. Log why a join fails, because librdkafka does not."""
    group_id = request.group_id
    try:
        yield from check_topics(call, request.subscribed_topic_names or ())
        yield from use_level(services, features.SHARE_GROUPS)
        if beat.epoch == JOIN_EPOCH:
            services.shares.check_not_changing(group_id)
    except KafkaError as error:
        result = ShareHeartbeatResult(error.code, error.message)
    else:
        responded: Awaited[ShareHeartbeatResult] = Awaited()
        services.groups.handle(group_id, beat._replace(to=responded), SHARE)
        result = yield from responded
    if result.error in _LOGGED and beat.epoch == JOIN_EPOCH:
        cure = f"{shortened(result.message)}"
        if result.error is ErrorCode.GROUP_ID_NOT_FOUND:
            cure += " Use a different group.id for the share consumer."
        services.unsupported_clients.tell(call, "share consumer refused", group=group_id, cure=cure)
    return _heartbeat_response(result, call.version)


def _heartbeat_response(result: ShareHeartbeatResult, version: int) -> ShareGroupHeartbeatResponse:
    return ShareGroupHeartbeatResponse(
        error_code=result.error,
        error_message=shortened(result.message),
        member_id=result.member_id,
        member_epoch=result.epoch,
        heartbeat_interval_ms=result.interval_ms,
        assignment=heartbeat_assignment(result.assignment),
    )


def handle_share_group_describe(
    services: Services, call: Call, request: ShareGroupDescribeRequest
) -> Work[ShareGroupDescribeResponse]:
    """ShareGroupDescribe: v1.

    A group that the request lists more than `shared.TIMES_MAX` times gets INVALID_REQUEST. A group whose assignment
    includes a topic that the client may not describe gets TOPIC_AUTHORIZATION_FAILED.
    """
    response, refused = ShareGroupDescribeResponse(), named_too_often(request.group_ids)
    for group_id in request.group_ids:
        try:
            if group_id in refused:
                raise KafkaError(ErrorCode.INVALID_REQUEST)
            described = yield from _describe(services, call, group_id)
            if request.include_authorized_operations:
                described.authorized_operations = call.operations(Resource.GROUP, group_id)
        except KafkaError as error:
            described = DescribedShareGroup(
                group_id=group_id, error_code=error.code, error_message=shortened(error.message)
            )
        response.groups.append(described)
        yield 1
    return response


def _describe(services: Services, call: Call, group_id: str) -> Work[DescribedShareGroup]:
    if not call.allows(Resource.GROUP, group_id):
        raise denial(Resource.GROUP)
    view = share_group(services, group_id).description()
    members, catalog, denied = [], services.groups.env.topics, denial(Resource.TOPIC)
    for member in view.members:
        assigned = yield from described_assignment(call, catalog, member.assigned, denied)
        members.append(_described_member(member, assigned))
        yield 1 + len(member.profile.topics)
    return DescribedShareGroup(
        group_id=group_id,
        group_state=view.state,
        group_epoch=view.group_epoch,
        assignment_epoch=view.assignment_epoch,
        assignor_name=assignor.NAME,
        members=members,
    )


def _described_member(member: Member, assignment: ConsumerGroupAssignment) -> DescribedShareGroupMember:
    return DescribedShareGroupMember(
        member_id=member.id,
        rack_id=member.profile.rack_id,
        member_epoch=member.epoch,
        client_id=member.profile.client_id,
        client_host=member.profile.client_host,
        subscribed_topic_names=sorted(member.profile.topics),
        assignment=assignment,
    )


def share_group(services: Services, group_id: str) -> ShareGroup:
    """Return the share group with this id. Raises KafkaError if this broker does not coordinate such a group."""
    if not group_id:
        raise KafkaError(ErrorCode.INVALID_GROUP_ID)
    group = services.groups.group(group_id)
    if not isinstance(group, ShareGroup):
        raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, not_found(group_id, group))
    return group
