"""Finding the end of a range of times in partitions whose timestamps are out of order."""

import pytest
from confluent_kafka import Producer

from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address
from kbroker.client.consuming import log_reader
from kbroker.client.search import time_ranges
from kbroker.client.search.time_ranges import TimeRange, range_ends
from kbroker.protocol.records import Record, RecordBatch, build_batch
from kbroker.testing import Broker
from kbroker.text.bootstrap import parse_servers
from tests.support.timestamps import HOUR_MS, LATER, NOON_MS, write
from tests.support.waiting import eventually

LIMIT_S = 60


@pytest.fixture(scope="module")
def broker():
    with Broker() as running:
        yield running


@pytest.fixture
def fetches(monkeypatch):
    """Limit each response to one batch and each window to two responses, and list the offsets of the requests."""
    offsets, read = [], log_reader.read_partition

    async def read_one_batch(cluster, tp, offset, max_bytes, **options):
        offsets.append(offset)
        return await read(cluster, tp, offset, 1, **options)

    monkeypatch.setattr(log_reader, "read_partition", read_one_batch)
    monkeypatch.setattr(time_ranges, "WINDOW_FETCHES_MAX", 2)
    return offsets


async def end_of(broker, topic, rest):
    addresses = [Address(*each) for each in parse_servers(broker.bootstrap_servers).addresses]
    async with Cluster(addresses) as cluster:
        return (await range_ends(cluster, {(topic, 0): rest}, NOON_MS + HOUR_MS))[topic, 0]


@pytest.mark.parametrize(
    ("times", "expected", "fetches_max"),
    [
        ("L" * 30, (0, False), 4),
        ("Le", (2, False), 2),
        ("LeLL", (2, False), 4),
        ("LeLeLLLLLL", (4, True), 12),
        ("L" + "e" * 99, (100, False), 30),
        ("L" + "e" * 60 + "L" * 39, (61, True), 30),
        ("LLLLLe", (0, True), 4),
    ],
    ids=lambda each: str(each)[:12],
)
async def test_a_range_ends_at_a_window_of_later_records(broker, fetches, times, expected, fetches_max):
    topic = broker.create_topic(f"t-{times}")
    write(broker, topic, *([LATER if each == "L" else 0] for each in times))

    assert expected == await end_of(broker, topic, range(len(times)))
    assert len(fetches) <= fetches_max


async def test_timestamps_in_order_cost_one_window_and_the_last_batch(broker, fetches, monkeypatch):
    monkeypatch.setattr(time_ranges, "WINDOW_BYTES_MIN", 1)
    write(broker, broker.create_topic("ordered"), [0, 1, LATER], [LATER], [LATER, LATER])

    assert (2, False) == await end_of(broker, "ordered", range(2, 6))
    assert [2, 4] == fetches


@pytest.mark.slow
async def test_markers_neither_end_a_range_nor_are_out_of_order(broker, fetches, monkeypatch):
    monkeypatch.setattr(time_ranges, "WINDOW_FETCHES_MAX", 1)
    topic = broker.create_topic("marked")
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "transactional.id": topic})
    producer.init_transactions(LIMIT_S)
    for ms in range(3):
        producer.begin_transaction()
        producer.produce(topic, b"", timestamp=NOON_MS + ms)
        producer.commit_transaction(LIMIT_S)
    eventually(lambda: len(broker.records(topic, isolation="read_committed")) == 3)
    write(broker, topic, *[[LATER]] * 4)

    end = await end_of(broker, topic, range(1, 10))

    assert (True, False) == (end.offset in (5, 6), end.is_uncertain)


def test_a_batch_with_the_time_of_its_append_ignores_the_times_of_its_records():
    batch = RecordBatch(memoryview(bytearray(build_batch([Record(-1, ms, None, b"") for ms in (5, 1)]))))
    batch.stamp_append_time(10)

    assert TimeRange(10, 11).has_all(batch, bytes(batch.records))
