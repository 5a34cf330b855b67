"""`UnknownProducers`: keeps a batch from overtaking an earlier one that its producer sent to a former leader.

A sequence number above 0 from a producer that the log does not know has two causes. Earlier batches may be lost with
the former leader. Or the producer was forgotten: it expired, its records were deleted, or the topic was created anew.
Only the producer knows which, and it retries its oldest open batch first. So the batch is refused with an error that
every client retries, and taken if it comes back as the producer's lowest. The errors about sequence numbers would end
a forgotten producer of some clients.
"""

from __future__ import annotations

from functools import partial
from typing import NamedTuple
from uuid import UUID

from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.records import RecordBatch
from kbroker.replication.partition import Partition
from kbroker.replication.time_search import TimeSearches
from kbroker.seams import Clock
from kbroker.storage.directory import LogDirectory
from kbroker.storage.segments.lookup import OffsetAtTime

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

    def __init__(self, clock: Clock, searches: TimeSearches, directory: LogDirectory) -> None:
        self._clock = clock
        self._directory = directory
        self._searches = searches
        self._refused: dict[_Key, _Refusal] = {}  # the oldest first

    def check(self, partition: Partition, batch: RecordBatch) -> None:
        """Raise KafkaError unless an unknown producer may begin with this batch, whose sequence number is not 0."""
        now, sequence = self._clock.monotonic(), batch.base_sequence
        self._forget_old(now)
        index, epoch = partition.tp.partition, partition.leader_epoch
        key = (partition.topic_id, index, epoch, batch.producer_id, batch.producer_epoch)
        refusal = self._refused.get(key)
        if refusal is None:
            self._refused[key] = _Refusal(sequence, now, WAIT_SECONDS)
            self._end_wait_if_forgotten(key, partition, batch)
        elif sequence < refusal.sequence:
            self._refused[key] = refusal._replace(sequence=sequence)
        elif sequence == refusal.sequence and now >= refusal.since + refusal.wait_seconds:
            del self._refused[key]
            return
        raise KafkaError(
            ErrorCode.NOT_ENOUGH_REPLICAS,
            f"producer {batch.producer_id} started at sequence {sequence} after a leader change, so earlier "
            "batches may be missing. Retry, sending the oldest unacknowledged batch first",
        )

    def _end_wait_if_forgotten(self, key: _Key, partition: Partition, batch: RecordBatch) -> None:
        """End a refusal's wait if the log may have forgotten the producer: now, or once its first record is read."""
        log = partition.log
        expired_ms = self._clock.wall_ms() - self._directory.producer_expiration_ms
        if log.start or log.compacted_to is not None or batch.max_timestamp < expired_ms:
            self._end_wait(key)
        else:
            self._searches.find_in_turn(partition, 0, log.end, partial(self._first_found, key, expired_ms))

    def _first_found(
        self, key: _Key, expired_ms: int, first: OffsetAtTime | None, error: BaseException | None
    ) -> None:
        if first is not None and first[1] < expired_ms:
            self._end_wait(key)

    def _end_wait(self, key: _Key) -> None:
        if key in self._refused:
            self._refused[key] = self._refused[key]._replace(wait_seconds=0.0)

    def _forget_old(self, now: float) -> None:
        refused = self._refused
        while refused:
            key, refusal = next(iter(refused.items()))
            if now < refusal.since + KEPT_SECONDS and len(refused) <= KEPT_MAX:
                break
            del refused[key]
