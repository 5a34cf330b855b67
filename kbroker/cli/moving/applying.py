"""Sends a plan to a cluster: first for validation only, then to apply it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from kbroker.cli.moving.definitions import Group, Quota, Topic, WrongDefinition
from kbroker.cli.moving.plan import Plan
from kbroker.cli.moving.reading import BATCH_MAX, batches
from kbroker.client import acls, admin
from kbroker.client.cluster import Cluster
from kbroker.client.errors import error_of
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages import configs, quotas, topics
from kbroker.protocol.wire import Message

# Partitions of several topics in one request: half of what brokers take.
PARTITIONS_MAX = 5_000

_FIXES = {
    ErrorCode.INVALID_CONFIG: "correct the entry, or give --skip-config NAME",
    ErrorCode.TOPIC_AUTHORIZATION_FAILED: "log in as a super user",
    ErrorCode.GROUP_AUTHORIZATION_FAILED: "log in as a super user",
    ErrorCode.CLUSTER_AUTHORIZATION_FAILED: "log in as a super user",
}


async def validate(cluster: Cluster, plan: Plan) -> None:
    """Let the cluster check groups, topics and quotas. WrongDefinition for the first that it refuses."""
    try:
        await cluster.retry(lambda: _send(cluster, plan, validate_only=True))
    except KafkaError as error:
        if error.code.retriable:
            raise
        raise WrongDefinition(
            f"{error.message}; {_FIXES.get(error.code, 'correct or remove the entry')}"
        ) from None


async def apply(cluster: Cluster, plan: Plan) -> None:
    """Make the changes. Each request is sent only after all before it have succeeded."""
    for batch in (*batches(plan.denials), *batches(plan.permissions)):
        await acls.create(cluster, batch)
    await _send(cluster, plan, validate_only=False)


async def _send(cluster: Cluster, plan: Plan, *, validate_only: bool) -> None:
    controller = await cluster.controller()
    for groups in batches(plan.groups):
        for result in (await controller.ask(_configuration(admin.GROUP, groups, validate_only))).responses:
            _check(f"group {result.resource_name}", result)
    for batch in _by_partitions(plan.created):
        for result in (await controller.ask(_creation(batch, validate_only), oldest=1)).topics:
            _check(f"topic {result.name}", result)
    for batch in batches(plan.configured):
        for result in (await controller.ask(_configuration(admin.TOPIC, batch, validate_only))).responses:
            _check(f"topic {result.resource_name}", result)
    for batch in _by_partitions(plan.grown):
        for result in (await controller.ask(_growth(batch, validate_only))).results:
            _check(f"topic {result.name}", result)
    for entries in batches(plan.quotas):
        for result in (await controller.ask(_quotas(entries, validate_only))).entries:
            _check(str(Quota({each.entity_type: each.entity_name for each in result.entity}, {})), result)


def _check(entry: str, result: Any) -> None:
    if error := error_of(result):
        raise KafkaError(error.code, f"{entry} is refused: {(error.message or error.code.name).rstrip('.')}")


def _by_partitions(entries: Sequence[Topic]) -> Iterator[Sequence[Topic]]:
    batch: list[Topic] = []
    partitions = 0
    for topic in entries:
        if batch and (len(batch) == BATCH_MAX or partitions + topic.partitions > PARTITIONS_MAX):
            yield batch
            batch, partitions = [], 0
        batch.append(topic)
        partitions += topic.partitions
    if batch:
        yield batch


def _creation(batch: Sequence[Topic], validate_only: bool) -> Message:
    new = [
        topics.CreatableTopic(
            name=topic.name,
            num_partitions=topic.partitions,
            replication_factor=topic.replication_factor,
            configs=[
                topics.CreatableTopicConfig(name=name, value=value) for name, value in topic.configs.items()
            ],
        )
        for topic in batch
    ]
    return topics.CreateTopicsRequest(topics=new, timeout_ms=admin.TIMEOUT_MS, validate_only=validate_only)


def _configuration(kind: int, batch: Sequence[Topic | Group], validate_only: bool) -> Message:
    resources = [
        configs.IncrementalAlterConfigsResource(
            resource_type=kind,
            resource_name=entry.name,
            configs=[
                configs.IncrementalAlterableConfig(name=name, config_operation=admin.SET, value=value)
                for name, value in entry.configs.items()
            ],
        )
        for entry in batch
    ]
    return configs.IncrementalAlterConfigsRequest(resources=resources, validate_only=validate_only)


def _growth(batch: Sequence[Topic], validate_only: bool) -> Message:
    grown = [
        topics.CreatePartitionsTopic(name=each.name, count=each.partitions, assignments=None)
        for each in batch
    ]
    return topics.CreatePartitionsRequest(
        topics=grown, timeout_ms=admin.TIMEOUT_MS, validate_only=validate_only
    )


def _quotas(batch: Sequence[Quota], validate_only: bool) -> Message:
    entries = [
        quotas.AlterClientQuotasEntryData(
            entity=[
                quotas.EntityData(entity_type=kind, entity_name=name) for kind, name in quota.entity.items()
            ],
            ops=[quotas.OpData(key=key, value=limit) for key, limit in quota.limits.items()],
        )
        for quota in batch
    ]
    return quotas.AlterClientQuotasRequest(entries=entries, validate_only=validate_only)
