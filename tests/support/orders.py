"""Records of the topic "orders" over a raw connection, for the tests of `kafka_faults`."""

from __future__ import annotations

import time
from typing import Any

from kbroker.protocol.records import Record, build_batch
from tests.support.raw_client import RawClient, produce_request


def order(
    value: bytes, *, topic: str | bytes = "orders", partition: int = 0, acks: int = -1, **batch: Any
) -> Any:
    """Return a Produce request with one record of now."""
    records = build_batch([Record(0, time.time_ns() // 1_000_000, b"key", value)], **batch)
    return produce_request(topic, records, partition=partition, acks=acks)


def write(client: RawClient, value: bytes, **where: Any) -> int:
    """Produce one record, and return the error code."""
    return int(client.ask(order(value, **where), 9).responses[0].partition_responses[0].error_code)


def values(broker: Any, topic: str = "orders", partition: int | None = None) -> list[bytes]:
    """Return the values that a topic holds."""
    return [record.value for record in broker.records(topic, partition)]
