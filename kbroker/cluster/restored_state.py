"""Prepare the cluster state for storage in a restore point, and adapt a stored state to a new cluster's brokers."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from msgspec.structs import replace

from kbroker.cluster.backup import BackupProgress
from kbroker.cluster.entities import Broker
from kbroker.cluster.names import INTERNAL_TOPICS
from kbroker.cluster.placement import place
from kbroker.cluster.snapshot import ChangeList, Row, Snapshot
from kbroker.cluster.unclean import LEADER_EPOCHS_SKIPPED
from kbroker.config import Settings
from kbroker.config.options import ResourceType
from kbroker.config.tiering import defaults_for
from kbroker.config.topic_state import MARKS, after_cluster_restore, state_of
from kbroker.config.topics import RETENTION_CONFIGS, TOPIC_OPTIONS
from kbroker.model import NO_BROKER

# The number of producer ids that a restore skips. The original cluster may have assigned more ids after the restore
# point, and clients may still use them.
PRODUCER_IDS_SKIPPED = 1_000_000
_MIN_INSYNC = "min.insync.replicas"
_THROTTLED = ("leader.replication.throttled.replicas", "follower.replication.throttled.replicas")


class Fitted(NamedTuple):
    """A state for `BeginRestore`, with the ways in which it had to differ from the restore point's state."""

    state: Snapshot
    # The topics whose replication factor was reduced.
    fewer_replicas: list[str]
    # The topics whose `min.insync.replicas` was reduced, with "" for the cluster-wide default.
    lower_min_insync: list[str]
    # The brokers whose own dynamic configs were dropped, because such configs refer to local files and addresses.
    brokers_with_configs: list[str]


def for_point(saved: Snapshot, settings: Settings) -> Snapshot:
    """Return the cluster state to store in a restore point.

    The backup progress and secret configs are removed, and the topic defaults are added. Per-broker configs can contain
    private keys and are never restored, so only the fact that they existed is kept. Offline losses are removed
    too, because the restore point has the last backup of those partitions. The trash's list is removed, because a
    restored cluster has none of its files. The list of changes is removed, because it would enlarge every restore point.

    A topic whose own restore is unfinished is omitted, unless it is tiered. Such a tiered topic stays marked as
    unfinished, so that a restore from this restore point skips it.
    """
    if unfinished := {name for _, name, values in saved.configs if not state_of(values).is_backed_up}:
        saved = _without_topics(saved, unfinished)
    configs = [
        (kind, name, _public(name, values, settings) if kind == ResourceType.BROKER else values)
        for kind, name, values in saved.configs
    ]
    saved = replace(saved, backup=BackupProgress(), point_ends=[], recovered_point=None, offline_losses=[])
    saved = replace(saved, trashed=[], purged_records=[], changes=ChangeList())
    return replace(saved, configs=configs, topic_defaults=topic_defaults(settings))


def half_restored(saved: Snapshot) -> set[str]:
    """Return the tiered topics that were being restored, which a restore point includes only to preserve their archives."""
    return {name for _, name, values in saved.configs if state_of(values).is_half_restored}


def _without_topics(saved: Snapshot, names: set[str]) -> Snapshot:
    ids = {topic_id for name, topic_id, _ in saved.topics if name in names}
    by_partition = ("reassignments", "planned", "crowded", "conditions", "tombstone_bounds", "losses")
    return replace(
        saved,
        topics=[each for each in saved.topics if each[0] not in names],
        configs=[each for each in saved.configs if each[0] != ResourceType.TOPIC or each[1] not in names],
        archives=[each for each in saved.archives if each.topic_id not in ids],
        **{field: [each for each in getattr(saved, field) if each[0] not in ids] for field in by_partition},
    )


def _public(broker: str, values: dict[str, str], settings: Settings) -> dict[str, str]:
    return {} if broker else {name: value for name, value in values.items() if settings.is_public(name)}


def topic_defaults(settings: Settings) -> dict[str, str]:
    """Return the default value of each of the RETENTION_CONFIGS under these broker settings."""
    config = settings.topic_config({})
    values = {name: getattr(config, TOPIC_OPTIONS[name].attribute) for name in RETENTION_CONFIGS}
    return {
        name: ",".join(sorted(value)) if isinstance(value, frozenset) else str(value)
        for name, value in values.items()
    }


def configs_of(saved: Snapshot, kind: ResourceType, name: str) -> dict[str, str]:
    """Return the dynamic configs of one resource."""
    return next((values for *key, values in saved.configs if key == [kind, name]), {})


def configs_for_copy(saved: Snapshot, topic: str, replicas: int) -> dict[str, str]:
    """Return the `copied_configs` of a topic in a restore point."""
    return copied_configs(configs_of(saved, ResourceType.TOPIC, topic), replicas)


def copied_configs(own: Mapping[str, str], replicas: int) -> dict[str, str]:
    """Return a topic's configs for a plain copy with `replicas` replicas, without throttles or restore and mirror state."""
    kept = {name: value for name, value in own.items() if name not in (*_THROTTLED, *MARKS)}
    return kept | ({_MIN_INSYNC: str(replicas)} if int(kept.get(_MIN_INSYNC) or 1) > replicas else {})


def other_defaults(saved: Snapshot, defaults: Mapping[str, str]) -> dict[str, str]:
    """Return the topic defaults in the restore point `saved` that differ from `defaults`."""
    return {name: value for name, value in saved.topic_defaults.items() if defaults.get(name) != value}


def former_defaults(saved: Snapshot, settings: Settings) -> dict[str, str]:
    """Return the original cluster's topic defaults that differ from `settings`, and that restored topics must keep.

    A retention limit is omitted if the new broker's options explicitly set a longer or unlimited retention.
    """
    present = topic_defaults(settings)
    former = other_defaults(saved, present)
    for name in former.keys() & {"retention.ms", "retention.bytes"}:
        is_given = any(option in settings.static for option, _ in TOPIC_OPTIONS[name].falls_back_to)
        if is_given and (int(present[name]) < 0 or 0 <= int(former[name]) < int(present[name])):
            del former[name]
    return former


def with_topic_configs(saved: Snapshot, values: dict[str, str]) -> Snapshot:
    """Return the state with `values` added to the configs of each non-internal topic that does not set them itself."""
    if not values:
        return saved
    configs = {(kind, name): own for kind, name, own in saved.configs}
    for name, _, _ in saved.topics:
        if name not in INTERNAL_TOPICS:
            own = configs.get((ResourceType.TOPIC, name), {})
            configs[ResourceType.TOPIC, name] = defaults_for(own, values) | own
    return replace(saved, configs=[(*key, own) for key, own in configs.items()])


def fit(saved: Snapshot, brokers: Mapping[int, Broker]) -> Fitted:
    """Return the state with its replicas on `brokers`, without leaders, and with skipped epochs and producer ids.

    The replicas stay where they were if the brokers have the same ids and racks as before. A topic that gets fewer
    replicas is marked to follow the cluster.
    """
    saved = _without_topics(saved, half_restored(saved))
    is_alike = {each.id: each.rack for each in saved.brokers} == {
        id: each.rack for id, each in brokers.items()
    }
    targets = {(topic_id, index): target for topic_id, index, (_, target) in saved.reassignments}
    topics, fewer, placed, factor_marks = [], [], 0, dict(saved.factor_marks)
    for name, topic_id, rows in saved.topics:
        replicas = [targets.get((topic_id, index), row[3]) for index, row in enumerate(rows)]
        factor = max(map(len, replicas))
        if factor > len(brokers):
            fewer.append(name)
            if name not in INTERNAL_TOPICS:
                factor_marks[topic_id] = True
        if not (is_alike and all(id in brokers for each in replicas for id in each)):
            factor = min(factor, len(brokers))
            replicas = place(brokers.values(), partitions=len(rows), replication_factor=factor, start=placed)
        placed += len(rows)
        topics.append((name, topic_id, list(map(_without_leader, rows, replicas))))
    configs, lower, dropped = [], [], []
    for kind, name, values in saved.configs:
        if kind == ResourceType.BROKER and name:
            dropped.append(name)
            continue
        kept = {key: value for key, value in after_cluster_restore(values).items() if key not in _THROTTLED}
        if int(kept.get(_MIN_INSYNC) or 1) > len(brokers) and len(brokers) < len(saved.brokers):
            kept[_MIN_INSYNC] = str(len(brokers))
            lower.append(name)
        if kept:
            configs.append((kind, name, kept))
    state = replace(
        saved,
        topics=topics,
        factor_marks=factor_marks,
        configs=configs,
        next_producer_id=saved.next_producer_id + PRODUCER_IDS_SKIPPED,
        brokers=[],
        deleted=[],
        reassignments=[],
        planned=[],
        crowded=[],
        conditions=[],
        tombstone_bounds=[],
        topic_defaults={},
        losses=[],
    )
    return Fitted(state, fewer, lower, dropped)


def _without_leader(row: Row, replicas: tuple[int, ...]) -> Row:
    """Return a partition's snapshot row with `replicas`, no leader, and a gap in its leader epochs.

    The gap lets a consumer detect that its position is beyond the end of the restored log.
    """
    return NO_BROKER, row[1] + LEADER_EPOCHS_SKIPPED, 0, replicas, None
