"""OffsetCommit, OffsetDelete: commit and delete the offsets of a group. `offset_fetch` reads them."""

from __future__ import annotations

from typing import Final

from kbroker.cluster.state import ClusterState, Topic
from kbroker.cooperative import Awaited, Steps, Work, is_large, run_now
from kbroker.errors import ErrorCode
from kbroker.groups.events import Commit, CommitResult, DeleteOffsets, DeleteOffsetsResult, Offset
from kbroker.net.responses import Slot
from kbroker.protocol.messages import OWN_SOFTWARE
from kbroker.protocol.messages.offsets import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
    OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
    OffsetDeleteRequest,
    OffsetDeleteResponse,
    OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic,
)
from kbroker.protocol.wire import compile_builder
from kbroker.security.acls import Resource
from kbroker.server.call import Call
from kbroker.server.handlers.pending import PendingResponse
from kbroker.server.services import Services

# Earlier versions of OffsetCommit get ILLEGAL_GENERATION instead of GROUP_ID_NOT_FOUND.
GROUP_NOT_FOUND_FROM: Final = 9
MEMBER_EPOCHS_FROM: Final = 9
TOPIC_IDS_FROM: Final = 10
INT64_MAX = 2**63 - 1
# As a retention or expiry time, this value means that the broker's offsets.retention.minutes applies.
KEPT_AS_USUAL: Final = -1

_response_of: Final = compile_builder(OffsetCommitResponse, "topics")
_topic_response_of: Final = compile_builder(OffsetCommitResponseTopic, "name", "topic_id", "partitions")
_partition_response_of: Final = compile_builder(OffsetCommitResponsePartition, "partition_index")


def handle_offset_commit(
    services: Services, call: Call, request: OffsetCommitRequest
) -> OffsetCommitResponse | Slot | Work[OffsetCommitResponse | Slot]:
    """OffsetCommit: v2-10.

    Responds when the offsets are on disk. A partition that does not exist, or whose metadata is too long, is rejected
    individually. The group commits the remaining offsets atomically. The group id may be empty.
    v2-v4 retention time · v6 leader epochs (KIP-320) · v7 instance ids (KIP-345) · v8 flexible · v9 GROUP_ID_NOT_FOUND,
    member epochs (KIP-848) · v10 topic ids
    """
    builder = _CommitBuilder(services, call, request)
    if is_large(sum(1 + len(asked.partitions) for asked in request.topics)):
        return _commit_in_steps(builder, request)
    for asked in request.topics:
        builder.begin_topic(asked)
        for partition in asked.partitions:
            builder.add_partition(partition)
    return builder.submit()


def _commit_in_steps(
    builder: _CommitBuilder, request: OffsetCommitRequest
) -> Work[OffsetCommitResponse | Slot]:
    for asked in request.topics:
        builder.begin_topic(asked)
        yield 1
        for partition in asked.partitions:
            builder.add_partition(partition)
            yield 1
    return builder.submit()


class _CommitBuilder:
    """Checks the partitions of one OffsetCommit request, and collects their offsets and their responses."""

    __slots__ = (
        "_call",
        "_expire_ms",
        "_is_allowed",
        "_known",
        "_metadata_max",
        "_now_ms",
        "_offsets",
        "_partition_responses",
        "_request",
        "_response",
        "_services",
        "_topic",
        "_topic_responses",
    )

    def __init__(self, services: Services, call: Call, request: OffsetCommitRequest) -> None:
        self._services = services
        self._call = call
        self._request = request
        self._metadata_max = services.settings.offset_metadata_max_bytes
        self._now_ms = services.clock.wall_ms()
        self._expire_ms: int = KEPT_AS_USUAL
        if request.retention_time_ms != KEPT_AS_USUAL:
            self._expire_ms = min(self._now_ms + request.retention_time_ms, INT64_MAX)
        self._topic_responses: list[OffsetCommitResponseTopic] = []
        self._response: OffsetCommitResponse = _response_of(self._topic_responses)
        # The results of the existing, authorized partitions. A group-level error is copied to each of them.
        self._known: list[OffsetCommitResponsePartition] = []
        self._offsets: list[tuple[str, int, Offset]] = []
        # The current topic, and the responses for its partitions.
        self._topic: Topic | None = None
        self._is_allowed = False
        self._partition_responses: list[OffsetCommitResponsePartition] = []

    def begin_topic(self, asked: OffsetCommitRequestTopic) -> None:
        """Look up and authorize the topic whose partitions are added next."""
        version, access = self._call.version, self._call.access
        key: str | bytes = asked.name if version < TOPIC_IDS_FROM else asked.topic_id
        self._topic = _topic_of(self._services.cluster.state, version, asked)
        self._is_allowed = access is None or key in access.topics or access.allows(Resource.TOPIC, key, True)
        self._partition_responses = []
        self._topic_responses.append(
            _topic_response_of(asked.name, asked.topic_id, self._partition_responses)
        )

    def add_partition(self, asked: OffsetCommitRequestPartition) -> None:
        """Accept or refuse the offset for one partition of the current topic."""
        topic, index, metadata = self._topic, asked.partition_index, asked.committed_metadata or ""
        partition_response = _partition_response_of(index)
        self._partition_responses.append(partition_response)
        if topic is None or not self._is_allowed or not 0 <= index < len(topic.partitions):
            partition_response.error_code = _why_refused(self._call.version, topic, self._is_allowed)
            return
        self._known.append(partition_response)
        if len(metadata) * 2 > self._metadata_max and characters(metadata) > self._metadata_max:
            partition_response.error_code = ErrorCode.OFFSET_METADATA_TOO_LARGE
            return
        # The topic id is always stored, so that a new topic with the same name does not inherit the offset.
        epoch = asked.committed_leader_epoch
        offset = Offset(asked.committed_offset, epoch, metadata, self._now_ms, self._expire_ms, topic.wire_id)
        self._offsets.append((topic.name, index, offset))

    def submit(self) -> OffsetCommitResponse | Slot:
        """Pass the offsets to the group. Return the response, or a `Slot` that is filled when the group responds."""
        request, version = self._request, self._call.version
        if not self._known:
            return self._response
        self._call.note_group(request.group_id)
        to = PendingResponse(self._respond, version)
        commit = Commit(
            to,
            request.generation_id_or_member_epoch,
            request.member_id,
            request.group_instance_id,
            tuple(self._offsets),
            None,
            version >= MEMBER_EPOCHS_FROM,
            request.generation_id_or_member_epoch < 0 and self._call.software_name == OWN_SOFTWARE,
        )
        self._services.groups.commit(request.group_id, commit)
        return to.outcome()

    def _respond(self, committed: CommitResult, version: int) -> OffsetCommitResponse:
        error = committed.error
        if error is not ErrorCode.NONE:
            if error is ErrorCode.GROUP_ID_NOT_FOUND and version < GROUP_NOT_FOUND_FROM:
                error = ErrorCode.ILLEGAL_GENERATION
            for partition_response in self._known:
                partition_response.error_code = error
        elif committed.replaced is not None:
            self._note_reset(committed.replaced, had_members=committed.had_members)
        return self._response

    def _note_reset(self, replaced: list[int], *, had_members: bool) -> None:
        from kbroker.server.handlers import noting

        pairs = zip(self._offsets, replaced, strict=True)
        moves = [(topic, at, old, new.offset) for (topic, at, new), old in pairs]
        work = noting.noting_commit(
            self._services, self._call, self._request.group_id, moves, had_members=had_members
        )
        if is_large(len(moves)):
            self._services.driver.queue.add(work)
        else:
            run_now(work)


def _topic_of(state: ClusterState, version: int, asked: OffsetCommitRequestTopic) -> Topic | None:
    if version < TOPIC_IDS_FROM:
        return state.topics.get(asked.name)
    return state.topics_by_wire_id.get(asked.topic_id)


def _why_refused(version: int, topic: Topic | None, allowed: bool) -> ErrorCode:
    if not allowed:
        return ErrorCode.TOPIC_AUTHORIZATION_FAILED
    if topic is None and version >= TOPIC_IDS_FROM:
        return ErrorCode.UNKNOWN_TOPIC_ID
    return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def characters(text: str) -> int:
    """Return the length of `text` in UTF-16 code units, as Kafka counts it."""
    return len(text) if text.isascii() else len(text.encode("utf-16-le")) // 2


def handle_offset_delete(
    services: Services, call: Call, request: OffsetDeleteRequest
) -> Steps[OffsetDeleteResponse]:
    """OffsetDelete: v0.

    Rejects topics that an active group subscribes to. Deleting an offset that was never committed succeeds. Responds when
    the deletion is durable (KIP-496).
    """
    if not request.group_id:
        return OffsetDeleteResponse(error_code=ErrorCode.INVALID_GROUP_ID)
    response = OffsetDeleteResponse()
    # The results of the valid partitions, which the group fills in.
    known: list[OffsetDeleteResponsePartition] = []
    partitions: list[tuple[str, int]] = []
    for asked in request.topics:
        topic = services.cluster.state.topics.get(asked.name)
        allowed = call.allows(Resource.TOPIC, asked.name)
        count = len(topic.partitions) if topic is not None and allowed else 0
        partition_responses: list[OffsetDeleteResponsePartition] = []
        response.topics.append(OffsetDeleteResponseTopic(name=asked.name, partitions=partition_responses))
        for each in asked.partitions:
            partition_response = OffsetDeleteResponsePartition(partition_index=each.partition_index)
            partition_responses.append(partition_response)
            if 0 <= each.partition_index < count:
                known.append(partition_response)
                partitions.append((asked.name, each.partition_index))
            else:
                partition_response.error_code = _why_refused(0, topic, allowed)
            yield 1
        yield 1
    before = yield from services.groups.fetching(request.group_id, partitions)
    ended: Awaited[DeleteOffsetsResult] = Awaited()
    services.groups.delete_offsets(request.group_id, DeleteOffsets(ended, tuple(partitions)))
    yield from ended
    if ended.value.error is not ErrorCode.NONE:
        return OffsetDeleteResponse(error_code=ended.value.error)
    deleted: dict[tuple[str, int], Offset] = {}
    for partition_response, tp, error in zip(known, partitions, ended.value.partitions, strict=True):
        partition_response.error_code = error
        if not error and tp in before.offsets:
            deleted[tp] = before.offsets[tp]
        yield 1
    _note_deletion(services, call, request.group_id, deleted)
    return response


def _note_deletion(
    services: Services, call: Call, group: str, deleted: dict[tuple[str, int], Offset]
) -> None:
    from kbroker.server.handlers import noting

    moves = [(topic, at, old.offset, -1) for (topic, at), old in deleted.items()]
    noting.note_deleted_offsets(services, call, group, noting.offset_values(moves))
