"""`find_losses`: the records that a change of configs would delete, found before the change is made.

A week's retention typed in seconds is a valid config that empties a topic. Brokers do not preview a change, so this
module works it out with ordinary requests, which Apache Kafka answers too:

1. Resolve each affected topic's retention before and after the change. A topic's own config wins over its brokers'
   defaults, so unsetting it, or changing a default, may shorten the retention too.
2. Reduce both to `_Limits`, and keep the topics in which a limit is lowered. Only active limits count: adding `delete`
   to `cleanup.policy` lowers the age limit from none to `retention.ms`.
3. Count the records beyond the new limits: by ListOffsets for an age, and in proportion to the log's size for bytes.

The size of a tiered partition includes its remote part. Switching tiering off deletes the records below the local start.
A search by time in a tiered partition can wait for an unreachable bucket, so a caller may skip that search.

The counts are estimates. Brokers delete whole segments, so some records stay longer, and compaction and transaction
markers leave offsets without a record. Compaction's share is unknown without reading every key: it gets an upper bound.
Only a broker knows when it wrote a segment, so the records whose expiry it delays are mentioned, but not counted.

Invariants: nothing is changed here. A failed lookup, as for a missing ACL, is reported as a possible loss and is
never raised, because lowering the retention is also the fix for a cluster with a full disk.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any, NamedTuple

from kbroker.client.admin import topics_and_configs
from kbroker.client.admin.config_sources import OF_ALL_BROKERS, OF_THE_BROKER, OF_THE_TOPIC
from kbroker.client.admin.log_dirs import disk_use
from kbroker.client.admin.tiers import tiers_of
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError, Unreachable
from kbroker.client.preview.broker_layers import (
    Layers,
    Values,
    changed,
    default_names,
    inherited_text,
    layers_of,
    value_of,
)
from kbroker.client.tasks import each_result, in_portions
from kbroker.config.options import BadValue
from kbroker.config.tiering import REMOTE_STORAGE_ENABLE, is_tiered
from kbroker.config.topics import RETENTION_SUSPENDED, TOPIC_OPTIONS
from kbroker.config.units import amount_text
from kbroker.errors import KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol.messages.configs import (
    DescribeConfigsResourceResult,
)
from kbroker.protocol.messages.metadata import MetadataResponseTopic
from kbroker.protocol.messages.trash import DescribeTrashRequest
from kbroker.text.sizes import counted

# The number of topics whose losses are listed individually. A change of the brokers' default may affect thousands of
# topics, so the remaining losses are summed.
TOPICS_NAMED_MAX = 10

_TOPIC_KEYS = (
    "cleanup.policy",
    "retention.ms",
    "retention.bytes",
    "min.compaction.lag.ms",
    "delete.retention.ms",
    RETENTION_SUSPENDED,
)
_DEFAULT_KEYS = tuple(default_names(_TOPIC_KEYS))
_DISK_PERCENT, _DISK_MIN_AGE = "kbroker.retention.disk.percent", "kbroker.retention.disk.min.age.ms"
_BROKER_KEYS = (*_DEFAULT_KEYS, _DISK_PERCENT, _DISK_MIN_AGE)

_Policy = dict[str, Any]  # the parsed values of _TOPIC_KEYS, and of a described topic's REMOTE_STORAGE_ENABLE


class _Limits(NamedTuple):
    """The effective retention and compaction limits of a topic. Infinity means no limit."""

    age_ms: float
    size_bytes: float  # per partition
    compaction_age_ms: float
    tombstone_age_ms: float


class _Cut(NamedTuple):
    """The partitions of a topic whose retention or compaction limits a change would lower."""

    topic: str
    tps: list[PartitionKey]
    changes: str  # the old and new values, in words
    limits: _Limits  # the new limits, with infinity for each limit that is not lowered
    is_tiered: bool
    is_compacted: bool  # after the change

    @property
    def compacted_age_ms(self) -> float:
        return min(self.limits.compaction_age_ms, self.limits.tombstone_age_ms)


class _Count(NamedTuple):
    """The number of records in a topic, and how many of them a change of its retention would remove."""

    total: int
    deleted: int
    delayable: (
        int  # the part of `deleted` that a broker keeps for a while if it has written them only recently
    )
    compacted: int  # an upper bound on the records that compaction would remove
    unsearched: int  # the part of `total` whose age was not looked up
    unknown_partitions: int


class Losses(NamedTuple):
    """The record losses that a config change would cause."""

    sentences: list[str]
    topics: set[str]  # the topics that may lose records; empty for a change of broker configs


async def find_losses(
    cluster: Cluster, kind: int, changes: Mapping[str, Values], *, search_tiered: bool = True
) -> Losses:
    """Return a sentence for each topic whose records the changes would delete, now or sooner than before.

    `changes` has the new values by topic, or by broker id, where "" stands for all brokers. Without `search_tiered`,
    the records of tiered topics are not counted by age. The same topics are reported either way.
    """
    keys = {
        topics_and_configs.TOPIC: (*_TOPIC_KEYS, REMOTE_STORAGE_ENABLE),
        topics_and_configs.BROKER: _BROKER_KEYS,
    }.get(kind, ())
    changes = {name: values for name, values in changes.items() if values.keys() & keys}
    if not changes:
        return Losses([], set())
    try:
        if kind == topics_and_configs.TOPIC:
            cuts = await _cuts_by_topics(cluster, changes)
            found = await _with_records(cluster, cuts, search_tiered=search_tiered)
            untiered = await _by_untiering(cluster, changes)
            return Losses(
                [*_in_words(found), *untiered.values()], {cut.topic for cut, _ in found} | set(untiered)
            )
        lines = [
            line
            for name, values in changes.items()
            for line in await _by_brokers(cluster, name, values, search_tiered=search_tiered)
        ]
        return Losses(lines, set())
    except BadValue:
        return Losses([], set())  # the broker will reject the invalid value, so nothing is deleted
    except (KafkaError, ClientError) as error:
        changed = ", ".join(key for key in keys if any(key in values for values in changes.values()))
        sentence = f"the change to {changed} may delete records, and counting them failed: {error}"
        return Losses([sentence], set(changes) if kind == topics_and_configs.TOPIC else set())


async def _cuts_by_topics(cluster: Cluster, changes: Mapping[str, Values]) -> list[_Cut]:
    topics = (await cluster.metadata(list(changes))).topics
    described = await _describe(cluster, list(changes))
    unsets = any(None in values.values() for values in changes.values())
    brokers = await _layers_of_brokers(cluster) if unsets else {}
    cuts = []
    for topic in topics:
        values, configs = changes[topic.name or ""], described[topic.name or ""]
        before = _defaults({}) | _parsed(configs)
        given = {key: text for key, text in values.items() if key in _TOPIC_KEYS}
        own = {key: TOPIC_OPTIONS[key].parse(text) for key, text in given.items() if text is not None}
        unset = [each for each in configs if given.get(each.name, "") is None and _is_own(each)]
        inherited = [_defaults(layers) for layers in brokers.values()] or [_inherited(unset)]
        afters = [before | own | {each.name: policy[each.name] for each in unset} for policy in inherited]
        tps = [(topic.name or "", part.partition_index) for part in topic.partitions]
        cuts += [cut for after in afters if (cut := _cut(tps, before, after))][:1]
    return cuts


async def _by_untiering(cluster: Cluster, changes: Mapping[str, Values]) -> dict[str, str]:
    """Return a warning for each topic that disables tiering and may have records that exist only in the bucket."""
    names = [name for name, new in changes.items() if REMOTE_STORAGE_ENABLE in new and not is_tiered(new)]
    return {name: loss async for name, loss in each_result(partial(_untiering_loss, cluster), names) if loss}


async def _untiering_loss(cluster: Cluster, name: str) -> str | None:
    configs = await topics_and_configs.describe_configs(
        cluster, topics_and_configs.TOPIC, name, [REMOTE_STORAGE_ENABLE]
    )
    if not is_tiered({each.name: each.value for each in configs}):
        return None
    tiers = await tiers_of(cluster, [name], cluster.brokers)
    starts = await topics_and_configs.known_offsets(cluster, tiers, topics_and_configs.EARLIEST)
    deleted = sum(max(tiers[tp].local_start - start, 0) for tp, start in starts.items())
    is_counted = len(starts) == len((await cluster.topic(name)).partitions)
    if is_counted and not deleted:
        return None
    records = f"about {counted(deleted, 'record')}" if is_counted else "all records"
    return f"topic {name}: tiering will be disabled, and {records} stored only in the bucket will be deleted"


async def _by_brokers(cluster: Cluster, name: str, values: Values, *, search_tiered: bool) -> list[str]:
    topics = (await cluster.metadata(None)).topics
    source = OF_THE_BROKER if name else OF_ALL_BROKERS
    before = await _layers_of_brokers(cluster, [int(name)] if name else None)
    if not before:
        raise Unreachable(
            "no broker returned its configs. Reading them requires DESCRIBE_CONFIGS on the cluster"
        )
    after = {node: changed(layers, source, values) for node, layers in before.items()}
    policies = {node: (_defaults(before[node]), _defaults(after[node])) for node in before}
    policies = {node: (old, new) for node, (old, new) in policies.items() if old != new}
    described = await _describe(cluster, [topic.name or "" for topic in topics] if policies else [])
    cuts = [_cut_by_defaults(topic, described.get(topic.name or "", []), policies) for topic in topics]
    found = await _with_records(cluster, list(filter(None, cuts)), search_tiered=search_tiered)
    return _in_words(found) + await _by_full_disks(cluster, before, after)


def _cut_by_defaults(
    topic: MetadataResponseTopic,
    configs: Sequence[DescribeConfigsResourceResult],
    policies: Mapping[int, tuple[_Policy, _Policy]],
) -> _Cut | None:
    """Return the limits that new broker defaults lower for a topic. Each replica uses its own broker's defaults."""
    own = _parsed(filter(_is_own, configs))
    nodes = {node for node, (old, new) in policies.items() if _fallen(old | own, new | own)}
    parts = [part for part in topic.partitions if nodes.intersection(part.replica_nodes)]
    if not parts:
        return None
    old, new = policies[min(nodes.intersection(parts[0].replica_nodes))]
    return _cut([(topic.name or "", part.partition_index) for part in parts], old | own, new | own)


async def _by_full_disks(
    cluster: Cluster, before: Mapping[int, Layers], after: Mapping[int, Layers]
) -> list[str]:
    """Return a warning for each broker whose disk usage already exceeds a stricter kbroker.retention.disk.percent."""

    def limits(layers: Layers) -> dict[str, int]:
        return {name: value_of(layers, name) for name in (_DISK_PERCENT, _DISK_MIN_AGE)}

    stricter = {}
    for node in before:
        old, new = limits(before[node]), limits(after[node])
        if new[_DISK_PERCENT] >= 0 and any(_limit(new[key]) < _limit(old[key]) for key in new):
            stricter[node] = new[_DISK_PERCENT], _changes_in_words(old, new)
    disks = await disk_use(cluster, topics={}) if stricter else {}
    lines = []
    for node, (percent, changes) in stricter.items():
        disk = disks.get(node)
        if (
            disk
            and disk.total_bytes
            and (used := 1 - (disk.free_bytes or 0) / disk.total_bytes) > percent / 100
        ):
            lines.append(
                f"broker {node}: {changes}; its disk is {used:.0%} full, so its oldest records are deleted"
            )
    return lines


# Stage 1: resolve the configs before and after the change.


async def _describe(
    cluster: Cluster, topics: Sequence[str]
) -> dict[str, list[DescribeConfigsResourceResult]]:
    found = {}
    keys = [*_TOPIC_KEYS, REMOTE_STORAGE_ENABLE]
    async for name, configs in topics_and_configs.describe_configs_of(
        cluster, topics_and_configs.TOPIC, topics, keys, synonyms=True
    ):
        if isinstance(configs, KafkaError):
            raise configs
        found[name] = configs
    return found


async def _layers_of_brokers(cluster: Cluster, nodes: list[int] | None = None) -> dict[int, Layers]:
    """Return each broker's retention configs by source, or an empty dict if the request is denied."""
    with suppress(KafkaError):
        return await cluster.ask_each(
            nodes or list(cluster.brokers), lambda node: layers_of(cluster, node, _BROKER_KEYS)
        )
    return {}


def _defaults(layers: Layers) -> _Policy:
    """Return the retention configs that a topic inherits from a broker with the configs in `layers`."""
    policy = {}
    for key in _TOPIC_KEYS:
        option, text = TOPIC_OPTIONS[key], inherited_text(layers, key)
        policy[key] = option.default if text is None else option.parse(text)
    return policy


def _inherited(unset: Iterable[DescribeConfigsResourceResult]) -> _Policy:
    """Derive the defaults of the `unset` topic configs from their synonyms, for a user who may not describe the brokers."""
    policy = _defaults({})
    for config in unset:
        if defaults := [
            each.value for each in config.synonyms if each.source != OF_THE_TOPIC and each.value is not None
        ]:
            policy[config.name] = TOPIC_OPTIONS[config.name].parse(defaults[0])
        elif config.name != RETENTION_SUSPENDED:
            raise ClientError("reading the brokers' default needs DESCRIBE_CONFIGS on the cluster")
    return policy


def _is_own(config: DescribeConfigsResourceResult) -> bool:
    return config.config_source == OF_THE_TOPIC


def _parsed(configs: Iterable[DescribeConfigsResourceResult]) -> _Policy:
    return {
        each.name: TOPIC_OPTIONS[each.name].parse(each.value) for each in configs if each.value is not None
    }


# Stage 2: find the limits that the change lowers.


def _cut(tps: list[PartitionKey], before: _Policy, after: _Policy) -> _Cut | None:
    limits = _fallen(before, after)
    if limits is None or not tps:
        return None
    changes = _changes_in_words(before, after)
    # A limit can take effect although its value is unchanged, for example when cleanup.policy gains `delete`.
    for key, limit in (("retention.ms", limits.age_ms), ("retention.bytes", limits.size_bytes)):
        if limit < inf and before[key] == after[key]:
            changes += f", so {key} of {_value_in_words(key, after[key])} applies"
    return _Cut(
        tps[0][0],
        tps,
        changes,
        limits,
        is_tiered=before.get(REMOTE_STORAGE_ENABLE, False),
        is_compacted="compact" in after["cleanup.policy"],
    )


def _fallen(before: _Policy, after: _Policy) -> _Limits | None:
    limits = _Limits(
        *(new if new < old else inf for old, new in zip(_limits(before), _limits(after), strict=True))
    )
    return limits if min(limits) < inf else None


def age_limit_ms(configs: Iterable[DescribeConfigsResourceResult]) -> float:
    """Return the age at which a topic with these configs deletes records, or infinity if it does not."""
    deciding = (
        each for each in configs if each.name in ("cleanup.policy", "retention.ms", RETENTION_SUSPENDED)
    )
    return _limits(_defaults({}) | {"retention.ms": -1} | _parsed(deciding)).age_ms


def _limits(policy: _Policy) -> _Limits:
    deletes = "delete" in policy["cleanup.policy"] and not policy[RETENTION_SUSPENDED]
    compacts = "compact" in policy["cleanup.policy"]
    return _Limits(
        _limit(policy["retention.ms"]) if deletes else inf,
        _limit(policy["retention.bytes"]) if deletes else inf,
        policy["min.compaction.lag.ms"] if compacts else inf,
        policy["delete.retention.ms"] if compacts else inf,
    )


def _limit(value: int) -> float:
    return inf if value < 0 else value


# Stage 3: count the records that exceed the new limits.


async def _count(cluster: Cluster, cuts: Sequence[_Cut], *, search_tiered: bool) -> list[_Count]:
    starts = await topics_and_configs.known_offsets(
        cluster, [tp for cut in cuts for tp in cut.tps], topics_and_configs.EARLIEST
    )
    ends = await topics_and_configs.known_offsets(cluster, starts, topics_and_configs.LATEST)
    skipped = set() if search_tiered else _tiered_searches(cuts, starts, ends)
    by_age = await _older(cluster, [(cut, cut.limits.age_ms) for cut in cuts], starts, ends, skipped)
    by_compaction = await _older(
        cluster, [(cut, cut.compacted_age_ms) for cut in cuts], starts, ends, skipped
    )
    by_size = await _beyond_size(cluster, cuts, starts, ends)
    # The brokers that delay expiry are those that have a trash. Apache Kafka has neither.
    has_delay = any(by_age.values()) and (await cluster.any()).offers(DescribeTrashRequest)
    counts = []
    for cut in cuts:
        known = [tp for tp in cut.tps if tp in by_age and tp in by_compaction and tp in by_size]
        is_delayable = has_delay and not (cut.is_tiered or cut.is_compacted)
        counts.append(
            _Count(
                total=sum(ends[tp] - starts[tp] for tp in known),
                deleted=sum(max(by_age[tp], by_size[tp]) for tp in known),
                delayable=sum(max(by_age[tp] - by_size[tp], 0) for tp in known) if is_delayable else 0,
                compacted=sum(by_compaction[tp] for tp in known),
                unsearched=sum(ends[tp] - starts[tp] for tp in known if tp in skipped),
                unknown_partitions=len(cut.tps) - len(known),
            )
        )
    return counts


def _tiered_searches(
    cuts: Sequence[_Cut], starts: Mapping[PartitionKey, int], ends: Mapping[PartitionKey, int]
) -> set[PartitionKey]:
    """Return the tiered partitions that have records, and whose count needs a search by time."""
    return {
        tp
        for cut in cuts
        if cut.is_tiered and min(cut.limits.age_ms, cut.compacted_age_ms) < inf
        for tp in cut.tps
        if tp in ends and ends[tp] > starts[tp]
    }


async def _older(
    cluster: Cluster,
    ages_ms: Sequence[tuple[_Cut, float]],
    starts: Mapping[PartitionKey, int],
    ends: Mapping[PartitionKey, int],
    skipped: set[PartitionKey],
) -> dict[PartitionKey, int]:
    """Return the number of records in each partition that precede the first record younger than the age limit.

    Partitions whose leader does not respond are omitted. The `skipped` partitions are not searched, and count as 0.
    """
    by_age: dict[float, list[PartitionKey]] = defaultdict(list)
    for cut, age_ms in ages_ms:
        by_age[age_ms] += [tp for tp in cut.tps if tp in ends and tp not in skipped]
    counts = dict.fromkeys([*by_age.pop(inf, ()), *skipped], 0)

    async def search(age_ms: float) -> dict[PartitionKey, int]:
        since_ms = max(time.time_ns() // 1_000_000 - int(age_ms), 0)
        return await topics_and_configs.known_offsets(cluster, by_age[age_ms], since_ms)

    for found in await in_portions(search, list(by_age)):
        for tp, offset in found.items():
            first_kept = ends[tp] if offset < 0 else min(offset, ends[tp])
            counts[tp] = max(first_kept - starts[tp], 0)
    return counts


async def _beyond_size(
    cluster: Cluster,
    cuts: Sequence[_Cut],
    starts: Mapping[PartitionKey, int],
    ends: Mapping[PartitionKey, int],
) -> dict[PartitionKey, int]:
    """Estimate the records that exceed retention.bytes in each partition.

    Omit a partition if its size is needed but unknown.
    """
    limited = {cut.topic: [index for _, index in cut.tps] for cut in cuts if cut.limits.size_bytes < inf}
    disks = await disk_use(cluster, or_nothing=True, topics=limited) if limited else {}
    tiers = await tiers_of(cluster, list(limited), cluster.brokers) if limited else {}
    totals = {at: each.remote_bytes + each.local_bytes - each.evictable_bytes for at, each in tiers.items()}
    counts = {}
    for cut in cuts:
        for tp in ends.keys() & cut.tps:
            records = ends[tp] - starts[tp]
            if cut.topic not in limited or not records:
                counts[tp] = 0
            elif size := totals.get(tp) or max((disk.sizes.get(tp, 0) for disk in disks.values()), default=0):
                counts[tp] = round(records * max(1 - cut.limits.size_bytes / size, 0))
    return counts


async def _with_records(
    cluster: Cluster, cuts: Sequence[_Cut], *, search_tiered: bool
) -> list[tuple[_Cut, _Count]]:
    """Count the affected records of each topic, omit empty topics, and sort the result with the largest loss first."""
    found = [
        (cut, count)
        for cut, count in zip(cuts, await _count(cluster, cuts, search_tiered=search_tiered), strict=True)
        if count.total or count.unknown_partitions
    ]
    found.sort(key=lambda each: (-each[1].deleted, -each[1].compacted, -each[1].unsearched, each[0].topic))
    return found


def _in_words(found: Sequence[tuple[_Cut, _Count]]) -> list[str]:
    named, others = found[:TOPICS_NAMED_MAX], [count for _, count in found[TOPICS_NAMED_MAX:]]
    lines = [f"topic {cut.topic}: {cut.changes}; {'; '.join(_count_in_words(count))}" for cut, count in named]
    if others:
        summed = _Count(*map(sum, zip(*others, strict=True)))
        lines.append(f"{counted(len(others), 'more topic')}: {'; '.join(_count_in_words(summed))}")
    return lines


def _count_in_words(count: _Count) -> Iterator[str]:
    records = counted(count.total, "record")
    if count.deleted:
        yield f"about {count.deleted:,} of {records} will expire, and be deleted once their whole segment has expired"
    if count.delayable:
        yield "records from a recent backfill or replica move stay longer, usually for up to a day"
    if count.compacted > count.deleted:
        yield f"compaction may delete up to {count.compacted:,} of {records}, and keeps only the latest value of each key"
    if count.unsearched:
        yield (
            f"up to {counted(count.unsearched, 'record')} in tiered partitions may be deleted by age "
            "(not counted, to avoid waiting for the bucket)"
        )
    elif count.total and not (count.deleted or count.compacted):
        yield f"nothing is deleted now, but {records} will be deleted sooner than with the current settings"
    if count.unknown_partitions:
        yield f"the records to be deleted from {counted(count.unknown_partitions, 'partition')} cannot be counted"


def _changes_in_words(before: Mapping[str, Any], after: Mapping[str, Any]) -> str:
    return ", ".join(
        f"{key} changes from {_value_in_words(key, before[key])} to {_value_in_words(key, after[key])}"
        for key in after
        if before[key] != after[key]
    )


def _value_in_words(key: str, value: Any) -> str:
    if isinstance(value, tuple):
        return ",".join(value) or "none"
    if isinstance(value, bool):
        return str(value).lower()
    return "unlimited" if value < 0 else amount_text(key, value) or str(value)
