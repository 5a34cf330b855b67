"""DeleteRecords: delete the records of partitions before an offset."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from kbroker.cluster.changes.entries import Entry, Value
from kbroker.cluster.names import INTERNAL_TOPICS
from kbroker.cooperative import Awaited, Steps
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.changes import Action, Kind, Subject
from kbroker.protocol.messages.topics import (
    DeleteRecordsPartition,
    DeleteRecordsPartitionResult,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopicResult,
)
from kbroker.replication import record_deletion
from kbroker.replication.partition import Partition
from kbroker.security.acls import Resource
from kbroker.server.call import Call
from kbroker.server.handlers.noting import note
from kbroker.server.handlers.readable_end import WhenReadable, is_behind
from kbroker.server.large_requests import each_partition
from kbroker.server.needs import denial
from kbroker.server.services import Services

# Kafka Streams deletes the records of these topics as soon as it has processed them, which is no administrative change.
REPARTITION_SUFFIX = "-repartition"


def handle_delete_records(
    services: Services, call: Call, request: DeleteRecordsRequest
) -> Steps[DeleteRecordsResponse]:
    """DeleteRecords: v0-2.

    Deletes the records before an offset, where -1 means the high watermark. The returned low watermark is the new log
    start offset. The request first waits briefly for the high watermark to reach the current log end, so that already
    acknowledged records can be deleted. It responds when every new start offset is on the disks of the in-sync replicas.
    Internal topics, compact-only topics, and topics that a restore or a mirror is writing are rejected.
    v2 flexible
    """
    ended: Awaited[DeleteRecordsResponse | BaseException] = Awaited()
    deletion = _PendingDeletion(ended, request.timeout_ms)
    deletion.response.topics = yield from each_partition(
        request.topics,
        lambda topic: topic.partitions,
        lambda topic, asked: deletion.of(services, call, topic.name, asked),
        lambda topic, results: DeleteRecordsTopicResult(name=topic.name, partitions=results),
    )
    deletion.partition_done()
    yield from ended
    if isinstance(ended.value, BaseException):
        raise ended.value
    for topic, values in deletion.moved_starts.items():
        entry = Entry(Subject.TOPIC, topic, Action.DELETE_RECORDS, values)
        if topic.endswith(REPARTITION_SUFFIX):
            call.keep_for_audit([entry])
        else:
            note(services, call, entry)
        yield len(values)
    return ended.value


class _PendingDeletion:
    """Collects the results of a DeleteRecords request, and then calls the callback `to` with the response or an error."""

    def __init__(self, to: Callable[[DeleteRecordsResponse | BaseException], None], timeout_ms: int) -> None:
        self._timeout_ms = timeout_ms
        self.response = DeleteRecordsResponse()
        self._to = to
        self.moved_starts: dict[str, list[Value]] = {}  # the old and new log start offsets, by topic
        # The number of unfinished partitions, plus one until the handler has started all of them.
        self._left = 1

    def of(
        self, services: Services, call: Call, topic: str, asked: DeleteRecordsPartition
    ) -> DeleteRecordsPartitionResult:
        """Start deleting a partition's records, and return its result, which is filled in later."""
        self._left += 1
        result = DeleteRecordsPartitionResult(partition_index=asked.partition_index, low_watermark=-1)

        def done(low_watermark: int, error: KafkaError | None) -> None:
            result.low_watermark = low_watermark
            result.error_code = error.code if error is not None else ErrorCode.NONE
            self.partition_done()

        def deleted(partition: Partition, old: int, low_watermark: int, error: KafkaError | None) -> None:
            # The records are gone even if the request has failed to get the followers' confirmation.
            # Retention or another request may have deleted further records meanwhile.
            if (new := partition.start if asked.offset == -1 else min(partition.start, asked.offset)) > old:
                value = Kind.LOG_START, "", asked.partition_index, old, new
                self.moved_starts.setdefault(topic, []).append(value)
            done(low_watermark, error)

        def delete() -> None:
            try:
                partition = _partition_to_cut(services, topic, asked)
                record_deletion.delete_records(
                    partition, asked.offset, partial(deleted, partition, partition.start), self._timeout_ms
                )
            except KafkaError as error:
                done(-1, error)

        try:
            if not call.allows(Resource.TOPIC, topic):
                raise denial(Resource.TOPIC)
            partition = _partition_to_cut(services, topic, asked)
        except KafkaError as error:
            done(-1, error)
        else:
            if is_behind(partition) and not 0 <= asked.offset <= partition.high_watermark:
                WhenReadable(services.turn, [partition], delete, self._to)
            else:
                delete()
        return result

    def partition_done(self) -> None:
        """Count a finished partition, and answer after the last one."""
        self._left -= 1
        if not self._left:
            self._to(self.response)


def _partition_to_cut(services: Services, topic: str, asked: DeleteRecordsPartition) -> Partition:
    partition = services.partitions.hosted(topic, asked.partition_index)
    if topic in INTERNAL_TOPICS:
        raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION)
    if partition.config.cleanup_policy == {"compact"} or not partition.is_writable:
        raise KafkaError(ErrorCode.POLICY_VIOLATION)
    return partition
