"""The disks of brokers, and the sizes of the replicas on them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from kbroker.client.cluster import Cluster
from kbroker.client.errors import raise_error
from kbroker.model import PartitionKey
from kbroker.protocol.messages.cluster import (
    DescribableLogDirTopic,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
)


class DiskUse(NamedTuple):
    """The totals of a broker's log directories. The disk sizes are None if the broker does not report them."""

    sizes: dict[PartitionKey, int]  # bytes of each replica
    total_bytes: int | None = None
    free_bytes: int | None = None
    cordoned: bool = False  # the broker takes no new replicas


async def disk_use(
    cluster: Cluster, *, or_nothing: bool = False, topics: Mapping[str, list[int]] | None = None
) -> dict[int, DiskUse]:
    """Return the disk usage of each known broker that responds.

    An error response raises KafkaError, or with `or_nothing` omits the broker. `topics` selects the partitions whose
    sizes are returned, and None selects all.
    """
    asked = [DescribableLogDirTopic(topic=name, partitions=parts) for name, parts in (topics or {}).items()]
    request = DescribeLogDirsRequest(topics=None if topics is None else asked)

    async def ask(node: int) -> DiskUse | None:
        response = await cluster.send(request, node)
        if response.error_code and or_nothing:
            return None
        raise_error(response)
        return _summed(response)

    responses = await cluster.ask_each(list(cluster.brokers), ask)
    return {node: use for node, use in responses.items() if use is not None}


def _summed(response: DescribeLogDirsResponse) -> DiskUse | None:
    working = [each for each in response.results if not each.error_code]
    if not working:
        return None
    has_space = all(each.total_bytes >= 0 for each in working)
    return DiskUse(
        sizes={
            (topic.name, part.partition_index): part.partition_size
            for each in working
            for topic in each.topics
            for part in topic.partitions
            if not part.is_future_key
        },
        total_bytes=sum(each.total_bytes for each in working) if has_space else None,
        free_bytes=sum(each.usable_bytes for each in working) if has_space else None,
        cordoned=all(each.is_cordoned for each in working),
    )
