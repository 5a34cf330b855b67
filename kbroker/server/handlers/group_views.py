"""ListGroups, DescribeGroups, DeleteGroups: requests of admin clients about whole groups."""

from __future__ import annotations

from contextlib import ExitStack
from typing import TYPE_CHECKING

from kbroker.cooperative import Awaited, Steps, Work, slices
from kbroker.errors import ErrorCode, KafkaError
from kbroker.groups.events import Listed
from kbroker.groups.kinds import SHARE
from kbroker.protocol.messages.groups import (
    DeletableGroupResult,
    DeleteGroupsRequest,
    DeleteGroupsResponse,
    DescribedGroup,
    DescribedGroupMember,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
    ListedGroup,
    ListGroupsRequest,
    ListGroupsResponse,
)
from kbroker.protocol.wire import compile_builder
from kbroker.security.acls import Resource
from kbroker.server.call import Call
from kbroker.server.handlers.shared import OPERATIONS_NOT_ASKED, named_too_often
from kbroker.server.services import Services

if TYPE_CHECKING:
    from kbroker.cluster.changes.entries import Value

# From this version on, DescribeGroups returns GROUP_ID_NOT_FOUND for an unknown group. Earlier versions only report the
# state Dead.
NOT_FOUND_FROM = 6
DELETION_ITEMS = 4  # the cost of deleting one group, in the scheduler's work items

_listed_of = compile_builder(ListedGroup, "group_id", "protocol_type", "group_state", "group_type")
_described_of = compile_builder(
    DescribedGroup, "error_code", "group_id", "group_state", "protocol_type", "protocol_data"
)


def handle_list_groups(
    services: Services, call: Call, request: ListGroupsRequest
) -> Work[ListGroupsResponse]:
    """ListGroups: v0-5.

    The state and type filters are case-insensitive. An unknown name matches nothing, as in Kafka.
    v3 flexible · v4 states and a filter for them (KIP-518) · v5 types and a filter for them (KIP-848)
    """
    error, groups = services.groups.list()
    if error is not ErrorCode.NONE:
        return ListGroupsResponse(error_code=error)
    states = {state.strip().lower() for state in request.states_filter}
    kinds = {kind.lower() for kind in request.types_filter}
    response = ListGroupsResponse()
    for group in groups:
        if _matches(group, states, kinds) and call.shows(Resource.GROUP, group.group_id):
            response.groups.append(_listed_of(group.group_id, group.protocol_type, group.state, group.kind))
        yield 1
    return response


def _matches(group: Listed, states: set[str], kinds: set[str]) -> bool:
    return (not states or group.state.lower() in states) and (not kinds or group.kind.lower() in kinds)


def handle_describe_groups(
    services: Services, call: Call, request: DescribeGroupsRequest
) -> Work[DescribeGroupsResponse]:
    """DescribeGroups: v0-6.

    An unknown group has the state Dead, and from v6 on also an error. A group that the request lists more than
    `shared.TIMES_MAX` times gets INVALID_REQUEST.
    v3 authorized operations (KIP-430) · v4 instance ids (KIP-345) · v5 flexible · v6 GROUP_ID_NOT_FOUND (KIP-1043)
    """
    asked = request.include_authorized_operations
    refused = named_too_often(request.groups)
    response = DescribeGroupsResponse()
    for group_id in request.groups:
        if group_id in refused:
            group = DescribedGroup(
                error_code=ErrorCode.INVALID_REQUEST,
                group_id=group_id,
                authorized_operations=OPERATIONS_NOT_ASKED,
            )
        elif not call.allows(Resource.GROUP, group_id):
            group = DescribedGroup(error_code=ErrorCode.GROUP_AUTHORIZATION_FAILED, group_id=group_id)
        else:
            group = _described(services, call, group_id, asked)
        response.groups.append(group)
        yield 1 + len(group.members)
    return response


def _described(services: Services, call: Call, group_id: str, operations: bool) -> DescribedGroup:
    view = services.groups.describe(group_id)
    group = _described_of(view.error, group_id, view.state, view.protocol_type, view.protocol_name)
    if view.error is ErrorCode.GROUP_ID_NOT_FOUND:
        if call.version >= NOT_FOUND_FROM:
            group.error_message = view.message or f"Group {group_id} not found."
        else:
            group.error_code = ErrorCode.NONE
    group.members = [
        DescribedGroupMember(
            member_id=member.member_id,
            group_instance_id=member.instance_id,
            client_id=member.client_id,
            client_host=member.client_host,
            member_metadata=member.metadata,
            member_assignment=member.assignment,
        )
        for member in view.members
    ]
    if operations and not group.error_code:
        group.authorized_operations = call.operations(Resource.GROUP, group_id)
    return group


def handle_delete_groups(
    services: Services, call: Call, request: DeleteGroupsRequest
) -> Steps[DeleteGroupsResponse]:
    """DeleteGroups: v0-3.

    A group that has members is rejected without affecting the other groups. Responds when the deletion is durable. A
    repeated group id gets one result. A share group's stored states are deleted before the group.
    v2 flexible · v3 per-group error messages (always null, because Kafka only uses them for a plug-in's failure)
    """
    response = DeleteGroupsResponse()
    for some in slices(list(dict.fromkeys(request.groups_names)), DELETION_ITEMS):
        errors = dict.fromkeys(some, ErrorCode.GROUP_AUTHORIZATION_FAILED)
        allowed = [name for name in some if call.allows(Resource.GROUP, name)]
        errors |= yield from _delete_some(services, call, allowed)
        response.results += [DeletableGroupResult(group_id=name, error_code=errors[name]) for name in some]
        yield DELETION_ITEMS * len(some)
    return response


def _is_share_group(services: Services, group_id: str) -> bool:
    try:
        group = services.groups.group(group_id)
    except KafkaError:  # `groups.delete` reports this error later
        return False
    return group is not None and group.kind == SHARE


def _delete_some(services: Services, call: Call, names: list[str]) -> Steps[dict[str, ErrorCode]]:
    """Delete groups, and return an error code for each. No member can join a share group while it is being deleted."""
    from kbroker.server.handlers import noting

    errors: dict[str, ErrorCode] = {}
    offsets: dict[str, list[Value]] = {}
    for name in names:
        found = yield from services.groups.fetching(name, None)
        offsets[name] = noting.offset_values((*tp, old.offset, -1) for tp, old in found.offsets.items())
        yield len(found.offsets)
    with ExitStack() as changing:
        for name in [name for name in names if _is_share_group(services, name)]:
            from kbroker.server.handlers.share_offsets import delete_all_states

            changing.enter_context(services.shares.changing(name))
            if error := (yield from delete_all_states(services, call, name, offsets[name])):
                errors[name] = error
        if len(errors) == len(names):
            return errors
        ended: Awaited[dict[str, ErrorCode]] = Awaited()
        services.groups.delete([name for name in names if name not in errors], ended)
        yield from ended
    for name, error in ended.value.items():
        if not error:
            noting.note_deleted_group(services, call, name, offsets[name])
            yield len(offsets[name])
    return errors | ended.value
