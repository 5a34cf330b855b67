"""Create and restore classic groups: the `Kind` of `ClassicGroup`."""

from __future__ import annotations

from collections.abc import Mapping

from kbroker.cooperative import Work
from kbroker.errors import ErrorCode
from kbroker.groups.answers import refusal, unknown_group
from kbroker.groups.classic import ClassicGroup
from kbroker.groups.events import Answer, GroupRecord, Heartbeat, Join, Leave, Now, Save, Sync
from kbroker.groups.group import Group, GroupEnvironment, Opened
from kbroker.groups.kinds import CONSUMER


def open_group(
    group_id: str,
    found: Group | None,
    request: Join | Sync | Heartbeat | Leave,
    env: GroupEnvironment,
    now: Now,
) -> Opened | Answer:
    """Create a group for the JoinGroup of a new member. It takes the place of an empty consumer group."""
    if found is not None and found.kind != CONSUMER and type(request) is Join:
        return refusal(request, ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
    if type(request) is not Join or request.member_id:
        return unknown_group(request)
    return Opened(new_group(group_id, env, now), [] if found is None else [Save(found.tombstones())])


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
