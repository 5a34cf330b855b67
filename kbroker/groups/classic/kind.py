"""Creates and restores classic groups."""

from __future__ import annotations

from collections.abc import Mapping

from kbroker.cooperative import Work
from kbroker.errors import ErrorCode
from kbroker.groups.classic.group import ClassicGroup
from kbroker.groups.classic.members import offered_bytes
from kbroker.groups.context import GroupEnvironment
from kbroker.groups.events import GroupRecord, GroupResponse, Heartbeat, Join, Leave, Now, Save, Sync
from kbroker.groups.group import Group, Opened
from kbroker.groups.kinds import CONSUMER, STREAMS
from kbroker.groups.responses import refusal, unknown_group

# The limit on one member's metadata in all its protocols, as a multiple of the offsets topic's maximum batch size. A
# member with more is rejected, because the metadata stays in memory until the session expires, even if the client
# disconnects, and the chosen protocol's metadata goes into the group's record. Clients offer one to four protocols.
MEMBER_BATCHES_MAX = 4
# The limit on the metadata of all members of a group, as a multiple of the offsets topic's maximum batch size. It leaves
# room for dead members whose sessions have not expired yet.
GROUP_BATCHES_MAX = 32


def open_group(
    group_id: str,
    found: Group | None,
    request: Join | Sync | Heartbeat | Leave,
    env: GroupEnvironment,
    now: Now,
) -> Opened | GroupResponse:
    """Create a group for a new member's JoinGroup, replacing an empty consumer or streams group with the same id."""
    gives_way = found is None or (found.kind in (CONSUMER, STREAMS) and found.is_empty)
    if not gives_way and type(request) is Join:
        return refusal(request, ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
    if type(request) is not Join or request.member_id:
        return unknown_group(request)
    return Opened(new_group(group_id, env, now), [] if found is None else [Save(found.tombstones())])


def why_too_large(join: Join, found: Group | None, batch_bytes: int) -> str:
    """Return why a joining member's metadata is too large, or "" if it is within the limits."""
    offered = offered_bytes(join.protocols)
    if offered > MEMBER_BATCHES_MAX * batch_bytes:
        return f"a member sent {offered} bytes of metadata, which exceeds the limit"
    if join.protocols and min(len(protocol.metadata) for protocol in join.protocols) > batch_bytes:
        return "a member's subscription is too large to store in one record batch"
    bytes_max = GROUP_BATCHES_MAX * batch_bytes
    if isinstance(found, ClassicGroup) and offered + found.offered_bytes_beside(join) > bytes_max:
        return f"its members sent more than {bytes_max} bytes of metadata"
    return ""


def new_group(group_id: str, env: GroupEnvironment, now: Now) -> ClassicGroup:
    """Return a classic group without members. Such a group also holds the offsets of manually assigned consumers."""
    return ClassicGroup(group_id, limits=env.limits, new_member_id=env.new_member_id, now=now)


def restore_group(
    group_id: str, records: Mapping[bytes, GroupRecord], env: GroupEnvironment, now: Now
) -> Work[Group]:
    """Create a group from its one record, which `records.read_record` has decoded."""
    yield from ()
    for record in records.values():
        return from_record(group_id, record, env, now)
    return new_group(group_id, env, now)


def from_record(group_id: str, record: GroupRecord, env: GroupEnvironment, now: Now) -> ClassicGroup:
    """Return the group that a record describes."""
    return ClassicGroup.restore(group_id, record, limits=env.limits, new_member_id=env.new_member_id, now=now)
