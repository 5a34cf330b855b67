"""Give answers to requests, and refuse those that no group has to decide. Knows no group."""

from __future__ import annotations

from collections.abc import Callable

from kbroker.errors import ErrorCode
from kbroker.groups.events import (
    Answer,
    Commit,
    CommitResult,
    DeleteOffsets,
    DeleteOffsetsResult,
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

# Items that an answer counts for, with the cost of sending it.
REPLY_ITEMS = 5


def reply(to: Callable[[Answer], None], answer: Answer) -> None:
    """Call `to` with an answer. If that fails, log it, so that others are still answered."""
    try:
        to(answer)
    except Exception as error:  # a door: the others are still answered
        logger.exception("an answer could not be given", error, answer=type(answer).__name__)


def refusal(event: Request | Commit | DeleteOffsets, error: ErrorCode) -> Answer:
    """Return the answer to `event` with this error."""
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


def unknown_group(event: Join | Sync | Heartbeat | Leave) -> Answer:
    """Return the answer where there is no such group: none of its members is known."""
    unknown = ErrorCode.UNKNOWN_MEMBER_ID
    if isinstance(event, Leave):
        members = tuple((each.member_id, each.instance_id, unknown) for each in event.members)
        return LeaveResult(ErrorCode.NONE, members)
    return refusal(event, unknown)
