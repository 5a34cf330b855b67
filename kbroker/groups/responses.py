"""Deliver responses to group requests, and build the error responses that need no group state."""

from __future__ import annotations

from collections.abc import Callable

from kbroker.errors import ErrorCode
from kbroker.groups.events import (
    Commit,
    CommitResult,
    DeleteOffsets,
    DeleteOffsetsResult,
    GroupResponse,
    Heartbeat,
    HeartbeatResult,
    Join,
    JoinResult,
    Leave,
    LeaveResult,
    Request,
    Sync,
    SyncResult,
)
from kbroker.observe import logs

logger = logs.get_logger("groups")

# The cost of delivering and sending one response, in the scheduler's work items (a few microseconds each).
REPLY_ITEMS = 5


def reply(to: Callable[[GroupResponse], None], response: GroupResponse) -> None:
    """Pass a response to the callback `to`. An exception is only logged, so that other clients still get responses."""
    try:
        to(response)
    # An error boundary: a failing callback must not keep other clients from getting responses.
    except Exception as error:
        logger.exception("an answer could not be given", error, answer=type(response).__name__)


def refusal(event: Request | Commit | DeleteOffsets, error: ErrorCode) -> GroupResponse:
    """Return the error response to a request."""
    match event:
        case Join():
            return JoinResult(error, event.member_id)
        case Sync():
            return SyncResult(error)
        case Heartbeat():
            return HeartbeatResult(error)
        case Leave():
            return LeaveResult(error)
        case Commit():
            return CommitResult(error)
        case DeleteOffsets():
            return DeleteOffsetsResult(error)
    return event.refused(error)


def unknown_group(event: Join | Sync | Heartbeat | Leave) -> GroupResponse:
    """Return the response to a request for a group that does not exist: UNKNOWN_MEMBER_ID for each member."""
    unknown = ErrorCode.UNKNOWN_MEMBER_ID
    if isinstance(event, Leave):
        members = tuple((each.member_id, each.instance_id, unknown) for each in event.members)
        return LeaveResult(ErrorCode.NONE, members)
    return refusal(event, unknown)
