"""Builds the Produce requests for a test broker's `produce` method. The caller's `send` function sends them."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from kbroker.client.producing import partitioners
from kbroker.client.producing.batch_sender import TOO_LARGE
from kbroker.client.producing.producer import ACKS_ALL, BATCH_BYTES
from kbroker.errors import KafkaError
from kbroker.protocol.messages.produce import (
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    TopicProduceData,
)
from kbroker.protocol.records import build_batch
from kbroker.testing.record import Record

# The Produce timeout is shorter than the 30 seconds that a call may take, so that the test sees the broker's own error.
TIMEOUT_MS = 25_000
RECORD_OVERHEAD_BYTES = 16  # an estimate, used only to split records into batches

# A function that sends a request to the partition's leader, and returns the partition's response or raises KafkaError.
Send = Callable[[ProduceRequest], PartitionProduceResponse]


def partition_of(key: bytes | None, partitions: int, partitioner: str) -> int:
    """Return the partition that a standard client with this `partitioner` chooses for a key, or 0 if the key is None."""
    return 0 if key is None else partitioners.partition_of(key, partitions, partitioner)


def append(send: Send, topic: str, partition: int, records: list[Record]) -> list[tuple[int, int]]:
    """Produce records in their order, and return the offset and timestamp of each."""
    return [place for batch in _batches(records) for place in _append_batch(send, topic, partition, batch)]


def _batches(records: list[Record]) -> Iterator[list[Record]]:
    first = size = 0
    for index, each in enumerate(records):
        own = RECORD_OVERHEAD_BYTES + len(each.key or b"") + len(each.value or b"")
        if size and size + own > BATCH_BYTES:
            yield records[first:index]
            first, size = index, 0
        size += own
    yield records[first:]


def _append_batch(send: Send, topic: str, partition: int, records: list[Record]) -> list[tuple[int, int]]:
    """Produce the records as one batch. If the batch is too large for the topic, split it in half and try again."""
    data = PartitionProduceData(index=partition, records=memoryview(bytearray(build_batch(records))))
    topics = [TopicProduceData(name=topic, partition_data=[data])]
    try:
        response = send(ProduceRequest(acks=ACKS_ALL, timeout_ms=TIMEOUT_MS, topic_data=topics))
    except KafkaError as error:
        if error.code not in TOO_LARGE or len(records) == 1:
            raise
        halves = records[: len(records) // 2], records[len(records) // 2 :]
        return [place for half in halves for place in _append_batch(send, topic, partition, half)]
    stamp = response.log_append_time_ms
    return [
        (response.base_offset + at, each.timestamp if stamp < 0 else stamp) for at, each in enumerate(records)
    ]
