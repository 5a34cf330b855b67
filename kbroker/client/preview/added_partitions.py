"""Finds the groups that may skip records when partitions are added to a topic.

A kbroker coordinator commits offset 0 in new partitions for most groups that read the topic. This module applies the
rules of `groups/added_partitions.py` from the outside, to name the other groups before the partitions are added.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress

from kbroker.client.admin.group_kinds import SHARE
from kbroker.client.admin.groups import OFFSETS_TOPIC, list_groups
from kbroker.client.cluster import Cluster
from kbroker.client.progress.group_offsets import GroupOffsets, readers_of
from kbroker.config.groups import SUBSCRIBING, stopped_groups_max
from kbroker.config.topic_state import is_mirror_group
from kbroker.errors import KafkaError
from kbroker.protocol.java_hash import java_hash
from kbroker.protocol.messages.own import DescribeHistoryRequest, ResetRunningGroupRequest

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


async def skipping_warnings(cluster: Cluster, added: Mapping[str, int]) -> tuple[list[str], bool]:
    """Return the warnings that name these groups, and whether all groups could be checked.

    `added` has the number of new partitions of each topic.
    """
    silent_before = set(cluster.silent)
    try:
        listed = [
            each
            for each in await list_groups(cluster)
            if each.group_type.lower() != SHARE and not is_mirror_group(each.group_id)
        ]
        coordinators = {each.group_id: cluster.known_coordinator(each.group_id) for each in listed}
        readers, is_complete = await readers_of(cluster, listed, added, cluster.short_wait_seconds / 2)
        if not (names := {each.described.group_id for groups in readers.values() for each in groups}):
            return [], is_complete
        unable = await _with_unable_coordinator(cluster, {name: coordinators[name] for name in names})
    finally:
        # The tools report silent brokers as gaps in their result, but the change itself does not need these brokers.
        for node in cluster.silent.keys() - silent_before:
            del cluster.silent[node]
    shards = await _shard_count(cluster)
    return [
        _warning(topic, at_risk, reason)
        for topic, count in added.items()
        for reason, at_risk in _groups_at_risk(readers[topic], topic, count, shards, unable)
    ], is_complete


async def _with_unable_coordinator(
    cluster: Cluster, nodes: Mapping[str, int | None]
) -> dict[str, tuple[str, str]]:
    """Return the groups whose coordinator never commits offsets in added partitions, with the reason.

    `nodes` has the coordinator of each group.
    """

    async def reason_of(node: int) -> tuple[str, str] | None:
        broker = await cluster.broker(node)
        if not broker.offers(DescribeHistoryRequest):
            return _OTHER_BROKER
        # Brokers do not report their version, but version 0.25 added this API together with the offsets.
        return None if broker.offers(ResetRunningGroupRequest) else _OLD_BROKER

    reasons = await cluster.ask_each({node for node in nodes.values() if node is not None}, reason_of)
    return {group: why for group, node in nodes.items() if node is not None and (why := reasons.get(node))}


async def _shard_count(cluster: Cluster) -> int:
    """Return the number of partitions of `__consumer_offsets`, or 1 if the user may not describe that topic."""
    with suppress(KafkaError):
        return len((await cluster.topic(OFFSETS_TOPIC)).partitions)
    return 1


def _groups_at_risk(
    readers: Sequence[GroupOffsets],
    topic: str,
    added: int,
    shards: int,
    unable: Mapping[str, tuple[str, str]],
) -> Iterator[tuple[tuple[str, str], list[str]]]:
    """Yield each reason for which readers of `topic` get no offsets, with the names of those groups."""
    found: dict[tuple[str, str], list[str]] = defaultdict(list)
    stopped: dict[int, list[str]] = defaultdict(list)
    for reader in readers:
        group = reader.described
        if reason := unable.get(group.group_id):
            found[reason].append(group.group_id)
        elif all(each is None for each in reader.in_topic(topic).values()):
            found[_NO_COMMIT].append(group.group_id)
        elif group.protocol_type not in SUBSCRIBING:
            found[_NO_MEMBERS].append(group.group_id)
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
