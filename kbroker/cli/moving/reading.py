"""Reads the definitions of a running cluster. Changes nothing."""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, TypeVar

from kbroker.cli.moving.definitions import Definitions, Group, Quota, Topic
from kbroker.client import acls, admin, groups, users
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError, TooOld, error_of, raise_error
from kbroker.config.options import BadValue
from kbroker.config.topic_state import MARKS
from kbroker.config.topics import TOPIC_OPTIONS
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.configs import DescribeConfigsRequest, DescribeConfigsResource
from kbroker.protocol.messages.consumer_groups import ConsumerGroupHeartbeatRequest
from kbroker.protocol.messages.metadata import MetadataResponseTopic
from kbroker.protocol.messages.quotas import DescribeClientQuotasRequest
from kbroker.security.acls import Acl, AclFilter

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


@dataclass(slots=True)
class Reading:
    """A cluster's definitions, and what a file does not hold."""

    definitions: Definitions = field(default_factory=Definitions)
    inherited: dict[str, str] = field(
        default_factory=dict
    )  # from the brokers, and other than kbroker's defaults
    lacks_authorizer: bool = False
    missing_groups: str | None = None  # why the configs of some groups may be missing


async def read_cluster(
    cluster: Cluster, sections: Collection[str], only: Definitions | None = None
) -> Reading:
    """Read these sections. `only`: of the topics and groups, just those that it names."""
    topics = None if only is None else {topic.name for topic in only.topics}
    reading = Reading()
    found = reading.definitions
    for section in sections:
        try:
            if section == "topics":
                found.topics.extend(await cluster.retry(partial(_topics, cluster, topics, reading.inherited)))
            elif section == "acls":
                found.acls.extend(await _acls(cluster))
            elif section == "quotas":
                found.quotas.extend(await _quotas(cluster))
            elif section == "groups" and only is not None:
                found.groups.extend(await _groups(cluster, [group.name for group in only.groups]))
            elif section == "groups":
                await _all_groups(cluster, reading)
            else:
                found.users.extend(await users.describe_users(cluster))
        except TooOld as error:
            raise SectionRefused(section, str(error)) from None
        except KafkaError as error:
            if error.code in _DENIED:
                raise SectionRefused(section, "this user is denied, so log in as a super user") from None
            if error.code != ErrorCode.SECURITY_DISABLED:
                raise
            reading.lacks_authorizer = True
    return reading


def batches(entries: Sequence[T]) -> Iterator[Sequence[T]]:
    """Split entries into those of single requests."""
    return (entries[at : at + BATCH_MAX] for at in range(0, len(entries), BATCH_MAX))


async def _topics(cluster: Cluster, names: Collection[str] | None, inherited: dict[str, str]) -> list[Topic]:
    listed = (await cluster.metadata(None)).topics
    chosen = [each for each in listed if (not each.is_internal if names is None else each.name in names)]
    topics = {topic.name: topic for topic in map(_topic, chosen)}
    async for name, config in _configs(cluster, admin.TOPIC, list(topics)):
        if config.name in _PASSING:
            continue
        if config.config_source == _SET_ON_TOPIC:
            topics[name].configs[config.name] = config.value
        elif _is_no_default(config.name, config.value, is_set=config.config_source in _SET_ON_BROKER):
            inherited[config.name] = config.value
    return [topics[name] for name in sorted(topics)]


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


async def _all_groups(cluster: Cluster, reading: Reading) -> None:
    """Read the configs of all groups. A refusal fails no export, since it failed none before this section existed."""
    try:
        try:
            names = await admin.configured_groups(cluster)
        except TooOld:
            # Kafka 4.0 brought this version and the configs of groups, and only 4.1 their listing.
            if (await cluster.any()).versions.get(ConsumerGroupHeartbeatRequest.API_KEY, (0, 0))[1] < 1:
                return
            reading.missing_groups = "this cluster lists only the groups that exist now"
            names = [group.group_id for group in await groups.list_groups(cluster) if group.group_id]
        reading.definitions.groups.extend(await _groups(cluster, names))
    except KafkaError as error:
        if error.code.retriable:
            raise
        reading.missing_groups = (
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
