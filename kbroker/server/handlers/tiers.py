"""DescribeTiers, ReuseOffsets: report the tiered partitions that this broker leads, or stop them waiting for the bucket."""

from __future__ import annotations

from kbroker.cluster.archive import Archive, PointEnd
from kbroker.cluster.changes.entries import Entry
from kbroker.cluster.state import Topic
from kbroker.config.tiering import is_tiered
from kbroker.cooperative import Steps, Work
from kbroker.errors import KafkaError
from kbroker.observe import logs
from kbroker.protocol.messages.changes import Action, Subject
from kbroker.protocol.messages.own import (
    DescribeTiersRequest,
    DescribeTiersResponse,
    PartitionTiers,
    ReuseOffsetsRequest,
    ReuseOffsetsResponse,
    TopicTiers,
    WaitingPartition,
)
from kbroker.replication.partition import Partition
from kbroker.replication.tier_status import TierStatus, tier_status
from kbroker.security.acls import CLUSTER_NAME, Operation, Resource
from kbroker.server.call import Call
from kbroker.server.handlers.noting import note
from kbroker.server.handlers.shared import reason
from kbroker.server.services import Services

# Tiering counts as stalled once a segment has waited this many backup intervals, as in the alert KbrokerTieringStalled.
STALL_INTERVALS = 3
PARTITION_ITEMS = 10


def handle_describe_tiers(
    services: Services, call: Call, request: DescribeTiersRequest
) -> Work[DescribeTiersResponse]:
    """DescribeTiers: v0.

    Omits topics that are unknown, not tiered, or that the client may not describe. Opens no partition, and sends no
    request to the bucket. The reason for a stall is shown only with DESCRIBE on the cluster, because it may reveal the
    bucket's URL.
    """
    response, state = DescribeTiersResponse(), services.cluster.state
    unopened = services.partitions.failed_to_open
    for name in dict.fromkeys(state.topics if request.topics is None else request.topics):
        topic = state.topics.get(name)
        if topic is not None and is_tiered(state.topic_config(name)) and call.shows(Resource.TOPIC, name):
            found = TopicTiers(name=name)
            response.topics.append(found)
            for index, view in enumerate(topic.partitions):
                if view.leader == services.node_id and (name, index) not in unopened:
                    found.partitions.append(_tiers_of(services, call, topic, index))
                yield PARTITION_ITEMS
        yield 1
    return response


def handle_reuse_offsets(
    services: Services, call: Call, request: ReuseOffsetsRequest
) -> Steps[ReuseOffsetsResponse]:
    """ReuseOffsets: v0.

    Applies to tiered partitions that are waiting to read their end offset from the backup's last restore point. They
    continue without that end offset, so offsets may be assigned twice (rule T32). Sends no request to the bucket. A topic
    without a waiting partition is not an error, so the request can be retried.
    """
    response, named, waiting = ReuseOffsetsResponse(), set(request.topics), []
    for each in services.partitions:
        if each.tier is not None and each.tier.waits_for and (each.tp.topic in named or not named):
            archive = each.tier.archive
            known = services.cluster.state.point_ends.get(archive.key) or PointEnd(*archive.key)
            offset = max(archive.end, known.end)
            response.partitions.append(
                WaitingPartition(topic=each.tp.topic, partition=each.tp.partition, next_offset=offset)
            )
            waiting.append(each)
        yield 1
    if waiting and not request.validate_only and services.partitions.tiering is not None:
        try:
            yield from services.partitions.tiering.reuse_offsets(waiting)
        except KafkaError as error:
            return ReuseOffsetsResponse(error_code=error.code, error_message=reason(error))
        logs.get_logger("tiering").warning(
            "offsets may be given out again, by request", partitions=len(waiting)
        )
        for topic in sorted({each.tp.topic for each in waiting}):
            note(services, call, Entry(Subject.TOPIC, topic, Action.REUSE_OFFSETS))
    return response


def _tiers_of(services: Services, call: Call, topic: Topic, index: int) -> PartitionTiers:
    archive = services.cluster.state.archives.get((topic.id, index)) or Archive(topic.id, index)
    tiers = PartitionTiers(partition=index, local_start=archive.end, remote_bytes=archive.size)
    if (partition := services.partitions.if_open(topic.name, index)) is not None:
        status = tier_status(partition, archive, services.clock.wall_ms())
        tiers.local_start, tiers.local_bytes = max(partition.start, partition.log.start), partition.log.size
        tiers.evictable_bytes = status.archived_bytes
        tiers.unsealed_bytes, tiers.unsealed_ms = status.unsealed_bytes, status.unsealed_ms
        tiers.is_stalled = status.unsealed_ms > STALL_INTERVALS * services.settings.kbroker_bucket_interval_ms
        if tiers.is_stalled and call.holds(Operation.DESCRIBE, Resource.CLUSTER, CLUSTER_NAME):
            tiers.reason = _reason(services, partition, status)
        if partition.tier is not None and (hold := partition.tier.hold):
            may_know = call.holds(Operation.DESCRIBE, Resource.CLUSTER, CLUSTER_NAME)
            tiers.hold = hold if may_know else "viewing the reason requires DESCRIBE on the cluster"
            tiers.holder_id = services.node_id
    return tiers


def _reason(services: Services, partition: Partition, status: TierStatus) -> str:
    """Return why tiering is stalled, or an empty string if the leader does not know.

    Backup failures are not covered, because the controller knows their cause.
    """
    if services.backup is None:
        return f"broker {services.node_id} has no bucket. Set kbroker.bucket.url"
    if partition.high_watermark < status.unsealed_end:
        return "the records are not committed. Bring the partition's replicas back in sync"
    if partition.last_stable_offset < status.unsealed_end:
        return (
            f"a transaction has been open since offset {partition.last_stable_offset}. Find it with "
            "`kbroker transaction list`"
        )
    return "" if partition.tier is None else partition.tier.sealing_problem
