"""Creates and restores share groups."""

from __future__ import annotations

from collections.abc import Mapping

from kbroker.cooperative import Work
from kbroker.errors import ErrorCode
from kbroker.groups.context import GroupEnvironment
from kbroker.groups.events import GroupResponse, Now
from kbroker.groups.group import Group, Opened
from kbroker.groups.share.events import JOIN_EPOCH, ChangePartitions, ShareHeartbeat
from kbroker.groups.share.group import ShareGroup
from kbroker.groups.share.records import StoredGroup


def open_group(
    group_id: str,
    found: Group | None,
    request: ShareHeartbeat | ChangePartitions,
    env: GroupEnvironment,
    now: Now,
) -> Opened | GroupResponse:
    """Create a share group for a joining member, or for an admin who sets start offsets.

    An existing group of another type is never replaced.
    """
    creates = request.epoch == JOIN_EPOCH if isinstance(request, ShareHeartbeat) else request.creates
    if found is not None or not creates:
        return request.refused(ErrorCode.GROUP_ID_NOT_FOUND)._replace(message=not_found(group_id, found))
    return Opened(ShareGroup(group_id, StoredGroup(env.topics), env, now), [])


def not_found(group_id: str, found: Group | None) -> str:
    """Return the message for a request about a share group that does not exist, or is of another kind."""
    return f"Group {group_id} not found." if found is None else f"Group {group_id} is not a share group."


def restore_group(
    group_id: str, records: Mapping[bytes, bytes], env: GroupEnvironment, now: Now
) -> Work[Group]:
    """Create a group from its records."""
    stored = StoredGroup(env.topics)
    yield from stored.read(records)
    return ShareGroup(group_id, stored, env, now)
