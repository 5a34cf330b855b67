"""DescribeShareGroupOffsets, AlterShareGroupOffsets, DeleteShareGroupOffsets: the start offsets of share groups.

The group's coordinator serves these requests. The group's `Listing` is the set of partitions that may have share state. A
partition is added to the `Listing` before its state is stored, and removed only after that state is deleted. Members cannot
join while states are being changed (`Shares.changing`).
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from kbroker.cluster import features
from kbroker.cluster.changes.entries import Value
from kbroker.cooperative import Awaited, Steps, slices
from kbroker.errors import ErrorCode, KafkaError
from kbroker.groups.kinds import SHARE
from kbroker.groups.share.events import ChangePartitions, PartitionsChanged
from kbroker.groups.share.listing import Listing
from kbroker.groups.target import Assignment
from kbroker.protocol.messages import changes
from kbroker.protocol.messages import share_offsets as m
from kbroker.security.acls import Resource
from kbroker.server.call import Call
from kbroker.server.handlers.levels import use_level
from kbroker.server.handlers.noting import note_deleted_offsets, note_values, offset_values
from kbroker.server.handlers.share_groups import share_group
from kbroker.server.handlers.shared import named_too_often, shortened, shown_topics
from kbroker.server.needs import denial
from kbroker.server.services import Services
from kbroker.share.methods import Action, StateRequest, StateResponse
from kbroker.share.stored import NO_START, ShareKey, StoredState

# The cost of one request to a share coordinator, in the scheduler's work items.
REQUEST_ITEMS = 4

_Described = m.DescribeShareGroupOffsetsResponsePartition


def handle_describe_share_group_offsets(
    services: Services, call: Call, request: m.DescribeShareGroupOffsetsRequest
) -> Steps[m.DescribeShareGroupOffsetsResponse]:
    """DescribeShareGroupOffsets: v0-1.

    The start offset is -1 if the partition has none, and the lag is -1 if the partition's leader does not respond. A
    group that does not exist has no offsets.
    v1 lag (KIP-1226)
    """
    response = m.DescribeShareGroupOffsetsResponse()
    refused = named_too_often([group.group_id for group in request.groups])
    for asked in request.groups:
        group = m.DescribeShareGroupOffsetsResponseGroup(group_id=asked.group_id)
        try:
            if asked.group_id in refused:
                raise KafkaError(ErrorCode.INVALID_REQUEST)
            if not call.allows(Resource.GROUP, asked.group_id):
                raise denial(Resource.GROUP)
            group.topics = yield from describe_starts(services, call, asked)
        except KafkaError as error:
            group.error_code, group.error_message = error.code, error.message
        response.groups.append(group)
        yield 1
    return response


def describe_starts(
    services: Services, call: Call, asked: m.DescribeShareGroupOffsetsRequestGroup
) -> Steps[list[m.DescribeShareGroupOffsetsResponseTopic]]:
    """Return the start offsets of one group, in the order of the request."""
    listing, catalog = _listing(services, asked.group_id), services.groups.env.topics
    if asked.topics is None:
        named = {}
        for topic_id, held in list(listing.partitions.items()):
            if name := catalog.name_of(topic_id):
                named[name] = sorted(held)
            yield 1
        names = yield from shown_topics(call, named)
        wanted = [(name, named[name]) for name in names]
    else:
        wanted = [(topic.topic_name, topic.partitions) for topic in asked.topics]
    topics = []
    stored: list[tuple[ShareKey, _Described]] = []
    for name, indexes in wanted:
        topic = m.DescribeShareGroupOffsetsResponseTopic(topic_name=name)
        topics.append(topic)
        allowed = call.allows(Resource.TOPIC, name)
        if allowed and (shape := catalog.get(name)) is not None:
            topic.topic_id = shape.id
        for index in indexes:
            topic.partitions.append(
                partition_response := _Described(partition_index=index, start_offset=NO_START)
            )
            if not allowed:
                partition_response.error_code = ErrorCode.TOPIC_AUTHORIZATION_FAILED
            elif (first_start := listing.first_start(topic.topic_id, index)) is not None:
                # `_fill` replaces this value if the partition has a stored state.
                partition_response.start_offset = first_start
                stored.append((ShareKey(asked.group_id, topic.topic_id, index), partition_response))
            yield 1
        yield 1
    for some in slices(stored):
        # Activate share groups even for this read, because a data directory taken over from Kafka can have share states
        # before kbroker has first used the feature.
        yield from use_level(services, features.SHARE_GROUPS)
        yield from _fill(services, some)
        yield len(some)
    return topics


def _listing(services: Services, group_id: str) -> Listing:
    try:
        return share_group(services, group_id).listing
    except KafkaError as error:
        if error.code is not ErrorCode.GROUP_ID_NOT_FOUND:
            raise
        return Listing()


def _fill(services: Services, stored: list[tuple[ShareKey, _Described]]) -> Steps[None]:
    keys = [key for key, _ in stored]
    states = yield from _ask_all(services, [StateRequest(Action.READ, key) for key in keys])
    ends: Awaited[dict[ShareKey, int]] = Awaited()
    services.shares.ask_ends(keys, ends)
    yield from ends
    for key, partition_response in stored:
        partition_response.error_code = error = states[key].error
        state = states[key].state or StoredState(
            0, -1, NO_START if error else partition_response.start_offset, []
        )
        partition_response.start_offset = state.start
        if state.start != NO_START:
            partition_response.leader_epoch = max(state.leader_epoch, 0)
            partition_response.lag = state.lag(ends.value[key]) if key in ends.value else -1


def handle_alter_share_group_offsets(
    services: Services, call: Call, request: m.AlterShareGroupOffsetsRequest
) -> Steps[m.AlterShareGroupOffsetsResponse]:
    """AlterShareGroupOffsets: v0.

    The group must have no members, and is created if it does not exist. Records from the new start offset on are
    delivered as if for the first time. As in Kafka, -1 leaves the choice to `share.auto.offset.reset`, and a lower value
    means the log start offset.
    """
    moved: list[Value] = []
    response = yield from alter_starts(services, call, request, moved)
    note_values(services, call, changes.Subject.GROUP, request.group_id, changes.Action.RESET_OFFSETS, moved)
    return response


def alter_starts(
    services: Services, call: Call, request: m.AlterShareGroupOffsetsRequest, moved: list[Value] | None = None
) -> Steps[m.AlterShareGroupOffsetsResponse]:
    """Set a group's start offsets, and append the old and new offsets to `moved`."""
    response = m.AlterShareGroupOffsetsResponse()
    resets: dict[ShareKey, StateRequest] = {}
    partition_responses: list[tuple[ShareKey, m.AlterShareGroupOffsetsResponsePartition]] = []
    added: dict[bytes, set[int]] = {}
    for asked in request.topics:
        response.responses.append(topic := m.AlterShareGroupOffsetsResponseTopic(topic_name=asked.topic_name))
        allowed = call.allows(Resource.TOPIC, asked.topic_name)
        shape = services.groups.env.topics.get(asked.topic_name) if allowed else None
        for each in asked.partitions:
            partition_response = m.AlterShareGroupOffsetsResponsePartition(
                partition_index=each.partition_index
            )
            topic.partitions.append(partition_response)
            if not allowed:
                partition_response.error_code = ErrorCode.TOPIC_AUTHORIZATION_FAILED
            elif shape is None or not 0 <= each.partition_index < shape.partitions:
                partition_response.error_code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            else:
                topic.topic_id = shape.id
                key = ShareKey(request.group_id, shape.id, each.partition_index)
                start = 0 if each.start_offset < NO_START else each.start_offset
                resets[key] = StateRequest(Action.RESET, key, start=start)
                partition_responses.append((key, partition_response))
                added.setdefault(shape.id, set()).add(key.partition)
            yield 1
        yield 1
    add = {topic_id: frozenset(some) for topic_id, some in added.items()}
    try:
        with services.shares.changing(request.group_id):
            yield from _change(services, call, request.group_id, ChangePartitions(None, add, creates=True))
            outcomes = yield from _change_states(services, list(resets.values()), moved)
    except KafkaError as error:
        return m.AlterShareGroupOffsetsResponse(error_code=error.code, error_message=shortened(error.message))
    for key, partition_response in partition_responses:
        partition_response.error_code = outcomes[key].error
    return response


def handle_delete_share_group_offsets(
    services: Services, call: Call, request: m.DeleteShareGroupOffsetsRequest
) -> Steps[m.DeleteShareGroupOffsetsResponse]:
    """DeleteShareGroupOffsets: v0.

    The group must have no members. Its next consumer of the topic starts according to `share.auto.offset.reset`.
    """
    response = m.DeleteShareGroupOffsetsResponse()
    for name in dict.fromkeys(topic.topic_name for topic in request.topics):
        response.responses.append(topic_response := m.DeleteShareGroupOffsetsResponseTopic(topic_name=name))
        if not call.allows(Resource.TOPIC, name):
            topic_response.error_code = ErrorCode.TOPIC_AUTHORIZATION_FAILED
        elif (shape := services.groups.env.topics.get(name)) is None:
            topic_response.error_code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        else:
            topic_response.topic_id = shape.id
        yield 1
    wanted = [topic_response for topic_response in response.responses if not topic_response.error_code]
    deleted: list[Value] = []
    try:
        with services.shares.changing(request.group_id):
            errors = yield from _delete_states(
                services, call, request.group_id, [each.topic_id for each in wanted], deleted
            )
    except KafkaError as error:
        return m.DeleteShareGroupOffsetsResponse(
            error_code=error.code, error_message=shortened(error.message)
        )
    finally:
        note_deleted_offsets(services, call, request.group_id, deleted)
    for topic_response in wanted:
        topic_response.error_code = errors.get(topic_response.topic_id, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        if topic_response.topic_id not in errors:
            topic_response.error_message = "The group has no offsets for this topic."
    return response


def delete_all_states(
    services: Services, call: Call, group_id: str, deleted: list[Value]
) -> Steps[ErrorCode]:
    """Delete the stored states of a share group that is to be deleted. Return the error that prevents it, or NONE.

    The old start offsets are appended to `deleted`.
    """
    try:
        errors = yield from _delete_states(services, call, group_id, None, deleted)
    except KafkaError as error:
        return error.code
    return max(errors.values(), default=ErrorCode.NONE)


def _delete_states(
    services: Services, call: Call, group_id: str, topic_ids: Iterable[bytes] | None, moved: list[Value]
) -> Steps[dict[bytes, ErrorCode]]:
    """Delete the share states of `topic_ids` (all if None). Return an error code per topic of the group."""
    listed = yield from _change(services, call, group_id, ChangePartitions(None))
    errors = {id: ErrorCode.NONE for id in (listed if topic_ids is None else topic_ids) if id in listed}
    keys = [ShareKey(group_id, topic_id, index) for topic_id in errors for index in sorted(listed[topic_id])]
    outcomes = yield from _change_states(services, [StateRequest(Action.DELETE, key) for key in keys], moved)
    errors |= {key.topic_id: outcome.error for key, outcome in outcomes.items() if outcome.error}
    deleted = frozenset(topic_id for topic_id, error in errors.items() if not error)
    if deleted:
        yield from _change(services, call, group_id, ChangePartitions(None, remove=deleted))
    return errors


def _change(services: Services, call: Call, group_id: str, change: ChangePartitions) -> Steps[Assignment]:
    """Change the partitions for which a group has state, and return them. Raises KafkaError unless the group is empty."""
    if not change.creates:
        # Raise for an unknown group first, so that `use_level` does not create the state topic needlessly.
        share_group(services, group_id)
    yield from use_level(services, features.SHARE_GROUPS)
    changed: Awaited[PartitionsChanged] = Awaited()
    services.groups.handle(group_id, change._replace(to=changed), SHARE)
    yield from changed
    if changed.value.error:
        raise KafkaError(changed.value.error, changed.value.message)
    return changed.value.partitions


def _change_states(
    services: Services, requests: list[StateRequest], moved: list[Value] | None
) -> Steps[dict[ShareKey, StateResponse]]:
    """Reset or delete states, and append the old and new start offsets to `moved`.

    A state that cannot be read is not changed either, so that no change is missing from the list of changes.
    """
    if moved is None:
        return (yield from _ask_all(services, requests))
    olds = yield from _ask_all(services, [StateRequest(Action.READ, each.key) for each in requests])
    readable = [each for each in requests if not olds[each.key].error]
    outcomes = yield from _ask_all(services, readable)
    for each in readable:
        state, topic = olds[each.key].state, services.groups.env.topics.name_of(each.key.topic_id)
        if topic and not outcomes[each.key].error:
            new = each.start if each.action is Action.RESET else NO_START
            move = topic, each.key.partition, state.start if state else NO_START, new
            moved += offset_values([move], changes.Kind.SHARE_OFFSET)
        yield 1
    return olds | outcomes


def _ask_all(services: Services, requests: list[StateRequest]) -> Steps[dict[ShareKey, StateResponse]]:
    """Send requests to the share coordinators, one slice after the other."""
    responses: dict[ShareKey, StateResponse] = {}
    for some in slices(requests, REQUEST_ITEMS):
        left = {request.key for request in some}
        ended: Awaited[None] = Awaited()
        for request in some:
            services.shares.states.ask(request, partial(_on_response, responses, left, ended, request.key))
        yield from ended
        services.shares.tell_changed([request.key for request in some if request.action is not Action.READ])
        yield REQUEST_ITEMS * len(some)
    return responses


def _on_response(
    responses: dict[ShareKey, StateResponse],
    left: set[ShareKey],
    ended: Awaited[None],
    key: ShareKey,
    response: StateResponse,
) -> None:
    responses[key] = response
    left.discard(key)
    if not left:
        ended(None)
