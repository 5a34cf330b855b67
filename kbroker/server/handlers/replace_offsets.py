"""ReplaceOffsets: a mirror's compare-and-set of a group's offsets.

A mirror bases its writes on offsets that it has read, and may stall for any time before it writes. By then another mirror
or a consumer may have committed, or the mirror topic may have been promoted to an ordinary, writable topic. An ordinary
commit would overwrite those newer offsets, so this request specifies the offsets that it expects to replace, and applies
only to read-only mirror topics.
"""

from __future__ import annotations

from kbroker.config.topic_state import state_of
from kbroker.cooperative import Awaited, Steps
from kbroker.errors import ErrorCode, KafkaError
from kbroker.groups.events import Commit, CommitResult, DeleteOffsets, DeleteOffsetsResult, Offset
from kbroker.protocol.messages.own import (
    REPLACED_OFFSETS_MAX,
    ReplacedOffset,
    ReplaceOffsetsRequest,
    ReplaceOffsetsResponse,
)
from kbroker.security.acls import Operation, Resource
from kbroker.server.call import Call
from kbroker.server.handlers.offsets import KEPT_AS_USUAL, characters
from kbroker.server.handlers.shared import shortened
from kbroker.server.needs import denial
from kbroker.server.services import Services


def handle_replace_offsets(
    services: Services, call: Call, request: ReplaceOffsetsRequest
) -> Steps[ReplaceOffsetsResponse]:
    """ReplaceOffsets: v0.

    Returns INVALID_UPDATE_VERSION and changes nothing if a partition has neither the expected nor the new offset, or if
    its topic is not a read-only mirror topic. Otherwise the request acts as OffsetCommit, as OffsetDelete if all new
    offsets are -1, or as AlterShareGroupOffsets for a share group. It is authorized and audited like those APIs.
    """
    is_deletion = all(each.offset < 0 for each in request.offsets[:REPLACED_OFFSETS_MAX])
    try:
        if not 0 < len(request.offsets) <= REPLACED_OFFSETS_MAX:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST, f"Specify between 1 and {REPLACED_OFFSETS_MAX} partitions."
            )
        for each in request.offsets:
            if not call.allows(Resource.TOPIC, each.topic):
                raise denial(Resource.TOPIC)
            yield 1
        if is_deletion and not call.holds(Operation.DELETE, Resource.GROUP, request.group_id, report=True):
            raise denial(Resource.GROUP)
        if request.is_share:
            code = yield from _replace_starts(services, call, request)
        else:
            code = yield from _replace_commits(services, request, is_deletion=is_deletion)
    except KafkaError as error:
        return ReplaceOffsetsResponse(error_code=error.code, error_message=shortened(error.message))
    for each in request.offsets if request.is_share or is_deletion else ():
        details = {"topic": each.topic, "partition": each.partition, "offset": each.offset}
        call.changed("GROUP", request.group_id, code, details)
        yield 1
    return ReplaceOffsetsResponse(error_code=code)


def _replace_commits(
    services: Services, request: ReplaceOffsetsRequest, *, is_deletion: bool
) -> Steps[ErrorCode]:
    """Compare and replace a group's committed offsets. This does not yield between the two steps, so they are atomic."""
    group, tps = request.group_id, [(each.topic, each.partition) for each in request.offsets]
    found = services.groups.fetch(group, tps)
    if found.error:
        raise KafkaError(found.error)
    _check_copies(services, request.offsets)
    if services.groups.is_committing(group, frozenset(tps)):
        raise _outdated("another commit is in progress")
    for each in request.offsets:
        at = found.offsets.get((each.topic, each.partition))
        is_absent = at is None or at.offset < 0
        present = (-1, -1, "") if at is None or is_absent else (at.offset, at.leader_epoch, at.metadata)
        expected = each.expected_offset, each.expected_leader_epoch, each.expected_metadata
        if present not in (expected, (each.offset, -1, each.metadata)):
            raise _outdated(f"{each.topic}-{each.partition} is at {present[0]}")
        if characters(each.metadata) > services.settings.offset_metadata_max_bytes:
            raise KafkaError(ErrorCode.OFFSET_METADATA_TOO_LARGE)
    if is_deletion:
        deleted: Awaited[DeleteOffsetsResult] = Awaited()
        services.groups.delete_offsets(group, DeleteOffsets(deleted, tuple(tps)))
        result = yield from deleted
        error = max([result.error, *result.partitions])
        return ErrorCode.NONE if error is ErrorCode.GROUP_ID_NOT_FOUND else error
    now_ms, topics = services.clock.wall_ms(), services.cluster.state.topics
    offsets = tuple(
        (*tp, Offset(each.offset, -1, each.metadata, now_ms, KEPT_AS_USUAL, topics[each.topic].id.bytes))
        for tp, each in zip(tps, request.offsets, strict=True)
    )
    committed: Awaited[CommitResult] = Awaited()
    services.groups.commit(group, Commit(committed, -1, "", None, offsets))
    return (yield from committed).error


def _replace_starts(services: Services, call: Call, request: ReplaceOffsetsRequest) -> Steps[ErrorCode]:
    """Compare and replace a share group's start offsets, while `Shares.changing` blocks joins and other replacements."""
    from kbroker.protocol.messages import share_offsets as m
    from kbroker.server.handlers import share_offsets

    group = request.group_id
    by_topic: dict[str, list[ReplacedOffset]] = {}
    for each in request.offsets:
        by_topic.setdefault(each.topic, []).append(each)
    asked = m.DescribeShareGroupOffsetsRequestGroup(
        group_id=group,
        topics=[
            m.DescribeShareGroupOffsetsRequestTopic(
                topic_name=name, partitions=[each.partition for each in some]
            )
            for name, some in by_topic.items()
        ],
    )
    topics = [
        m.AlterShareGroupOffsetsRequestTopic(
            topic_name=name,
            partitions=[
                m.AlterShareGroupOffsetsRequestPartition(
                    partition_index=each.partition, start_offset=each.offset
                )
                for each in some
            ],
        )
        for name, some in by_topic.items()
    ]
    services.shares.check_not_changing(group)
    with services.shares.changing(group):
        for topic in (yield from share_offsets.describe_starts(services, call, asked)):
            for each, found in zip(by_topic[topic.topic_name], topic.partitions, strict=True):
                if found.error_code:
                    raise KafkaError(ErrorCode(found.error_code))
                if found.start_offset not in (each.expected_offset, each.offset):
                    raise _outdated(f"{each.topic}-{each.partition} is at {found.start_offset}")
        _check_copies(services, request.offsets)
        response = yield from share_offsets.alter_starts(
            services, call, m.AlterShareGroupOffsetsRequest(group_id=group, topics=topics)
        )
    codes = [each.error_code for topic in response.responses for each in topic.partitions]
    return ErrorCode(response.error_code or max(codes))


def _check_copies(services: Services, offsets: list[ReplacedOffset]) -> None:
    state = services.cluster.state
    for each in offsets:
        topic = state.topics.get(each.topic)
        if topic is None or not 0 <= each.partition < len(topic.partitions):
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    for name in {each.topic for each in offsets}:
        if not state_of(state.topic_config(name)).is_mirrored:
            raise _outdated(f"{name} is not a read-only copy")


def _outdated(why: str) -> KafkaError:
    return KafkaError(ErrorCode.INVALID_UPDATE_VERSION, f"No offset was changed: {why}.")
