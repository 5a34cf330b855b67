"""A member's partitions as the responses of consumer groups and of share groups have them. Knows no kind of group."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from kbroker.groups.topic_catalog import TopicCatalog
from kbroker.protocol.messages.consumer_groups import (
    ConsumerGroupAssignment,
    ConsumerGroupTopicPartitions,
    HeartbeatAssignment,
    HeartbeatTopicPartitions,
)


def heartbeat_assignment(partitions: Mapping[bytes, Collection[int]] | None) -> HeartbeatAssignment | None:
    """Return the assignment of a heartbeat's response. None stays None: the assignment has not changed."""
    if partitions is None:
        return None
    return HeartbeatAssignment(
        topic_partitions=[
            HeartbeatTopicPartitions(topic_id=topic_id, partitions=sorted(some))
            for topic_id, some in partitions.items()
        ]
    )


def described_assignment(
    catalog: TopicCatalog, partitions: Mapping[bytes, Collection[int]]
) -> ConsumerGroupAssignment:
    """Return the assignment of a described member, without deleted topics. The caller checks the ACLs."""
    return ConsumerGroupAssignment(
        topic_partitions=[
            ConsumerGroupTopicPartitions(topic_id=topic_id, topic_name=name, partitions=sorted(some))
            for topic_id, some in partitions.items()
            if (name := catalog.name_of(topic_id)) is not None
        ]
    )
