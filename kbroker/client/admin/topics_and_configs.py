"""Admin calls for the configs of topics, groups and brokers, and for the offsets of partitions.

A call for several topics returns a result for each. The call for one topic wraps it, and raises the topic's error.
"""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Unpack

from kbroker.client.admin.config_sources import DEFAULT
from kbroker.client.admin.isolation import READ_UNCOMMITTED
from kbroker.client.cluster import Cluster
from kbroker.client.errors import code_of, error_about, raise_error, raise_first
from kbroker.client.routing import BROKER_RESOURCE, TRANSIENT
from kbroker.client.sending import Options
from kbroker.client.tasks import portions
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol.messages.configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResourceResult,
    DescribeConfigsSynonym,
    IncrementalAlterableConfig,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource,
    ListConfigResourcesRequest,
)
from kbroker.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from kbroker.protocol.messages.metadata import MetadataResponseTopic
from kbroker.security.acls import Operation

if TYPE_CHECKING:
    from kbroker.config.options import Option


EARLIEST, LATEST = -2, -1  # ListOffsets' special timestamps
TIMEOUT_MS = 30_000
ASK_AGAIN_SECONDS = 0.25
TOPIC, BROKER, GROUP = 2, BROKER_RESOURCE, 32  # config resource types
SET, DELETE = 0, 1  # IncrementalAlterConfigs' operations
# The maximum number of topics or groups in one request, where all of them would make the request or its response large.
# Brokers accept 10,000 changes per request, and each topic config counts as one.
NAMES_PER_REQUEST = 200
# A broker may not have heard of a topic that was just created.
NOT_YET_KNOWN = frozenset({ErrorCode.UNKNOWN_TOPIC_OR_PARTITION})

# Pairs of a config and its new value. The value None deletes the config.
ConfigChanges = Collection[tuple[str, str | None]]


class OffsetAtTime(NamedTuple):
    """The offset that ListOffsets found, and the timestamp of its record. A missing value is -1."""

    offset: int
    timestamp: int


def is_denied(topic: MetadataResponseTopic, operation: int) -> bool:
    """Return whether Metadata that was requested with `operations` denies the user an ACL operation on the topic.

    A broker older than Kafka 2.3 reports no permissions, and so denies nothing.
    """
    return (rights := topic.topic_authorized_operations) >= 0 and not rights >> operation & 1


async def describe_configs_of(
    cluster: Cluster,
    kind: int,
    names: Sequence[str],
    keys: list[str] | None = None,
    *,
    synonyms: bool = False,
    documentation: bool = False,
    per_request: int | None = None,
    following: set[str] | None = None,
    **options: Unpack[Options],
) -> AsyncIterator[tuple[str, list[DescribeConfigsResourceResult] | KafkaError]]:
    """Yield the name of each topic or group with its configs or its error. A broker must be the only name.

    One request describes at most `per_request` names, by default NAMES_PER_REQUEST. The topics whose replication factor
    follows the cluster are added to `following`.
    """

    def request(some: list[str]) -> DescribeConfigsRequest:
        resources = [
            DescribeConfigsResource(resource_type=kind, resource_name=name, configuration_keys=keys)
            for name in some
        ]
        return DescribeConfigsRequest(
            resources=resources,
            include_synonyms=synonyms,
            include_documentation=documentation,
            include_follows_cluster=following is not None,
        )

    for some in portions(names, per_request or NAMES_PER_REQUEST):
        results = await cluster.send_each(
            some, request, lambda response, _: _by_resource(response.results), **options
        )
        for name, each in results.items():
            if following is not None and not each.error and each.entry.follows_cluster:
                following.add(name)
            yield name, each.error or list(each.entry.configs)


def _by_resource(results: Iterable[Any]) -> dict[str, Any]:
    return {each.resource_name: each for each in results}


async def describe_configs(
    cluster: Cluster, kind: int, name: str, keys: list[str] | None = None, **options: Unpack[Options]
) -> list[DescribeConfigsResourceResult]:
    """Return the configs of a topic, a broker or a group, with their sources, synonyms and documentation."""
    described = describe_configs_of(cluster, kind, [name], keys, synonyms=True, documentation=True, **options)
    [found] = [each async for _, each in described]
    if not isinstance(found, KafkaError):
        return found
    if found.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
        raise KafkaError(found.code, f"there is no topic {name!r}")
    raise found


async def configs_if_permitted(cluster: Cluster, topic: str) -> list[DescribeConfigsResourceResult] | None:
    """Return the configs of a topic, which may have just been created, or None if the user may not read them."""
    [found] = (await cluster.retry(lambda: cluster.metadata([topic], operations=True))).topics
    # Check the permission first, because a refused request would be audited and counted as a denial. A topic that this
    # broker does not know yet has no authorized operations.
    if found.topic_authorized_operations and is_denied(found, Operation.DESCRIBE_CONFIGS):
        return None
    try:
        return await describe_configs(cluster, TOPIC, topic, also=NOT_YET_KNOWN)
    except KafkaError as error:
        if error.code == ErrorCode.TOPIC_AUTHORIZATION_FAILED:
            return None
        raise


async def describe_configs_with_defaults(
    cluster: Cluster, kind: int, name: str, keys: list[str] | None = None
) -> list[DescribeConfigsResourceResult]:
    """Describe configs, and add the default values of the options that a broker lists only while they are set."""
    described = await describe_configs(cluster, kind, name, keys)
    if kind != BROKER or not name:
        return described
    from kbroker.config.broker import BROKER_OPTIONS
    from kbroker.config.describe import LISTED_ONLY_IF_SET

    listed = {each.name for each in described}
    unset = [key for key in LISTED_ONLY_IF_SET if key not in listed and (not keys or key in keys)]
    return described + [_at_default(BROKER_OPTIONS[key]) for key in unset]


def _at_default(option: Option) -> DescribeConfigsResourceResult:
    return DescribeConfigsResourceResult(
        name=option.name,
        value=option.default_text,
        read_only=False,
        config_source=DEFAULT,
        is_sensitive=False,
        synonyms=[DescribeConfigsSynonym(name=option.name, value=option.default_text, source=DEFAULT)],
        config_type=int(option.type),
        documentation=option.doc,
    )


async def configured_groups(cluster: Cluster) -> list[str]:
    """Return the groups that have configs of their own, whether they exist or not."""
    return await config_resources(cluster, GROUP)


async def config_resources(cluster: Cluster, kind: int) -> list[str]:
    """Return the names of all config resources of one type, including resources that the user may not describe."""
    response = await cluster.send(ListConfigResourcesRequest(resource_types=[kind]), oldest=1)
    raise_error(response)
    return [each.resource_name for each in response.config_resources]


async def alter_configs_of(
    cluster: Cluster, kind: int, changes: Mapping[str, ConfigChanges], *, validate_only: bool = False
) -> dict[str, KafkaError | None]:
    """Change the configs of topics or groups with one request, and return each one's error.

    A broker must be the only name.
    """
    results = await cluster.send_each(
        changes,
        lambda names: IncrementalAlterConfigsRequest(
            resources=[altered(kind, name, changes[name]) for name in names], validate_only=validate_only
        ),
        lambda response, _: _by_resource(response.responses),
    )
    return {name: each.error for name, each in results.items()}


async def alter_configs(
    cluster: Cluster,
    kind: int,
    name: str,
    *,
    setting: Mapping[str, str],
    deleting: Iterable[str],
    validate_only: bool = False,
) -> None:
    """Set the configs in `setting`, and reset the configs in `deleting` to their defaults."""
    changes = {name: [*setting.items(), *((key, None) for key in deleting)]}
    raise_first((await alter_configs_of(cluster, kind, changes, validate_only=validate_only)).values())


async def alter_topics(cluster: Cluster, changes: Mapping[str, Mapping[str, str | None]]) -> None:
    """Change configs of several topics in one request, and raise the first error. The value None deletes a config."""
    pairs = {name: values.items() for name, values in changes.items()}
    raise_first((await alter_configs_of(cluster, TOPIC, pairs)).values())


def altered(
    kind: int, name: str, values: Iterable[tuple[str, str | None]]
) -> IncrementalAlterConfigsResource:
    """Build the IncrementalAlterConfigs entry for one topic, broker or group. The value None deletes a config."""
    ops = [
        IncrementalAlterableConfig(name=key, config_operation=DELETE if value is None else SET, value=value)
        for key, value in values
    ]
    return IncrementalAlterConfigsResource(resource_type=kind, resource_name=name, configs=ops)


async def offsets_at(
    cluster: Cluster, wanted: Mapping[PartitionKey, int], *, isolation: int = READ_UNCOMMITTED
) -> dict[PartitionKey, OffsetAtTime]:
    """Return each partition's first offset at or after the `wanted` timestamp, which may be EARLIEST or LATEST.

    Under read_committed, LATEST is the last stable offset. A timestamp lookup in tiered storage waits while the client is
    throttled.
    """

    async def ask_all() -> dict[PartitionKey, OffsetAtTime]:
        by_leader = await cluster.by_leader(wanted)
        responses = await asyncio.gather(
            *(
                _offsets_within_quota(cluster, node, {tp: wanted[tp] for tp in tps}, isolation)
                for node, tps in by_leader.items()
            )
        )
        return {tp: _found(tp, part) for response in responses for tp, part in response.items()}

    return await cluster.retry(ask_all)


async def known_ranges(cluster: Cluster, tps: Iterable[PartitionKey]) -> dict[PartitionKey, range]:
    """Return each partition's offsets from its start to its end, omitting partitions as `known_offsets` does."""
    starts = await known_offsets(cluster, tps, EARLIEST)
    ends = await known_offsets(cluster, starts, LATEST)
    return {tp: range(starts[tp], end) for tp, end in ends.items()}


async def known_offsets(
    cluster: Cluster, tps: Iterable[PartitionKey], when: int, *, isolation: int = READ_UNCOMMITTED
) -> dict[PartitionKey, int]:
    """Return the offsets for the timestamp `when`, omitting partitions whose leader does not report an offset in time."""
    results = await known_offset_results(cluster, tps, when, isolation=isolation)
    return {tp: part.offset for tp, part in results.items()}


async def known_offset_results(
    cluster: Cluster, tps: Iterable[PartitionKey], when: int, *, isolation: int = READ_UNCOMMITTED
) -> dict[PartitionKey, ListOffsetsPartitionResponse]:
    """Return the successful ListOffsets results from which `known_offsets` takes the offsets."""
    wanted = list(tps)
    # Try the cached leaders first. They are usually still correct, and Metadata for thousands of topics costs more than
    # ListOffsets.
    responses = await _ask_leaders(cluster, wanted, when, isolation)
    found = {tp: part for tp, part in responses.items() if not part.error_code}
    missing, deadline = set(wanted) - found.keys(), time.monotonic() + cluster.short_wait_seconds
    while missing:
        await cluster.metadata(sorted({topic for topic, _ in missing}))
        responses = await _ask_leaders(cluster, missing, when, isolation)
        missing = {tp for tp, part in responses.items() if code_of(part.error_code).retriable}
        for tp, part in responses.items():
            if tp not in missing:
                _found(tp, part)  # raises the partition's error
                found[tp] = part
        if not missing or time.monotonic() >= deadline:
            break
        await asyncio.sleep(ASK_AGAIN_SECONDS)
    return found


async def _ask_leaders(
    cluster: Cluster, tps: Iterable[PartitionKey], when: int, isolation: int
) -> dict[PartitionKey, ListOffsetsPartitionResponse]:
    """Return the ListOffsets results of the partitions whose leader is cached and responds."""
    by_leader: dict[int, dict[PartitionKey, int]] = defaultdict(dict)
    for tp in tps:
        if (node := cluster.known_leader(tp)) is not None:
            by_leader[node][tp] = when
    responses = await cluster.ask_each(
        by_leader, lambda node: _list_offsets(cluster, node, by_leader[node], isolation)
    )
    return {tp: part for response in responses.values() for tp, part in _parts_of(response).items()}


async def _offsets_within_quota(
    cluster: Cluster, node: int, wanted: Mapping[PartitionKey, int], isolation: int
) -> dict[PartitionKey, ListOffsetsPartitionResponse]:
    """Send ListOffsets to a leader, and repeat the timestamp lookups that time out while the client is throttled.

    One lookup can exceed the quota enough to throttle the client for minutes. Without the retry, a command that needs
    two lookups would always fail.
    """
    parts: dict[PartitionKey, ListOffsetsPartitionResponse] = {}
    has_warned = False
    while True:
        response = await _list_offsets(cluster, node, wanted, isolation)
        parts |= _parts_of(response)
        late = {tp for tp, part in parts.items() if part.error_code == ErrorCode.REQUEST_TIMED_OUT}
        if not late or not response.throttle_time_ms:
            return parts
        if not has_warned:
            from kbroker.observe.logs import get_logger

            get_logger("client").warning("search by time waits for your consumer_byte_rate", broker=node)
            has_warned = True
        wanted = {tp: when for tp, when in wanted.items() if tp in late}
        await asyncio.sleep(response.throttle_time_ms / 1000)


async def _list_offsets(
    cluster: Cluster, node: int, wanted: Mapping[PartitionKey, int], isolation: int
) -> ListOffsetsResponse:
    topics: dict[str, list[ListOffsetsPartition]] = defaultdict(list)
    for (topic, partition), when in wanted.items():
        topics[topic].append(ListOffsetsPartition(partition_index=partition, timestamp=when))
    request = ListOffsetsRequest(
        replica_id=-1,
        isolation_level=isolation,
        topics=[ListOffsetsTopic(name=name, partitions=parts) for name, parts in topics.items()],
    )
    # The callers repeat the lookups that fail, since a partition may then need another broker.
    response: ListOffsetsResponse = await cluster.send(request, node, newest=7, final=TRANSIENT)
    return response


def _parts_of(response: ListOffsetsResponse) -> dict[PartitionKey, ListOffsetsPartitionResponse]:
    return {
        (topic.name, part.partition_index): part for topic in response.topics for part in topic.partitions
    }


def _found(tp: PartitionKey, part: ListOffsetsPartitionResponse) -> OffsetAtTime:
    if part.error_code:
        raise error_about(f"offsets of {tp[0]}-{tp[1]}", part.error_code)
    return OffsetAtTime(part.offset, part.timestamp)
