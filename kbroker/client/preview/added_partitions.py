"""Finds the groups that may skip records when partitions are added to a topic.

A kbroker coordinator commits offset 0 in new partitions for most groups that read the topic. This module applies the
rules of `groups/added_partitions.py` from the outside, to name the other groups before the partitions are added.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterator, Mapping
from contextlib import suppress

from kbroker.client.admin import topics_and_configs
from kbroker.client.admin.group_kinds import CONSUMER, SHARE, STREAMS, Description
from kbroker.client.admin.groups import OFFSETS_TOPIC, list_groups
from kbroker.client.cluster import Cluster
from kbroker.client.progress.lag import Progress, lags_of
from kbroker.config.groups import stopped_groups_max
from kbroker.config.topic_state import is_mirror_group
from kbroker.errors import KafkaError
from kbroker.protocol.java_hash import java_hash
from kbroker.protocol.messages.own import DescribeHistoryRequest

NAMES_MAX = 10  # the most group names in one warning

# The reasons why a group gets no offsets, as the words that follow "because it" and "because they".
_NO_COMMIT = ("has committed no offset in the topic", "have committed no offset in the topic")
_NO_MEMBERS = ("has never had a subscribing member", "have never had a subscribing member")
_TOO_MANY = ("is one of too many stopped groups", "are among too many stopped groups")
_OTHER_BROKER = ("has a coordinator that is not kbroker", "have a coordinator that is not kbroker")
_OLD_BROKER = (
    "has a coordinator that runs kbroker before 0.25",
    "have a coordinator that runs kbroker before 0.25",
)

# Brokers do not report their version. Those before 0.25 are recognized by their documentation of this option.
_OPTION = "default.replication.factor"
_OLD_DOCS = ("Default replication factor for new topics.", "Replicas of a new topic's partitions.")


async def skipping_warnings(cluster: Cluster, added: Mapping[str, int]) -> list[str]:
    """Return the warnings that name these groups. `added` has the number of new partitions of each topic.

    Groups that the user may not describe, or whose coordinator does not respond, are omitted.
    """
    silent_before = set(cluster.silent)
    try:
        listed = [
            each
            for each in await list_groups(cluster)
            if each.group_type.lower() != SHARE and not is_mirror_group(each.group_id)
        ]
        if not listed:
            return []
        groups = list((await lags_of(cluster, listed)).found.values())
        readers = [group.group_id for group, rows in groups if any(row.topic in added for row in rows)]
        on_old = await _with_old_coordinator(cluster, readers)
    finally:
        # The tools report silent brokers as gaps in their result, but the change itself does not need these brokers.
        for node in cluster.silent.keys() - silent_before:
            del cluster.silent[node]
    is_kbroker = (await cluster.any()).offers(DescribeHistoryRequest)
    shards = await _shard_count(cluster)
    return [
        _warning(topic, names, reason)
        for topic, count in added.items()
        for reason, names in _groups_at_risk(
            groups, topic, count, shards=shards, is_kbroker=is_kbroker, on_old=on_old
        )
    ]


async def _with_old_coordinator(cluster: Cluster, groups: list[str]) -> set[str]:
    """Return the groups whose coordinator runs a version before 0.25, if the user may describe the brokers' configs."""

    async def is_old(node: int) -> bool:
        with suppress(KafkaError):
            configs = await topics_and_configs.describe_configs(
                cluster, topics_and_configs.BROKER, str(node), [_OPTION]
            )
            return any(each.documentation in _OLD_DOCS for each in configs)
        return False

    nodes = {group: node for group in groups if (node := cluster.known_coordinator(group)) is not None}
    old = await cluster.ask_each(set(nodes.values()), is_old)
    return {group for group, node in nodes.items() if old.get(node)}


async def _shard_count(cluster: Cluster) -> int:
    """Return the number of partitions of `__consumer_offsets`, or 1 if the user may not describe that topic."""
    with suppress(KafkaError):
        return len((await cluster.topic(OFFSETS_TOPIC)).partitions)
    return 1


def _groups_at_risk(
    groups: list[tuple[Description, list[Progress]]],
    topic: str,
    added: int,
    *,
    shards: int,
    is_kbroker: bool,
    on_old: Container[str],
) -> Iterator[tuple[tuple[str, str], list[str]]]:
    """Yield each reason for which readers of `topic` get no offsets, with the names of those groups."""
    found: dict[tuple[str, str], list[str]] = defaultdict(list)
    stopped: dict[int, list[str]] = defaultdict(list)
    for group, rows in groups:
        offsets = [row.committed for row in rows if row.topic == topic]
        if not offsets:
            continue
        if not is_kbroker:
            found[_OTHER_BROKER].append(group.group_id)
        elif all(each is None for each in offsets):
            found[_NO_COMMIT].append(group.group_id)
        elif group.protocol_type not in (CONSUMER, STREAMS):
            found[_NO_MEMBERS].append(group.group_id)
        elif group.group_id in on_old:
            found[_OLD_BROKER].append(group.group_id)
        elif not group.members:
            stopped[java_hash(group.group_id) % shards].append(group.group_id)
    # The coordinator prefers the groups that committed last, but clients cannot see commit times.
    for names in stopped.values():
        if len(names) > stopped_groups_max(added):
            found[_TOO_MANY] += names
    return ((reason, sorted(names)) for reason, names in found.items())


def _warning(topic: str, names: list[str], reason: tuple[str, str]) -> str:
    more = f" and {len(names) - NAMES_MAX:,} more" if names[NAMES_MAX:] else ""
    subject, cause = ("Groups", f"they {reason[1]}") if names[1:] else ("Group", f"it {reason[0]}")
    return (
        f"{subject} {', '.join(names[:NAMES_MAX])}{more} may skip the first records in the new partitions of {topic}, "
        f"because {cause}. Use auto.offset.reset=earliest, or make sure that the consumers read the new partitions "
        "before producers write to them."
    )
