"""Creates and restores streams groups."""

from __future__ import annotations

from collections.abc import Mapping

from kbroker.cooperative import Work
from kbroker.errors import ErrorCode, KafkaError, ProtocolError
from kbroker.groups.context import GroupEnvironment
from kbroker.groups.events import GroupResponse, Now, Save
from kbroker.groups.group import Group, Opened
from kbroker.groups.kinds import CLASSIC
from kbroker.groups.streams import heartbeats, topology
from kbroker.groups.streams.events import StreamsHeartbeat, StreamsHeartbeatResult
from kbroker.groups.streams.group import StreamsGroup
from kbroker.groups.streams.records import StoredGroup
from kbroker.groups.streams.state import GroupState

# The cost of restoring one member, in the scheduler's work items. Each of its tasks adds one more item.
_MEMBER_ITEMS = 10


def open_group(
    group_id: str, found: Group | None, request: StreamsHeartbeat, env: GroupEnvironment, now: Now
) -> Opened | GroupResponse:
    """Create a streams group for a joining member. It replaces an empty classic group, and keeps that group's offsets."""
    if request.topology is None or (found is not None and (found.kind != CLASSIC or not found.is_empty)):
        return StreamsHeartbeatResult(ErrorCode.GROUP_ID_NOT_FOUND, _why_refused(group_id, found))
    try:
        heartbeats.check_first(group_id, request, env)
    except KafkaError as error:
        return StreamsHeartbeatResult(error.code, error.message)
    group = StreamsGroup(GroupState(group_id, StoredGroup(), request.topology, env, now))
    return Opened(group, [] if found is None else [Save(found.tombstones())])


def not_found(group_id: str, found: Group | None) -> str:
    """Return the message for a request about a streams group that does not exist, or is of another kind."""
    return f"Group {group_id} not found." if found is None else f"Group {group_id} is not a streams group."


def _why_refused(group_id: str, found: Group | None) -> str:
    if found is None:
        return not_found(group_id, found)
    if found.kind == CLASSIC and not found.is_empty:
        cure = "Stop the members that use the classic protocol, and wait until their sessions have expired."
        return f"{not_found(group_id, found)} {cure}"
    return not_found(group_id, found) + ("" if found.kind == CLASSIC else " Use another application.id.")


def restore_group(
    group_id: str, records: Mapping[bytes, bytes], env: GroupEnvironment, now: Now
) -> Work[Group]:
    """Rebuild a group from its records. If two members have the same instance id, the one with the later epoch keeps it."""
    stored = StoredGroup()
    yield from stored.read(records)
    if stored.topology is None:
        raise ProtocolError("the streams group has no topology")
    try:
        running = yield from topology.checked(stored.topology.epoch, stored.topology.subtopologies)
    except KafkaError as error:
        raise ProtocolError(str(error.message)) from None
    yield from env.topics.look_up(running.topics)
    state = GroupState(group_id, stored, running, env, now)
    for member in sorted(stored.members.values(), key=lambda each: each.current.epoch):
        state.members.restore(member, now)
        yield _MEMBER_ITEMS + sum(len(some) for role in member.current.assigned for some in role.values())
    return StreamsGroup(state)
