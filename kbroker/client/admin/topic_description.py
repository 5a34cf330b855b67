"""Describes a topic for display: its id, its partitions and their offsets."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any
from uuid import UUID

from kbroker.client.admin import topics_and_configs
from kbroker.client.admin.config_sources import OF_THE_TOPIC
from kbroker.client.admin.tiers import tiers_of
from kbroker.client.cluster import Cluster
from kbroker.config.topic_state import MIRROR_SOURCE, TopicState, mirror_mark
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import uuid_text
from kbroker.protocol.messages.metadata import MetadataResponseTopic

TIER_FIELDS = ("local_start", "local_bytes", "remote_bytes")


async def cleanup_policy(cluster: Cluster, topic: str) -> str | None:
    """Return a topic's cleanup.policy; None if the user may not read it."""
    try:
        [policy] = await topics_and_configs.describe_configs(
            cluster, topics_and_configs.TOPIC, topic, ["cleanup.policy"]
        )
    except KafkaError as error:
        if error.code is not ErrorCode.TOPIC_AUTHORIZATION_FAILED:
            raise
        return None
    return policy.value or ""


async def partitions_of(cluster: Cluster, topic: MetadataResponseTopic) -> list[dict[str, Any]]:
    """Return each partition's replicas, offsets and tier sizes. A value is None if the leader does not report it."""
    name = topic.name or ""
    tps = [(name, part.partition_index) for part in topic.partitions]
    first = await topics_and_configs.known_offsets(cluster, tps, topics_and_configs.EARLIEST)
    last = await topics_and_configs.known_offsets(cluster, first, topics_and_configs.LATEST)
    tiers = await tiers_of(cluster, [name], {part.leader_id for part in topic.partitions})
    return [
        {
            "partition": part.partition_index,
            "leader": part.leader_id if part.leader_id >= 0 else None,
            "replicas": part.replica_nodes,
            "in_sync": part.isr_nodes,
            "earliest": first.get((name, part.partition_index)),
            "latest": last.get((name, part.partition_index)),
            **{key: getattr(tiers.get((name, part.partition_index)), key, None) for key in TIER_FIELDS},
        }
        for part in sorted(topic.partitions, key=lambda part: part.partition_index)
    ]


def has_tiers(partitions: list[dict[str, Any]]) -> bool:
    """Return whether any leader reported its partition as tiered. `partitions` is the result of `partitions_of`."""
    return any(each["remote_bytes"] is not None for each in partitions)


def id_of(topic: MetadataResponseTopic) -> str:
    """The topic's id as Kafka prints it: base64 for URLs, without padding."""
    return uuid_text(UUID(bytes=bytes(topic.topic_id)))


async def mirroring_of(cluster: Cluster, name: str) -> str | None:
    """Return a message about a topic that is a mirror's copy.

    Return None for other topics, or if the configs are unreadable.
    """
    mark = mirror_mark(await _own_configs(cluster, name, [MIRROR_SOURCE]))
    if mark is None or not mark.state.is_mirrored:
        return None
    if mark.state is TopicState.STOPPED:
        return (
            f"{name} has stopped following the cluster {mark.cluster_id} ({mark.detail}). A forced "
            "`kbroker mirror promote` of this topic keeps its records and makes it writable. To copy the topic "
            "again, delete it"
        )
    return f"{name} follows the cluster {mark.cluster_id}, and is read-only until `kbroker mirror promote` promotes it"


async def _own_configs(cluster: Cluster, topic: str, names: Iterable[str]) -> dict[str, str]:
    try:
        configs = await topics_and_configs.describe_configs(
            cluster, topics_and_configs.TOPIC, topic, sorted(names)
        )
    except KafkaError:
        return {}
    return {each.name: each.value or "" for each in configs if each.config_source == OF_THE_TOPIC}
