"""A response never shows an older state than the response before it on its connection."""

import pytest

from kbroker.protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from kbroker.protocol.records import build_batch, record
from tests.support.raw_client import RawClient, address_of, fetch_request, produce_request


@pytest.fixture
def waiting(at, topic):
    """A connection whose Fetch waits for the first record, and another one."""
    with RawClient(address_of(at.servers)) as reader, RawClient(address_of(at.servers)) as writer:
        writer.create_led_here(topic, 1, at.replicas)
        reader.send(fetch_request(topic, max_wait_ms=50_000), 12)
        yield reader, writer


def test_the_end_offset_behind_a_waiting_fetch_is_not_below_its_high_watermark(waiting, topic):
    """Kafka Streams would compute the lag -1, take it for unknown, and stop the task."""
    reader, writer = waiting
    latest = ListOffsetsTopic(name=topic, partitions=[ListOffsetsPartition(timestamp=-1)])
    reader.send(ListOffsetsRequest(replica_id=-1, topics=[latest]), 7)
    assert reader.silent()

    writer.ask(produce_request(topic, build_batch([record(b"a")])), 9)

    assert 1 == reader.receive().responses[0].partitions[0].high_watermark
    assert 1 == reader.receive().topics[0].partitions[0].offset


def test_metadata_behind_a_waiting_fetch_has_the_topics_of_the_time_when_that_ends(waiting, topic, at):
    reader, writer = waiting
    later = MetadataRequestTopic(name=f"{topic}-later")
    reader.send(MetadataRequest(topics=[later], allow_auto_topic_creation=False), 12)
    assert reader.silent()

    writer.create_led_here(later.name, 1, at.replicas)
    writer.ask(produce_request(topic, build_batch([record(b"a")])), 9)

    reader.receive()
    assert 0 == reader.receive().topics[0].error_code
