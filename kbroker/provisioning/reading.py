"""Reads the definitions of a running cluster. Changes nothing."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from kbroker.client import acls, admin, groups, users
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError, TooOld, error_of, raise_error
from kbroker.config.options import DEAD_LETTER_TOPIC, BadValue
from kbroker.config.topic_state import MARKS
from kbroker.config.topics import TOPIC_OPTIONS
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.configs import DescribeConfigsRequest, DescribeConfigsResource
from kbroker.protocol.messages.consumer_groups import ConsumerGroupHeartbeatRequest
from kbroker.protocol.messages.metadata import MetadataResponseTopic
from kbroker.protocol.messages.quotas import DescribeClientQuotasRequest
from kbroker.provisioning.definitions import Definitions, Group, Quota, Topic, User
from kbroker.provisioning.state import State
from kbroker.security.acls import Acl, AclFilter, Resource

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
_DENIED = (ErrorCode.CLUSTER_AUTHORIZATION_FAILED, ErrorCode.GROUP_AUTHORIZATION_FAILED)


class SectionRefused(ClientError):
    """The cluster does not list the entries of a section."""

    def __init__(self, section: str, why: str) -> None:
        super().__init__(f"the cluster does not list its {section}: {why}")
        self.section = section


async def read_cluster(cluster: Cluster, sections: Collection[str], only: Definitions | None = None) -> State:
    """Read these sections. `only`: of the topics and groups, just those that it names or prunes."""
    state = State(brokers=len((await cluster.metadata([])).brokers))
    found = state.definitions
    for section in sections:
        try:
            if section == "topics":
                found.topics.extend(await cluster.retry(partial(_topics, cluster, only, state)))
            elif section == "acls":
                found.acls.extend(await _acls(cluster))
            elif section == "quotas":
                found.quotas.extend(await _quotas(cluster))
            elif section == "groups":
                names = {group.name for group in only.groups} if only else set()
                found.groups.extend(await _groups(cluster, list(names)))
                if only is None or only.prunes("groups"):
                    await _other_groups(cluster, state, lambda name: only is None or only.claims(name))
            else:
                state.iterations = await users.describe_users(cluster)
                found.users.extend(map(User, state.iterations))
        except TooOld as error:
            raise SectionRefused(section, str(error)) from None
        except KafkaError as error:
            if error.code in _DENIED:
                raise SectionRefused(section, "this user is denied, so log in as a super user") from None
            if error.code != ErrorCode.SECURITY_DISABLED:
                raise
            state.lacks_authorizer = True
    if only is not None and only.prunes("topics"):
        state.hidden_topics = await _hidden_topics(cluster, only, state)
        if state.topic_ids.keys() - {topic.name for topic in only.topics}:
            await _dead_letter_topics(cluster, state)
    return state


def batches(entries: Sequence[T]) -> Iterator[Sequence[T]]:
    """Split entries into those of single requests."""
    return (entries[at : at + BATCH_MAX] for at in range(0, len(entries), BATCH_MAX))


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
        if config.name in _PASSING and config.name not in declared.get(name, ()):
            continue
        if config.config_source == _SET_ON_TOPIC:
            topics[name].configs[config.name] = config.value
        elif only is None and _is_no_default(
            config.name, config.value, is_set=config.config_source in _SET_ON_BROKER
        ):
            state.inherited[config.name] = config.value
    return [topics[name] for name in sorted(topics)]


async def _hidden_topics(cluster: Cluster, only: Definitions, state: State) -> list[str]:
    """Return the claimed names that this login may not describe. Metadata omits them, and refuses them by name.

    A login that may list the cluster's config resources learns every topic's name. Any other tries the prefixes
    themselves, and the names in the ACLs that it can read.
    """
    try:
        names = set(await admin.config_resources(cluster, admin.TOPIC))
    except (TooOld, KafkaError):
        names = set(only.prefixes)
        with suppress(KafkaError, ClientError):
            found = await acls.describe(cluster, [AclFilter()])
            names.update(acl.name for acl in found if acl.resource == Resource.TOPIC)
    asked = [
        name
        for name in sorted(names - state.topic_ids.keys())
        if only.claims(name) and re.fullmatch(r"[A-Za-z0-9._-]+", name)
    ]
    return [
        topic.name or ""
        for batch in batches(asked)
        for topic in (await cluster.metadata(list(batch))).topics
        if topic.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
    ]


async def _dead_letter_topics(cluster: Cluster, state: State) -> None:
    """Read the configs of all groups, because another team's group may write to a topic with the file's prefix."""
    every = State()
    await _other_groups(cluster, every, lambda name: True)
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
    for batch in batches(names):
        resources = [
            DescribeConfigsResource(resource_type=kind, resource_name=name, configuration_keys=None)
            for name in batch
        ]
        response = await (await cluster.any()).ask(DescribeConfigsRequest(resources=resources), oldest=1)
        for result in response.results:
            if error := error_of(result):
                what = "topic" if kind == admin.TOPIC else "group"
                raise KafkaError(error.code, f"the configs of {what} {result.resource_name} cannot be read")
            for config in sorted(result.configs, key=lambda config: config.name):
                if config.value is not None:
                    yield result.resource_name, config


async def _other_groups(cluster: Cluster, state: State, is_wanted: Callable[[str], bool]) -> None:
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
            "this user is denied, so log in as a super user" if error.code in _DENIED else str(error)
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
                "acls", f"one of {acl.principal} is of a kind that kbroker lacks ({error})"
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
