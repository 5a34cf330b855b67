"""The smallest request of each API of transactions, for the test of every version and for the probes of ACLs."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from kbroker.protocol.messages import transactions as messages
from kbroker.protocol.messages.groups import FindCoordinatorRequest
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from kbroker.protocol.messages.producers import InitProducerIdRequest
from kbroker.protocol.records import build_batch, record
from kbroker.protocol.wire import Message
from tests.compat.group_requests import At, committed
from tests.support.raw_client import error_codes, produce_request
from tests.support.routing import until_coordinated

MANY_TRANSACTIONS_FROM = 4  # AddPartitionsToTxn
TIMEOUT_MS = 600_000
IDS_TRIED_MAX = 100


class Producer(NamedTuple):
    """The fields by which requests name a transactional producer."""

    transactional_id: str
    producer_id: int
    producer_epoch: int


def add_partitions(producer: Producer, topic: str, version: int) -> Message:
    topics = [messages.AddPartitionsToTxnTopic(name=topic, partitions=[0])]
    fields = {**producer._asdict(), "topics": topics}
    if version >= MANY_TRANSACTIONS_FROM:
        return messages.AddPartitionsToTxnRequest(
            transactions=[messages.AddPartitionsToTxnTransaction(**fields)]
        )
    return messages.AddPartitionsToTxnRequest(
        **{f"v3_and_below_{name}": value for name, value in fields.items()}
    )


def produce(producer: Producer, topic: str) -> Message:
    batch = build_batch(
        [record(b"value")],
        producer_id=producer.producer_id,
        producer_epoch=producer.producer_epoch,
        base_sequence=0,
        transactional=True,
    )
    return produce_request(topic, batch, partition=1, transactional_id=producer.transactional_id)


def add_offsets(producer: Producer, group: str) -> Message:
    return messages.AddOffsetsToTxnRequest(**producer._asdict(), group_id=group)


def commit_offset(producer: Producer, group: str, topic: str, topic_id: bytes) -> Message:
    partitions = [messages.TxnOffsetCommitRequestPartition(committed_offset=1, committed_metadata="")]
    topics = [messages.TxnOffsetCommitRequestTopic(name=topic, topic_id=topic_id, partitions=partitions)]
    return messages.TxnOffsetCommitRequest(**producer._asdict(), group_id=group, topics=topics)


def end(producer: Producer) -> Message:
    return messages.EndTxnRequest(**producer._asdict(), committed=True)


def abort_marker(producer: Producer, topic: str) -> Message:
    marker = messages.WritableTxnMarker(
        producer_id=producer.producer_id,
        producer_epoch=producer.producer_epoch,
        topics=[messages.WritableTxnMarkerTopic(name=topic, partition_indexes=[0])],
    )
    return messages.WriteTxnMarkersRequest(markers=[marker])


def describe_producers(topic: str) -> Message:
    return messages.DescribeProducersRequest(
        topics=[messages.TopicRequest(name=topic, partition_indexes=[0])]
    )


def initialised(at: At) -> Producer:
    """Return a new producer whose coordinator is the broker that leads the topic."""
    [topic] = at.ask(MetadataRequest(topics=[MetadataRequestTopic(name=at.name)]), 12).topics
    name = next(
        name
        for name in (f"{at.name}-{number}" for number in range(IDS_TRIED_MAX))
        if _granted(at, FindCoordinatorRequest(key=name, key_type=1), 3).node_id
        == topic.partitions[0].leader_id
    )
    given = _granted(at, InitProducerIdRequest(transactional_id=name, transaction_timeout_ms=TIMEOUT_MS), 4)
    return Producer(name, given.producer_id, given.producer_epoch)


def begun(at: At) -> Producer:
    """Return a new producer whose transaction has the topic's partition and the group's."""
    producer = initialised(at)
    _granted(at, add_partitions(producer, at.name, 3), 3)
    _granted(at, add_offsets(producer, committed(at)), 3)
    return producer


def _granted(at: At, request: Message, version: int) -> Any:
    response = until_coordinated(lambda: at.ask(request, version))
    assert not any(error_codes(response)), response
    return response


REQUESTS: dict[int, Callable[[int, At], Message]] = {
    24: lambda version, at: add_partitions(initialised(at), at.name, version),
    25: lambda version, at: add_offsets(initialised(at), committed(at)),
    26: lambda version, at: end(begun(at)),
    27: lambda version, at: abort_marker(initialised(at), at.name),
    28: lambda version, at: commit_offset(begun(at), at.name, at.name, at.id),
    61: lambda version, at: describe_producers(at.name),
    65: lambda version, at: messages.DescribeTransactionsRequest(
        transactional_ids=[begun(at).transactional_id]
    ),
    66: lambda version, at: messages.ListTransactionsRequest(producer_id_filters=[begun(at).producer_id]),
}
