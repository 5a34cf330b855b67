"""TxnOffsetCommit: commit a group's offsets as part of a transaction."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from kbroker.cooperative import Work
from kbroker.coordination.failures import client_error_of
from kbroker.errors import ErrorCode, KafkaError
from kbroker.groups.events import Commit, CommitResult, Offset
from kbroker.net.responses import Slot
from kbroker.protocol.messages.transactions import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitResponse,
    TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
)
from kbroker.security.acls import Resource
from kbroker.server.call import Call
from kbroker.server.handlers.offsets import KEPT_AS_USUAL, characters
from kbroker.server.handlers.pending import PendingResponse
from kbroker.server.services import Services
from kbroker.transactions.permits import Applicant, Granted

# From this version on, clients retry COORDINATOR_LOAD_IN_PROGRESS (KAFKA-7296).
LOADING_FROM = 2
ABORTABLE_FROM = 4
ADDS_FROM = 5
TOPIC_IDS_FROM = 6
# Earlier versions get ILLEGAL_GENERATION instead of GROUP_ID_NOT_FOUND and STALE_MEMBER_EPOCH.
GROUP_ERRORS_FROM = 6


def handle_txn_offset_commit(
    services: Services, call: Call, request: TxnOffsetCommitRequest
) -> Work[TxnOffsetCommitResponse | Slot]:
    """TxnOffsetCommit: v0-6.

    Responds when the offsets are on disk. Until the transaction ends, OffsetFetch with `require_stable` rejects their
    partitions. A partition that does not exist, or whose metadata is too long, is rejected individually.
    v2 leader epochs (KIP-320) · v3 flexible, member and generation (KIP-447) · v4 TRANSACTION_ABORTABLE · v5 adds its
    partition to the transaction (KIP-890) · v6 topic ids, GROUP_ID_NOT_FOUND and STALE_MEMBER_EPOCH (KIP-1319)
    """
    plan = _Plan(services, call, request)
    yield from plan.check()
    to = PendingResponse(plan.respond, call.version)
    plan.submit(to)
    return to.outcome()


class _Plan:
    """The valid offsets of a request, and its response."""

    def __init__(self, services: Services, call: Call, request: TxnOffsetCommitRequest) -> None:
        self._services = services
        self._call = call
        self._request = request
        self._response = TxnOffsetCommitResponse()
        self._valid: list[TxnOffsetCommitResponsePartition] = []
        self._offsets: list[tuple[str, int, Offset]] = []

    def check(self) -> Work[None]:
        """Validate each partition of the request, and collect the valid offsets."""
        services, denial = self._services, self._denial()
        if not denial:
            self._call.note_group(self._request.group_id)
        metadata_max, now_ms = services.settings.offset_metadata_max_bytes, services.clock.wall_ms()
        state, by_id = services.cluster.state, self._call.version >= TOPIC_IDS_FROM
        for asked in self._request.topics:
            topic = state.topics_by_wire_id.get(asked.topic_id) if by_id else state.topics.get(asked.name)
            if denial:
                refusal = denial
            elif topic is None and by_id:
                refusal = ErrorCode.UNKNOWN_TOPIC_ID
            elif not self._call.allows(Resource.TOPIC, asked.name if topic is None else topic.name):
                refusal = ErrorCode.TOPIC_AUTHORIZATION_FAILED
            else:
                refusal = ErrorCode.NONE
            topic_response = TxnOffsetCommitResponseTopic(name=asked.name, topic_id=asked.topic_id)
            self._response.topics.append(topic_response)
            for each in asked.partitions:
                index, metadata = each.partition_index, each.committed_metadata or ""
                topic_response.partitions.append(
                    partition_response := TxnOffsetCommitResponsePartition(partition_index=index)
                )
                if refusal:
                    partition_response.error_code = refusal
                elif topic is None or not 0 <= index < len(topic.partitions):
                    partition_response.error_code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
                elif characters(metadata) > metadata_max:
                    partition_response.error_code = ErrorCode.OFFSET_METADATA_TOO_LARGE
                else:
                    position = each.committed_offset, each.committed_leader_epoch
                    offset = Offset(*position, metadata, now_ms, KEPT_AS_USUAL, topic.id.bytes)
                    self._offsets.append((topic.name, index, offset))
                    self._valid.append(partition_response)
                yield 1
            yield 1

    def _denial(self) -> ErrorCode:
        if not self._call.allows(Resource.TRANSACTIONAL_ID, self._request.transactional_id):
            return ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
        if not self._call.allows(Resource.GROUP, self._request.group_id):
            return ErrorCode.GROUP_AUTHORIZATION_FAILED
        return ErrorCode.NONE

    def submit(self, to: Callable[[CommitResult], None]) -> None:
        """Verify the transaction with its coordinator, then commit the offsets to the group. Call `to` with the result."""
        services, request = self._services, self._request
        if not self._offsets:
            return to(CommitResult(ErrorCode.NONE))
        try:
            partition = services.groups.shards.serving(request.group_id).state_log.partition
        except KafkaError as error:
            return to(CommitResult(error.code))
        adds = self._call.version >= ADDS_FROM
        applicant = Applicant(request.transactional_id, request.producer_id, request.producer_epoch, adds)
        services.transactions.permits.ask(applicant, [partition], partial(self._commit, to))

    def _commit(self, to: Callable[[CommitResult], None], granted: Granted) -> None:
        [permit], request = granted.values(), self._request
        if isinstance(permit, ErrorCode):
            return to(CommitResult(client_error_of(permit)))
        member = request.generation_id, request.member_id, request.group_instance_id
        self._services.groups.commit(request.group_id, Commit(to, *member, tuple(self._offsets), permit))

    def respond(self, result: CommitResult, version: int) -> TxnOffsetCommitResponse:
        """Return the response with the outcome of the valid offsets."""
        if result.error:
            error = _known_error(result.error, version)
            for partition_response in self._valid:
                partition_response.error_code = error
        return self._response


def _known_error(error: ErrorCode, version: int) -> ErrorCode:
    if error in (ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.STALE_MEMBER_EPOCH) and version < GROUP_ERRORS_FROM:
        return ErrorCode.ILLEGAL_GENERATION
    if error is ErrorCode.PRODUCER_FENCED:
        return ErrorCode.INVALID_PRODUCER_EPOCH
    if error is ErrorCode.TRANSACTION_ABORTABLE and version < ABORTABLE_FROM:
        return ErrorCode.INVALID_TXN_STATE
    if error is ErrorCode.CONCURRENT_TRANSACTIONS and version < ADDS_FROM:
        # Older clients treat CONCURRENT_TRANSACTIONS as fatal in this API.
        return ErrorCode.COORDINATOR_NOT_AVAILABLE
    if error is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS and version < LOADING_FROM:
        return ErrorCode.COORDINATOR_NOT_AVAILABLE
    return error
