"""Measures the write rates of topics with standard Kafka requests.

A `Sample` holds a topic's end offsets and the sizes of its leaders' logs. A `Rate` is their growth between two samples.
The record rate therefore counts offsets, including transaction markers. The byte rate counts one replica.

A rate is reported as unknown, rather than too low, if a leader does not respond or the topic was recreated. The byte
rate is also unknown if a leader has changed, or if retention or compaction has visibly shrunk a log.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from kbroker.client.admin.log_dirs import DiskUse, disk_use
from kbroker.client.admin.topics_and_configs import LATEST, known_offsets
from kbroker.client.cluster import Cluster
from kbroker.protocol.messages.metadata import MetadataResponseTopic


class LeaderLog(NamedTuple):
    """A partition's leader, end offset and log size. Unknown values are None."""

    leader: int
    end: int | None
    size_bytes: int | None


class Sample(NamedTuple):
    """A topic's end offsets and log sizes at one moment."""

    at_seconds: float
    topic_id: bytes
    logs: Mapping[int, LeaderLog]  # by partition
    disk_bytes: int | None = None  # the total size of all replicas on the brokers that report sizes


class Rate(NamedTuple):
    """The write rate of a topic. Unknown values are None."""

    records_per_second: float | None = None
    bytes_per_second: int | None = None


async def take_samples(
    cluster: Cluster,
    topics: Sequence[MetadataResponseTopic],
    clock: Callable[[], float],
    *,
    with_sizes: bool = True,
) -> dict[str, Sample]:
    """Return a sample of each topic. Sizes need DESCRIBE on the cluster, and a denial is audited."""
    indexes = {topic.name or "": [part.partition_index for part in topic.partitions] for topic in topics}
    if not indexes:
        return {}
    # Connect first, so that a slow login does not delay the measurement after its timestamp is taken.
    await cluster.ask_each(list(cluster.brokers), cluster.broker)
    now = clock()
    ends, disks = await asyncio.gather(
        known_offsets(cluster, [(name, index) for name, some in indexes.items() for index in some], LATEST),
        disk_use(cluster, or_nothing=True, topics=indexes)
        if with_sizes
        else asyncio.sleep(0, dict[int, DiskUse]()),
    )

    def sample_of(topic: MetadataResponseTopic) -> Sample:
        logs, disk_bytes = {}, 0
        for part in topic.partitions:
            tp = topic.name or "", part.partition_index
            sizes = {node: disk.sizes[tp] for node, disk in disks.items() if tp in disk.sizes}
            logs[part.partition_index] = LeaderLog(part.leader_id, ends.get(tp), sizes.get(part.leader_id))
            disk_bytes += sum(sizes.values())
        return Sample(now, bytes(topic.topic_id), logs, disk_bytes if disks else None)

    return {topic.name or "": sample_of(topic) for topic in topics}


def rate_between(before: Sample | None, after: Sample) -> Rate:
    """Return a topic's average rate between two samples. A partition that was added meanwhile began empty."""
    if before is None or before.topic_id != after.topic_id or not after.logs:
        return Rate()
    grown = [
        _growth(before.logs.get(index, LeaderLog(log.leader, 0, 0)), log) for index, log in after.logs.items()
    ]
    records, sizes = ([each for each in column if each is not None] for column in zip(*grown, strict=True))
    seconds = after.at_seconds - before.at_seconds
    return Rate(
        sum(records) / seconds if len(records) == len(grown) else None,
        round(sum(sizes) / seconds) if len(sizes) == len(grown) else None,
    )


def _growth(old: LeaderLog, new: LeaderLog) -> tuple[int | None, int | None]:
    """Return the records and the bytes that were appended to a partition."""
    if old.end is None or new.end is None or new.end < old.end:
        return None, None
    records = new.end - old.end
    if old.size_bytes is None or new.size_bytes is None:
        return records, None
    if old.leader == new.leader and new.size_bytes >= old.size_bytes:
        return records, new.size_bytes - old.size_bytes
    return records, None if records else 0
