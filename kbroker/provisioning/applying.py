"""Sends changes to the brokers: first for validation only, then to make them. Decides nothing.

Every request may be sent again, after a lost response or beside another run of the same file. So "exists already" is no
error here, and the provisioner's comparison tells whether the result is right.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from kbroker.client import acls, admin, users
from kbroker.client.cluster import Cluster
from kbroker.client.errors import TooOld, error_of, raise_error
from kbroker.client.replication_factor import begin_moves
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages import configs, quotas, topics
from kbroker.protocol.wire import Message
from kbroker.provisioning.changes import Change, Step
from kbroker.provisioning.definitions import Quota, Topic, WrongDefinition, label_of
from kbroker.provisioning.reading import BATCH_MAX, batches
from kbroker.provisioning.state import State
from kbroker.security.acls import Acl
from kbroker.security.sasl.scram import BY_NAME as MECHANISMS

# Partitions of several topics in one request: half of what brokers take.
PARTITIONS_MAX = 5_000

_FIXES = {
    ErrorCode.INVALID_CONFIG: "correct the entry, or give --skip-config NAME",
    ErrorCode.INVALID_REPLICATION_FACTOR: "start more brokers, or give --replication-factor {brokers}",
    ErrorCode.TOPIC_AUTHORIZATION_FAILED: "log in as a super user",
    ErrorCode.GROUP_AUTHORIZATION_FAILED: "log in as a super user",
    ErrorCode.CLUSTER_AUTHORIZATION_FAILED: "log in as a super user",
}


class _Refused(KafkaError):
    """The brokers' error for one entry."""

    def __init__(self, error: KafkaError, label: str) -> None:
        super().__init__(error.code, f"{label} is refused: {(error.message or error.code.name).rstrip('.')}")
        self.label = label


async def read_defaults(cluster: Cluster, name: str, state: State) -> None:
    """Add to a state the numbers of partitions and replicas that a new topic of this name would get."""
    request = _creation([Change(Step.CREATE_TOPIC, Topic(name))], validate_only=True)
    with suppress(TooOld):
        [result] = (await (await cluster.controller()).ask(request, oldest=5)).topics
        if not result.error_code and result.num_partitions > 0:  # the validation reports an error
            state.default_partitions, state.default_replicas = (
                result.num_partitions,
                result.replication_factor,
            )


async def validate(cluster: Cluster, step: Step, changes: Sequence[Change]) -> None:
    """Let the brokers check changes of one kind, where they can. WrongDefinition for the first that they refuse."""
    try:
        await _send(cluster, step, changes, validate_only=True)
    except _Refused as error:
        if error.code.retriable:
            raise
        fix = _FIXES.get(error.code, "correct or remove the entry").format(brokers=len(cluster.brokers))
        raise WrongDefinition(f"{error.message}; {fix}", error.label) from None


async def apply(
    cluster: Cluster, step: Step, changes: Sequence[Change], state: State, passwords: Mapping[str, str]
) -> None:
    """Make changes of one kind. Each request is sent only after all before it have succeeded."""
    if isinstance(changes[0].entry, Acl):
        for batch in batches([each.entry for each in changes if isinstance(each.entry, Acl)]):
            await (acls.delete if step.deletes else acls.create)(cluster, batch)
    elif step in (Step.CREATE_USER, Step.SET_PASSWORD):
        for change in changes:
            await _set_password(cluster, change.name, passwords[change.name], state)
    elif step is Step.DELETE_USER:
        for change in changes:
            for mechanism in state.iterations[change.name]:
                await users.delete_credential(cluster, change.name, mechanism)
    elif step is Step.DELETE_TOPIC:
        for change in changes:
            await _delete_topic(cluster, change)
    elif step is Step.ADD_REPLICAS:
        await _add_replicas(cluster, changes)
    else:
        await _send(cluster, step, changes, validate_only=False)


async def _set_password(cluster: Cluster, user: str, password: str, state: State) -> None:
    """Set the credentials that can be compared last: if the run ends halfway, the next one sees a difference."""
    for mechanism in sorted(MECHANISMS, key=state.logins.get(user, {}).__contains__):
        iterations = state.iterations.get(user, {}).get(mechanism, users.ITERATIONS_MIN)
        await cluster.retry(partial(users.set_password, cluster, user, mechanism, password, iterations))


async def _delete_topic(cluster: Cluster, change: Change) -> None:
    if any(change.topic_id):
        await admin.delete_topic_by_id(cluster, change.topic_id)
    else:  # Kafka before 2.8
        raise_error((await admin.delete_topics(cluster, [change.name]))[0])


async def _add_replicas(cluster: Cluster, changes: Sequence[Change]) -> None:
    for factor in sorted({_topic(change).replication_factor or 0 for change in changes}):
        told = await cluster.metadata(
            [each.name for each in changes if _topic(each).replication_factor == factor]
        )
        for topic in told.topics:
            raise_error(topic)
            topic.partitions = [each for each in topic.partitions if len(each.replica_nodes) < factor]
        await begin_moves(cluster, told, told.topics, factor)


async def _send(cluster: Cluster, step: Step, changes: Sequence[Change], *, validate_only: bool) -> None:
    async def send(batch: Sequence[Change]) -> None:
        controller = await cluster.controller()
        if step is Step.CREATE_TOPIC:
            for result in (await controller.ask(_creation(batch, validate_only), oldest=1)).topics:
                _check(f"topic {result.name}", result, unless=ErrorCode.TOPIC_ALREADY_EXISTS)
        elif step is Step.ADD_PARTITIONS:
            for result in (await controller.ask(_growth(batch, validate_only))).results:
                _check(
                    f"topic {result.name}",
                    result,
                    unless=None if validate_only else ErrorCode.INVALID_PARTITIONS,
                )
        elif step in (Step.CONFIGURE_TOPIC, Step.CONFIGURE_GROUP):
            for result in (await controller.ask(_configuration(batch, validate_only))).responses:
                _check(f"{batch[0].type} {result.resource_name}", result)
        elif step in (Step.SET_QUOTA, Step.DELETE_QUOTA):
            for result in (await controller.ask(_quotas(batch, validate_only))).entries:
                _check(
                    label_of(Quota({each.entity_type: each.entity_name for each in result.entity}, {})),
                    result,
                )

    if changes[0].type in ("topic", "group", "quota"):
        for batch in _by_partitions(changes):
            await cluster.retry(partial(send, batch))


def _check(label: str, result: Any, *, unless: ErrorCode | None = None) -> None:
    if (error := error_of(result)) and error.code != unless:
        raise _Refused(error, label)


def _by_partitions(changes: Sequence[Change]) -> Iterator[Sequence[Change]]:
    batch: list[Change] = []
    partitions = 0
    for change in changes:
        adds = change.step in (Step.CREATE_TOPIC, Step.ADD_PARTITIONS)
        text = (change.values.get("partitions") or "") if adds else ""
        count = int(text) if text.isdecimal() else 0
        if batch and (len(batch) == BATCH_MAX or partitions + count > PARTITIONS_MAX):
            yield batch
            batch, partitions = [], 0
        batch.append(change)
        partitions += count
    if batch:
        yield batch


def _topic(change: Change) -> Topic:
    assert isinstance(change.entry, Topic)
    return change.entry


def _creation(batch: Sequence[Change], validate_only: bool) -> Message:
    new = [
        topics.CreatableTopic(
            name=topic.name,
            num_partitions=topic.partitions or admin.DEFAULTS,
            replication_factor=topic.replication_factor or admin.DEFAULTS,
            configs=[
                topics.CreatableTopicConfig(name=name, value=value) for name, value in topic.configs.items()
            ],
        )
        for topic in map(_topic, batch)
    ]
    return topics.CreateTopicsRequest(topics=new, timeout_ms=admin.TIMEOUT_MS, validate_only=validate_only)


def _configuration(batch: Sequence[Change], validate_only: bool) -> Message:
    resources = [
        admin.altered(admin.TOPIC if each.type == "topic" else admin.GROUP, each.name, each.values.items())
        for each in batch
    ]
    return configs.IncrementalAlterConfigsRequest(resources=resources, validate_only=validate_only)


def _growth(batch: Sequence[Change], validate_only: bool) -> Message:
    grown = [
        topics.CreatePartitionsTopic(name=each.name, count=each.partitions or 0, assignments=None)
        for each in map(_topic, batch)
    ]
    return topics.CreatePartitionsRequest(
        topics=grown, timeout_ms=admin.TIMEOUT_MS, validate_only=validate_only
    )


def _quotas(batch: Sequence[Change], validate_only: bool) -> Message:
    entries = []
    for change in batch:
        assert isinstance(change.entry, Quota)
        entity, limits = change.entry.entity, {} if change.step.deletes else change.entry.limits
        ops = [quotas.OpData(key=key, value=limit) for key, limit in limits.items()]
        ops += [quotas.OpData(key=key, remove=True) for key in change.before if change.step.deletes]
        ops += [quotas.OpData(key=key, remove=True) for key, text in change.values.items() if text is None]
        names = [quotas.EntityData(entity_type=kind, entity_name=name) for kind, name in entity.items()]
        entries.append(quotas.AlterClientQuotasEntryData(entity=names, ops=ops))
    return quotas.AlterClientQuotasRequest(entries=entries, validate_only=validate_only)
