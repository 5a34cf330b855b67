"""Pages and searches in both directions, over gaps, transactions and responses that end early."""

from __future__ import annotations

import asyncio
import itertools
import math
from contextlib import aclosing
from unittest.mock import AsyncMock

import pytest
from confluent_kafka import Producer

from kbroker.client.admin.maintenance import delete_records
from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address
from kbroker.client.consuming import log_reader
from kbroker.client.consuming.log_reader import BULK_BYTES, Bounds, LogReader
from kbroker.client.decoding.records import RecordDecoder
from kbroker.client.producing.bodies import body_of
from kbroker.client.producing.producer import Producer as OwnProducer
from kbroker.client.search import browsing
from kbroker.client.search.browsing import Browser, first_entry
from kbroker.client.search.record_filters import ByExpression, ByText
from kbroker.client.tasks import one_ahead
from kbroker.protocol.records import record
from kbroker.testing import Broker
from kbroker.text.bootstrap import parse_servers
from tests.support.waiting import eventually

LIMIT_S = 60
BOTH_WAYS = pytest.mark.parametrize("backwards", [False, True], ids=["forwards", "backwards"])


@pytest.fixture(scope="module")
def broker():
    with Broker({"log.cleaner.backoff.ms": 50}) as running:
        yield running


@pytest.fixture(scope="module")
def mixed(broker):
    """Record n has the time n + 1. The partitions are of very different sizes, and so are the batches."""
    broker.create_topic("mixed", 4)
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "compression.type": "lz4"})
    for number in range(300):
        partition = 2 if number % 50 == 0 else number % 3 % 2
        producer.produce("mixed", b"<%d>" % number, partition=partition, timestamp=number + 1)
        if number % 37 in (0, 1, 2):
            producer.flush(LIMIT_S)
    producer.flush(LIMIT_S)
    return "mixed"


@pytest.fixture
async def cluster(broker):
    async with Cluster(
        [Address(*each) for each in parse_servers(broker.bootstrap_servers).addresses]
    ) as opened:
        yield opened


async def everything(reader, *, backwards, count=7, seconds=math.inf, **options):
    browser = Browser(reader, backwards=backwards, **options)
    cursor = {partition: each.end if backwards else each.start for partition, each in reader.bounds.items()}
    entries = []
    while browser.offsets_left(cursor):
        some, cursor, _ = await browser.page(cursor, count, seconds)
        assert len(some) <= count
        entries += some
    return entries[::-1] if backwards else entries


@pytest.mark.slow
@BOTH_WAYS
@pytest.mark.parametrize("fetch_bytes", [1, 400, 1 << 20])
async def test_pages_have_every_record_once_in_the_order_of_time(cluster, mixed, backwards, fetch_bytes):
    reader = await LogReader.open(cluster, mixed, range(4), fetch_bytes=fetch_bytes)

    entries = await everything(reader, backwards=backwards)

    assert [b"<%d>" % number for number in range(300)] == [each.record.value for each in entries]


@BOTH_WAYS
async def test_a_search_that_is_always_out_of_time_finds_every_match_once_in_the_order_of_time(
    cluster, mixed, backwards, monkeypatch
):
    monkeypatch.setattr(browsing, "TURN_SECONDS", 0)
    reader = await LogReader.open(cluster, mixed, range(4), fetch_bytes=200)

    entries = await everything(reader, backwards=backwards, seconds=0, wanted=ByText("0>", RecordDecoder()))

    assert list(range(1, 300, 10)) == [each.record.timestamp for each in entries]


async def test_a_search_that_is_out_of_time_goes_on_until_its_earliest_deadline(cluster, mixed):
    reader = await LogReader.open(cluster, mixed, [2], fetch_bytes=1)
    browser = Browser(reader, wanted=ByText("absent", RecordDecoder()))

    assert browser.offsets_left((await browser.page({2: 0}, 1, 0)).cursor)
    assert not browser.offsets_left((await browser.page({2: 0}, 1, 0, deadline_min=math.inf)).cursor)


async def search_in_bulk(broker, cluster, monkeypatch, topic, sizes, *, backwards):
    """Search batches of 100 records of each size, and return the sizes that the Fetch requests ask for."""
    async with OwnProducer(cluster, broker.create_topic(topic, config={"retention.ms": -1})) as producer:
        for size in sizes:
            await producer.send(0, body_of([record(b"match"), *[record(b"x" * size)] * 99], range(100)))
            await producer.flush()
    monkeypatch.setattr(browsing, "TURN_SECONDS", 0)  # as on a distant link, each response ends a turn
    monkeypatch.setattr(browsing, "TURN_SECONDS_MAX", math.inf)
    monkeypatch.setattr(log_reader, "read_partition", read := AsyncMock(wraps=log_reader.read_partition))
    reader = await LogReader.open(cluster, topic, [0], bulk_bytes=BULK_BYTES)

    entries = await everything(
        reader, backwards=backwards, count=1000, wanted=ByText("match", RecordDecoder())
    )

    assert list(range(0, 100 * len(sizes), 100)) == [each.record.offset for each in entries]
    return [each.args[3] for each in read.call_args_list]


@pytest.mark.slow
@BOTH_WAYS
async def test_a_search_of_three_megabytes_takes_a_sample_and_two_bulk_responses(
    broker, cluster, backwards, monkeypatch
):
    asked = await search_in_bulk(
        broker, cluster, monkeypatch, f"bulk-{backwards}", [500] * 60, backwards=backwards
    )

    assert [512 << 10, 2 << 20, 2 << 20] == asked


@pytest.mark.slow
async def test_a_search_whose_sample_misleads_wastes_one_bulk_response_and_misses_nothing(
    broker, cluster, monkeypatch
):
    asked = await search_in_bulk(
        broker, cluster, monkeypatch, "misled", [1000] * 30 + [1] * 3, backwards=True
    )

    assert 1 == asked.count(BULK_BYTES)


async def test_a_search_shows_the_newest_matches_first_though_all_are_in_one_partition(broker, cluster):
    topic = broker.create_topic("uneven", 2)
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
    for number in range(200):
        producer.produce(topic, b"match", partition=number // 100, timestamp=number + 1)
    producer.flush(LIMIT_S)
    browser = Browser(
        await LogReader.open(cluster, topic, [0, 1]), backwards=True, wanted=ByText("match", RecordDecoder())
    )

    found = await browser.page({0: 100, 1: 100}, 50, LIMIT_S)

    assert list(range(200, 150, -1)) == [each.record.timestamp for each in found.entries]


@BOTH_WAYS
@pytest.mark.parametrize("turn_seconds", [0, LIMIT_S], ids=["slow records", "quick records"])
async def test_the_steps_of_a_search_count_each_record_that_it_cannot_judge_once(
    cluster, mixed, backwards, turn_seconds, monkeypatch
):
    monkeypatch.setattr(browsing, "TURN_SECONDS_MAX", turn_seconds)
    reader = await LogReader.open(cluster, mixed, [0, 2])
    wanted = ByExpression("value.id || offset == `3` || offset == `4`", RecordDecoder())
    browser = Browser(reader, backwards=backwards, wanted=wanted)
    cursor = {partition: each.end if backwards else each.start for partition, each in reader.bounds.items()}
    total, matches, unjudged = browser.offsets_left(cursor), 0, 0

    while browser.offsets_left(cursor):
        entries, cursor, more = await browser.page(cursor, 1, 0)
        matches, unjudged = matches + len(entries), unjudged + more

    assert (4, total - 4) == (matches, unjudged)


@BOTH_WAYS
async def test_markers_and_aborted_records_are_only_in_the_log_as_stored(broker, cluster, backwards):
    topic = broker.create_topic(f"transactions-{backwards}")
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "transactional.id": topic})
    producer.init_transactions(LIMIT_S)
    for end in (producer.commit_transaction, producer.abort_transaction, None):
        producer.begin_transaction()
        for _ in range(2):
            producer.produce(topic, b"x")
            producer.flush(LIMIT_S)
        if end:
            end(LIMIT_S)
    reader = await LogReader.open(cluster, topic, [0])

    stored = await everything(reader, backwards=backwards, count=1, as_stored=True)
    usual = await everything(reader, backwards=backwards)

    assert "data data commit aborted aborted abort unstable unstable" == " ".join(
        each.note or each.kind for each in stored
    )
    assert [0, 1, 6, 7] == [each.record.offset for each in usual]


async def test_pages_cross_the_gaps_of_a_compacted_log(broker, cluster):
    config = {"cleanup.policy": "compact", "segment.ms": 1, "min.cleanable.dirty.ratio": 0}
    topic = broker.create_topic("compacted", config=config)
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
    for key in ["first", *["again"] * 5000]:
        producer.produce(topic, b"x", key, timestamp=1)
    producer.flush(LIMIT_S)
    producer.produce(topic, b"x", "last")
    producer.flush(LIMIT_S)
    eventually(lambda: len(broker.records(topic)) == 3, "the log is compacted")
    reader = await LogReader.open(cluster, topic, [0])

    for backwards, count in itertools.product([False, True], [1, 50]):
        entries = await everything(reader, backwards=backwards, count=count)
        assert [0, 5000, 5001] == [each.record.offset for each in entries]
    assert await first_entry(reader, 0, range(7, 8), as_stored=True) is None


@BOTH_WAYS
async def test_records_that_are_deleted_during_reading_are_skipped(broker, cluster, backwards):
    topic = broker.create_topic(f"deleted-{backwards}")
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
    for _ in range(20):
        producer.produce(topic, b"x")
    producer.flush(LIMIT_S)
    reader = LogReader(cluster, topic, {0: Bounds(0, 20, 20)})
    await delete_records(cluster, topic, {0: 12})

    entries = await everything(reader, backwards=backwards, count=50)

    assert list(range(12, 20)) == [each.record.offset for each in entries]


async def test_a_page_of_large_records_is_short_and_keeps_only_their_beginnings(broker, cluster, monkeypatch):
    monkeypatch.setattr(browsing, "PAGE_BYTES_MAX", 250_000)
    topic = broker.create_topic("large")
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
    for _ in range(10):
        producer.produce(topic, bytes(100_000))
    producer.flush(LIMIT_S)

    entries, cursor, _ = await Browser(await LogReader.open(cluster, topic, [0])).page({0: 0}, 50)

    assert [(4096, 100_000)] * 3 == [(len(each.record.value), each.value_bytes) for each in entries]
    assert {0: 3} == cursor


async def test_the_next_response_is_asked_for_before_this_one_is_searched_and_dropped_at_the_end():
    events = []

    async def responses():
        try:
            for number in range(1, 10):
                events.append(f"asked for {number}")
                await asyncio.sleep(0.001)
                yield number
        finally:
            events.append("closed")

    async with aclosing(one_ahead(responses())) as ahead:
        events.append(f"searched {await anext(ahead)}")

    assert ["asked for 1", "asked for 2", "searched 1", "closed"] == events
