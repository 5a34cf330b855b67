"""DescribeTopicPartitions: topics with their partitions, in pages, from the cluster's state in memory."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import islice

from kbroker.cluster.names import INTERNAL_TOPICS, check_topic_name
from kbroker.cluster.state import Topic
from kbroker.cooperative import Work
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.metadata import (
    Cursor,
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponsePartition,
    DescribeTopicPartitionsResponseTopic,
    MetadataResponsePartition,
)
from kbroker.security.acls import Resource
from kbroker.server.call import Call
from kbroker.server.handlers.shared import reachable, shown_topics
from kbroker.server.services import Services

# Partitions are described as in this version of Metadata, whose cache is reused.
METADATA_NEWEST = 13


def handle_describe_topic_partitions(
    services: Services, call: Call, request: DescribeTopicPartitionsRequest
) -> Work[DescribeTopicPartitionsResponse]:
    """DescribeTopicPartitions: v0.

    Returns the requested topics (all if none is listed), sorted by name and without duplicates. A page has as many
    partitions as the request and `max.request.partition.size.limit` allow, but at least one. The cursor says where the
    next page begins. If the request's cursor has a negative partition or a topic that was not requested, each topic gets
    INVALID_REQUEST. The eligible leader replicas (KIP-966) are the fenced members of the in-sync set.
    """
    cursor = request.cursor
    if cursor is not None and (cursor.partition_index < 0 or _is_cursor_of_another_topic(request)):
        return _refused(request)
    limit = max(
        1, min(request.response_partition_limit, services.settings.value("max.request.partition.size.limit"))
    )
    names = yield from _names(services, call, request)
    page = _Page(services, call, limit)
    for name in names:
        begin = cursor.partition_index if cursor is not None and cursor.topic_name == name else 0
        if not page.add(name, begin):
            break
        yield 1 + len(page.response.topics[-1].partitions)
    return page.response


def _names(services: Services, call: Call, request: DescribeTopicPartitionsRequest) -> Work[list[str]]:
    """Return the names of the requested topics from the cursor on, sorted."""
    asked: Iterable[str] = {each.name for each in request.topics} or services.cluster.state.topics
    begin = "" if request.cursor is None else request.cursor.topic_name
    names = [name for name in asked if name >= begin]
    return sorted(names) if request.topics else (yield from shown_topics(call, names))


def _is_cursor_of_another_topic(request: DescribeTopicPartitionsRequest) -> bool:
    """Tell whether the cursor's topic is not among the requested ones."""
    assert request.cursor is not None
    return bool(request.topics) and all(each.name != request.cursor.topic_name for each in request.topics)


def _refused(request: DescribeTopicPartitionsRequest) -> DescribeTopicPartitionsResponse:
    return DescribeTopicPartitionsResponse(
        topics=[
            DescribeTopicPartitionsResponseTopic(name=each.name, error_code=ErrorCode.INVALID_REQUEST)
            for each in request.topics
        ]
    )


class _Page:
    """One page of a DescribeTopicPartitions response."""

    def __init__(self, services: Services, call: Call, limit: int) -> None:
        self.response = DescribeTopicPartitionsResponse()
        self._state = services.cluster.state
        self._cache = services.metadata_cache
        self._view = services.metadata_cache.view(
            self._state, reachable(self._state, call.listener), METADATA_NEWEST
        )
        self._left = limit
        self._call = call

    def add(self, name: str, begin: int) -> bool:
        """Add a topic's partitions from `begin` on. If the page is full, set its cursor and return False."""
        if self._left == 0:
            self.response.next_cursor = Cursor(topic_name=name, partition_index=begin)
            return False
        if not self._call.allows(Resource.TOPIC, name):
            code = ErrorCode.TOPIC_AUTHORIZATION_FAILED
            self.response.topics.append(DescribeTopicPartitionsResponseTopic(name=name, error_code=code))
            return True
        topic = self._state.topics.get(name)
        if topic is None:
            self.response.topics.append(_missing(self._call, name))
            return True
        end = min(begin + self._left, len(topic.partitions))
        self.response.topics.append(self._described(topic, begin, end))
        self._left -= max(end - begin, 0)
        if end < len(topic.partitions):
            self.response.next_cursor = Cursor(topic_name=name, partition_index=end)
            return False
        return True

    def _described(self, topic: Topic, begin: int, end: int) -> DescribeTopicPartitionsResponseTopic:
        partitions = self._cache.partitions(topic, self._state, self._view)
        return DescribeTopicPartitionsResponseTopic(
            name=topic.name,
            topic_id=topic.id.bytes,
            is_internal=topic.name in INTERNAL_TOPICS,
            partitions=[
                _partition(each, self._state.eligible(topic.partitions[each.partition_index]))
                for each in islice(partitions, begin, end)
            ],
            topic_authorized_operations=self._call.operations(Resource.TOPIC, topic.name),
        )


def _partition(
    known: MetadataResponsePartition, eligible: Sequence[int]
) -> DescribeTopicPartitionsResponsePartition:
    """Describe a partition. Unlike in Metadata, a partition without a leader has no error code."""
    return DescribeTopicPartitionsResponsePartition(
        partition_index=known.partition_index,
        leader_id=known.leader_id,
        leader_epoch=known.leader_epoch,
        replica_nodes=known.replica_nodes,
        isr_nodes=known.isr_nodes,
        eligible_leader_replicas=list(eligible),
        last_known_elr=[],
        offline_replicas=known.offline_replicas,
    )


def _missing(call: Call, name: str) -> DescribeTopicPartitionsResponseTopic:
    code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    try:
        check_topic_name(name)
    except KafkaError as error:
        code = error.code
    return DescribeTopicPartitionsResponseTopic(
        name=name,
        error_code=code,
        is_internal=name in INTERNAL_TOPICS,
        topic_authorized_operations=call.operations(Resource.TOPIC, name),
    )
