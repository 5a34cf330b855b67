"""Commit or abort the transactions that Apache Kafka left open in a log directory, as its coordinator would.

Their producers cannot go on here, so nothing else would end them. Until they have ended, read_committed consumers get no
record that was written later.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from kbroker.errors import KafkaError, ProtocolError
from kbroker.model import TopicPartition
from kbroker.observe import logs
from kbroker.protocol.markers import ABORT, COMMIT, Marker
from kbroker.protocol.messages.transaction_records import TransactionLogValue
from kbroker.protocol.records import RecordBatch, build_batch, decode_records, record, split_batches
from kbroker.replication.partition import Partition
from kbroker.replication.replicas import Replicas
from kbroker.seams import Clock
from kbroker.storage.derived.producers import Producer
from kbroker.transactions.records import Status, read_state, write_state

logger = logs.get_logger("transactions")

STATE_TOPIC = "__transaction_state"
READ_BYTES = 256 * 1024  # of its log in one go: some thousand records
EPOCH_MAX = 2**15 - 1
PARTITIONS_NAMED_MAX = 10  # in the log line

FINAL_STATUS: dict[int, Status] = {
    Status.ONGOING: Status.COMPLETE_ABORT,
    Status.PREPARE_ABORT: Status.COMPLETE_ABORT,
    Status.PREPARE_COMMIT: Status.COMPLETE_COMMIT,
}


class CoordinatorState(NamedTuple):
    """The newest state of a transactional id that Kafka's coordinator wrote."""

    transactional_id: str
    state: TransactionLogValue
    version: int  # of the record
    where: Partition  # of `__transaction_state`

    def has_committed(self, tp: TopicPartition) -> bool:
        """Tell whether the producer was told, or was about to be, that its records in this partition are committed."""
        if self.state.transaction_status == Status.COMPLETE_COMMIT:
            # Kafka 4.3 writes this state even where a partition did not accept the marker, and the state then names no
            # partitions. The producer has sent nothing since.
            return True
        return self.state.transaction_status == Status.PREPARE_COMMIT and any(
            tp.topic == each.topic and tp.partition in each.partition_ids
            for each in self.state.transaction_partitions or ()
        )


class LeftOpenTransactions:
    """The open transactions of all partitions that are hosted here."""

    def __init__(self, partitions: Replicas, clock: Clock) -> None:
        self._partitions = partitions
        self._clock = clock
        self._coordinator_states: dict[int, CoordinatorState] = {}  # by producer id

    def __bool__(self) -> bool:
        """Tell whether there are open transactions."""
        return any(_open_producers(partition) for partition in self._partitions)

    def end(self) -> Iterator[None]:
        """Append an end marker for each transaction, in small steps. Call `note` once they are on the disk."""
        yield from self._read_states()
        counted: Counter[int] = Counter()
        ended = []
        for partition in self._partitions:
            begun = _open_producers(partition)
            for producer_id in begun:
                try:
                    counted[self._end_one(partition, producer_id)] += 1
                except (KafkaError, OSError) as error:
                    logger.error("transaction left open", partition=str(partition.tp), error=str(error))
                yield
            if begun:
                ended.append(str(partition.tp))
        logger.warning(
            "transactions that Apache Kafka left open were ended, as their producers cannot go on here",
            committed=counted[COMMIT],
            aborted=counted[ABORT],
            partitions=",".join(sorted(ended)[:PARTITIONS_NAMED_MAX]),
            number=len(ended),
        )

    def write_outcomes(self) -> Iterator[None]:
        """Write the outcomes to `__transaction_state`, so that no later coordinator decides otherwise."""
        now_ms = self._clock.wall_ms()
        for transactional_id, state, version, where in self._coordinator_states.values():
            status = FINAL_STATUS.get(state.transaction_status)
            if status is None or state.next_producer_id >= 0:
                continue
            if state.transaction_status == Status.ONGOING:
                state.producer_epoch = _next_epoch(state.producer_epoch)
            state.transaction_status, state.transaction_partitions = status, []
            state.transaction_last_update_timestamp_ms = now_ms
            key, value = write_state(transactional_id, state, version)
            batch = build_batch([record(value, key=key, timestamp=now_ms)])
            try:
                where.append_own(RecordBatch(memoryview(bytearray(batch))))
            except KafkaError as error:
                logger.error("transaction's end not noted", partition=str(where.tp), error=str(error))
            yield

    def _end_one(self, partition: Partition, producer_id: int) -> int:
        """Append one transaction's marker to one partition, and return its kind: COMMIT or ABORT."""
        producer = partition.log.producers.producers[producer_id]
        known = self._coordinator_states.get(producer_id)
        kind = COMMIT if known is not None and known.has_committed(partition.tp) else ABORT
        marker = Marker(kind, _coordinator_epoch(producer, known))
        # Kafka raises the epoch when it aborts on its own, so that a producer with the old one is refused.
        epoch = _next_epoch(producer.epoch)
        if kind == COMMIT and known is not None:
            epoch = max(producer.epoch, known.state.producer_epoch)
        partition.append_marker(marker, producer_id=producer_id, producer_epoch=epoch)
        return kind

    def _read_states(self) -> Iterator[None]:
        for partition in self._partitions:
            if partition.tp.topic == STATE_TOPIC:
                found: dict[str, CoordinatorState] = {}
                try:
                    yield from _read_partition(partition, found)
                except (KafkaError, ProtocolError, OSError) as error:
                    logger.error(
                        "transactions' states not read", partition=str(partition.tp), error=str(error)
                    )
                self._coordinator_states |= {known.state.producer_id: known for known in found.values()}


def _open_producers(partition: Partition) -> list[int]:
    """Return the producers with an open transaction in a partition."""
    transactions = partition.log.transactions
    return [] if transactions is None else list(transactions.open)


def _read_partition(partition: Partition, found: dict[str, CoordinatorState]) -> Iterator[None]:
    """Return the newest state of each transactional id in a partition."""
    plog = partition.log
    offset = plog.start
    while (region := plog.read(offset, up_to=plog.end, max_bytes=READ_BYTES)) is not None:
        view = memoryview(bytearray(len(region)))
        region.file.read_into(view, region.at)
        for batch in split_batches(view):
            for each in () if batch.is_control else decode_records(batch):
                said = None if each.key is None else read_state(each.key, each.value)
                if said is not None and said[1] is not None:
                    assert each.value is not None
                    found[said[0]] = CoordinatorState(said[0], said[1], each.value[1], partition)
                elif said is not None:
                    found.pop(said[0], None)
            offset = batch.next_offset
        yield


def _coordinator_epoch(producer: Producer, known: CoordinatorState | None) -> int:
    """Return an epoch not below any that the partition has seen, and not above that of a later coordinator."""
    return max(producer.coordinator_epoch, 0 if known is None else known.where.leader_epoch)


def _next_epoch(epoch: int) -> int:
    return min(epoch + 1, EPOCH_MAX)
