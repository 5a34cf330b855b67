"""OffsetForLeaderEpoch: the offset at which a leader epoch ended in a partition's log."""

from __future__ import annotations

from kbroker.cooperative import Work
from kbroker.errors import KafkaError
from kbroker.protocol.messages.list_offsets import (
    EpochEndOffset,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopicResult,
)
from kbroker.security.acls import Resource
from kbroker.server.call import Call
from kbroker.server.large_requests import each_partition
from kbroker.server.needs import denial
from kbroker.server.services import Services


def handle_offset_for_leader_epoch(
    services: Services, call: Call, request: OffsetForLeaderEpochRequest
) -> Work[OffsetForLeaderEpochResponse]:
    """OffsetForLeaderEpoch: v2-4.

    Only the leader answers, and only a client that names no leader epoch (-1) or the current one.
    v2 current leader epoch (KIP-320) · v3 replica id (KIP-392) · v4 flexible
    """
    topics = yield from each_partition(
        request.topics,
        lambda topic: topic.partitions,
        lambda topic, asked: _answer(services, call, topic.topic, asked),
        lambda topic, answers: OffsetForLeaderTopicResult(topic=topic.topic, partitions=answers),
    )
    return OffsetForLeaderEpochResponse(topics=topics)


def _answer(services: Services, call: Call, topic: str, asked: OffsetForLeaderPartition) -> EpochEndOffset:
    try:
        if not call.allows(Resource.TOPIC, topic):
            raise denial(Resource.TOPIC)
        partition = services.partitions.hosted(topic, asked.partition)
        partition.check_epoch(asked.current_leader_epoch)
        if asked.leader_epoch > partition.leader_epoch:  # the consumer may have read from a successor
            services.partitions.check_lease(partition)
    except KafkaError as error:
        return EpochEndOffset(error_code=error.code, partition=asked.partition)
    epoch, end = partition.end_of_epoch(asked.leader_epoch)
    return EpochEndOffset(partition=asked.partition, leader_epoch=epoch, end_offset=end)
