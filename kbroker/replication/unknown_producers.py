"""`UnknownProducers`: keeps a batch from overtaking an earlier one that its producer sent to a former leader.

A sequence number above 0 from a producer that the log does not know has two causes. Earlier batches may be lost with
the former leader. Or the producer was forgotten: it expired, its records were deleted, or the topic was created anew.
Only the producer knows which, and it retries its oldest open batch first. So the batch is refused with an error that
every client retries, and taken if it comes back as the producer's lowest. The errors about sequence numbers would end
a forgotten producer of some clients.
"""

from __future__ import annotations

from typing import NamedTuple
from uuid import UUID

from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.records import RecordBatch
from kbroker.seams import Clock
from kbroker.storage.log import PartitionLog

# Where the log shows no reason to have forgotten a producer, retries are refused for this time too: clients' default
# request.timeout.ms. That covers a client that retries its batches in any order.
WAIT_SECONDS = 30.0
# After this time, or beyond this number, the oldest refusal is forgotten. Its batch is then refused once more.
KEPT_SECONDS = 120.0
KEPT_MAX = 100_000

_Key = tuple[UUID, int, int, int, int]  # topic id, partition, leader epoch, producer id and epoch


class _Refusal(NamedTuple):
    sequence: int  # the lowest that was refused
    since: float
    wait_seconds: float


class UnknownProducers:
    """The producers whose first batch at this leader was refused."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._refused: dict[_Key, _Refusal] = {}  # the oldest first

    def check(self, log: PartitionLog, leader_epoch: int, batch: RecordBatch) -> None:
        """Raise KafkaError unless an unknown producer may begin with this batch, whose sequence number is not 0."""
        now, sequence = self._clock.monotonic(), batch.base_sequence
        self._forget_old(now)
        key = (log.topic_id, log.tp.partition, leader_epoch, batch.producer_id, batch.producer_epoch)
        refusal = self._refused.get(key)
        if refusal is None:
            wait_seconds = 0.0 if self._may_have_forgotten(log, batch) else WAIT_SECONDS
            self._refused[key] = _Refusal(sequence, now, wait_seconds)
        elif sequence < refusal.sequence:
            self._refused[key] = refusal._replace(sequence=sequence)
        elif sequence == refusal.sequence and now >= refusal.since + refusal.wait_seconds:
            del self._refused[key]
            return
        raise KafkaError(
            ErrorCode.NOT_ENOUGH_REPLICAS,
            f"producer {batch.producer_id} begins at sequence {sequence} after a change of the leader: "
            "retry, with the oldest unacknowledged batch first",
        )

    def _may_have_forgotten(self, log: PartitionLog, batch: RecordBatch) -> bool:
        expired_ms = self._clock.wall_ms() - log.context.producer_expiration_ms()
        if log.start or log.tp in log.context.compacted.offsets or batch.max_timestamp < expired_ms:
            return True
        first = log.find_time(0, up_to=log.end)
        return first is not None and first[1] < expired_ms

    def _forget_old(self, now: float) -> None:
        refused = self._refused
        while refused:
            key, refusal = next(iter(refused.items()))
            if now < refusal.since + KEPT_SECONDS and len(refused) <= KEPT_MAX:
                break
            del refused[key]
