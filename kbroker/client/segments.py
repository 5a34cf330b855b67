"""The segments of a topic's replicas, and the space that a deletion of records frees."""

from __future__ import annotations

from typing import NamedTuple

from kbroker.client.cluster import Cluster
from kbroker.protocol.messages.own import DescribeSegmentsRequest, DescribeSegmentsResponse, RemovableSegment


class TopicSegments(NamedTuple):
    """The segments that a deletion can remove, by partition and broker."""

    replicas: dict[int, dict[int, list[RemovableSegment]]]

    def freed_bytes(self, partition: int, start: int, new_start: int) -> dict[int, int]:
        """Return the bytes that each broker frees when a partition's first offset rises."""
        return {
            node: sum(each.size_bytes for each in segments if start < each.end_offset <= new_start)
            for node, segments in self.replicas.get(partition, {}).items()
        }

    def frees_from(self, partition: int, start: int) -> int | None:
        """Return the lowest first offset above `start` that removes a segment of each replica that has one."""
        ends = [
            next((each.end_offset for each in segments if each.end_offset > start), 0)
            for segments in self.replicas.get(partition, {}).values()
        ]
        return max(ends, default=0) or None

    def updated(self, later: TopicSegments) -> TopicSegments:
        """Return these segments as they have grown since, and the new ones. Removed ones stay."""
        replicas = {partition: dict(by_node) for partition, by_node in self.replicas.items()}
        for partition, by_node in later.replicas.items():
            known = replicas.setdefault(partition, {})
            for node, segments in by_node.items():
                known[node] = list(
                    {each.base_offset: each for each in known.get(node, []) + segments}.values()
                )
        return TopicSegments(replicas)


async def segments_of(cluster: Cluster, topic: str) -> TopicSegments | None:
    """Ask the brokers that answer. None: one is Apache Kafka or of an earlier version, or the user may not ask."""

    async def ask(node: int) -> DescribeSegmentsResponse | None:
        connection = await cluster.broker(node)
        if not connection.offers(DescribeSegmentsRequest):
            return None
        answer: DescribeSegmentsResponse = await connection.ask(DescribeSegmentsRequest(topic=topic))
        return answer

    found = TopicSegments({})
    for node, answer in (await cluster.ask_each(list(cluster.brokers), ask)).items():
        if answer is None or answer.error_code:
            return None
        for part in answer.partitions:
            found.replicas.setdefault(part.partition, {})[node] = part.segments
    return found
