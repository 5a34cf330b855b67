"""Checks of whether a change is still in effect. A handler binds one to its change, and passes it to `Page.done`.

A check runs only if a newly opened form asks for that change again. It returns True if it cannot tell, because holding a
form back is the safe choice. The arguments are kept with the change, so they must be small.
"""

from __future__ import annotations

from collections.abc import Mapping

from kbroker.client.admin import groups, topics_and_configs
from kbroker.client.admin.config_sources import OF_THE_TOPIC
from kbroker.client.cluster import Cluster
from kbroker.console.submissions import digest_of
from kbroker.model import PartitionKey


async def never(cluster: Cluster) -> bool:
    """The check for a change whose form can only be opened while there is something left to do."""
    return False


async def topic_exists(topic: str, cluster: Cluster) -> bool:
    """Return True, or raise UNKNOWN_TOPIC_OR_PARTITION. As in every check, that error means that the change is undone."""
    await cluster.topic(topic)
    return True


async def is_empty(topic: str, cluster: Cluster) -> bool:
    return not any(await _record_counts(topic, cluster))


async def has_records(topic: str, cluster: Cluster) -> bool:
    return any(count != 0 for count in await _record_counts(topic, cluster))


async def has_override(topic: str, key: str, value: str | None, cluster: Cluster) -> bool:
    """Return whether a topic sets a config to `value`. None means that the topic does not set it."""
    found = await topics_and_configs.describe_configs(cluster, topics_and_configs.TOPIC, topic)
    return value == {each.name: each.value for each in found if each.config_source == OF_THE_TOPIC}.get(key)


async def has_offsets(group: str, digest: str, cluster: Cluster) -> bool:
    """Return whether a group's committed offsets have this `offsets_digest`."""
    found = await groups.committed(cluster, group)
    return digest == offsets_digest({tp: each.offset for tp, each in found.items()})


def offsets_digest(offsets: Mapping[PartitionKey, int]) -> str:
    return digest_of(sorted(offsets.items()))


async def _record_counts(topic: str, cluster: Cluster) -> list[int | None]:
    """Return the number of offsets in each partition, or None where it is unknown."""
    tps = [(topic, part.partition_index) for part in (await cluster.topic(topic)).partitions]
    ranges = await topics_and_configs.known_ranges(cluster, tps)
    return [len(ranges[tp]) if tp in ranges else None for tp in tps]
