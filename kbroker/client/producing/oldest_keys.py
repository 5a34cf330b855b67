"""Samples a topic's oldest keys, to tell whether partitions were added after they were written.

Adding partitions moves no records, so a tombstone that is hashed with today's partition count can miss an older key. A
topic does not store its earlier counts, and its newest keys fit today's count as soon as its producers have noticed it.

Added partitions get the highest numbers, and their oldest keys fit too. So only the first few partitions are read.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Iterator
from itertools import islice

from kbroker.client.admin.topics_and_configs import EARLIEST, offsets_at
from kbroker.client.cluster import Cluster
from kbroker.client.consuming.batches import body_of
from kbroker.client.consuming.fetch_results import FetchPosition, FetchResult, Outcome, fetch_request
from kbroker.client.consuming.fetching import fetch
from kbroker.client.errors import ClientError
from kbroker.client.producing import newest_keys
from kbroker.client.producing.partitioners import Evidence, evidence_in
from kbroker.client.tasks import all_of
from kbroker.errors import KafkaError, ProtocolError
from kbroker.model import PartitionKey
from kbroker.protocol.records import Record, decode_body

# The limits of the sample: the partitions, and for each of them the distinct keys, and the records and bytes to search.
PARTITIONS_MAX, KEYS_MAX, RECORDS_MAX, PARTITION_BYTES_MAX = 4, 16, 512, 64 << 10


async def evidence_for_tombstones(cluster: Cluster, sample: newest_keys.Sample) -> Evidence:
    """Return a sample's evidence together with that of the oldest keys, unless it already forbids tombstones."""
    evidence = sample.evidence()
    ends = dict(sorted(sample.ends().items())[:PARTITIONS_MAX])
    if evidence.may_miss_keys or not ends:
        return evidence
    placed: set[tuple[bytes, int]] = set()
    is_late = False
    try:
        async with asyncio.timeout(newest_keys.SECONDS_MAX):
            for part, offsets in await _beginnings(cluster, ends):
                # An empty part is not late, because it is usually in a bucket, where compacted topics are not stored.
                is_late |= part.outcome is Outcome.THROTTLED
                placed.update((key, part.tp[1]) for key in _first_keys(part, offsets))
    except (TimeoutError, ClientError, KafkaError, ProtocolError):
        is_late = True
    return evidence.with_oldest(evidence_in(placed, sample.partitions), is_late=is_late)


async def _beginnings(cluster: Cluster, ends: dict[PartitionKey, int]) -> list[tuple[FetchResult, range]]:
    """Fetch the beginning of each partition, and return it with the offsets that may be judged."""
    # The sample may be hours old when the first tombstone arrives, so its start offsets may have been deleted.
    starts = await offsets_at(cluster, dict.fromkeys(ends, EARLIEST))
    led: dict[int, dict[PartitionKey, FetchPosition]] = defaultdict(dict)
    for tp in ends:
        led[await cluster.leader_id(*tp)][tp] = FetchPosition(starts[tp].offset)

    async def read(leader: int) -> list[FetchResult]:
        request = fetch_request(
            led[leader], PARTITIONS_MAX * PARTITION_BYTES_MAX, partition_bytes=PARTITION_BYTES_MAX
        )
        return list((await fetch(await cluster.broker(leader), request)).values())

    parts = [part for some in await all_of(map(read, led)) for part in some]
    return [(part, range(starts[part.tp].offset, ends[part.tp])) for part in parts]


def _first_keys(part: FetchResult, offsets: range) -> set[bytes]:
    keys: set[bytes] = set()
    for record in islice((each for each in _records(part) if each.offset in offsets), RECORDS_MAX):
        if record.key and record.value is not None:
            keys.add(record.key)
            if len(keys) == KEYS_MAX:
                break
    return keys


def _records(part: FetchResult) -> Iterator[Record]:
    batches, _ = part.split()
    for batch in batches:
        if not batch.is_control:
            body = body_of(batch, newest_keys.DECOMPRESSED_BYTES_MAX)
            yield from decode_body(batch, body, name_errors="replace")
