"""The batches that a `Producer` makes of waiting bodies. `send` does not yield while it has room, so all of them wait."""

import asyncio

import pytest

from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address
from kbroker.client.producing import producer as producer_module
from kbroker.client.producing.batch_sender import RecordRefused
from kbroker.client.producing.bodies import body_of
from kbroker.client.producing.producer import Producer
from kbroker.protocol.compression import CODECS
from kbroker.protocol.records import RecordBatch, record
from kbroker.testing import FaultyBroker
from kbroker.text.bootstrap import parse_servers
from tests.support.waiting import LIMIT_S

pytestmark = pytest.mark.slow


@pytest.fixture
def broker():
    with FaultyBroker({"log.retention.ms": -1}) as running:
        yield running


@pytest.fixture
async def cluster(broker):
    addresses = parse_servers(broker.bootstrap_servers).addresses
    async with Cluster([Address(*each) for each in addresses]) as opened:
        yield opened


def numbered(count, size_bytes):
    return [record(b"%*d" % (size_bytes, at), key=b"k", timestamp=1000 * at) for at in range(count)]


async def produce(cluster, records, **options):
    """Hand each record over as a body of its own, to the partitions of the topic t in turn."""
    async with asyncio.timeout(LIMIT_S), Producer(cluster, "t", **options) as producer:
        for at, each in enumerate(records):
            await producer.send(at % producer.partitions, body_of([each], [at + 1]))


def sent_batches(broker):
    return [
        bytes(each.request.topic_data[0].partition_data[0].records) for each in broker.requests("Produce")
    ]


def sent_counts(broker):
    return [RecordBatch(memoryview(each)).count for each in sent_batches(broker)]


def contents(records):
    return [(each.timestamp, each.value) for each in records]


@pytest.mark.parametrize(("codec", "acks"), [("none", -1), ("zstd", -1), ("gzip", 1)])
async def test_waiting_records_fill_batches_and_keep_their_order_and_timestamps(broker, cluster, codec, acks):
    records = numbered(30, 64 << 10)

    await produce(cluster, records, codec=CODECS[codec], acks=acks)

    assert [13, 13, 4] == sent_counts(broker)
    assert contents(records) == contents(broker.records("t"))


async def test_a_single_record_is_sent_without_a_flush(broker, cluster):
    async with Producer(cluster, "t") as producer:
        for line in 1, 2:
            await producer.send(0, body_of([record(b"typed")], [line]))
            await asyncio.to_thread(broker.wait_for_records, "t", line, timeout=LIMIT_S)

    assert [1, 1] == sent_counts(broker)


async def test_a_retry_sends_identical_bytes_though_more_records_wait(broker, cluster):
    records = numbered(5, 10)
    broker.lose_response("Produce")

    async with Producer(cluster, "t", codec=CODECS["gzip"]) as producer:
        for at, each in enumerate(records):
            await producer.send(0, body_of([each], [at + 1]))
            if at == 1:
                await asyncio.sleep(0)  # the first batch is made

    assert [2, 2, 3] == sent_counts(broker)
    assert sent_batches(broker)[0] == sent_batches(broker)[1]
    assert contents(records) == contents(broker.records("t"))


@pytest.mark.parametrize(("acks", "counts"), [(-1, [41, 20, 10, 10, 10, 10, 1]), (0, [1] * 41)])
async def test_a_topic_with_a_low_max_message_bytes_gets_every_record(broker, cluster, acks, counts):
    broker.create_topic("t", config={"max.message.bytes": 12_000})
    records = [each._replace(timestamp=1) for each in numbered(41, 1000)]

    await produce(cluster, records, acks=acks)

    assert contents(records) == contents(broker.wait_for_records("t", 41, timeout=LIMIT_S))
    assert counts == sent_counts(broker)


@pytest.mark.parametrize(
    "fault", [{"key": None}, {"timestamp": 1 << 60}, {"value": bytes(20_000)}], ids=["key", "time", "size"]
)
async def test_a_refused_record_is_named_by_its_line_and_the_bodies_before_it_are_stored(
    broker, cluster, fault
):
    broker.create_topic("t", config={"cleanup.policy": "compact", "max.message.bytes": 12_000})
    records = numbered(100, 10)
    records[70] = records[70]._replace(**fault)

    with pytest.raises(RecordRefused) as refused:
        await produce(cluster, records)

    assert 71 == refused.value.line
    assert contents(records[:70]) == contents(broker.records("t"))
    assert len(sent_batches(broker)) <= 15


async def produce_as_input(cluster, records, before_line=lambda line: None):
    """Read each record as a chunk of input. Return the number of unacknowledged ones after each."""

    async def chunks():
        for each in enumerate(records, 1):
            yield each

    unacknowledged = []
    async with asyncio.timeout(LIMIT_S), Producer(cluster, "t") as producer:
        try:
            async for line, each in producer.until_failed(chunks()):
                before_line(line)
                await producer.send(line % producer.partitions, body_of([each], [line]))
                unacknowledged.append(line - producer.sent)
        finally:
            await producer.settle()
    return unacknowledged


async def test_input_is_read_ahead_only_while_batches_are_acknowledged_quickly(broker, cluster, monkeypatch):
    broker.create_topic("t", 50)

    def slow_down(line):
        monkeypatch.setattr(producer_module, "SLOW_BATCH_SECONDS", LIMIT_S if line < 60 else -1)

    unacknowledged = await produce_as_input(cluster, numbered(100, 100_000), slow_down)

    assert [1, 1] == unacknowledged[:2]
    assert 1 < max(unacknowledged) <= 11
    assert [1] * 10 == unacknowledged[-10:]


async def test_no_input_is_read_behind_a_record_that_is_too_large(broker, cluster):
    broker.create_topic("t", 6)
    usual = numbered(30, 100_000)

    with pytest.raises(RecordRefused):
        await produce_as_input(cluster, [*usual, *numbered(1, 1_100_000), *usual])

    assert 30 == len(broker.records("t"))


async def test_the_queues_of_all_partitions_share_one_limit_in_bytes(broker, cluster, monkeypatch):
    monkeypatch.setattr(producer_module, "QUEUED_BYTES_MAX", 50_000)
    broker.create_topic("t", 10)
    unacknowledged = []

    async with asyncio.timeout(LIMIT_S), Producer(cluster, "t") as producer:
        for line, each in enumerate(numbered(30, 10_000) + numbered(1, 60_000), 1):
            await producer.send(line % 10, body_of([each], [line]))
            unacknowledged.append(line - producer.sent)

    assert (5, 31) == (max(unacknowledged), producer.sent)


async def test_a_failed_partition_leaves_its_room_to_the_others(broker, cluster, monkeypatch):
    monkeypatch.setattr(producer_module, "QUEUED_BYTES_MAX", 1)
    broker.create_topic("t", 2, {"max.message.bytes": 2000})

    with pytest.raises(RecordRefused):
        await produce(cluster, [record(bytes(3000)), record(b"other")])

    assert [b"other"] == [each.value for each in broker.records("t")]
