"""The first record that a group has not read in each partition. Reads without joining the group."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from kbroker.client.admin import Place
from kbroker.client.browsing import READS_MAX, Entry, first_entry
from kbroker.client.cluster import Cluster
from kbroker.client.decoding.records import RecordDecoder
from kbroker.client.errors import ClientError
from kbroker.client.log_reader import LogReader
from kbroker.client.tasks import all_of
from kbroker.errors import KafkaError

# The size of a response. The first batch comes whole, and is mostly all that is needed.
FETCH_BYTES = 16 << 10

Spot = tuple[Place, int]  # a partition and a committed offset in it


class Unread(NamedTuple):
    """The log at a committed offset."""

    entry: Entry | None  # None: only markers and aborted records follow, so the group has caught up
    deleted: int  # offsets between the committed one and the start of the log


async def first_unread(cluster: Cluster, spots: Iterable[Spot], seconds: float) -> dict[Spot, Unread]:
    """Return the spots that can be read within a time. Those that the user may not read are left out too."""
    found: dict[Spot, Unread] = {}
    by_topic: dict[str, set[tuple[int, int]]] = defaultdict(set)
    for (topic, partition), offset in spots:
        by_topic[topic].add((partition, offset))
    reading = asyncio.Semaphore(READS_MAX)

    async def read_topic(topic: str) -> None:
        with suppress(KafkaError, ClientError):
            async with reading:
                decoder = RecordDecoder(topic)
                partitions = {partition for partition, _ in by_topic[topic]}
                reader = await LogReader.open(cluster, topic, partitions, fetch_bytes=FETCH_BYTES)
                for partition, offset in sorted(each for each in by_topic[topic] if each[0] in reader.bounds):
                    start, _, end = reader.bounds[partition]
                    entry = await first_entry(reader, partition, range(offset, end), as_stored=False)
                    found[(topic, partition), offset] = Unread(
                        entry and entry.cut(decoder), max(start - offset, 0)
                    )

    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await all_of(map(read_topic, by_topic))
    return found
