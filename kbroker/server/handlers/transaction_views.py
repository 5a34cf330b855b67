"""DescribeProducers, DescribeTransactions, ListTransactions: the admin APIs for inspecting transactions."""

from __future__ import annotations

from kbroker.cooperative import Work
from kbroker.coordination.shards import hashing_items
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.transactions import (
    DescribeProducersRequest,
    DescribeProducersResponse,
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
    ListedTransaction,
    ListTransactionsRequest,
    ListTransactionsResponse,
    PartitionResponse,
    ProducerState,
    TopicData,
    TopicResponse,
    TransactionState,
)
from kbroker.security.acls import Resource
from kbroker.server.call import Call
from kbroker.server.handlers.shared import shown_topics
from kbroker.server.services import Services
from kbroker.transactions.machine import Status
from kbroker.transactions.records import by_topic

# The valid names in a state filter. Kafka also accepts Dead and PrepareEpochFence, which it never stores.
_STATE_NAMES = frozenset({*(each.text for each in Status), "Dead", "PrepareEpochFence"})


def handle_describe_producers(
    services: Services, call: Call, request: DescribeProducersRequest
) -> Work[DescribeProducersResponse]:
    """DescribeProducers: v0.

    Any replica of a partition serves this request, not only the leader. A repeated partition gets one result.
    v0 KIP-664
    """
    response = DescribeProducersResponse()
    seen: set[tuple[str, int]] = set()
    for asked in request.topics:
        allowed = call.allows(Resource.TOPIC, asked.name)
        response.topics.append(topic := TopicResponse(name=asked.name))
        for index in asked.partition_indexes:
            if (asked.name, index) not in seen:
                seen.add((asked.name, index))
                topic.partitions.append(partition_response := PartitionResponse(partition_index=index))
                if allowed:
                    yield from _add_producers(services, asked.name, partition_response)
                else:
                    partition_response.error_code = ErrorCode.TOPIC_AUTHORIZATION_FAILED
            yield 1
        yield 1
    return response


def _add_producers(services: Services, topic: str, partition_response: PartitionResponse) -> Work[None]:
    try:
        producers = services.partitions.hosted(
            topic, partition_response.partition_index
        ).log.producers.producers
    except (KafkaError, OSError) as error:
        partition_response.error_code = (
            error.code if isinstance(error, KafkaError) else ErrorCode.KAFKA_STORAGE_ERROR
        )
        return
    for producer_id, known in list(producers.items()):
        partition_response.active_producers.append(
            ProducerState(
                producer_id=producer_id,
                producer_epoch=known.epoch,
                last_sequence=newest.last_sequence if (newest := known.batch(-1)) else -1,
                last_timestamp=known.timestamp,
                coordinator_epoch=known.coordinator_epoch,
                current_txn_start_offset=known.transaction_start,
            )
        )
        yield 1


def handle_describe_transactions(
    services: Services, call: Call, request: DescribeTransactionsRequest
) -> Work[DescribeTransactionsResponse]:
    """DescribeTransactions: v0.

    A transaction that is committing or aborting lists only the partitions that do not have its marker yet. A repeated id
    gets one result.
    v0 KIP-664
    """
    response = DescribeTransactionsResponse()
    for transactional_id in dict.fromkeys(request.transactional_ids):
        try:
            described = yield from _described(services, call, transactional_id)
        except KafkaError as error:
            described = TransactionState(error_code=error.code, transactional_id=transactional_id)
        response.transaction_states.append(described)
        yield hashing_items(transactional_id) + sum(len(topic.partitions) for topic in described.topics)
    return response


def _described(services: Services, call: Call, transactional_id: str) -> Work[TransactionState]:
    if not call.allows(Resource.TRANSACTIONAL_ID, transactional_id):
        raise KafkaError(ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
    hosted = services.transactions.serving(transactional_id).ids.get(transactional_id)
    if hosted is None or (state := hosted.state) is None:
        raise KafkaError(ErrorCode.TRANSACTIONAL_ID_NOT_FOUND)
    partitions = by_topic(hosted.partitions())
    names = yield from shown_topics(call, partitions)
    return TransactionState(
        transactional_id=transactional_id,
        transaction_state=state.status.text,
        transaction_timeout_ms=state.timeout_ms,
        transaction_start_time_ms=state.started_ms,
        producer_id=state.producer_id,
        producer_epoch=state.epoch,
        topics=[TopicData(topic=name, partitions=partitions[name]) for name in names],
    )


def handle_list_transactions(
    services: Services, call: Call, request: ListTransactionsRequest
) -> Work[ListTransactionsResponse]:
    """ListTransactions: v0-2.

    Lists the transactional ids on this coordinator that the client may describe.
    Not supported: complex patterns on very long or non-ASCII ids, which get INVALID_REGULAR_EXPRESSION (see
    `id_patterns`).
    v0 KIP-664 · v1 filter by duration (KIP-994) · v2 filter by pattern (KIP-1152)
    """
    if services.transactions.shards.loading:
        return ListTransactionsResponse(error_code=ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
    states, producer_ids = set(request.state_filters), set(request.producer_id_filters)
    response = ListTransactionsResponse(unknown_state_filters=sorted(states - _STATE_NAMES))
    now_ms = services.clock.wall_ms()
    listed: dict[str, ListedTransaction] = {}
    for hosted in services.transactions.ids():
        name, state = hosted.transactional_id, hosted.state
        if (
            state is not None
            and (not states or state.status.text in states)
            and (not producer_ids or state.producer_id in producer_ids)
            and (request.duration_filter < 0 or now_ms - state.started_ms > request.duration_filter)
            and call.shows(Resource.TRANSACTIONAL_ID, name)
        ):
            listed[name] = ListedTransaction(
                transactional_id=name, producer_id=state.producer_id, transaction_state=state.status.text
            )
        yield 1
    names = list(listed)
    if request.transactional_id_pattern:
        from kbroker.server.handlers.id_patterns import matching_ids  # lazy, to keep startup fast

        try:
            names = yield from matching_ids(request.transactional_id_pattern, names)
        except KafkaError as error:
            services.unsupported_clients.tell(
                call, "pattern of transactional ids refused", cure=str(error.message)
            )
            return ListTransactionsResponse(error_code=error.code)
    response.transaction_states = [listed[name] for name in names]
    return response
