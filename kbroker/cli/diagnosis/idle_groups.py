"""Finds idle groups whose committed offsets will expire before their unread records do.

The offsets of a group without members expire after `offsets.retention.minutes`. Its consumers then start at their
`auto.offset.reset`, and so skip the unread records, or process the others again.

No request says how long a group has been empty. A nightly job is empty and has lag most of the time, and so does a running
consumer that assigns its own partitions. A group therefore counts as idle only if it has an unread record that is older
than half of the offsets' retention. Its offsets then have at most the other half left, and the group is reported if one of
its unread records outlives that time.

The cost is proportional to the offsets of the empty groups, plus the partitions that they lag in. Each stage looks only at
what the stage before has left, and the reads have a budget. What the user may not see is skipped without a denied request.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Collection, Mapping
from math import inf

from kbroker.cli.diagnosis.findings import Finding, warning
from kbroker.client.admin import topics_and_configs
from kbroker.client.admin.backups import is_allowed
from kbroker.client.admin.group_kinds import SHARE
from kbroker.client.admin.groups import list_groups
from kbroker.client.cluster import Cluster
from kbroker.client.monitoring.health import some
from kbroker.client.preview.consequences import try_lookup
from kbroker.client.preview.retention import age_limit_ms
from kbroker.client.progress.group_offsets import GroupOffsets, offsets_of_all
from kbroker.client.progress.group_status import READS_PER_BROKER
from kbroker.client.progress.unread import Budget, Wanted, look_up
from kbroker.client.tasks import in_portions
from kbroker.config.topic_state import MIRROR_SOURCE
from kbroker.config.topics import RETENTION_SUSPENDED
from kbroker.errors import KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol.messages.configs import DescribeConfigsResourceResult
from kbroker.security.acls import Operation
from kbroker.text.sizes import duration_text
from kbroker.unread_losses import is_written_by_mirror

# The time limits for fetching the offsets, and for reading the oldest unread records. Groups that are not reached in time
# are skipped, so that the check cannot keep `doctor` from its round trip.
STAGE_SECONDS_MAX = 3.0
CHECK_SECONDS_MAX = 10.0
_OFFSETS_RETENTION = "offsets.retention.minutes"

_Configs = dict[str, list[DescribeConfigsResourceResult]]  # by topic


async def check_idle_groups(cluster: Cluster) -> list[Finding]:
    """Return one warning that names the idle groups whose offsets will expire first, if there are any."""
    return await try_lookup(cluster, _check(cluster), CHECK_SECONDS_MAX) or []


async def _check(cluster: Cluster) -> list[Finding]:
    lagging = await _lagging_offsets(cluster)
    if not lagging or (retention_ms := await _offsets_retention_ms(cluster)) is None:
        return []
    now_ms, half_ms = time.time_ns() // 1_000_000, retention_ms // 2
    configs = await _configs(cluster, {each.spot[0][0] for each in lagging})
    lagging = [each for each in lagging if _reads_here(each, configs)]
    surviving = await _surviving(cluster, {each.spot[0] for each in lagging}, configs, now_ms + half_ms)
    idle = await _unread_since(
        cluster, [each for each in lagging if each.spot[0] in surviving], now_ms, half_ms
    )
    if not idle:
        return []
    groups, topics = sorted({each.group for each in idle}), sorted({each.spot[0][0] for each in idle})
    detail = (
        f"the offsets of {some(groups)} will expire before the unread records in {some(topics)} do. Some of those "
        f"records have waited for over {duration_text(half_ms)}, and a group without members keeps its offsets for "
        f"{duration_text(retention_ms)}"
    )
    cure = (
        f"start the consumers, or raise the brokers' {_OFFSETS_RETENTION}. Otherwise the consumers may skip or "
        f"repeat records. If a group is no longer used, run `{cluster.commands.line('group delete', groups[0])}`"
    )
    return [warning("idle groups", detail, cure)]


async def _lagging_offsets(cluster: Cluster) -> list[Wanted]:
    """Return the offsets of empty groups that are below their partition's end. A share group's offsets never expire."""
    empty = [
        each
        for each in await list_groups(cluster)
        if each.group_state == "Empty" and each.group_type.lower() != SHARE
    ]
    results = await offsets_of_all(cluster, empty, STAGE_SECONDS_MAX, describes_empty=False)
    offsets = [
        (group, tp, offset)
        for group, result in results.items()
        if isinstance(result, GroupOffsets)
        for tp, offset in result.committed.items()
        if offset is not None
    ]
    ends = await topics_and_configs.known_offsets(
        cluster, {tp for _, tp, _ in offsets}, topics_and_configs.LATEST
    )
    return [
        Wanted(group, False, (tp, offset), ends[tp])
        for group, tp, offset in offsets
        if offset < ends.get(tp, 0)
    ]


async def _offsets_retention_ms(cluster: Cluster) -> int | None:
    if not await is_allowed(cluster, Operation.DESCRIBE_CONFIGS):
        return None
    described = await topics_and_configs.describe_configs(
        cluster, topics_and_configs.BROKER, str(min(cluster.brokers)), [_OFFSETS_RETENTION]
    )
    return next((60_000 * int(each.value) for each in described if each.value), None)


def _reads_here(offset: Wanted, configs: _Configs) -> bool:
    """Return whether a consumer will continue at an offset. Return False if a mirror writes it, or its topic is denied."""
    topic = offset.spot[0][0]
    values = {each.name: each.value or "" for each in configs.get(topic, ())}
    return topic in configs and not is_written_by_mirror(offset.group, values, has_members=False)


async def _surviving(
    cluster: Cluster, tps: Collection[PartitionKey], configs: _Configs, time_ms: int
) -> set[PartitionKey]:
    """Return the partitions with a record that will not have expired at `time_ms`."""
    limits_ms = {topic: age_limit_ms(each) for topic, each in configs.items()}
    by_limit: dict[float, list[PartitionKey]] = defaultdict(list)
    for tp in tps:
        by_limit[limits_ms[tp[0]]].append(tp)
    unlimited = by_limit.pop(inf, [])

    async def search(limit_ms: float) -> Mapping[PartitionKey, int]:
        since_ms = max(time_ms - int(limit_ms), 0)
        return await topics_and_configs.known_offsets(cluster, by_limit[limit_ms], since_ms)

    found = await in_portions(search, list(by_limit))
    return {*unlimited, *(tp for offsets in found for tp, offset in offsets.items() if offset >= 0)}


async def _configs(cluster: Cluster, topics: set[str]) -> _Configs:
    permitted = [
        each.name or ""
        for each in (await cluster.metadata(sorted(topics), operations=True)).topics
        if not topics_and_configs.is_denied(each, Operation.DESCRIBE_CONFIGS)
    ]
    described = topics_and_configs.describe_configs_of(
        cluster,
        topics_and_configs.TOPIC,
        permitted,
        ["cleanup.policy", "retention.ms", RETENTION_SUSPENDED, MIRROR_SOURCE],
    )
    return {name: each async for name, each in described if not isinstance(each, KafkaError)}


async def _unread_since(cluster: Cluster, wanted: list[Wanted], now_ms: int, age_ms: int) -> list[Wanted]:
    """Return the offsets whose next record is older than `age_ms`. Markers and aborted records do not count."""
    recent_ms = range(now_ms - age_ms, now_ms + age_ms)
    budget = Budget(STAGE_SECONDS_MAX, READS_PER_BROKER, reads_recent=False)
    unread = (await look_up(cluster, wanted, budget, recent_ms, uncommitted={})).unread
    return [
        each for each in wanted if each.spot in unread and 0 <= unread[each.spot].timestamp < recent_ms.start
    ]
