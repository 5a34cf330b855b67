"""What readers of committed records are answered where a log holds transactions: Fetch and ListOffsets."""

from __future__ import annotations

import pytest

from kbroker.cooperative import SLICE
from kbroker.net.responses import Slot
from kbroker.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from kbroker.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from kbroker.protocol.records import split_batches
from kbroker.server.handlers.fetch import handle_fetch
from kbroker.server.handlers.list_offsets import LATEST, MAX_TIMESTAMP, handle_list_offsets
from tests.support.in_memory_broker import InMemoryBroker
from tests.support.storage import region_bytes
from tests.support.transactions import Writer, committed

UNCOMMITTED, COMMITTED = 0, 1


@pytest.fixture
def house():
    house = InMemoryBroker()
    house.create("t")
    return house


@pytest.fixture
def writer(house):
    return Writer(house.partitions.get("t", 0).log)


def filled(house, writer):
    """Producer 1 aborts 0..2, then 2 begins at 3 and stays open; 1 aborts 4..5; 6 is plain."""
    writer.send(1)
    writer.plain()
    writer.abort(1)
    writer.send(2)
    writer.send(1)
    writer.abort(1)
    writer.plain()
    house.broker.settle()


def fetch(offset=0, *, isolation=COMMITTED, topics=("t",), wait_ms=0, size=1 << 20, **fields):
    asked = [
        FetchTopic(
            topic=name,
            partitions=[FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=size)],
        )
        for name in topics
    ]
    return FetchRequest(
        max_wait_ms=wait_ms, min_bytes=1, max_bytes=1 << 24, isolation_level=isolation, topics=asked, **fields
    )


def data_of(response, name="t"):
    [found] = [each for topic in response.responses if topic.topic == name for each in topic.partitions]
    return found


def batches_of(data):
    return split_batches(memoryview(region_bytes(data.records))) if data.records else []


def aborted_of(data):
    return [(each.producer_id, each.first_offset) for each in data.aborted_transactions]


async def test_committed_readers_get_what_lies_below_the_first_open_transaction(house, writer):
    filled(house, writer)

    data = data_of(await house.ask(handle_fetch, fetch(), version=12))

    assert (7, 3) == (data.high_watermark, data.last_stable_offset)
    assert [(1, 0)] == aborted_of(data)
    assert [1] == committed(batches_of(data), aborted_of(data))


async def test_uncommitted_readers_get_everything_and_no_list(house, writer):
    filled(house, writer)

    data = data_of(await house.ask(handle_fetch, fetch(isolation=UNCOMMITTED), version=12))

    assert (7, 3) == (data.high_watermark, data.last_stable_offset)
    assert data.aborted_transactions is None
    assert list(range(7)) == [each.base_offset for each in batches_of(data)]


async def test_the_list_names_what_was_aborted_in_the_range_that_is_answered(house, writer):
    filled(house, writer)
    writer.commit(2)
    house.broker.settle()

    told = {}
    for offset in range(8):
        response = await house.ask(handle_fetch, fetch(offset, size=1), version=12)
        told[offset] = aborted_of(data_of(response))
    whole = data_of(await house.ask(handle_fetch, fetch(), version=12))

    first, second = (1, 0), (1, 4)
    assert [[first]] * 3 + [[]] + [[second]] * 2 + [[]] * 2 == list(told.values())
    assert [first, second] == aborted_of(whole)
    assert [1, 3, 6] == committed(batches_of(whole), aborted_of(whole))


async def test_a_request_of_very_many_partitions_is_answered_the_same(house, writer):
    filled(house, writer)
    others = [f"missing-{number}" for number in range(SLICE)]

    data = data_of(await house.ask(handle_fetch, fetch(topics=["t", *others]), version=12))

    assert (7, 3) == (data.high_watermark, data.last_stable_offset)
    assert [1] == committed(batches_of(data), aborted_of(data))


def test_a_waiting_committed_reader_is_answered_when_the_transaction_ends(house, writer):
    writer.send(1)
    house.broker.settle()
    waiting = handle_fetch(house.services, house.call(12), fetch(wait_ms=500))
    assert isinstance(waiting, Slot)

    writer.plain()
    house.broker.settle()
    assert waiting.response is None

    writer.commit(1)
    house.broker.settle()

    data = data_of(waiting.response)
    assert 3 == data.last_stable_offset
    assert [0, 1] == committed(batches_of(data), aborted_of(data))


async def test_a_session_goes_on_with_the_isolation_that_each_request_names(house, writer):
    writer.send(1)
    house.broker.settle()
    opened = await house.ask(handle_fetch, fetch(session_epoch=0), version=12)
    assert not data_of(opened).records

    session = {"session_id": opened.session_id, "topics": ()}
    everything = await house.ask(
        handle_fetch, fetch(isolation=UNCOMMITTED, session_epoch=1, **session), version=12
    )
    assert [0] == [each.base_offset for each in batches_of(data_of(everything))]

    decided = await house.ask(handle_fetch, fetch(session_epoch=2, **session), version=12)
    assert [] == decided.responses

    writer.abort(1)
    house.broker.settle()
    ended = data_of(await house.ask(handle_fetch, fetch(session_epoch=3, **session), version=12))
    assert [(1, 0)] == aborted_of(ended)
    assert [] == committed(batches_of(ended), aborted_of(ended))


async def offset_of(house, timestamp, isolation):
    asked = ListOffsetsPartition(partition_index=0, timestamp=timestamp)
    request = ListOffsetsRequest(
        replica_id=-1,
        isolation_level=isolation,
        topics=[ListOffsetsTopic(name="t", partitions=[asked])],
    )
    response = await house.ask(handle_list_offsets, request, version=9)
    return response.topics[0].partitions[0].offset


@pytest.mark.parametrize(
    ("timestamp", "uncommitted", "committed"),
    [(LATEST, 3, 1), (1000, 0, 0), (1001, 2, -1), (MAX_TIMESTAMP, 2, -1)],
)
async def test_offsets_are_looked_up_below_the_last_stable_one(
    house, writer, timestamp, uncommitted, committed
):
    writer.plain()
    writer.send(1, b"at 1000", b"at 1001")
    house.broker.settle()

    assert uncommitted == await offset_of(house, timestamp, UNCOMMITTED)
    assert committed == await offset_of(house, timestamp, COMMITTED)
