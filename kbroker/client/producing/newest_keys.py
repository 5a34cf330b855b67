"""Samples a topic's newest keys, so that a producer can follow their partitioner and their schema.

A topic does not store its producers' partitioner, so its last records must tell. `partitioners.Evidence` makes the
choice. The sampling must neither fail nor hold up a write:

- It reads a small sample, with one Fetch for each of a few leaders. Only if that sample has keys that neither point to
  murmur2 nor suffice for CRC32, or has no key with the expected schema id, it reads a larger one.
- It reads nothing without READ on the topic, because a refused Fetch would be audited and counted as a denial.
- After an error or a timeout, it judges what has arrived, and marks the evidence as late.

An empty topic has no keys that a record could miss. A *thorough* sample tells such a topic from one whose keys it has not
seen: it lists the offsets even without READ, and goes on to all other partitions if the first ones are empty.

Tombstones count only if the sample has no other keys, because a tombstone that was sent with the wrong hash does not show
where the values are.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from kbroker.client.admin.topics_and_configs import EARLIEST, LATEST, is_denied, offsets_at
from kbroker.client.cluster import Cluster
from kbroker.client.consuming.batches import body_of
from kbroker.client.consuming.fetch_results import FetchPosition, FetchResult, fetch_request
from kbroker.client.consuming.fetching import fetch
from kbroker.client.errors import ClientError
from kbroker.client.producing.partitioners import MURMUR2, Evidence, evidence_in
from kbroker.client.tasks import all_of
from kbroker.errors import ErrorCode, KafkaError, ProtocolError
from kbroker.model import PartitionKey
from kbroker.protocol.records import Record, decode_body
from kbroker.security.acls import Operation

# The longest time for which the sampling may delay the first produced record, for example if a leader hangs.
SECONDS_MAX = 3.0
# The limits of the sample: the leaders to query first, the partitions per leader whose offsets are listed first, and the
# non-empty partitions per leader that are read.
LEADERS_MAX, ASKED_PARTITIONS_MAX, READ_PARTITIONS_MAX = 3, 100, 8
# The size limit of one decompressed batch.
DECOMPRESSED_BYTES_MAX = 4 << 20


class _Depth(NamedTuple):
    """The size of a sample."""

    records: int  # per partition; reading begins this many offsets before the end
    fetch_bytes: int  # the size limit of a Fetch response, which its first batch may exceed


_SMALL, _LARGE = _Depth(16, 256 << 10), _Depth(512, 4 << 20)


async def sample_of(
    cluster: Cluster, topic: str, *, key_prefix: bytes = b"", is_thorough: bool = True
) -> Sample:
    """Sample a topic's newest keys. If none of them begins with `key_prefix`, the larger sample is read."""
    sample = Sample(cluster, topic)
    try:
        async with asyncio.timeout(SECONDS_MAX):
            await sample.take(key_prefix, is_thorough=is_thorough)
    except (TimeoutError, ClientError, KafkaError, ProtocolError):
        sample.is_late = True
    return sample


class Sample:
    """The keys that have been read from a topic so far, each with its partition."""

    def __init__(self, cluster: Cluster, topic: str) -> None:
        self._cluster, self.topic = cluster, topic
        self.partitions = 0
        self._offsets: dict[int, dict[PartitionKey, range]] = {}  # of the partitions to read, by leader
        self.values: set[tuple[bytes | None, int]] = set()
        self._tombstones: set[tuple[bytes | None, int]] = set()
        self._may_read = True
        self.is_late = False

    def evidence(self) -> Evidence:
        """Return the hashes that the keys fit."""
        found = evidence_in(self.values, self.partitions)
        if not found.keys:
            found = evidence_in(self._tombstones, self.partitions)
        return found._replace(is_late=self.is_late, is_denied=bool(self._offsets) and not self._may_read)

    def ends(self) -> dict[PartitionKey, int]:
        """Return the end offsets that the sampled partitions had when they were chosen."""
        return {tp: each.stop for offsets in self._offsets.values() for tp, each in offsets.items()}

    def keys(self) -> list[bytes]:
        """Return the keys that are not empty."""
        return [key for key, _ in self.values if key] or [key for key, _ in self._tombstones if key]

    def has_key_with(self, prefix: bytes) -> bool:
        """Return whether one of `keys()` begins with `prefix`."""
        return any(key.startswith(prefix) for key in self.keys())

    async def take(self, key_prefix: bytes, *, is_thorough: bool) -> None:
        """Read the small sample, and then the large one if necessary."""
        [found] = (await self._cluster.metadata([self.topic], operations=True)).topics
        self.partitions, self._may_read = len(found.partitions), not is_denied(found, Operation.READ)
        if not (self._may_read or is_thorough):
            return
        led: dict[int, list[int]] = defaultdict(list)
        for each in sorted(found.partitions, key=lambda each: each.partition_index):
            if each.leader_id >= 0:
                led[each.leader_id].append(each.partition_index)
            else:
                self.is_late = True
        first = {leader: led[leader][:ASKED_PARTITIONS_MAX] for leader in islice(led, LEADERS_MAX)}
        await all_of(self.begin(leader, indexes) for leader, indexes in first.items())
        if is_thorough and not self._offsets:
            rest = {leader: indexes[len(first.get(leader, ())) :] for leader, indexes in led.items()}
            await all_of(self.begin(leader, indexes) for leader, indexes in rest.items() if indexes)
        if self._is_undecided() or (self.keys() and not self.has_key_with(key_prefix)):
            await all_of(
                self._read(leader, _LARGE)
                for leader, offsets in self._offsets.items()
                if any(len(each) > _SMALL.records for each in offsets.values())
            )

    def _is_undecided(self) -> bool:
        """Return whether there are keys, and more of them could settle the topic's partitioner."""
        found = evidence_in(self.values, self.partitions)
        is_open = found.partitioner == MURMUR2 and found.only_murmur2 <= found.only_crc32
        return is_open and self.partitions > 1 and bool(found.keys or self._tombstones)

    async def begin(self, leader: int, indexes: list[int]) -> None:
        """Choose some of a leader's partitions, and read the small sample from them."""
        tps = [(self.topic, each) for each in indexes]
        starts, ends = await all_of(
            offsets_at(self._cluster, dict.fromkeys(tps, at)) for at in (EARLIEST, LATEST)
        )
        offsets = ((tp, range(starts[tp].offset, ends[tp].offset)) for tp in tps)
        if filled := dict(islice((each for each in offsets if each[1]), READ_PARTITIONS_MAX)):
            self._offsets[leader] = filled
            if self._may_read:
                await self._read(leader, _SMALL)

    async def _read(self, leader: int, depth: _Depth) -> None:
        wanted = {
            tp: FetchPosition(offsets[-depth.records :].start)
            for tp, offsets in self._offsets[leader].items()
        }
        request = fetch_request(wanted, depth.fetch_bytes, partition_bytes=depth.fetch_bytes // 4)
        parts = (await fetch(await self._cluster.broker(leader), request)).values()
        if any(part.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED for part in parts):
            self._may_read = False
            return
        # A response has no records if the client is throttled, or if the records are still loading from a bucket.
        self.is_late |= not any(part.records for part in parts)
        for part in parts:
            try:
                for each in islice(_newest_batch_first(part), depth.records):
                    (self._tombstones if each.value is None else self.values).add((each.key, part.tp[1]))
            except (ClientError, KafkaError, ProtocolError):
                self.is_late = True


def _newest_batch_first(part: FetchResult) -> Iterator[Record]:
    batches, _ = part.split()
    for batch in reversed(batches):
        if not batch.is_control:
            yield from decode_body(batch, body_of(batch, DECOMPRESSED_BYTES_MAX), name_errors="replace")
