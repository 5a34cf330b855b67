"""Creates and restores consumer groups."""

from __future__ import annotations

from collections.abc import Mapping

from kbroker.cooperative import Work
from kbroker.errors import ErrorCode, KafkaError
from kbroker.groups.classic.group import ClassicGroup
from kbroker.groups.consumer import heartbeats, migration
from kbroker.groups.consumer.events import ConsumerHeartbeat, ConsumerHeartbeatResult
from kbroker.groups.consumer.group import ConsumerGroup
from kbroker.groups.consumer.records import StoredGroup
from kbroker.groups.consumer.state import GroupState
from kbroker.groups.context import GroupEnvironment
from kbroker.groups.events import GroupResponse, Now, Save
from kbroker.groups.group import Group, Opened
from kbroker.groups.held import JOIN_EPOCH

# The cost of restoring one member, in the scheduler's work items. Each subscribed or assigned topic adds one item.
_MEMBER_ITEMS = 10


def open_group(
    group_id: str, found: Group | None, request: ConsumerHeartbeat, env: GroupEnvironment, now: Now
) -> Opened | GroupResponse:
    """Create a consumer group for a joining member. An existing classic group is converted, keeping members and offsets."""
    if request.epoch != JOIN_EPOCH or not (found is None or isinstance(found, ClassicGroup)):
        return ConsumerHeartbeatResult(ErrorCode.GROUP_ID_NOT_FOUND, not_found(group_id, found))
    state = GroupState(group_id, StoredGroup(), env)
    try:
        state.check_size(request.member_id, heartbeats.first_profile(request))
        if found is None or not found.members:
            return Opened(ConsumerGroup(state), [] if found is None else [Save(found.tombstones())])
        state, effects = migration.upgrade(found, env, now)
    except KafkaError as error:
        return ConsumerHeartbeatResult(error.code, error.message)
    return Opened(ConsumerGroup(state), effects)


def not_found(group_id: str, found: Group | None) -> str:
    """Return the message for a request about a consumer group that does not exist, or is of another kind."""
    return f"Group {group_id} not found." if found is None else f"Group {group_id} is not a consumer group."


def restore_group(
    group_id: str, records: Mapping[bytes, bytes], env: GroupEnvironment, now: Now
) -> Work[Group]:
    """Rebuild a group from its records. If two members have the same instance id, the one with the later epoch keeps it."""
    stored = StoredGroup()
    yield from stored.read(records)
    state = GroupState(group_id, stored, env)
    for member in sorted(stored.members.values(), key=lambda each: each.current.epoch):
        state.restore(member, now)
        yield _MEMBER_ITEMS + len(member.profile.topics) + len(member.current.assigned)
    return ConsumerGroup(state)
