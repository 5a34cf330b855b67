"""DescribeLogDirs, AlterReplicaLogDirs: this broker's log directory, its free space and the sizes of its partitions."""

from __future__ import annotations

import os.path
from collections.abc import Iterable, Sequence

from kbroker.cooperative import Work
from kbroker.errors import ErrorCode
from kbroker.protocol.messages.cluster import (
    AlterReplicaLogDirPartitionResult,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
    AlterReplicaLogDirTopicResult,
    DescribableLogDirTopic,
    DescribeLogDirsPartition,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    DescribeLogDirsResult,
    DescribeLogDirsTopic,
)
from kbroker.server.call import Call
from kbroker.server.handlers.shared import unknown_partition
from kbroker.server.services import Services


def handle_describe_log_dirs(
    services: Services, call: Call, request: DescribeLogDirsRequest
) -> Work[DescribeLogDirsResponse]:
    """DescribeLogDirs: v1-5.

    Describes the broker's only log directory. A null topic list means all hosted partitions, and an empty list means
    none. Partitions without a replica here are omitted. A failed directory gets KAFKA_STORAGE_ERROR. The directory of a
    broker that is being removed is reported as cordoned. The trash counts as usable space.
    Not supported: moving partitions between directories, so there are no future replicas.
    v2 flexible · v3 top-level error (KIP-784) · v4 space (KIP-827) · v5 cordoned directories (KIP-1066)
    """
    directory = services.directory
    result = DescribeLogDirsResult(
        log_dir=directory.path, is_cordoned=not services.cluster.state.takes_replicas(services.node_id)
    )
    try:
        result.usable_bytes = directory.usable_bytes()
        result.total_bytes = directory.disk.total_bytes(directory.path)
    except OSError:
        result.error_code = ErrorCode.KAFKA_STORAGE_ERROR
    if directory.health.failed is not None:
        result.error_code = ErrorCode.KAFKA_STORAGE_ERROR
    response = DescribeLogDirsResponse(results=[result])
    if result.error_code:
        return response
    asked = (
        [(topic.name, range(len(topic.partitions))) for topic in services.cluster.state.topics.values()]
        if request.topics is None
        else (yield from _each_once(request.topics))
    )
    sizes = (yield from _sizes(services)) if asked else {}
    for name, indexes in asked:
        partitions: list[DescribeLogDirsPartition] = []
        for index in indexes:
            if _is_hosted(services, name, index):
                # A partition that is not open is reported with size 0.
                size = sizes.get((name, index), 0)
                partitions.append(DescribeLogDirsPartition(partition_index=index, partition_size=size))
            yield 1
        if partitions:
            result.topics.append(DescribeLogDirsTopic(name=name, partitions=partitions))
        yield 1
    return response


def _each_once(asked: Iterable[DescribableLogDirTopic]) -> Work[Sequence[tuple[str, Iterable[int]]]]:
    """Return the requested topics and their partitions without duplicates."""
    wanted: dict[str, dict[int, None]] = {}
    for one in asked:
        indexes = wanted.setdefault(one.topic, {})
        for index in one.partitions:
            indexes[index] = None
            yield 1
        yield 1
    return list(wanted.items())


def _sizes(services: Services) -> Work[dict[tuple[str, int], int]]:
    """Return the log sizes of the open partitions."""
    sizes = {}
    for each in services.partitions:
        sizes[each.tp.topic, each.tp.partition] = each.log.size
        yield 1
    return sizes


def handle_alter_replica_log_dirs(
    services: Services, call: Call, request: AlterReplicaLogDirsRequest
) -> Work[AlterReplicaLogDirsResponse]:
    """AlterReplicaLogDirs: v1-2.

    Only confirms that a replica is in the broker's single log directory, because the rollback files of
    kafka-reassign-partitions specify that directory. Any other path gets LOG_DIR_NOT_FOUND. A partition without a replica
    here gets REPLICA_NOT_AVAILABLE, which the tool retries.
    v2 flexible
    """
    response = AlterReplicaLogDirsResponse()
    for wanted in request.dirs:
        is_ours = os.path.normpath(wanted.path) == os.path.normpath(services.directory.path)
        for topic in wanted.topics:
            response.results.append(results := AlterReplicaLogDirTopicResult(topic_name=topic.name))
            for index in topic.partitions:
                code = _why_not_here(services, topic.name, index) if is_ours else ErrorCode.LOG_DIR_NOT_FOUND
                results.partitions.append(
                    AlterReplicaLogDirPartitionResult(partition_index=index, error_code=code)
                )
                yield 1
            yield 1
        yield 1
    return response


def _why_not_here(services: Services, name: str, index: int) -> ErrorCode:
    if unknown_partition(services.cluster.state, name, index):
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    return ErrorCode.NONE if _is_hosted(services, name, index) else ErrorCode.REPLICA_NOT_AVAILABLE


def _is_hosted(services: Services, name: str, index: int) -> bool:
    topic = services.cluster.state.topics.get(name)
    if topic is None or not 0 <= index < len(topic.partitions):
        return False
    return services.node_id in topic.partitions[index].replicas
