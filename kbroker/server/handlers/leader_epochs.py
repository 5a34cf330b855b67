"""OffsetForLeaderEpoch: the offset at which a leader epoch ended in a partition's log."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from kbroker.cooperative import Steps
from kbroker.errors import ErrorCode, KafkaError, NotLoaded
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

# The longest wait for tiered partitions' manifests to load from the bucket. A manifest has the leader epochs of the records
# before the start of the local log.
MANIFESTS_SECONDS_MAX = 5.0


def handle_offset_for_leader_epoch(
    services: Services, call: Call, request: OffsetForLeaderEpochRequest
) -> Steps[OffsetForLeaderEpochResponse]:
    """OffsetForLeaderEpoch: v2-4.

    Only the leader serves this request. The client's current leader epoch must match the partition's, or be -1.
    v2 current leader epoch (KIP-320) · v3 replica id (KIP-392) · v4 flexible
    """
    loading: list[Steps[None]] = []
    deadline = services.clock.monotonic() + MANIFESTS_SECONDS_MAX

    def begin(topic: str, asked: OffsetForLeaderPartition) -> EpochEndOffset:
        response = EpochEndOffset(partition=asked.partition)
        try:
            _fill(services, call, topic, asked, response)
        except NotLoaded:
            tier = services.partitions.hosted(topic, asked.partition).tier
            assert tier is not None
            # This retriable error remains if the manifest is not loaded in time.
            response.error_code = ErrorCode.KAFKA_STORAGE_ERROR
            loading.append(tier.when_loaded(partial(_fill, services, call, topic, asked, response), deadline))
        return response

    topics = yield from each_partition(
        request.topics,
        lambda topic: topic.partitions,
        lambda topic, asked: begin(topic.topic, asked),
        lambda topic, responses: OffsetForLeaderTopicResult(topic=topic.topic, partitions=responses),
    )
    for steps in loading:
        with suppress(KafkaError):
            yield from steps
        yield 1
    return OffsetForLeaderEpochResponse(topics=topics)


def _fill(
    services: Services, call: Call, topic: str, asked: OffsetForLeaderPartition, response: EpochEndOffset
) -> None:
    try:
        if not call.allows(Resource.TOPIC, topic):
            raise denial(Resource.TOPIC)
        partition = services.partitions.hosted(topic, asked.partition)
        partition.check_epoch(asked.current_leader_epoch)
        # The consumer may have read from a newer leader, so check that this broker is still the leader.
        if asked.leader_epoch > partition.leader_epoch:
            services.partitions.check_lease(partition)
    except KafkaError as error:
        response.error_code = error.code
    else:
        response.leader_epoch, response.end_offset = partition.end_of_epoch(asked.leader_epoch)
        response.error_code = ErrorCode.NONE
