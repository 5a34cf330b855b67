"""Admin calls that delete records, elect leaders, accept data loss, and let partitions go on without their bucket."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from kbroker.client.admin.topics_and_configs import TIMEOUT_MS
from kbroker.client.cluster import Cluster
from kbroker.client.errors import TooOld, error_of, raise_error, with_subject
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol.messages.cluster import ElectLeadersRequest, TopicPartitions
from kbroker.protocol.messages.own import AcceptLossRequest, ReuseOffsetsRequest, WaitingPartition
from kbroker.protocol.messages.topics import DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic


async def delete_records(
    cluster: Cluster, topic: str, before: Mapping[int, int]
) -> dict[int, int | KafkaError]:
    """Delete the records before the given offset of each partition.

    Return each partition's new log start offset or error.
    """

    def request(tps: list[PartitionKey]) -> DeleteRecordsRequest:
        parts = [DeleteRecordsPartition(partition_index=index, offset=before[index]) for _, index in tps]
        return DeleteRecordsRequest(
            topics=[DeleteRecordsTopic(name=topic, partitions=parts)], timeout_ms=TIMEOUT_MS
        )

    results = await cluster.send_each(
        [(topic, index) for index in before],
        request,
        lambda response, _: {(topic, part.partition_index): part for part in response.topics[0].partitions},
    )
    return {
        index: with_subject(f"{topic}-{index}", each.error) if each.error else each.entry.low_watermark
        for (_, index), each in results.items()
    }


async def accept_loss(cluster: Cluster, topics: list[str]) -> list[str]:
    """Clear the data loss reports of these topics, or of all topics if the list is empty. Return the affected topics."""
    response = await cluster.send_if_offered(AcceptLossRequest(topics=topics))
    if response is None:
        raise TooOld("the controller does not track data loss. This requires kbroker 0.12 or later")
    raise_error(response)
    return list(response.topics)


async def reuse_offsets(
    cluster: Cluster, topics: list[str], *, validate_only: bool
) -> list[WaitingPartition]:
    """Let tiered partitions that wait for an unavailable bucket come back online, even if offsets are then reused.

    An empty `topics` means all topics. Return the partitions that were waiting, from the leaders that respond.
    `validate_only` only lists them.
    """

    async def ask(node: int) -> list[WaitingPartition]:
        request = ReuseOffsetsRequest(topics=topics, validate_only=validate_only)
        response = await cluster.send_if_offered(request, node)
        if response is None:  # a broker without this API never waits for the bucket
            return []
        raise_error(response)
        return list(response.partitions)

    await cluster.metadata([])
    found = await cluster.ask_each(cluster.brokers, ask)
    return sorted(
        (each for some in found.values() for each in some), key=lambda each: (each.topic, each.partition)
    )


class Elections(NamedTuple):
    """The result of a request for leader elections."""

    errors: dict[
        PartitionKey, KafkaError | None
    ]  # of each partition that needed an election, None on success
    # False if an earlier attempt has an unknown outcome. The partitions that it elected no longer need an election, so
    # `errors` omits them.
    is_complete: bool


async def elect(cluster: Cluster, topics: Sequence[str], *, unclean: bool) -> Elections:
    """Run preferred or unclean leader elections in `topics`, or in all topics if it is empty."""
    partitions = {
        topic.name or "": [each.partition_index for each in topic.partitions]
        for topic in await cluster.topics(topics)
    }
    return await elect_in(cluster, partitions, unclean=unclean)


async def elect_in(cluster: Cluster, partitions: Mapping[str, list[int]], *, unclean: bool) -> Elections:
    """Run leader elections in these partitions of each topic, or in all topics if there are none."""
    named = [TopicPartitions(topic=name, partitions=indexes) for name, indexes in partitions.items()]
    request = ElectLeadersRequest(election_type=int(unclean), topic_partitions=named or None)
    result = await cluster.exchange(request, oldest=1)
    raise_error(response := result.response_to(request))
    errors = {
        (topic.topic, each.partition_id): error_of(each)
        for topic in response.replica_election_results
        for each in topic.partition_result
        if each.error_code != ErrorCode.ELECTION_NOT_NEEDED
    }
    return Elections(errors, is_complete=not result.may_be_changed)
