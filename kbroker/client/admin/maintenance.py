"""Admin calls that delete records, elect leaders, accept data loss, and let partitions go on without their bucket."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import partial

from kbroker.client.admin.topics_and_configs import TIMEOUT_MS
from kbroker.client.cluster import Cluster
from kbroker.client.errors import TooOld, error_about, error_of, raise_error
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
    results: dict[int, int | KafkaError] = {}
    left = dict(before)

    async def ask(offsets: dict[int, int], node: int) -> None:
        parts = [DeleteRecordsPartition(partition_index=index, offset=at) for index, at in offsets.items()]
        request = DeleteRecordsRequest(
            topics=[DeleteRecordsTopic(name=topic, partitions=parts)], timeout_ms=TIMEOUT_MS
        )
        for part in (await (await cluster.broker(node)).ask(request)).topics[0].partitions:
            index, code = part.partition_index, part.error_code
            results[index] = error_about(f"{topic}-{index}", code) if code else part.low_watermark
            if code != ErrorCode.NOT_LEADER_OR_FOLLOWER:
                del left[index]

    async def ask_all() -> None:
        by_leader: dict[int, dict[int, int]] = defaultdict(dict)
        for index, offset in left.items():
            by_leader[await cluster.leader_id(topic, index)][index] = offset
        for node, offsets in by_leader.items():
            await ask(offsets, node)
        if left:
            raise error_about(f"{topic}-{min(left)}", ErrorCode.NOT_LEADER_OR_FOLLOWER)

    await cluster.retry(ask_all)
    return results


async def accept_loss(cluster: Cluster, topics: list[str]) -> list[str]:
    """Clear the data loss reports of these topics, or of all topics if the list is empty. Return the affected topics."""

    async def ask() -> list[str]:
        connection = await cluster.controller()
        if not connection.offers(AcceptLossRequest):
            raise TooOld(
                f"the broker at {connection.address} does not track data loss. This requires kbroker 0.12 or later"
            )
        response = await connection.ask(AcceptLossRequest(topics=topics))
        raise_error(response)
        return list(response.topics)

    return await cluster.retry(ask)


async def reuse_offsets(
    cluster: Cluster, topics: list[str], *, validate_only: bool
) -> list[WaitingPartition]:
    """Let tiered partitions that wait for an unavailable bucket come back online, even if offsets are then reused.

    An empty `topics` means all topics. Return the partitions that were waiting, from the leaders that respond.
    `validate_only` only lists them.
    """

    async def ask(node: int) -> list[WaitingPartition]:
        connection = await cluster.broker(node)
        if not connection.offers(ReuseOffsetsRequest):  # a broker without this API never waits for the bucket
            return []
        response = await connection.ask(ReuseOffsetsRequest(topics=topics, validate_only=validate_only))
        raise_error(response)
        return list(response.partitions)

    await cluster.metadata([])
    found = await cluster.ask_each(cluster.brokers, ask)
    return sorted(
        (each for some in found.values() for each in some), key=lambda each: (each.topic, each.partition)
    )


async def elect(
    cluster: Cluster, topics: Sequence[str], *, unclean: bool
) -> dict[PartitionKey, KafkaError | None]:
    """Run preferred or unclean leader elections in `topics`, or in all topics if it is empty.

    Return the error, or None on success, for each partition that needed an election.
    """
    named = [
        TopicPartitions(
            topic=topic.name or "", partitions=[each.partition_index for each in topic.partitions]
        )
        for topic in await cluster.topics(topics)
    ]
    request = ElectLeadersRequest(election_type=int(unclean), topic_partitions=named or None)
    return await cluster.retry(partial(_elect, cluster, request))


async def _elect(cluster: Cluster, request: ElectLeadersRequest) -> dict[PartitionKey, KafkaError | None]:
    response = await (await cluster.controller()).ask(request, oldest=1)
    raise_error(response)
    return {
        (topic.topic, each.partition_id): error_of(each)
        for topic in response.replica_election_results
        for each in topic.partition_result
        if each.error_code != ErrorCode.ELECTION_NOT_NEEDED
    }
