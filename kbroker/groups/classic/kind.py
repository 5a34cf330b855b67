"""Create and restore classic groups: the `Kind` of `ClassicGroup`."""

from __future__ import annotations

from collections.abc import Mapping

from kbroker.cooperative import Work
from kbroker.errors import ErrorCode
from kbroker.groups.answers import refusal, unknown_group
from kbroker.groups.classic.group import ClassicGroup
from kbroker.groups.classic.members import offered_bytes
from kbroker.groups.context import GroupEnvironment
from kbroker.groups.events import Answer, GroupRecord, Heartbeat, Join, Leave, Now, Save, Sync
from kbroker.groups.group import Group, Opened
from kbroker.groups.kinds import CONSUMER, STREAMS

# The metadata of a member, over all protocols it supports, in batches of the groups' topic. It stays in memory until the
# member's session ends, with or without its connection; that for the chosen protocol becomes part of the group's record.
# Clients support one to four protocols. A member with more is refused.
MEMBER_BATCHES_MAX = 4
# The metadata of all members of a classic group, likewise. It leaves room for members that are gone and not yet removed.
GROUP_BATCHES_MAX = 32


def open_group(
    group_id: str,
    found: Group | None,
    request: Join | Sync | Heartbeat | Leave,
    env: GroupEnvironment,
    now: Now,
) -> Opened | Answer:
    """Create a group for the JoinGroup of a new member. It takes the place of an empty consumer or streams group."""
    gives_way = found is None or (found.kind in (CONSUMER, STREAMS) and found.is_empty)
    if not gives_way and type(request) is Join:
        return refusal(request, ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
    if type(request) is not Join or request.member_id:
        return unknown_group(request)
    return Opened(new_group(group_id, env, now), [] if found is None else [Save(found.tombstones())])


def why_too_large(join: Join, found: Group | None, batch_bytes: int) -> str:
    """Return the reason why a member's metadata is refused; "" if it is not."""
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
    """Return a group without members, which also holds the offsets of consumers that assign their partitions."""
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
