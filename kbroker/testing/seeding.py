"""Splits the records of a test broker's `produce` method into batches, and produces them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from kbroker.client.errors import raise_error
from kbroker.client.producing.batch_sender import TOO_LARGE
from kbroker.client.producing.producer import ACKS_ALL, BATCH_BYTES
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    TopicProduceData,
)
from kbroker.protocol.record import Record
from kbroker.protocol.records import build_batch
from kbroker.testing.client import Client

# The Produce timeout is shorter than the 30 seconds that a call may take, so that the test sees the broker's own error.
TIMEOUT_MS = 25_000
TOPIC_NAMES = 12  # the last Produce version that uses topic names
RECORD_OVERHEAD_BYTES = 16  # an estimate, used only to split records into batches


async def append(client: Client, topic: str, partition: int, records: list[Record]) -> list[tuple[int, int]]:
    """Produce records in their order, and return the offset and timestamp of each."""
    return [
        place for batch in _batches(records) for place in await _append_batch(client, topic, partition, batch)
    ]


def _batches(records: list[Record]) -> Iterator[list[Record]]:
    first = size = 0
    for index, each in enumerate(records):
        own = RECORD_OVERHEAD_BYTES + len(each.key or b"") + len(each.value or b"")
        if size and size + own > BATCH_BYTES:
            yield records[first:index]
            first, size = index, 0
        size += own
    yield records[first:]


async def _append_batch(
    client: Client, topic: str, partition: int, records: list[Record]
) -> list[tuple[int, int]]:
    """Produce the records as one batch. If the batch is too large for the topic, split it in half and try again."""
    data = PartitionProduceData(index=partition, records=memoryview(bytearray(build_batch(records))))
    topics = [TopicProduceData(name=topic, partition_data=[data])]
    request = ProduceRequest(acks=ACKS_ALL, timeout_ms=TIMEOUT_MS, topic_data=topics)

    async def send() -> Any:
        # A test that has stopped brokers expects NOT_ENOUGH_REPLICAS at once.
        sent = await client.send(
            request, newest=TOPIC_NAMES, final=frozenset({ErrorCode.NOT_ENOUGH_REPLICAS})
        )
        raise_error(result := sent.responses[0].partition_responses[0])
        return result

    try:
        response = await client.once_known(send)
    except KafkaError as error:
        if error.code not in TOO_LARGE or len(records) == 1:
            raise
        halves = records[: len(records) // 2], records[len(records) // 2 :]
        return [place for half in halves for place in await _append_batch(client, topic, partition, half)]
    stamp = response.log_append_time_ms
    return [
        (response.base_offset + at, each.timestamp if stamp < 0 else stamp) for at, each in enumerate(records)
    ]
