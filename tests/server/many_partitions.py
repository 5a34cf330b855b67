"""Fetches of more partitions of the topic "t" than fit into a slice, and what the partitions hold."""

from __future__ import annotations

from typing import Any

from kbroker.cooperative import SLICE
from kbroker.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from kbroker.protocol.records import decode_records, split_batches
from tests.support.in_memory_broker import InMemoryBroker
from tests.support.storage import region_bytes

SLICES = 3
MANY = SLICES * SLICE + 5  # of which the topic has the first


def stored(house: InMemoryBroker, index: int) -> list[bytes]:
    found = house.partitions.get("t", index).read(0, 1 << 20, at_least_one=True)
    if found is None:
        return []
    batches = split_batches(memoryview(region_bytes(found)))
    return [each.value for one in batches for each in decode_records(one)]


def fetch(partitions: Any = range(MANY), **fields: Any) -> FetchRequest:
    asked = [
        FetchPartition(partition=index, fetch_offset=0, partition_max_bytes=1 << 20) for index in partitions
    ]
    given = {"max_wait_ms": 0, "min_bytes": 1, "topics": [FetchTopic(topic="t", partitions=asked)]}
    return FetchRequest(**(given | fields))


def told(response: Any) -> list[tuple[int, int, int]]:
    """Of each partition its number, error and first byte of records."""
    return [
        (each.partition_index, each.error_code, len(each.records))
        for topic in response.responses
        for each in topic.partitions
    ]
