"""Admin calls that create, grow and delete topics.

A call for several topics sends one request, and returns a result for each topic. The call for one topic wraps it, and
raises the topic's error. A repeated request is rejected if its first attempt has taken effect, so after such a rejection
the calls check whether the topic is as requested.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from kbroker.client.admin.topics_and_configs import NOT_YET_KNOWN, TIMEOUT_MS, TOPIC, describe_configs
from kbroker.client.cluster import Cluster
from kbroker.client.errors import OutcomeUnknown, raise_first
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.metadata import MetadataResponseTopic
from kbroker.protocol.messages.topics import (
    CreatableReplicaAssignment,
    CreatableTopic,
    CreatableTopicConfig,
    CreatableTopicResult,
    CreatePartitionsRequest,
    CreatePartitionsTopic,
    CreateTopicsRequest,
    DeleteTopicsRequest,
    DeleteTopicState,
)

DEFAULTS = -1  # as a partition count or replication factor, selects the broker's default (KIP-464)


class NewTopic(NamedTuple):
    """A topic to create. `assignment` lists the replicas of each partition.

    Set `follows_cluster` if the user did not specify `replicas`. The controller then adds replicas up to the default.
    """

    partitions: int = DEFAULTS
    replicas: int = DEFAULTS
    configs: Mapping[str, str] = {}
    assignment: Sequence[list[int]] = ()
    follows_cluster: bool = False


async def create_topics(
    cluster: Cluster, topics: Mapping[str, NewTopic], *, validate_only: bool = False
) -> dict[str, CreatableTopicResult | KafkaError]:
    """Create topics with one request, and return each topic's result or error."""

    def creatable(name: str, topic: NewTopic) -> CreatableTopic:
        return CreatableTopic(
            name=name,
            num_partitions=topic.partitions,
            replication_factor=topic.replicas,
            assignments=[
                CreatableReplicaAssignment(partition_index=index, broker_ids=brokers)
                for index, brokers in enumerate(topic.assignment)
            ],
            configs=[CreatableTopicConfig(name=key, value=value) for key, value in topic.configs.items()],
            follows_cluster=topic.follows_cluster,
        )

    results = await cluster.send_each(
        topics,
        lambda names: CreateTopicsRequest(
            topics=[creatable(name, topics[name]) for name in names],
            timeout_ms=TIMEOUT_MS,
            validate_only=validate_only,
        ),
        lambda response, _: {each.name: each for each in response.topics},
        oldest=4,
    )
    return {name: each.error or each.entry for name, each in results.items()}


async def create_topic(
    cluster: Cluster,
    name: str,
    *,
    partitions: int,
    replicas: int,
    configs: Mapping[str, str],
    assignment: Sequence[list[int]] = (),
    follows_cluster: bool = False,
    awaits_leaders: bool = True,
) -> bytes:
    """Create a topic and return its id, by default once each of its partitions has a leader.

    If the topic exists after an attempt whose response was lost, it counts as created if it has the requested settings.
    """

    async def led() -> MetadataResponseTopic:
        topic = await cluster.topic(name)
        if any(part.leader_id < 0 for part in topic.partitions):
            raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE)
        return topic

    wanted = NewTopic(partitions, replicas, configs, assignment, follows_cluster)
    created = (await create_topics(cluster, {name: wanted}))[name]
    if not isinstance(created, KafkaError):
        if awaits_leaders:
            await cluster.retry(led, also=NOT_YET_KNOWN)
        return created.topic_id
    if not _may_be_done(created, ErrorCode.TOPIC_ALREADY_EXISTS):
        raise created
    found = await cluster.retry(led, also=NOT_YET_KNOWN)
    if not await _has_settings(cluster, found, wanted):
        raise created
    return found.topic_id


def _may_be_done(error: KafkaError | None, code: ErrorCode) -> bool:
    """Return whether an error may only say that an earlier attempt, whose response was lost, has made the change."""
    return isinstance(error, OutcomeUnknown) and error.code is code


async def _has_settings(cluster: Cluster, topic: MetadataResponseTopic, wanted: NewTopic) -> bool:
    parts = sorted(topic.partitions, key=lambda part: part.partition_index)
    if (
        wanted.partitions not in (DEFAULTS, len(parts))
        or not (wanted.follows_cluster or wanted.replicas in (DEFAULTS, len(parts[0].replica_nodes)))
        or list(wanted.assignment) not in ([], [part.replica_nodes for part in parts])
    ):
        return False
    if not wanted.configs:
        return True
    try:
        found = await describe_configs(
            cluster, TOPIC, topic.name or "", list(wanted.configs), also=NOT_YET_KNOWN
        )
    except KafkaError:
        return False
    return {each.name: each.value for each in found}.items() >= wanted.configs.items()


async def delete_topics(cluster: Cluster, names: Collection[str]) -> dict[str, KafkaError | None]:
    """Delete topics by name, and return each topic's error."""
    results = await cluster.send_each(
        names,
        lambda some: DeleteTopicsRequest(topic_names=some, timeout_ms=TIMEOUT_MS),
        lambda response, _: {each.name: each for each in response.responses},
        newest=5,
    )
    return {name: each.error for name, each in results.items()}


async def delete_described_topics(
    cluster: Cluster, topics: Sequence[MetadataResponseTopic]
) -> dict[str, KafkaError | None]:
    """Delete exactly these topics, and return each one's error by name. A newer topic of the same name is kept.

    Before Kafka 2.8, topics have no ids and are deleted by name.
    """
    names = {bytes(each.topic_id): each.name or "" for each in topics}
    if (await cluster.any()).version(DeleteTopicsRequest) < 6 or not all(map(any, names)):
        return await delete_topics(cluster, [each.name or "" for each in topics])
    gone = KafkaError(
        ErrorCode.UNKNOWN_TOPIC_ID,
        "the topic was already deleted, and a new topic with the same name would not be affected",
    )
    return {
        names[id]: gone if error and error.code is gone.code else error
        for id, error in (await _delete_by_id(cluster, names)).items()
    }


async def delete_topic_by_id(cluster: Cluster, topic_id: bytes) -> None:
    """Delete the topic with this id, if it still exists. A newer topic with the same name is not affected."""
    error = (await _delete_by_id(cluster, [bytes(topic_id)]))[bytes(topic_id)]
    if error is not None and error.code is not ErrorCode.UNKNOWN_TOPIC_ID:
        raise error


async def _delete_by_id(cluster: Cluster, ids: Collection[bytes]) -> dict[bytes, KafkaError | None]:
    results = await cluster.send_each(
        ids,
        lambda some: DeleteTopicsRequest(
            topics=[DeleteTopicState(topic_id=id) for id in some], timeout_ms=TIMEOUT_MS
        ),
        lambda response, _: {bytes(each.topic_id): each for each in response.responses},
        oldest=6,
    )
    return {
        id: None if _may_be_done(each.error, ErrorCode.UNKNOWN_TOPIC_ID) else each.error
        for id, each in results.items()
    }


async def grow_topics(
    cluster: Cluster, counts: Mapping[str, int], *, validate_only: bool = False
) -> dict[str, KafkaError | None]:
    """Grow topics to these partition counts with one request, and return each topic's error.

    After an attempt whose response was lost, a topic that has the requested count counts as grown.
    """
    results = await cluster.send_each(
        counts,
        lambda names: CreatePartitionsRequest(
            topics=[CreatePartitionsTopic(name=name, count=counts[name], assignments=None) for name in names],
            timeout_ms=TIMEOUT_MS,
            validate_only=validate_only,
        ),
        lambda response, _: {each.name: each for each in response.results},
    )
    errors = {name: each.error for name, each in results.items()}
    if unsure := [name for name in errors if _may_be_done(errors[name], ErrorCode.INVALID_PARTITIONS)]:
        found = {each.name: len(each.partitions) for each in (await cluster.metadata(unsure)).topics}
        errors |= {name: None for name in unsure if found.get(name) == counts[name]}
    return errors


async def add_partitions(cluster: Cluster, name: str, count: int) -> None:
    """Grow a topic to `count` partitions."""
    raise_first((await grow_topics(cluster, {name: count})).values())
