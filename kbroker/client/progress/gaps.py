"""Finds the *gaps* of groups: the offsets between a committed offset and a log start offset above it.

`unread.py` supplies the log start offsets, so a group without a gap costs no request here. Two checks then remove the
gaps that are no loss:

1. The committed offsets were read before the log start offsets. An application that commits and then deletes its records
   may have done both in between, so the offsets of a group with members are read again.
2. `kbroker/unread_losses.py` says which gaps are harmless. For a group without members, it needs a topic config.

A check that fails or times out keeps the gap, because a hidden loss is worse than a false alarm.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager

from kbroker.client.admin.group_kinds import Description
from kbroker.client.admin.topics_and_configs import TOPIC, describe_configs_of, is_denied
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError
from kbroker.client.progress.group_offsets import GroupOffsets, offsets_of_all
from kbroker.client.progress.lag import Progress
from kbroker.client.tasks import all_of
from kbroker.config.topic_state import MIRROR_SOURCE
from kbroker.errors import KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol.messages.groups import ListedGroup
from kbroker.security.acls import Operation
from kbroker.unread_losses import is_harmless

Gaps = dict[PartitionKey, range]


async def gaps_of(
    cluster: Cluster,
    groups: Sequence[tuple[Description, Sequence[Progress]]],
    starts: Mapping[PartitionKey, int],
    seconds: float,
) -> dict[str, Gaps]:
    """Return the gaps that may be losses, by group id. The checks take at most `seconds`."""
    suspects = [
        (described, gaps)
        for described, rows in groups
        if (gaps := _below(starts, ((row.tp, row.committed) for row in rows if row.lag)))
    ]
    newer: dict[str, Mapping[PartitionKey, int | None]] = {}
    configs: dict[str, dict[str, str]] = {}
    async with optional_requests(cluster, seconds):
        configs = await _mirror_configs(
            cluster, {topic for each, gaps in suspects if not each.members for topic, _ in gaps}
        )
        newer = await _committed(cluster, [each for each, _ in suspects if each.members])
    found = {}
    for described, gaps in suspects:
        name = described.group_id
        if name in newer:
            gaps = _below(starts, ((tp, newer[name].get(tp)) for tp in gaps))
        found[name] = {
            tp: gap
            for tp, gap in gaps.items()
            if not is_harmless(name, tp[0], configs.get(tp[0], {}), has_members=bool(described.members))
        }
    return found


@asynccontextmanager
async def optional_requests(cluster: Cluster, seconds: float) -> AsyncIterator[None]:
    """End the block without an error if a request fails or time runs out. The cluster remembers its silent brokers."""
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError:
        # Responses arrive in order, so an abandoned request would delay the caller's next one.
        await all_of(map(cluster.disconnect, list(cluster.brokers)))
    except (KafkaError, ClientError):
        pass


def _below(starts: Mapping[PartitionKey, int], offsets: Iterable[tuple[PartitionKey, int | None]]) -> Gaps:
    return {
        tp: range(offset, starts[tp])
        for tp, offset in offsets
        if offset is not None and offset < starts.get(tp, 0)
    }


async def _committed(
    cluster: Cluster, groups: Sequence[Description]
) -> dict[str, Mapping[PartitionKey, int | None]]:
    listed = [
        ListedGroup(
            group_id=each.group_id,
            protocol_type=each.protocol_type,
            group_state=each.group_state,
            group_type=each.kind,
        )
        for each in groups
    ]
    results = await offsets_of_all(cluster, listed, None)
    return {name: each.committed for name, each in results.items() if isinstance(each, GroupOffsets)}


async def _mirror_configs(cluster: Cluster, topics: set[str]) -> dict[str, dict[str, str]]:
    """Return the config that marks a mirror topic. Topics whose configs are denied are skipped, to spare the audit log."""
    if not topics:
        return {}
    listed = (await cluster.metadata(sorted(topics), operations=True)).topics
    allowed = [each.name or "" for each in listed if not is_denied(each, Operation.DESCRIBE_CONFIGS)]
    return {
        topic: {each.name: each.value or "" for each in configs}
        async for topic, configs in describe_configs_of(cluster, TOPIC, allowed, [MIRROR_SOURCE])
        if not isinstance(configs, KafkaError)
    }
