"""A reader of stderr that stalls holds up only audited changes, and loses none of their lines."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from kbroker.observe.stderr import WAITING_BYTES_MAX, LineBuffer
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from kbroker.protocol.messages.own import RestoreRecordsRequest
from kbroker.protocol.messages.topics import (
    CreatableTopic,
    CreateTopicsRequest,
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
)
from kbroker.protocol.records import build_batch, record
from tests.support.broker_process import LIMIT_S, BrokerProcess
from tests.support.raw_client import RawClient, error_codes, produce_request


def test_ordinary_lines_beyond_the_buffer_are_counted_and_essential_ones_are_kept_in_order():
    (reading, writing), reports = os.pipe(), []
    buffer = LineBuffer(writing, reports.append)
    for number in range(4000):
        buffer.write(b"%999d\n" % number, essential=number % 2 == 0)
    assert not buffer.has_room

    with open(reading, "rb") as reader, ThreadPoolExecutor() as threads:
        read = threads.submit(reader.read)
        buffer.drain()
        os.close(writing)
        numbers = list(map(int, read.result(LIMIT_S).split()))

    assert sorted({*numbers, *range(0, 4000, 2)}) == numbers
    assert [4000 - len(numbers)] == reports
    assert buffer.has_room


@pytest.mark.slow
def test_a_broker_serves_records_while_changes_wait_for_the_reader_of_its_audit_log(tmp_path):
    broker, topic = BrokerProcess(tmp_path, kbroker_audit_log="stderr"), "t" * 200
    os.mkfifo(broker.log)
    reading = os.open(broker.log, os.O_RDONLY | os.O_NONBLOCK)
    os.set_blocking(reading, True)
    # One request, so that all its changes begin while there is room.
    count = WAITING_BYTES_MAX // 300
    deletions = [DeleteRecordsPartition(partition_index=0, offset=0)] * count
    with open(reading, "rb") as reader, ThreadPoolExecutor() as threads, closing(broker):
        broker.start()
        with (
            RawClient(("127.0.0.1", broker.port)) as admin,
            RawClient(("127.0.0.1", broker.port)) as producer,
        ):
            admin.create(topic)
            admin.ask(
                DeleteRecordsRequest(
                    topics=[DeleteRecordsTopic(name=topic, partitions=deletions)], timeout_ms=60_000
                ),
                2,
            )
            late = CreatableTopic(name="late", num_partitions=1, replication_factor=1)
            admin.send(CreateTopicsRequest(topics=[late], timeout_ms=60_000), 7)

            assert [0] == error_codes(producer.ask(produce_request(topic, build_batch([record(b"x")])), 9))
            producer.ask(
                MetadataRequest(
                    topics=[MetadataRequestTopic(name="automatic")], allow_auto_topic_creation=True
                ),
                8,
            )
            restored = producer.ask(RestoreRecordsRequest(topic=topic), 0)
            assert "Check what reads its stderr" in restored.error_message
            assert admin.silent()
            assert [topic] == [each.name for each in producer.ask(MetadataRequest(topics=None), 8).topics]
            read = threads.submit(reader.read)
            assert 0 == admin.receive().topics[0].error_code

        assert 0 == broker.stop()
        assert count + 2 == read.result(LIMIT_S).count(b'"audit": "changed"')
