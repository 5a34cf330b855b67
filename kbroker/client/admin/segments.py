"""The segments of a topic's replicas, and the space that a deletion of records frees."""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

from kbroker.client.cluster import Cluster
from kbroker.protocol.messages.own import DescribeSegmentsRequest, RemovableSegment


class TopicSegments(NamedTuple):
    """The segments that a deletion can remove, by partition and broker."""

    replicas: dict[int, dict[int, list[RemovableSegment]]]

    def freed_bytes(self, partition: int, start: int, new_start: int) -> dict[int, int]:
        """Return the bytes that each broker frees if a partition's log start offset moves from `start` to `new_start`."""
        return {
            node: sum(each.size_bytes for each in segments if start < each.end_offset <= new_start)
            for node, segments in self.replicas.get(partition, {}).items()
        }

    def frees_from(self, partition: int, start: int) -> int | None:
        """Return the lowest new log start offset that frees disk space on every replica that has a removable segment.

        `start` is the current log start offset. Return None if no replica has a removable segment.
        """
        ends = [
            next((each.end_offset for each in segments if each.end_offset > start), 0)
            for segments in self.replicas.get(partition, {}).values()
        ]
        return max(ends, default=0) or None

    def updated(self, later: TopicSegments) -> TopicSegments:
        """Merge a `later` snapshot into this one, updating sizes and adding new segments.

        Segments that were deleted between the two snapshots stay in the result.
        """
        replicas = {partition: dict(by_node) for partition, by_node in self.replicas.items()}
        for partition, by_node in later.replicas.items():
            known = replicas.setdefault(partition, {})
            for node, segments in by_node.items():
                known[node] = list(
                    {each.base_offset: each for each in known.get(node, []) + segments}.values()
                )
        return TopicSegments(replicas)


async def segments_of(cluster: Cluster, topic: str) -> TopicSegments | None:
    """Return a topic's removable segments on the brokers that respond.

    Return None if any broker denies the request or does not support it.
    """
    ask = partial(cluster.send_if_offered, DescribeSegmentsRequest(topic=topic))
    found = TopicSegments({})
    for node, response in (await cluster.ask_each(list(cluster.brokers), ask)).items():
        if response is None or response.error_code:
            return None
        for part in response.partitions:
            found.replicas.setdefault(part.partition, {})[node] = part.segments
    return found
