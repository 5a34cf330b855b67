"""A leader's checks of a batch against the state of its producer: its transaction, and its sequence numbers."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from kbroker.config.topic_state import TopicState
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import OWN_PRODUCER_IDS_FROM
from kbroker.protocol.records import TRANSACTIONAL, RecordBatch
from kbroker.replication.append_waiters import Appended
from kbroker.replication.transaction_rules import Permit, check_batch

if TYPE_CHECKING:
    from kbroker.replication.partition import Partition


class FirstBatchCheck(Protocol):
    """The `UnknownProducers` of a broker in a cluster."""

    def check(self, partition: Partition, batch: RecordBatch) -> None: ...


def check_transaction(partition: Partition, batch: RecordBatch, permit: Permit | None) -> None:
    """Raise KafkaError if a transactional batch lacks a valid `permit`, or a plain one interrupts a transaction."""
    transactions = partition.log.derived.transactions
    if batch.attributes & TRANSACTIONAL:
        if permit is None:
            raise KafkaError(ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
        check_batch(partition.log, partition.leader_epoch, batch, permit)
    elif transactions is not None and batch.producer_id in transactions.open:
        why = f"producer {batch.producer_id} sends a plain batch while its transaction is open"
        raise KafkaError(ErrorCode.INVALID_TXN_STATE, why)


def check_sequence(
    partition: Partition, batch: RecordBatch, unknown: FirstBatchCheck | None
) -> Appended | None:
    """Return the offsets of the batch that this one is a retry of, or None if it is new. KafkaError if it is out of order.

    `unknown` decides on a producer that the log does not know, and whose sequence number is above 0.
    """
    log = partition.log
    if batch.producer_id < 0:
        return None
    try:
        base = log.check_sequence(batch)
    except OSError as error:  # the states of producers had to be read first
        raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"{partition.tp} cannot be read: {error}") from error
    if base is not None:
        # as Kafka: the timestamp of the first one, whether the producer's or the log's
        time_ms = log.producers.timestamp_of(batch.producer_id, base)
        if time_ms != batch.max_timestamp:
            _refuse_shared_id(partition, batch)
        return Appended(partition.waiters.history, base, base + batch.last_offset_delta + 1, time_ms)
    if (
        unknown is not None
        and partition.leader_epoch  # the first leader has no former one
        and batch.base_sequence
        and batch.producer_id not in log.producers.producers
    ):
        unknown.check(partition, batch)
    return None


def _refuse_shared_id(partition: Partition, batch: RecordBatch) -> None:
    """Raise KafkaError if a seeming retry, whose timestamp differs from the stored batch's, may be another producer's.

    That is possible in a promoted mirror topic, which has the producer ids of its source cluster.
    """
    if (
        batch.producer_id < OWN_PRODUCER_IDS_FROM
        and partition.config.state is TopicState.PROMOTED
        and partition.config.message_timestamp_type == "CreateTime"
    ):
        why = f"two producers write to {partition.tp} with the id {batch.producer_id}: restart this one"
        raise KafkaError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, why)
