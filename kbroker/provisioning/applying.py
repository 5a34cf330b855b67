"""Sends planned changes to the brokers, either to validate them or to make them.

A request may be repeated after a lost response, or by a concurrent run of the same file. "Already exists" is therefore
not an error here. `Provisioner` verifies the result by reading the cluster again.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

from kbroker.client import acls, admin, users
from kbroker.client.cluster import Cluster
from kbroker.client.errors import TooOld, error_of, raise_error
from kbroker.client.replication_factor import begin_moves
from kbroker.config.hints import with_cure
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages import configs, quotas, topics
from kbroker.protocol.wire import Message
from kbroker.provisioning.changes import Change, Step
from kbroker.provisioning.definitions import Group, Quota, Topic, WrongDefinition, label_of
from kbroker.provisioning.reading import BATCH_MAX, batches
from kbroker.provisioning.rights import DENIALS
from kbroker.provisioning.state import State
from kbroker.security.acls import Acl
from kbroker.security.sasl.scram import BY_NAME as MECHANISMS

# The maximum number of partitions in a request for several topics. This is half of what brokers accept in one request.
PARTITIONS_MAX = 5_000

_FIXES = {
    ErrorCode.INVALID_CONFIG: "correct the entry, or pass --skip-config NAME",
    ErrorCode.INVALID_REPLICATION_FACTOR: "start more brokers, or pass --replication-factor {brokers}",
}
# Names that other tools list among a topic's configs, mapped to the topic field to use instead. The usual advice,
# --skip-config, would discard the value.
_FIELDS = {
    "partitions": "partitions",
    "num.partitions": "partitions",
    "replication.factor": "replication_factor",
    "replication_factor": "replication_factor",
    "default.replication.factor": "replication_factor",
}

# A rejected change, and the error that the broker returned for it.
Refusal = tuple[Change, KafkaError]


class Denied(KafkaError):
    """The client is not authorized to make a change."""

    def __init__(self, change: Change, code: ErrorCode) -> None:
        super().__init__(code)
        self.change = change


async def read_defaults(cluster: Cluster, name: str, state: State) -> None:
    """Store the brokers' defaults for new topics in `state`, using a validate-only CreateTopics."""
    request = _creation([Change(Step.CREATE_TOPIC, Topic(name))], validate_only=True)
    with suppress(TooOld):
        [result] = (await (await cluster.controller()).ask(request, oldest=5)).topics
        # An error is ignored here, because `validate` reports it later.
        if not result.error_code and result.num_partitions > 0:
            state.default_partitions, state.default_replicas = (
                result.num_partitions,
                result.replication_factor,
            )
            state.default_configs = {
                each.name: each.value for each in result.configs or () if each.value is not None
            }


async def validate(cluster: Cluster, step: Step, changes: Sequence[Change]) -> list[Refusal]:
    """Have the brokers validate the changes of one step, and return the changes that the client is not authorized to make.

    Raises WrongDefinition for the first change that is rejected for any other reason.
    """
    if changes[0].type not in ("topic", "group", "quota") or step in (Step.ADD_REPLICAS, Step.DELETE_TOPIC):
        return []  # the APIs for these changes have no validate-only mode
    denied = []
    for batch in _by_partitions(changes):
        for change, error in await cluster.retry(partial(_send, cluster, step, batch, validate_only=True)):
            if error.code not in DENIALS:
                raise WrongDefinition(_with_fix(change, error, len(cluster.brokers)), label_of(change.entry))
            denied.append((change, error))
    return denied


async def apply(
    cluster: Cluster, step: Step, changes: Sequence[Change], state: State, passwords: Mapping[str, str]
) -> set[str]:
    """Make the changes of one step, and return the names of the topics that already existed.

    Raises Denied if the client is not authorized.

    Requests are sent one at a time, and the first failure stops the rest.
    """
    existing: set[str] = set()
    if isinstance(changes[0].entry, Acl):
        with _naming_denial(changes[0]):
            for some in batches([each.entry for each in changes if isinstance(each.entry, Acl)]):
                await (acls.delete if step.deletes else acls.create)(cluster, some)
    elif step is Step.ADD_REPLICAS:
        with _naming_denial(changes[0]):
            await _add_replicas(cluster, changes)
    elif changes[0].type == "user" or step is Step.DELETE_TOPIC:
        for change in changes:
            with _naming_denial(change):
                await _apply_one(cluster, change, state, passwords)
    else:
        for batch in _by_partitions(changes):
            send = partial(_send, cluster, step, batch, validate_only=False)
            for change, error in await cluster.retry(send):
                if error.code is not ErrorCode.TOPIC_ALREADY_EXISTS:
                    with _naming_denial(change):
                        raise error
                existing.add(change.name)
    return existing


@contextmanager
def _naming_denial(change: Change) -> Iterator[None]:
    try:
        yield
    except KafkaError as error:
        if error.code in DENIALS:
            raise Denied(change, error.code) from None
        raise


def _with_fix(change: Change, error: KafkaError, brokers: int) -> str:
    configs = change.entry.configs if isinstance(change.entry, Topic | Group) else {}
    name = min(configs.keys() & _FIELDS, default=None)
    if name and error.code is ErrorCode.INVALID_CONFIG and change.type == "topic":
        return f"{change.entry} has {name} among its configs. Remove it, and set the topic's `{_FIELDS[name]}` field"
    fix = _FIXES.get(error.code, "correct or remove the entry").format(brokers=brokers)
    return f"{with_cure(error, configs, clearing='omit {} to use its default').message}; {fix}"


async def _apply_one(cluster: Cluster, change: Change, state: State, passwords: Mapping[str, str]) -> None:
    if change.step is Step.DELETE_TOPIC:
        await _delete_topic(cluster, change)
    elif change.step is Step.DELETE_USER:
        for mechanism in state.iterations[change.name]:
            await users.delete_credential(cluster, change.name, mechanism)
    else:
        await _set_password(cluster, change.name, passwords[change.name], state)


async def _set_password(cluster: Cluster, user: str, password: str, state: State) -> None:
    """Set a user's password for every SCRAM mechanism.

    A run detects an outdated password by logging in, which may not be possible with every mechanism. The mechanisms that
    were tested are set last, so that the next run still detects the old password if this run is interrupted.
    """
    for mechanism in sorted(MECHANISMS, key=state.logins.get(user, {}).__contains__):
        iterations = state.iterations.get(user, {}).get(mechanism, users.ITERATIONS_MIN)
        await cluster.retry(partial(users.set_password, cluster, user, mechanism, password, iterations))


async def _delete_topic(cluster: Cluster, change: Change) -> None:
    # Delete by name only if the topic has no id, as in Kafka before 2.8.
    if any(change.topic_id):
        await admin.delete_topic_by_id(cluster, change.topic_id)
    else:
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


async def _send(
    cluster: Cluster, step: Step, batch: Sequence[Change], *, validate_only: bool
) -> list[Refusal]:
    """Send topic, group or quota changes in one request, and return the rejected changes. Retriable errors are raised."""
    controller = await cluster.controller()
    results: dict[str, Any] = {}  # each result in the response, by `Change.name`
    harmless = None
    if step is Step.CREATE_TOPIC:
        response = await controller.ask(_creation(batch, validate_only), oldest=1)
        results = {each.name: each for each in response.topics}
        harmless = ErrorCode.TOPIC_ALREADY_EXISTS if validate_only else None
    elif step is Step.ADD_PARTITIONS:
        results = {each.name: each for each in (await controller.ask(_growth(batch, validate_only))).results}
        harmless = None if validate_only else ErrorCode.INVALID_PARTITIONS
    elif step in (Step.CONFIGURE_TOPIC, Step.CONFIGURE_GROUP):
        response = await controller.ask(_configuration(batch, validate_only))
        results = {each.resource_name: each for each in response.responses}
    elif step in (Step.SET_QUOTA, Step.DELETE_QUOTA):
        results = {
            Quota({part.entity_type: part.entity_name for part in each.entity}, {}).name: each
            for each in (await controller.ask(_quotas(batch, validate_only))).entries
        }
    refusals, by_name = [], {change.name: change for change in batch}
    for name, result in results.items():
        if (error := error_of(result)) and error.code != harmless:
            words = (error.message or error.code.name).rstrip(".")
            # Kafka may respell the IP address of a quota entity, in which case the name matches no change.
            change = by_name.get(name, batch[0])
            error = KafkaError(error.code, f"{label_of(change.entry)} was rejected: {words}")
            if error.code.retriable:
                raise error
            refusals.append((change, error))
    return refusals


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
