"""Admin calls for topics, partitions, configs and offsets. Each call sends its request to the responsible broker."""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple

from kbroker.client.admin.config_sources import DEFAULT
from kbroker.client.admin.isolation import READ_UNCOMMITTED
from kbroker.client.cluster import Cluster
from kbroker.client.errors import code_of, error_about, error_of, raise_error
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
from kbroker.protocol.messages.topics import (
    CreatableReplicaAssignment,
    CreatableTopic,
    CreatableTopicConfig,
    CreatableTopicResult,
    CreatePartitionsRequest,
    CreatePartitionsTopic,
    CreateTopicsRequest,
    DeletableTopicResult,
    DeleteTopicsRequest,
    DeleteTopicState,
)

if TYPE_CHECKING:
    from kbroker.config.options import Option


EARLIEST, LATEST = -2, -1  # ListOffsets' special timestamps
TIMEOUT_MS = 30_000
ASK_AGAIN_SECONDS = 0.25
TOPIC, BROKER, GROUP = 2, 4, 32  # config resource types
SET, DELETE = 0, 1  # IncrementalAlterConfigs' operations
DEFAULTS = -1  # as a partition count or replication factor, selects the broker's default (KIP-464)


class OffsetAtTime(NamedTuple):
    """The offset that ListOffsets found, and the timestamp of its record. A missing value is -1."""

    offset: int
    timestamp: int


async def create_topic(
    cluster: Cluster,
    name: str,
    *,
    partitions: int,
    replicas: int,
    configs: Mapping[str, str],
    assignment: Sequence[list[int]] = (),
) -> CreatableTopicResult:
    """Create a topic, and wait until each of its partitions has a leader.

    `assignment` lists the replicas of each partition.
    """
    topic = CreatableTopic(
        name=name,
        num_partitions=partitions,
        replication_factor=replicas,
        assignments=[
            CreatableReplicaAssignment(partition_index=index, broker_ids=brokers)
            for index, brokers in enumerate(assignment)
        ],
        configs=[CreatableTopicConfig(name=key, value=value) for key, value in configs.items()],
    )
    request = CreateTopicsRequest(topics=[topic], timeout_ms=TIMEOUT_MS)

    async def create() -> CreatableTopicResult:
        [result] = (await (await cluster.controller()).ask(request, oldest=4)).topics
        raise_error(result)
        assert isinstance(result, CreatableTopicResult)
        return result

    async def led() -> None:
        topic = await cluster.topic(name)
        for part in topic.partitions:
            if part.leader_id < 0:
                raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE)

    created = await cluster.retry(create)
    await cluster.retry(led, also=frozenset({ErrorCode.UNKNOWN_TOPIC_OR_PARTITION}))
    return created


def is_denied(topic: MetadataResponseTopic, operation: int) -> bool:
    """Return whether Metadata that was requested with `operations` denies the user an ACL operation on the topic.

    A broker older than Kafka 2.3 reports no permissions, and so denies nothing.
    """
    return (rights := topic.topic_authorized_operations) >= 0 and not rights >> operation & 1


async def delete_topics(cluster: Cluster, names: list[str]) -> list[DeletableTopicResult]:
    """Delete topics, and return the result for each topic."""
    controller = await cluster.controller()
    response = await controller.ask(DeleteTopicsRequest(topic_names=names, timeout_ms=TIMEOUT_MS), newest=5)
    return list(response.responses)


async def delete_described_topics(
    cluster: Cluster, topics: Sequence[MetadataResponseTopic]
) -> dict[str, KafkaError | None]:
    """Delete exactly these topics, and return each one's error by name. A newer topic of the same name is kept.

    Before Kafka 2.8, topics have no ids and are deleted by name.
    """
    names = {bytes(each.topic_id): each.name or "" for each in topics}
    controller = await cluster.controller()
    if controller.version(DeleteTopicsRequest) < 6 or not all(map(any, names)):
        results = await delete_topics(cluster, [each.name or "" for each in topics])
        return {each.name or "": error_of(each) for each in results}
    request = DeleteTopicsRequest(
        topics=[DeleteTopicState(topic_id=id) for id in names], timeout_ms=TIMEOUT_MS
    )
    gone = KafkaError(
        ErrorCode.UNKNOWN_TOPIC_ID,
        "the topic was already deleted, and a new topic with the same name would not be affected",
    )
    return {
        names[bytes(each.topic_id)]: gone if each.error_code == gone.code else error_of(each)
        for each in (await controller.ask(request)).responses
    }


async def delete_topic_by_id(cluster: Cluster, topic_id: bytes) -> None:
    """Delete the topic with this id, if it still exists. A newer topic with the same name is not affected."""
    request = DeleteTopicsRequest(topics=[DeleteTopicState(topic_id=topic_id)], timeout_ms=TIMEOUT_MS)

    async def delete() -> None:
        [result] = (await (await cluster.controller()).ask(request, oldest=6)).responses
        if result.error_code != ErrorCode.UNKNOWN_TOPIC_ID:
            raise_error(result)

    await cluster.retry(delete)


async def add_partitions(cluster: Cluster, name: str, count: int) -> None:
    """Grow a topic to `count` partitions."""
    asked = CreatePartitionsTopic(name=name, count=count, assignments=None)
    controller = await cluster.controller()
    response = await controller.ask(CreatePartitionsRequest(topics=[asked], timeout_ms=TIMEOUT_MS))
    raise_error(response.results[0])


async def describe_configs(
    cluster: Cluster, kind: int, name: str, keys: list[str] | None = None
) -> list[DescribeConfigsResourceResult]:
    """Return the configs of a topic, a broker or a group, with their sources, synonyms and documentation."""
    request = DescribeConfigsRequest(
        resources=[DescribeConfigsResource(resource_type=kind, resource_name=name, configuration_keys=keys)],
        include_synonyms=True,
        include_documentation=True,
    )
    # Only the broker itself knows its static configs.
    connection = await cluster.broker(int(name)) if kind == BROKER and name else await cluster.any()
    [result] = (await connection.ask(request, newest=4)).results
    error = error_of(result)
    if error is not None:
        if error.code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
            raise KafkaError(error.code, f"there is no topic {name!r}")
        raise error
    return list(result.configs)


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
    response = await (await cluster.any()).ask(ListConfigResourcesRequest(resource_types=[kind]), oldest=1)
    raise_error(response)
    return [each.resource_name for each in response.config_resources]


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
    resource = altered(kind, name, [*setting.items(), *((key, None) for key in deleting)])
    connection = await cluster.broker(int(name)) if kind == BROKER and name else await cluster.controller()
    response = await connection.ask(
        IncrementalAlterConfigsRequest(resources=[resource], validate_only=validate_only)
    )
    raise_error(response.responses[0])


async def alter_topics(cluster: Cluster, changes: Mapping[str, Mapping[str, str | None]]) -> None:
    """Change configs of several topics in one request, and raise the first error. The value None deletes a config."""
    resources = [altered(TOPIC, name, values.items()) for name, values in changes.items()]
    response = await (await cluster.controller()).ask(IncrementalAlterConfigsRequest(resources=resources))
    for result in response.responses:
        raise_error(result)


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
    wanted = list(tps)
    # Try the cached leaders first. They are usually still correct, and Metadata for thousands of topics costs more than
    # ListOffsets.
    responses = await _ask_leaders(cluster, wanted, when, isolation)
    found = {tp: part.offset for tp, part in responses.items() if not part.error_code}
    missing, deadline = set(wanted) - found.keys(), time.monotonic() + cluster.short_wait_seconds
    while missing:
        await cluster.metadata(sorted({topic for topic, _ in missing}))
        responses = await _ask_leaders(cluster, missing, when, isolation)
        missing = {tp for tp, part in responses.items() if code_of(part.error_code).retriable}
        found |= {tp: _found(tp, part).offset for tp, part in responses.items() if tp not in missing}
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
    response: ListOffsetsResponse = await (await cluster.broker(node)).ask(request, newest=7)
    return response


def _parts_of(response: ListOffsetsResponse) -> dict[PartitionKey, ListOffsetsPartitionResponse]:
    return {
        (topic.name, part.partition_index): part for topic in response.topics for part in topic.partitions
    }


def _found(tp: PartitionKey, part: ListOffsetsPartitionResponse) -> OffsetAtTime:
    if part.error_code:
        raise error_about(f"offsets of {tp[0]}-{tp[1]}", part.error_code)
    return OffsetAtTime(part.offset, part.timestamp)
