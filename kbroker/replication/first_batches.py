"""`RefusedFirstBatches`: keeps an idempotent producer's second batch from overtaking its first.

A log takes any sequence number from a producer that it does not know, since its state may have expired. In a cluster a
first batch may be refused a moment before this broker hears that it leads, or that a follower is back. Were the next
batch taken then, the first one could never be appended. `unknown_producers` covers a first batch that went elsewhere.
"""

from __future__ import annotations

from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.records import HEADER_BYTES, RecordBatch
from kbroker.replication.partition import Partition
from kbroker.seams import Clock

# The batches behind a refused one are already on their way. After this time, or beyond this number, the oldest refusal
# is forgotten.
KEPT_SECONDS = 30.0
KEPT_MAX = 10_000

_PASSING = (
    ErrorCode.CONCURRENT_TRANSACTIONS,
    ErrorCode.KAFKA_STORAGE_ERROR,
    ErrorCode.NOT_LEADER_OR_FOLLOWER,
    ErrorCode.NOT_ENOUGH_REPLICAS,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode.UNKNOWN_TOPIC_ID,
)
_TOPIC_NAME_MAX = 249

_Key = tuple[str | bytes, int, int, int]  # topic name or id, partition, producer id and epoch


class RefusedFirstBatches:
    """The batches with sequence number 0 that this broker has refused lately, for a reason that passes."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.refused: dict[_Key, float] = {}  # until when each is kept, the oldest first

    def note(self, topic: str | bytes, index: int, records: memoryview, error: ErrorCode) -> None:
        """Take note of a refusal."""
        if error not in _PASSING or len(records) < HEADER_BYTES or len(topic) > _TOPIC_NAME_MAX:
            return
        batch = RecordBatch(records)
        if batch.producer_id >= 0 and batch.base_sequence == 0:
            key = (topic, index, batch.producer_id, batch.producer_epoch)
            self.refused.pop(key, None)
            self.refused[key] = self._clock.monotonic() + KEPT_SECONDS
            self._forget_old()

    def awaits(self, topic: str | bytes, partition: Partition, records: memoryview) -> bool:
        """Tell whether the partition still lacks the refused first batch of this batch's producer."""
        self._forget_old()
        if not self.refused or len(records) < HEADER_BYTES:
            return False
        batch = RecordBatch(records)
        if (topic, partition.tp.partition, batch.producer_id, batch.producer_epoch) not in self.refused:
            return False
        try:
            return batch.producer_id not in partition.log.producers.producers
        except OSError:  # the append reports it
            return False

    def check(self, topic: str | bytes, partition: Partition, records: memoryview) -> None:
        """Raise KafkaError for a batch that would overtake a first one. Producers then send both again."""
        # that error comes first
        short = partition.leading is not None and partition.leading.shortage is not None
        if partition.is_leader and not short and self.awaits(topic, partition, records):
            batch = RecordBatch(records)
            if batch.base_sequence:
                why = f"producer {batch.producer_id} sends sequence {batch.base_sequence}, 0 is next"
                raise KafkaError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, why)

    def _forget_old(self) -> None:
        refused, now = self.refused, self._clock.monotonic()
        while refused:
            key, until = next(iter(refused.items()))
            if until > now and len(refused) <= KEPT_MAX:
                break
            del refused[key]
