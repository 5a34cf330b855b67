"""Refuses a restore whose records would mostly expire again.

A restored topic gets its original configs, and retention goes by the records' original timestamps. A restore of old
records, or of a topic with a wrong retention, would therefore report success and then lose what it has restored. Retention
is not suspended automatically, because unattended restores would then fill the disks.

The check runs before the target topic exists, so it predicts that topic's retention from the original configs and this
cluster's defaults. A resumed restore is not checked: its topic is already locked, and must be able to finish although its
records keep aging. Such a restore only warns, as does one of which at most half has expired.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping

from kbroker.cli.restore.goal import Goal
from kbroker.client.admin import topic_changes, topics_and_configs
from kbroker.client.admin.backups import is_allowed
from kbroker.client.admin.config_sources import OF_THE_TOPIC
from kbroker.client.cluster import Cluster
from kbroker.client.preview.broker_layers import default_names, inherited_text, layers_of
from kbroker.config.topics import RETENTION_SUSPENDED, TOPIC_OPTIONS
from kbroker.config.units import with_amount
from kbroker.errors import ErrorCode, KafkaError
from kbroker.security.acls import Operation

_AGE, _POLICY = "retention.ms", "cleanup.policy"
_SEGMENT_LIMITS = "segment.ms", "segment.bytes"


def expired_before_ms(configs: Mapping[str, str]) -> int:
    """Return the time before which retention deletes the records of a topic with these configs.

    Return 0 if retention never deletes by age, or if a config that decides this is missing.
    """
    if _AGE not in configs or _POLICY not in configs or _keeps_all(configs):
        return 0
    return max(time.time_ns() // 1_000_000 - int(configs[_AGE]), 0)


def _keeps_all(configs: Mapping[str, str]) -> bool:
    """Return whether one of these configs turns off deletion by age, whatever the missing configs are."""
    return (
        int(configs.get(_AGE, 0)) < 0
        or "delete" not in configs.get(_POLICY, "delete")
        or bool(TOPIC_OPTIONS[RETENTION_SUSPENDED].parse(configs.get(RETENTION_SUSPENDED, "false")))
    )


def segment_limits(configs: Mapping[str, str]) -> tuple[int, int]:
    """Return the `segment.ms` and `segment.bytes` of a topic with these configs, or their built-in defaults."""
    age_ms, size_bytes = (int(configs.get(key, TOPIC_OPTIONS[key].default)) for key in _SEGMENT_LIMITS)
    return age_ms, size_bytes


def is_most(expired: int, total: int) -> bool:
    """Return whether so much of a topic has expired that its restore is refused."""
    return 2 * expired > total


def problem(topic: str, configs: Mapping[str, str]) -> str:
    """Return the sentence that says why a restore is refused. `configs` is the result of `predicted_configs`."""
    # The sentence names no time, because a broker delays the deletion of records that had expired when they arrived.
    return (
        f"most records of {topic} have timestamps older than {_AGE}={with_amount(_AGE, configs[_AGE])}, so "
        "retention would delete them again after the restore"
    )


def warning(subject: str, configs: Mapping[str, str], goal: Goal) -> str:
    """Return the warning that the records which `subject` describes have expired, with the command that keeps them."""
    keep = goal.on_target("config set topic", f"{RETENTION_SUSPENDED}=true")
    return (
        f"{subject} are older than {_AGE}={configs[_AGE]} and may be deleted soon. To keep them, run: {keep}"
    )


async def predicted_configs(
    cluster: Cluster, name: str, given: Mapping[str, str], *, exists: bool
) -> dict[str, str]:
    """Return the `given` configs, with the defaults that decide the retention of a new topic `name`.

    `exists` says whether the name is in use. A default that the user may not read is omitted.
    """
    configs = dict(given)
    if _keeps_all(configs) or configs.keys() >= {_AGE, _POLICY}:
        return configs
    # The target's name needs no permission beyond those of the restore, unlike the broker's configs.
    defaults = None if exists else await _of_new_topic(cluster, name)
    configs = (await _of_existing_topic(cluster, name) if defaults is None else defaults) | configs
    if (missing := {_AGE, _POLICY} - configs.keys()) and await is_allowed(
        cluster, Operation.DESCRIBE_CONFIGS
    ):
        configs |= await _of_broker(cluster, missing)
    return configs


async def _of_new_topic(cluster: Cluster, name: str) -> dict[str, str] | None:
    """Return the configs that a new topic would get, or None if a client has just created the topic."""
    wanted = {name: topic_changes.NewTopic(partitions=1, replicas=1)}
    result = (await topic_changes.create_topics(cluster, wanted, validate_only=True))[name]
    if not isinstance(result, KafkaError):
        return {each.name: each.value or "" for each in result.configs or ()}
    if result.code is not ErrorCode.TOPIC_ALREADY_EXISTS:
        raise result
    return None


async def _of_existing_topic(cluster: Cluster, name: str) -> dict[str, str]:
    described = await topics_and_configs.describe_configs(
        cluster, topics_and_configs.TOPIC, name, [_AGE, _POLICY, *_SEGMENT_LIMITS]
    )
    return {each.name: each.value or "" for each in described if each.config_source != OF_THE_TOPIC}


async def _of_broker(cluster: Cluster, keys: Collection[str]) -> dict[str, str]:
    layers = await layers_of(cluster, min(cluster.brokers), default_names(keys))
    return {key: text for key in keys if (text := inherited_text(layers, key)) is not None}
