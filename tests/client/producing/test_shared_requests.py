"""Produce requests that carry the batches of several partitions, and what happens when a part of one fails."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from kbroker import testing
from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address, Connection
from kbroker.client.producing import batch_sender
from kbroker.client.producing.batch_sender import RecordRefused
from kbroker.client.producing.bodies import body_of
from kbroker.client.producing.producer import BATCH_BYTES, IN_FLIGHT_BYTES_MAX, Producer
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.produce import ProduceRequest
from kbroker.protocol.records import record
from kbroker.text.bootstrap import parse_servers
from tests.support.waiting import LIMIT_S

pytestmark = pytest.mark.slow


@pytest.fixture
def broker():
    with testing.FaultyBroker({"log.retention.ms": -1}) as running:
        yield running


@asynccontextmanager
async def producing(server, retry_seconds=LIMIT_S, **options):
    addresses = [Address(*each) for each in parse_servers(server.bootstrap_servers).addresses]
    async with (
        asyncio.timeout(LIMIT_S),
        Cluster(addresses, retry_seconds=retry_seconds) as cluster,
        Producer(cluster, "t", **options) as producer,
    ):
        yield producer


async def send(producer, lines, size_bytes=1):
    """Queue a record for each line number, as one chunk. Line n goes to partition n modulo the partition count."""
    for line in lines:
        value = b"%*d" % (size_bytes, line)
        await producer.send(line % producer.partitions, body_of([record(value)], [line]))
    producer.begin_chunk(lines.stop)


def parts_of(request):
    return request.topic_data[0].partition_data


def partitions_by_request(broker):
    return [[part.index for part in parts_of(each.request)] for each in broker.requests("Produce")]


def stored(server):
    found = {}
    for each in server.records("t"):
        found.setdefault(each.partition, []).append(int(each.value))
    return found


def spread(lines, partitions):
    return {each: [line for line in lines if line % partitions == each] for each in range(partitions)}


@pytest.fixture
def asked(monkeypatch):
    """The (address, request, start, end) of each Produce request that got a response, on the loop's clock."""
    found, ask = [], Connection.ask

    async def noting(connection, request, **options):
        began = asyncio.get_running_loop().time()
        response = await ask(connection, request, **options)
        if isinstance(request, ProduceRequest):
            found.append((connection.address, request, began, asyncio.get_running_loop().time()))
        return response

    monkeypatch.setattr(Connection, "ask", noting)
    return found


@pytest.mark.parametrize("acks", [-1, 1, 0])
async def test_the_batches_of_one_leader_share_a_request(broker, acks):
    broker.create_topic("t", 50)

    async with producing(broker, acks=acks) as producer:
        await send(producer, range(50, 100))

    assert [list(range(50))] == partitions_by_request(broker)
    assert spread(range(50, 100), 50) == stored(broker)


async def test_requests_and_the_bytes_in_flight_stay_below_their_limits(broker, asked):
    broker.create_topic("t", 40)

    async with producing(broker) as producer:
        await send(producer, range(1, 121), 50_000)

    def size_of(request):
        return sum(len(part.records) for part in parts_of(request))

    assert BATCH_BYTES // 2 < max(size_of(request) for _, request, _, _ in asked) <= BATCH_BYTES
    for _, _, moment, _ in asked:
        in_flight = [request for _, request, began, ended in asked if began <= moment < ended]
        partitions = [part.index for request in in_flight for part in parts_of(request)]
        assert len(set(partitions)) == len(partitions)
        assert sum(map(size_of, in_flight)) < IN_FLIGHT_BYTES_MAX + BATCH_BYTES
    assert spread(range(1, 121), 40) == stored(broker)


async def test_only_the_partitions_with_a_retriable_error_are_sent_again(broker):
    broker.create_topic("t", 4)
    broker.error("Produce", "NOT_ENOUGH_REPLICAS_AFTER_APPEND", partition=1, times=2)

    async with producing(broker) as producer:
        await send(producer, range(4, 12))

    assert [[0, 1, 2, 3], [1], [1]] == partitions_by_request(broker)
    assert (8, spread(range(4, 12), 4)) == (producer.sent, stored(broker))


async def test_one_response_can_store_a_batch_delay_another_and_reject_a_third(broker):
    broker.create_topic("t", 3, {"max.message.bytes": 2000})
    broker.error("Produce", "NOT_LEADER_OR_FOLLOWER", partition=1)

    with pytest.raises(RecordRefused) as refused:  # noqa: PT012 - leaving the block raises
        async with producing(broker) as producer:
            for line in range(1, 5):
                await send(producer, range(line, line + 1), 3000 if line == 2 else 1)

    assert [[1, 2, 0], [1]] == partitions_by_request(broker)
    assert ({0: [3], 1: [1, 4]}, 3) == (stored(broker), producer.sent)
    assert (2, 2, 4) == (
        refused.value.line,
        producer.first_unacknowledged_line(),
        producer.last_possibly_stored_line(),
    )
    assert 0 == producer.last_possibly_stored_line_in(2)


async def test_a_partition_that_keeps_failing_does_not_fail_the_others_of_its_request(broker):
    broker.create_topic("t", 3)
    broker.error("Produce", "NOT_ENOUGH_REPLICAS", partition=0, times=None)

    with pytest.raises(KafkaError) as failed:
        async with producing(broker, retry_seconds=0.2) as producer:
            await send(producer, range(1, 7))

    assert (ErrorCode.NOT_ENOUGH_REPLICAS, 1) == (failed.value.code, len(producer.failures()))
    assert {1: [1, 4], 2: [2, 5]} == stored(broker)
    assert (3, 5) == (producer.first_unacknowledged_line(), producer.last_possibly_stored_line())


async def test_a_lost_response_stores_each_record_once_and_costs_one_metadata_request(broker):
    broker.create_topic("t", 30)
    broker.lose_response("Produce")

    async with producing(broker) as producer:
        lookups = len(broker.requests("Metadata", topic="t"))
        await send(producer, range(1, 61))
        await asyncio.sleep(0)  # the first batches are made
        await send(producer, range(61, 91))

    first, second, _ = (each.request for each in broker.requests("Produce"))
    assert parts_of(first) == parts_of(second)
    assert lookups + 1 == len(broker.requests("Metadata", topic="t"))
    assert spread(range(1, 91), 30) == stored(broker)


async def test_a_batch_that_is_too_large_is_rebuilt_while_the_others_are_stored(broker):
    broker.create_topic("t", 2, {"max.message.bytes": 5000})

    async with producing(broker) as producer:
        await send(producer, range(1, 17, 2), 1000)
        await send(producer, range(18, 19))

    assert [[1, 0], [1]] == partitions_by_request(broker)[:2]
    assert {0: [18], 1: list(range(1, 17, 2))} == stored(broker)


@pytest.mark.parametrize("acks", [-1, 0])
async def test_a_broker_with_a_low_request_size_limit_gets_every_record(acks):
    with testing.Broker({"socket.request.max.bytes": 100_000, "log.retention.ms": -1}) as broker:
        broker.create_topic("t", 40)

        async with producing(broker, acks=acks) as producer:
            await send(producer, range(1, 41), 10_000)

        assert spread(range(1, 41), 40) == stored(broker)


async def test_no_request_is_sent_during_the_throttle_time(broker, monkeypatch):
    ask, moments = Connection.ask, []

    async def throttling(connection, request, **options):
        moments.append(batch_sender._now())
        response = await ask(connection, request, **options)
        response.throttle_time_ms = 200
        return response

    async with producing(broker) as producer:
        monkeypatch.setattr(Connection, "ask", throttling)
        await send(producer, range(1, 2))
        await producer.flush()
        await send(producer, range(2, 3))

    assert moments[-2] + 0.2 <= moments[-1]


async def test_each_leader_gets_one_request_and_a_leader_change_keeps_the_order(asked):
    with testing.Cluster(3, {"log.retention.ms": -1}) as cluster:
        cluster.create_topic("t", 9)
        leaders = [cluster.leader_of("t", each) for each in range(9)]

        async with producing(cluster) as producer:
            await send(producer, range(1, 19))
            await producer.flush()
            assert len(set(leaders)) == len({address for address, *_ in asked}) == len(asked)

            moved = [each for each in range(9) if leaders[each] == leaders[0]][:2]
            for partition, leader in zip(moved, set(leaders) - {leaders[0]}, strict=True):
                await asyncio.to_thread(cluster.move_leader, "t", partition, to=leader)
            asked.clear()
            await send(producer, range(19, 37))

        retries = [[part.index for part in parts_of(request)] for _, request, _, _ in asked]
        assert (5, 11) == (len(retries), sum(map(len, retries)))
        assert spread(range(1, 37), 9) == stored(cluster)


async def test_larger_chunks_are_wanted_only_if_a_chunk_is_spread_thinly(broker):
    broker.create_topic("t", 200)

    async with producing(broker) as producer:
        await producer.send(0, body_of([record(bytes(200))] * 200, range(1, 201)))
        producer.begin_chunk(201)
        assert producer.wanted_chunk_bytes() < 200 * 200

        await send(producer, range(201, 401), 200)
        before_acknowledgement = producer.wanted_chunk_bytes()
        await producer.flush()

        assert 200 * 200 < before_acknowledgement < producer.wanted_chunk_bytes()
