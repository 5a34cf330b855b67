"""Lists, describes and fences transactional ids at their coordinators."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError, error_about, raise_error
from kbroker.client.tasks import all_of
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol.messages.producers import InitProducerIdRequest
from kbroker.protocol.messages.transactions import DescribeTransactionsRequest, ListTransactionsRequest

ONGOING = "Ongoing"
UNFINISHED = (ONGOING, "PrepareCommit", "PrepareAbort")  # states in which a marker may still be missing
STATES = ("Empty", *UNFINISHED, "CompleteCommit", "CompleteAbort")
ONE_PHASE = 5  # the last version of InitProducerId without two-phase commit


class Listed(NamedTuple):
    """A transactional id in the list of its coordinator."""

    transactional_id: str
    state: str
    producer_id: int
    coordinator: int


class Transaction(NamedTuple):
    """A transactional id with its present or last transaction."""

    transactional_id: str
    state: str
    producer_id: int
    coordinator: int
    producer_epoch: int
    timeout_ms: int
    start_ms: int | None
    partitions: list[PartitionKey]  # the partitions that still need a marker


async def list_transactions(
    cluster: Cluster,
    *,
    states: Iterable[str] = (),
    producer_ids: Iterable[int] = (),
    older_than_ms: int | None = None,
    pattern: str | None = None,
) -> list[Listed]:
    """Return the matching transactional ids from all brokers, sorted. Brokers omit ids that the user may not describe."""
    request = ListTransactionsRequest(
        state_filters=list(states),
        producer_id_filters=list(producer_ids),
        duration_filter=-1 if older_than_ms is None else older_than_ms,
        transactional_id_pattern=pattern,
    )
    oldest = 2 if pattern is not None else 1 if older_than_ms is not None else 0

    async def ids_of(node: int) -> list[Listed]:
        response = await cluster.send(request, node, oldest=oldest)
        if response.error_code == ErrorCode.INVALID_REGULAR_EXPRESSION:
            raise ClientError(
                f"broker {node} rejected the pattern {pattern!r} as invalid or too complex. Use RE2 syntax, in "
                "which .* matches any text, or see the broker's log"
            )
        raise_error(response)
        return [
            Listed(each.transactional_id, each.transaction_state, each.producer_id, node)
            for each in response.transaction_states
        ]

    async def ask_all() -> list[Listed]:
        await cluster.metadata([])
        return sorted(each for found in await all_of(map(ids_of, cluster.brokers)) for each in found)

    return await cluster.retry(ask_all)  # the brokers may change if one of them is stopping


async def describe_transaction(cluster: Cluster, transactional_id: str) -> Transaction:
    """Return the state of a transactional id. Raises KafkaError if the id does not exist."""
    request = DescribeTransactionsRequest(transactional_ids=[transactional_id])
    [told] = (await cluster.send(request)).transaction_states
    if told.error_code == ErrorCode.TRANSACTIONAL_ID_NOT_FOUND:
        raise KafkaError(ErrorCode(told.error_code), f"there is no transactional id {transactional_id!r}")
    if told.error_code:
        raise error_about(f"transactional id {transactional_id!r}", told.error_code)
    return Transaction(
        transactional_id,
        told.transaction_state,
        told.producer_id,
        await cluster.retry(lambda: cluster.transaction_coordinator_id(transactional_id)),
        told.producer_epoch,
        told.transaction_timeout_ms,
        told.transaction_start_time_ms if told.transaction_start_time_ms >= 0 else None,
        sorted((topic.topic, partition) for topic in told.topics for partition in topic.partitions),
    )


async def fence(cluster: Cluster, transaction: Transaction) -> None:
    """Fence the id's producer, as a new instance of it would. The coordinator aborts an open transaction everywhere."""
    name = transaction.transactional_id
    request = InitProducerIdRequest(transactional_id=name, transaction_timeout_ms=transaction.timeout_ms)
    if code := (await cluster.send(request, newest=ONE_PHASE)).error_code:
        raise error_about(f"the producer of {name!r} cannot be fenced", code)
