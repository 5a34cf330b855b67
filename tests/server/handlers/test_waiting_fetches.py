"""What a Fetch holds while it waits: its partitions, not its request; and a large one has its connection to itself."""

from __future__ import annotations

import gc
from types import SimpleNamespace

import pytest

from kbroker.protocol.frames import decode_response, encode_request
from kbroker.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from kbroker.protocol.messages.produce import ProduceRequest
from kbroker.protocol.records import build_batch, decode_records, record, split_batches
from kbroker.replication.append_waiters import WRITTEN
from kbroker.server import fetch_sessions
from kbroker.server.call import Call
from kbroker.server.handlers.fetch import WAITING_PARTITIONS_MAX, handle_fetch
from kbroker.server.read_step import WAIT_MS_MAX
from kbroker.storage.log_writer import COPIED_BATCH_BYTES_MAX
from tests.support.cycles import cyclic_garbage
from tests.support.in_memory_broker import CALLER, NODE, FakeConnection, InMemoryBroker
from tests.support.raw_client import produce_request
from tests.support.served import wires
from tests.support.storage import region_bytes

PARTITIONS = WAITING_PARTITIONS_MAX + 1
WAIT_MS = 500


@pytest.fixture
def house() -> InMemoryBroker:
    one = InMemoryBroker()
    one.create("topic", partitions=PARTITIONS)
    return one


def wait(
    house: InMemoryBroker,
    connection: FakeConnection,
    partitions: int,
    times: int = 1,
    max_bytes: int = 1 << 20,
    wait_ms: int = WAIT_MS,
):
    """A Fetch that names so many partitions, and each so often, and finds nothing in them."""
    asked = [
        FetchPartition(partition=index, fetch_offset=0, partition_max_bytes=max_bytes)
        for index in [*range(partitions)] * times
    ]
    request = FetchRequest(
        max_wait_ms=wait_ms, min_bytes=1, topics=[FetchTopic(topic="topic", partitions=asked)]
    )
    later = handle_fetch(house.services, Call(12, SimpleNamespace(**CALLER), connection), request)
    assert later.response is None
    return later


def test_a_waiting_fetch_does_not_keep_its_request_in_memory(house):
    """Known by a number that no other request names: brokers that run beside this test have requests too."""
    max_bytes = 1_234_567

    later = wait(house, FakeConnection(), 10, times=50, max_bytes=max_bytes)

    gc.collect()
    named = [each for each in gc.get_objects() if isinstance(each, FetchPartition)]
    assert 0 == sum(each.partition_max_bytes == max_bytes for each in named)
    house.produce("topic", b"a", partition=3)
    assert 10 == len(later.response.responses[0].partitions)


@pytest.mark.parametrize("end", ["records", "time", "lost"])
def test_a_fetch_that_waits_for_many_partitions_pauses_its_connection(house, end):
    connection = FakeConnection()
    later = wait(house, connection, PARTITIONS)
    assert 1 == connection.paused

    if end == "records":
        house.produce("topic", b"a")
    elif end == "time":
        house.broker.clock.advance(WAIT_MS)
    else:
        later.on_lost()

    assert 0 == connection.paused
    assert (end != "lost") == (later.response is not None)


@pytest.mark.parametrize("partitions", [1, PARTITIONS])
def test_a_fetch_waits_a_minute_at_most(house, partitions):
    """A connection that is not read from, for a large request or for many small ones, does not see its peer's end."""
    connection = FakeConnection()
    later = wait(house, connection, partitions, wait_ms=(1 << 31) - 1)

    house.broker.clock.advance(WAIT_MS_MAX - 1)
    assert later.response is None

    house.broker.clock.advance(1)
    assert partitions == len(later.response.responses[0].partitions)
    assert 0 == connection.paused


def test_waiting_fetches_of_few_partitions_do_not_pause_their_connection(house):
    connection = FakeConnection()

    wait(house, connection, WAITING_PARTITIONS_MAX)
    wait(house, connection, WAITING_PARTITIONS_MAX)

    assert 0 == connection.paused


def requests(*messages: FetchRequest | ProduceRequest) -> bytes:
    """These in one piece."""
    versions = {FetchRequest: 12, ProduceRequest: 9}
    return b"".join(part for each in messages for part in encode_request(each, versions[type(each)], 1, None))


def large(value: bytes) -> ProduceRequest:
    """A batch that is not copied: it is written from where it lies."""
    records = build_batch([record(value * COPIED_BATCH_BYTES_MAX)])
    return produce_request("data", records, timeout_ms=5_000)


def test_a_session_taken_over_by_another_connection_corrupts_no_pipelined_produce(house):
    """What stands behind the request that waited is served then; not at once, in the buffer that others were lent."""
    house.create("data")
    before, after, *producers = wires(house, 4)
    asked = [
        FetchPartition(partition=index, fetch_offset=0, partition_max_bytes=1) for index in range(PARTITIONS)
    ]
    opening = FetchRequest(session_epoch=0, topics=[FetchTopic(topic="topic", partitions=asked)])
    before.arrive(requests(opening))
    [response] = before.responses()
    session_id = decode_response(FetchResponse, 12, memoryview(response))[1].session_id
    waiting = FetchRequest(session_id=session_id, session_epoch=1, max_wait_ms=WAIT_MS, min_bytes=1)
    before.arrive(requests(waiting, FetchRequest()))

    after.arrive(requests(large(b"a"), FetchRequest(session_id=session_id, session_epoch=2)))
    before.run()
    for value, producer in zip((b"b", b"c"), producers, strict=True):
        producer.sock.arrive(requests(large(value), large(value)))
        read, _ = producer.net.watched[producer.sock]
        read()  # all in one turn of the loop
    house.broker.settle()

    assert 3 == len(before.responses())
    found = house.partitions.get("data", 0).read(0, 1 << 20, at_least_one=True)
    batches = split_batches(memoryview(region_bytes(found)))
    assert [0, 1, 2, 3, 4] == [each.base_offset for each in batches]
    assert [b"a", b"b", b"b", b"c", b"c"] == [
        each.value[:1] for one in batches for each in decode_records(one)
    ]


def test_a_consumer_whose_session_finds_no_room_gets_its_records_and_no_session(house, monkeypatch):
    monkeypatch.setattr(fetch_sessions, "ALL_PARTITIONS_MAX", 2)
    house.produce("topic", b"a", partition=2)

    def fetch(*indexes, **fields):
        asked = [
            FetchPartition(partition=index, fetch_offset=0, partition_max_bytes=1000) for index in indexes
        ]
        request = FetchRequest(topics=[FetchTopic(topic="topic", partitions=asked)], **fields)
        response = handle_fetch(
            house.services, Call(12, SimpleNamespace(**CALLER), FakeConnection()), request
        )
        return response.session_id, [each.high_watermark for each in response.responses[0].partitions]

    session_id, _ = fetch(0, 1, session_epoch=0)

    assert (0, [1]) == fetch(2, session_epoch=0)
    assert (0, [1]) == fetch(2, session_id=session_id, session_epoch=1)
    assert 0 == len(house.services.sessions)


def test_a_response_is_full_after_many_batches_of_compacted_logs_and_the_next_has_the_rest(
    house, monkeypatch
):
    monkeypatch.setattr(fetch_sessions, "SIFTED_HEADERS_MAX", 5)
    house.create("table", partitions=3, configs={"cleanup.policy": "compact"})
    batch = build_batch([record(b"a", key=b"k")])
    for index in [0, 1, 2] * 3:
        house.partitions.get("table", index).append(memoryview(bytearray(batch)), WRITTEN)
    house.broker.settle()
    house.register(NODE)  # a new leader epoch

    def fetch(*indexes, offset, **fields):
        asked = [
            FetchPartition(partition=at, fetch_offset=offset, partition_max_bytes=1000) for at in indexes
        ]
        request = FetchRequest(topics=[FetchTopic(topic="table", partitions=asked)], **fields)
        response = handle_fetch(
            house.services, Call(12, SimpleNamespace(**CALLER), FakeConnection()), request
        )
        partitions = response.responses[0].partitions
        return response.session_id, [each.partition_index for each in partitions if each.records]

    session_id, first = fetch(0, 1, 2, offset=0, session_epoch=0, min_bytes=1 << 20, max_wait_ms=WAIT_MS)

    assert ([0, 1], [2]) == (first, fetch(0, 1, offset=3, session_id=session_id, session_epoch=1)[1])


@pytest.mark.parametrize("size", ["small", "large"])
@pytest.mark.parametrize("end", ["records", "time", "lost"])
def test_a_fetch_that_has_waited_is_freed_without_the_garbage_collector(house, monkeypatch, size, end):
    if size == "large":
        monkeypatch.setattr("kbroker.cooperative.SLICE", 1)
    asked = [FetchPartition(partition=index, fetch_offset=0, partition_max_bytes=1000) for index in range(3)]
    request = FetchRequest(
        max_wait_ms=WAIT_MS, min_bytes=1, topics=[FetchTopic(topic="topic", partitions=asked)]
    )
    driver = house.loop.driver

    with cyclic_garbage() as garbage:
        call = Call(12, SimpleNamespace(**CALLER), FakeConnection())
        later = handle_fetch(house.services, call, request)
        if size == "large":
            later = driver.start(call, later)
        house.settle()
        assert later.response is None
        if end == "records":
            house.produce("topic", b"a")
        elif end == "time":
            house.clock.advance(WAIT_MS)
        else:
            (driver.cancel_all if size == "large" else later.on_lost)()
        house.settle()
        assert (end != "lost") == (later.response is not None)
        del later

    assert set() == garbage & {"_Fetch", "ReadStep", "FetchSession", "SessionPartition"}
