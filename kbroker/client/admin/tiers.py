"""Describes the local and remote parts of tiered partitions. Apache Kafka and older kbroker versions report none."""

from __future__ import annotations

from collections.abc import Iterable

from kbroker.client.cluster import Cluster
from kbroker.client.connection import Connection
from kbroker.client.errors import raise_error
from kbroker.model import PartitionKey
from kbroker.protocol.messages.own import (
    DescribeTiersRequest,
    DescribeTiersResponse,
    PartitionTiers,
    TopicTiers,
)


async def tiers_of(
    cluster: Cluster, topics: list[str] | None, nodes: Iterable[int]
) -> dict[PartitionKey, PartitionTiers]:
    """Return the tiered partitions of some topics, or of all, whose leaders are among `nodes` and respond."""

    async def ask(node: int) -> list[TopicTiers]:
        return _topics_in(await cluster.send_if_offered(DescribeTiersRequest(topics=topics), node))

    responses = await cluster.ask_each(cluster.brokers.keys() & nodes, ask)
    return {
        (topic.name, part.partition): part
        for some in responses.values()
        for topic in some
        for part in topic.partitions
    }


async def may_be_remote(leader: Connection, tp: PartitionKey, offset: int) -> bool:
    """Return whether an offset may exist only in the bucket.

    Also True if the broker no longer leads the tiered partition.
    """
    if not leader.offers(DescribeTiersRequest):
        return False
    return any(
        all(offset < each.local_start for each in topic.partitions if each.partition == tp[1])
        for topic in _topics_in(await leader.ask(DescribeTiersRequest(topics=[tp[0]])))
    )


def _topics_in(response: DescribeTiersResponse | None) -> list[TopicTiers]:
    if response is None:
        return []
    raise_error(response)
    return list(response.topics)
