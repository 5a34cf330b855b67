"""AddPartitionsToTxn, AddOffsetsToTxn, EndTxn: a producer's requests to its transaction coordinator."""

from __future__ import annotations

from collections.abc import Callable

from kbroker.cluster.names import GROUPS_TOPIC, INTERNAL_TOPICS
from kbroker.cooperative import Awaited, Steps, Work
from kbroker.coordination.shards import hashing_items
from kbroker.errors import ErrorCode
from kbroker.model import TopicPartition
from kbroker.net.responses import Slot
from kbroker.protocol.messages.transactions import (
    AddOffsetsToTxnRequest,
    AddOffsetsToTxnResponse,
    AddPartitionsToTxnPartitionResult,
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnResult,
    AddPartitionsToTxnTopic,
    AddPartitionsToTxnTopicResult,
    AddPartitionsToTxnTransaction,
    EndTxnRequest,
    EndTxnResponse,
)
from kbroker.security.acls import CLUSTER_NAME, Resource
from kbroker.server.call import Call
from kbroker.server.handlers.pending import PendingResponse
from kbroker.server.handlers.shared import unknown_partition
from kbroker.server.services import Services
from kbroker.transactions import machine
from kbroker.transactions.machine import Add, End

# Earlier versions get INVALID_PRODUCER_EPOCH instead of PRODUCER_FENCED (KIP-588).
FENCED_FROM = 2
FOR_BROKERS_FROM = 4  # from this version on, only brokers send AddPartitionsToTxn
RAISES_EPOCH_FROM = 5  # from this version on, EndTxn bumps the producer epoch

_DENIED = ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
_NO_MARKERS = INTERNAL_TOPICS - {GROUPS_TOPIC}


def known_error(error: ErrorCode, version: int, fenced_from: int = FENCED_FROM) -> ErrorCode:
    """Replace PRODUCER_FENCED with INVALID_PRODUCER_EPOCH if `version` is older than `fenced_from`."""
    return (
        ErrorCode.INVALID_PRODUCER_EPOCH
        if error is ErrorCode.PRODUCER_FENCED and version < fenced_from
        else error
    )


def handle_add_partitions_to_txn(
    services: Services, call: Call, request: AddPartitionsToTxnRequest
) -> Steps[AddPartitionsToTxnResponse | Slot]:
    """AddPartitionsToTxn: v0-5.

    All partitions are added or none: if one is denied or unknown, the others get OPERATION_NOT_ATTEMPTED.
    v2 PRODUCER_FENCED (KIP-588) · v3 flexible · v4 for Kafka's brokers: many transactions, verify only (KIP-890) · v5
    TRANSACTION_ABORTABLE
    """
    if call.version >= FOR_BROKERS_FROM:
        if not call.allows(Resource.CLUSTER, CLUSTER_NAME):
            return AddPartitionsToTxnResponse(error_code=ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
        return (yield from _add_for_broker(services, call, request))
    plan = _AddPlan(
        services,
        call,
        AddPartitionsToTxnTransaction(
            transactional_id=request.v3_and_below_transactional_id,
            producer_id=request.v3_and_below_producer_id,
            producer_epoch=request.v3_and_below_producer_epoch,
            topics=request.v3_and_below_topics,
        ),
    )
    response = AddPartitionsToTxnResponse(results_by_topic_v3_and_below=plan.topics)
    yield from plan.check()

    def respond(result: machine.TransactionResponse, version: int) -> AddPartitionsToTxnResponse:
        plan.fill(result)
        return response

    to = PendingResponse(respond, call.version)
    plan.submit(to)
    return to.outcome()


def _add_for_broker(
    services: Services, call: Call, request: AddPartitionsToTxnRequest
) -> Steps[AddPartitionsToTxnResponse]:
    response = AddPartitionsToTxnResponse()
    for asked in request.transactions:
        plan = _AddPlan(services, call, asked)
        response.results_by_transaction.append(
            AddPartitionsToTxnResult(transactional_id=asked.transactional_id, topic_results=plan.topics)
        )
        yield from plan.carry_out()
        yield hashing_items(asked.transactional_id)
    return response


class _AddPlan:
    """The partitions that a request adds to one transaction, and their results."""

    def __init__(self, services: Services, call: Call, asked: AddPartitionsToTxnTransaction) -> None:
        self.topics: list[AddPartitionsToTxnTopicResult] = []
        self._services = services
        self._call = call
        self._asked = asked
        self._valid: list[tuple[TopicPartition, AddPartitionsToTxnPartitionResult]] = []
        self._all_valid = True

    def carry_out(self) -> Steps[None]:
        """Validate the partitions, submit them to the coordinator, and wait to fill in the results."""
        yield from self.check()
        ended: Awaited[machine.TransactionResponse] = Awaited()
        self.submit(ended)
        yield from ended
        self.fill(ended.value)

    def check(self) -> Work[None]:
        """Refuse the partitions that are denied or unknown."""
        state, call = self._services.cluster.state, self._call
        is_broker = call.version >= FOR_BROKERS_FROM
        allowed = is_broker or call.allows(Resource.TRANSACTIONAL_ID, self._asked.transactional_id)
        self._all_valid = allowed
        for topic in self._asked.topics:
            denial = _DENIED if not allowed else ErrorCode.NONE if is_broker else self._denial_of(topic)
            self.topics.append(results := AddPartitionsToTxnTopicResult(name=topic.name))
            for index in dict.fromkeys(topic.partitions):
                unknown = None if denial else unknown_partition(state, topic.name, index)
                error = denial if unknown is None else unknown.code
                result = AddPartitionsToTxnPartitionResult(partition_index=index, partition_error_code=error)
                results.results_by_partition.append(result)
                if error:
                    self._all_valid = False
                else:
                    self._valid.append((TopicPartition(topic.name, index), result))
                yield 1
            yield 1

    def _denial_of(self, topic: AddPartitionsToTxnTopic) -> ErrorCode:
        allowed = topic.name not in INTERNAL_TOPICS and self._call.allows(Resource.TOPIC, topic.name)
        return ErrorCode.NONE if allowed else ErrorCode.TOPIC_AUTHORIZATION_FAILED

    def submit(self, to: Callable[[machine.TransactionResponse], None]) -> None:
        """Submit the partitions to the coordinator if all are valid, and call `to` with the result."""
        asked = self._asked
        # Reject internal topics other than `__consumer_offsets`. No marker can be written to them, so the transaction
        # would never end.
        if not self._all_valid or any(tp.topic in _NO_MARKERS for tp, _ in self._valid):
            return to(machine.TransactionResponse(ErrorCode.OPERATION_NOT_ATTEMPTED))
        partitions = frozenset([tp for tp, _ in self._valid])
        raises_epoch = self._call.version >= FOR_BROKERS_FROM
        add = Add(asked.producer_id, asked.producer_epoch, partitions, raises_epoch, asked.verify_only)
        self._services.transactions.handle(asked.transactional_id, add, to)

    def fill(self, decided: machine.TransactionResponse) -> None:
        """Put the coordinator's answer into the results."""
        error = known_error(decided.error, self._call.version)
        for tp, result in self._valid:
            result.partition_error_code = ErrorCode.TRANSACTION_ABORTABLE if tp in decided.missing else error


def handle_add_offsets_to_txn(
    services: Services, call: Call, request: AddOffsetsToTxnRequest
) -> AddOffsetsToTxnResponse | Slot:
    """AddOffsetsToTxn: v0-4.

    Adds the group's partition of `__consumer_offsets`. That topic need not exist yet.
    v2 PRODUCER_FENCED (KIP-588) · v3 flexible · v4 TRANSACTION_ABORTABLE (KIP-890)
    """
    if not call.allows(Resource.TRANSACTIONAL_ID, request.transactional_id):
        return AddOffsetsToTxnResponse(error_code=_DENIED)
    if not call.allows(Resource.GROUP, request.group_id):
        return AddOffsetsToTxnResponse(error_code=ErrorCode.GROUP_AUTHORIZATION_FAILED)
    partition = TopicPartition(GROUPS_TOPIC, services.groups.partition_of(request.group_id))
    to = PendingResponse(_offsets_added, call.version)
    add = Add(request.producer_id, request.producer_epoch, frozenset([partition]))
    services.transactions.handle(request.transactional_id, add, to)
    return to.outcome()


def _offsets_added(result: machine.TransactionResponse, version: int) -> AddOffsetsToTxnResponse:
    return AddOffsetsToTxnResponse(error_code=known_error(result.error, version))


def handle_end_txn(services: Services, call: Call, request: EndTxnRequest) -> EndTxnResponse | Slot:
    """EndTxn: v0-5.

    Responds once the commit or abort decision is on the disks of the in-sync replicas. The markers are written
    afterwards.
    v2 PRODUCER_FENCED (KIP-588) · v3 flexible · v4 TRANSACTION_ABORTABLE · v5 an epoch bump per transaction (KIP-890)
    """
    if not call.allows(Resource.TRANSACTIONAL_ID, request.transactional_id):
        return EndTxnResponse(error_code=_DENIED)
    to = PendingResponse(_ended, call.version)
    end = End(
        request.producer_id, request.producer_epoch, request.committed, call.version >= RAISES_EPOCH_FROM
    )
    services.transactions.handle(request.transactional_id, end, to)
    return to.outcome()


def _ended(result: machine.TransactionResponse, version: int) -> EndTxnResponse:
    return EndTxnResponse(
        error_code=known_error(result.error, version),
        producer_id=result.producer_id,
        producer_epoch=result.epoch,
    )
