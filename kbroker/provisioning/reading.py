"""Reads the definitions of a running cluster. Changes nothing."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Sequence
from functools import partial
from typing import Any, TypeVar

from kbroker.client import acls, admin, groups, users
from kbroker.client.cluster import Cluster
from kbroker.client.consequences import is_relevant
from kbroker.client.errors import ClientError, TooOld, error_of, raise_error
from kbroker.client.hidden_topics import undescribable
from kbroker.config.options import DEAD_LETTER_TOPIC, BadValue
from kbroker.config.topic_state import MARKS, MIRROR_SOURCE
from kbroker.config.topics import TOPIC_OPTIONS
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.configs import DescribeConfigsRequest, DescribeConfigsResource
from kbroker.protocol.messages.consumer_groups import ConsumerGroupHeartbeatRequest
from kbroker.protocol.messages.metadata import MetadataResponseTopic
from kbroker.protocol.messages.quotas import DescribeClientQuotasRequest
from kbroker.provisioning.changes import some_names
from kbroker.provisioning.definitions import Definitions, Group, Quota, Topic, User
from kbroker.provisioning.logins import principal_of
from kbroker.provisioning.rights import DENIALS, Right, advice_for, to_describe
from kbroker.provisioning.state import State
from kbroker.security.acls import Acl, AclFilter, Operation, Resource

T = TypeVar("T")

# Entries in one request. Brokers take 10,000 changes in one, and a topic's configs count too.
BATCH_MAX = 200

_SET_ON_TOPIC, _SET_ON_BROKER, _SET_ON_GROUP = 1, (2, 3, 4), 8  # sources of a config
# These name the brokers of a reassignment in the source, or hold the state of a restore or a mirror there.
_PASSING = (
    "leader.replication.throttled.replicas",
    "follower.replication.throttled.replicas",
    *MARKS,
)
_TO_LIST = {
    "acls": Right(Operation.DESCRIBE),
    "users": Right(Operation.DESCRIBE),
    "quotas": Right(Operation.DESCRIBE_CONFIGS),
    "groups": Right(Operation.DESCRIBE_CONFIGS),
}


class SectionRefused(ClientError):
    """The cluster does not list the entries of some sections."""

    def __init__(self, sections: Sequence[str], why: str) -> None:
        super().__init__(f"the cluster does not list its {' and '.join(sections)}: {why}")
        self.sections, self.why = sections, why


class _Denied(KafkaError):
    """The login lacks rights on some topics or groups."""

    def __init__(self, code: ErrorCode, rights: Sequence[Right]) -> None:
        super().__init__(code)
        self.rights = rights


async def read_cluster(cluster: Cluster, sections: Collection[str], only: Definitions | None = None) -> State:
    """Read these sections. `only`: of the topics and groups, just those that it names or prunes."""
    state = State(brokers=len((await cluster.metadata([])).brokers))
    denied: dict[str, Sequence[Right]] = {}
    for section in sections:
        try:
            await _read_section(cluster, section, only, state)
        except TooOld as error:
            raise SectionRefused([section], str(error)) from None
        except KafkaError as error:
            if error.code in DENIALS:  # go on, so that one refusal names all missing rights
                denied[section] = _rights_in(error, section)
            elif error.code == ErrorCode.SECURITY_DISABLED:
                state.lacks_authorizer = True
            else:
                raise
    if denied:
        rights = [right for some in denied.values() for right in some]
        raise SectionRefused(
            list(denied), f"this user is not authorized, so {_advice(cluster, only, rights)}"
        )
    if only is not None and only.prunes("topics"):
        await _find_hidden_topics(cluster, only, state)
        if state.topic_ids.keys() - {topic.name for topic in only.topics}:
            await _dead_letter_topics(cluster, only, state)
    return state


def why_hidden(cluster: Cluster, only: Definitions, names: Sequence[str]) -> str:
    """Return the cause and the fix for topics that this login may not describe."""
    return (
        f"this user is not allowed to describe {some_names(names)}: "
        f"{_advice(cluster, only, to_describe(names))}, and remove any DENY that hides them"
    )


def batches(entries: Sequence[T]) -> Iterator[Sequence[T]]:
    """Split entries into those of single requests."""
    return (entries[at : at + BATCH_MAX] for at in range(0, len(entries), BATCH_MAX))


async def _read_section(cluster: Cluster, section: str, only: Definitions | None, state: State) -> None:
    found = state.definitions
    if section == "topics":
        found.topics.extend(await cluster.retry(partial(_topics, cluster, only, state)))
    elif section == "acls":
        found.acls.extend(await _acls(cluster))
    elif section == "quotas":
        found.quotas.extend(await _quotas(cluster))
    elif section == "groups":
        found.groups.extend(await _groups(cluster, [group.name for group in only.groups] if only else []))
        if only is None or only.prunes("groups"):
            await _other_groups(cluster, only, state, lambda name: only is None or only.claims(name))
    else:
        state.iterations = await users.describe_users(cluster)
        found.users.extend(map(User, state.iterations))


def _rights_in(denial: KafkaError, section: str) -> Sequence[Right]:
    return denial.rights if isinstance(denial, _Denied) else [_TO_LIST[section]]


def _advice(cluster: Cluster, only: Definitions | None, rights: Sequence[Right]) -> str:
    return advice_for(rights, principal_of(cluster), only.prefixes if only else (), cluster.commands)


async def _topics(cluster: Cluster, only: Definitions | None, state: State) -> list[Topic]:
    chosen = [each for each in (await cluster.metadata(None)).topics if not each.is_internal]
    declared = {topic.name: topic.configs for topic in only.topics} if only else {}
    if only is not None:
        prunes = only.prunes("topics")
        chosen = [
            each for each in chosen if each.name in declared or (prunes and only.claims(each.name or ""))
        ]
    state.topic_ids = {each.name or "": bytes(each.topic_id) for each in chosen}
    topics = {topic.name: topic for topic in map(_topic, chosen)}
    async for name, config in _configs(cluster, admin.TOPIC, list(topics)):
        if config.name == MIRROR_SOURCE and config.config_source == _SET_ON_TOPIC:
            state.mirrored.add(name)
        if is_relevant(config.name, config.config_source):
            state.topic_configs.setdefault(name, {})[config.name] = config.value
        if config.name in _PASSING and config.name not in declared.get(name, ()):
            continue
        if config.config_source == _SET_ON_TOPIC:
            topics[name].configs[config.name] = config.value
        elif only is None and _is_no_default(
            config.name, config.value, is_set=config.config_source in _SET_ON_BROKER
        ):
            state.inherited[config.name] = config.value
    return [topics[name] for name in sorted(topics)]


async def _find_hidden_topics(cluster: Cluster, only: Definitions, state: State) -> None:
    """Note the claimed names that this login may not describe. Metadata omits them, and refuses them by name.

    A login that may list the cluster's config resources learns every topic's name. Any other tries the prefixes
    themselves, and the names in the ACLs that it can read.
    """
    try:
        names = set(await admin.config_resources(cluster, admin.TOPIC))
    except (TooOld, KafkaError):
        names = set(only.prefixes)
        try:
            found = await acls.describe(cluster, [AclFilter()])
            names.update(acl.name for acl in found if acl.resource == Resource.TOPIC)
        except (KafkaError, ClientError) as error:
            if isinstance(error, KafkaError) and error.code in DENIALS:
                state.unseen_topics = f"to find such topics, {_advice(cluster, only, [_TO_LIST['acls']])}"
    asked = [
        name
        for name in sorted(names - state.topic_ids.keys())
        if only.claims(name) and re.fullmatch(r"[A-Za-z0-9._-]+", name)
    ]
    state.hidden_topics = await undescribable(cluster, asked)
    if state.hidden_topics:
        state.missing_topics = why_hidden(cluster, only, state.hidden_topics)


async def _dead_letter_topics(cluster: Cluster, only: Definitions, state: State) -> None:
    """Read the configs of all groups, because another team's group may write to a topic with the file's prefix."""
    every = State()
    await _other_groups(cluster, only, every, lambda name: True)
    state.missing_dead_letter_topics = every.missing_groups
    state.dead_letter_topics = {
        group.name: group.configs[DEAD_LETTER_TOPIC]
        for group in (*state.definitions.groups, *every.definitions.groups)
        if DEAD_LETTER_TOPIC in group.configs
    }


def _is_no_default(name: str, value: str, *, is_set: bool) -> bool:
    """Compare an inherited value with kbroker's default. Kafka labels that of log.retention.hours a default too."""
    if (option := TOPIC_OPTIONS.get(name)) is None:
        return is_set
    try:
        return bool(option.parse(value) != option.default)
    except BadValue:
        return True


async def _configs(cluster: Cluster, kind: int, names: Sequence[str]) -> AsyncIterator[tuple[str, Any]]:
    """Yield each config with a value of these topics or groups, behind their name."""
    resource = Resource.TOPIC if kind == admin.TOPIC else Resource.GROUP
    denied: dict[str, ErrorCode] = {}
    for batch in batches(names):
        resources = [
            DescribeConfigsResource(resource_type=kind, resource_name=name, configuration_keys=None)
            for name in batch
        ]
        response = await (await cluster.any()).ask(DescribeConfigsRequest(resources=resources), oldest=1)
        for result in response.results:
            if (error := error_of(result)) and error.code in DENIALS:
                denied[result.resource_name] = error.code
            elif error:
                raise KafkaError(
                    error.code,
                    f"the configs of {resource.name.lower()} {result.resource_name} cannot be read",
                )
            for config in sorted(result.configs, key=lambda config: config.name):
                if config.value is not None:
                    yield result.resource_name, config
    if denied:
        raise _Denied(
            max(denied.values()), [Right(Operation.DESCRIBE_CONFIGS, resource, name) for name in denied]
        )


async def _other_groups(
    cluster: Cluster, only: Definitions | None, state: State, is_wanted: Callable[[str], bool]
) -> None:
    """Add the groups that only a listing names. A refusal fails no export: it failed none before 0.6.0."""
    try:
        try:
            names = await admin.configured_groups(cluster)
        except TooOld:
            # Kafka 4.0 brought this version and the configs of groups, and only 4.1 their listing.
            if (await cluster.any()).versions.get(ConsumerGroupHeartbeatRequest.API_KEY, (0, 0))[1] < 1:
                return
            state.missing_groups = "this cluster lists only the groups that exist now"
            names = [group.group_id for group in await groups.list_groups(cluster) if group.group_id]
        others = set(filter(is_wanted, names)).difference(group.name for group in state.definitions.groups)
        state.definitions.groups.extend(await _groups(cluster, list(others)))
    except KafkaError as error:
        if error.code.retriable:
            raise
        state.missing_groups = (
            f"this user is not authorized, so {_advice(cluster, only, _rights_in(error, 'groups'))}"
            if error.code in DENIALS
            else str(error)
        )


async def _groups(cluster: Cluster, names: Sequence[str]) -> list[Group]:
    found: dict[str, Group] = {}
    async for name, config in _configs(cluster, admin.GROUP, sorted(names)):
        if config.config_source == _SET_ON_GROUP:
            found.setdefault(name, Group(name, {})).configs[config.name] = config.value
    return list(found.values())


def _topic(listed: MetadataResponseTopic) -> Topic:
    raise_error(listed)
    replicas = min(len(each.replica_nodes) for each in listed.partitions)  # one that is being moved has more
    return Topic(listed.name or "", len(listed.partitions), replicas)


async def _acls(cluster: Cluster) -> list[Acl]:
    found = await acls.describe(cluster, [AclFilter()])
    for acl in found:
        try:
            acl.in_words()
        except ValueError as error:
            raise SectionRefused(
                ["acls"], f"an ACL of {acl.principal} has a type that kbroker does not support ({error})"
            ) from None
    return found


async def _quotas(cluster: Cluster) -> list[Quota]:
    response = await (await cluster.any()).ask(DescribeClientQuotasRequest(components=[], strict=False))
    raise_error(response)
    quotas = [
        Quota(
            dict(sorted((each.entity_type, each.entity_name) for each in entry.entity)),
            dict(sorted((each.key, each.value) for each in entry.values)),
        )
        for entry in response.entries or ()
    ]
    return sorted(quotas, key=str)
