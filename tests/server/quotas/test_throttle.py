"""Clients beyond their quotas are answered, told to wait, and not read from: on a fake wire with a clock that stands
still, then over real sockets."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator

import pytest

from kbroker.errors import ErrorCode
from kbroker.net.responses import Slot
from kbroker.protocol.frames import decode_response, encode_request
from kbroker.protocol.messages import RESPONSES
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataResponse
from kbroker.protocol.messages.quotas import (
    AlterClientQuotasEntryData,
    AlterClientQuotasRequest,
    EntityData,
    OpData,
)
from kbroker.protocol.messages.topics import CreatableTopic, CreateTopicsRequest, DeleteTopicsRequest
from kbroker.protocol.records import build_batch, record
from kbroker.server.apis import Api
from kbroker.server.dispatch import Dispatcher, Peer
from kbroker.server.needs import NOTHING
from kbroker.server.quotas.limits import PRODUCE, REQUEST
from tests.server.dispatching import EVERYBODY
from tests.support.fake_net import Wire
from tests.support.in_memory_broker import InMemoryBroker
from tests.support.inside import Broker
from tests.support.raw_client import LIMIT_S, RawClient, address_of, fetch_request, produce_request
from tests.support.served import Stand

METADATA = 3


class Served:
    """A dispatcher whose only API is done by the test, on one fake connection."""

    def __init__(self, limits, serve):
        broker = InMemoryBroker()
        self.clock, self.quotas = broker.clock, broker.quotas
        self.quotas.load({EVERYBODY: limits})
        apis = {METADATA: Api(lambda services, call, request: serve(self, call), (0, 13), (0, 13), NOTHING)}
        dispatcher = Dispatcher(broker.services, apis)
        self.wire = Wire(on_frame=dispatcher.on_frame, on_close=dispatcher.on_close)
        self.wire.connection.context = Peer("PLAINTEXT", "User:ANONYMOUS")

    def send(self, *numbers):
        """All in one piece."""
        self.wire.arrive(b"".join(b"".join(encode_request(MetadataRequest(), 9, n, "me")) for n in numbers))

    def told(self):
        """Correlation id and time to wait, of each answer."""
        responses = (
            decode_response(MetadataResponse, 9, memoryview(frame)) for frame in self.wire.responses()
        )
        return [(number, response.throttle_time_ms) for number, response in responses]


def produces(size):
    def serve(house, call):
        house.quotas.produced(call, size)
        return MetadataResponse()

    return serve


def test_requests_behind_one_that_exceeds_a_quota_wait_even_in_the_same_read():
    house = Served({PRODUCE: 1000.0}, produces(11_000))

    house.send(1, 2)
    assert [(1, 1_000)] == house.told()
    house.clock.advance(999)
    house.wire.run()
    assert [(1, 1_000)] == house.told()
    house.clock.advance(1)
    house.wire.run()

    assert [(1, 1_000), (2, 12_000)] == house.told()


def test_the_end_of_a_throttle_does_not_resume_a_connection_that_others_paused():
    house = Served({PRODUCE: 1000.0}, produces(11_000))
    house.send(1)
    house.wire.connection.pause()

    house.clock.advance(1_000)
    assert not house.wire.net.reads(house.wire.sock)
    house.wire.connection.resume()

    assert house.wire.net.reads(house.wire.sock)


def test_a_throttled_connection_stays_paused_when_others_resume_it():
    house = Served({PRODUCE: 1000.0}, produces(11_000))
    house.wire.connection.pause()
    house.quotas.throttled.mute(house.wire.connection, 1.0, house.clock.monotonic())

    house.wire.connection.resume()

    assert not house.wire.net.reads(house.wire.sock)


def test_an_answer_that_comes_while_its_client_waits_says_how_long_is_left():
    slots = []

    def serve(house, call):
        house.quotas.produced(call, 11_000)
        slots.append(Slot())
        return slots[-1]

    house = Served({PRODUCE: 1000.0}, serve)
    house.send(1)
    house.clock.advance(400)

    house.wire.step(lambda: slots[0].fill(MetadataResponse()))

    assert [(1, 600)] == house.told()


def test_the_time_of_a_request_counts_where_somebody_has_a_quota_of_it():
    def serve(house, call):
        house.clock.advance(1_050)
        return MetadataResponse()

    house = Served({REQUEST: 10.0}, serve)

    house.send(1)

    assert [(1, 500)] == house.told()


def test_a_throttle_ends_when_its_connection_closes():
    house = Served({PRODUCE: 1000.0}, produces(11_000))
    house.send(1)

    house.wire.connection.close()

    assert [] == house.clock.timers


# -- with the broker's handlers


class Client:
    """A connection to a broker in memory. Time passes only while the client waits as it was told."""

    def __init__(self, broker, client_id="raw"):
        self.broker, self.create = broker, broker.create
        self._wire, self._id, self._throttle_ms = Stand(broker).wire(), client_id, 0

    def ask(self, request, version):
        if self._throttle_ms:
            self.broker.clock.advance(self._throttle_ms + 1)  # the response has a rounded time
        self._wire.arrive(b"".join(encode_request(request, version, 1, self._id)))
        self.broker.settle()
        [frame] = self._wire.responses()
        self._wire.sock.sent.clear()
        _, response = decode_response(RESPONSES[request.API_KEY], version, memoryview(frame))
        self._throttle_ms = response.throttle_time_ms
        return response


@pytest.fixture
def client():
    return Client(InMemoryBroker())


def limit(client, entity, **values):
    entry = AlterClientQuotasEntryData(
        entity=[EntityData(entity_type=entity[0], entity_name=entity[1])],
        ops=[OpData(key=key, value=value or 0.0, remove=value is None) for key, value in values.items()],
    )
    [response] = client.ask(AlterClientQuotasRequest(entries=[entry]), 1).entries
    assert 0 == response.error_code, response.error_message


def batch(size):
    return build_batch([record(b"x" * (size - 100))])


CLIENT = ("client-id", "raw")


def test_a_producer_is_told_to_wait_and_served_afterwards(client):
    client.create("produced")
    limit(client, CLIENT, producer_byte_rate=1000)

    first = client.ask(produce_request("produced", batch(10_200)), 9)
    second = client.ask(produce_request("produced", batch(200)), 9)

    assert [True, True] == [0 < response.throttle_time_ms < 2_000 for response in (first, second)]
    assert [0, 1] == [
        response.responses[0].partition_responses[0].base_offset for response in (first, second)
    ]


def test_another_client_is_not_told_to_wait(client):
    other = Client(client.broker, "other")
    client.create("others")
    limit(client, CLIENT, producer_byte_rate=1000)
    client.ask(produce_request("others", batch(100_000)), 9)

    response = other.ask(produce_request("others", batch(100_000)), 9)

    assert 0 == response.throttle_time_ms


@pytest.mark.parametrize("session", [True, False])
def test_a_reader_beyond_its_limit_gets_nothing_and_goes_on_where_it_was(client, session):
    name = f"fetched-{session}"
    client.create(name)
    client.ask(produce_request(name, batch(9_900)), 9)
    client.ask(produce_request(name, batch(300)), 9)
    limit(client, CLIENT, consumer_byte_rate=1000)

    first = client.ask(fetch_request(name, partition_max_bytes=1000, session_epoch=0 if session else -1), 12)
    asked = fetch_request(
        name, 1, session_id=first.session_id, session_epoch=1 if session else -1, max_wait_ms=5_000
    )
    second = client.ask(asked, 12)
    limit(client, CLIENT, consumer_byte_rate=None)
    asked.session_epoch += session
    third = client.ask(asked, 12)

    assert session == bool(first.session_id)
    assert [first.session_id] * 2 == [second.session_id, third.session_id]
    assert ([], True) == (second.responses, 0 < second.throttle_time_ms < 2_000)
    assert [True, True] == [bool(response.responses[0].partitions[0].records) for response in (first, third)]


def test_a_throttled_fetch_opens_no_session(client):
    client.create("cut")
    client.ask(produce_request("cut", batch(9_900)), 9)
    limit(client, CLIENT, consumer_byte_rate=1000)
    client.ask(fetch_request("cut", session_epoch=-1), 12)
    client.ask(produce_request("cut", batch(300)), 9)

    response = client.ask(fetch_request("cut", 1, session_epoch=0), 12)

    assert (0, [], True) == (response.session_id, response.responses, response.throttle_time_ms > 0)


def new_topics(*partitions, prefix):
    return CreateTopicsRequest(
        topics=[
            CreatableTopic(name=f"{prefix}-{number}", num_partitions=count, replication_factor=1)
            for number, count in enumerate(partitions)
        ]
    )


def test_changes_of_partitions_beyond_the_limit_are_refused_in_strict_versions(client):
    limit(client, CLIENT, controller_mutation_rate=10)

    response = client.ask(new_topics(112, 1, prefix="strict"), 7)

    assert [0, ErrorCode.THROTTLING_QUOTA_EXCEEDED] == [topic.error_code for topic in response.topics]
    assert 200 == response.throttle_time_ms


def test_changes_of_partitions_beyond_the_limit_are_done_in_older_versions(client):
    limit(client, CLIENT, controller_mutation_rate=10)

    created = client.ask(new_topics(111, 1, prefix="older"), 5)
    deleted = client.ask(DeleteTopicsRequest(topic_names=["older-1"]), 4)

    assert [0, 0, 0] == [topic.error_code for topic in [*created.topics, *deleted.responses]]
    assert (200, 99) == (created.throttle_time_ms, deleted.throttle_time_ms)


# -- over sockets


@pytest.fixture(scope="module")
def broker() -> Iterator[Broker]:
    with Broker() as started:
        yield started


@pytest.fixture
def connect(broker):
    """Connections; quotas and connections end with the test.

    For what clients use time stands still, whatever the machine does meanwhile; what they wait they wait in real time.
    """
    opened = []
    began = time.monotonic()
    broker.call(lambda node: setattr(node.quotas, "now", lambda: began))

    def connect(**options) -> RawClient:
        opened.append(RawClient(address_of(broker.bootstrap_servers), **options))
        return opened[-1]

    yield connect
    for client in opened:
        client.close()
    broker.call(lambda node: node.quotas.load({}))
    with RawClient(address_of(broker.bootstrap_servers)) as last:
        for type, name in (("client-id", "raw"), ("ip", None)):
            keys = ("producer_byte_rate", "consumer_byte_rate", "controller_mutation_rate")
            limit(
                last, (type, name), **dict.fromkeys(keys if type != "ip" else ("connection_creation_rate",))
            )


@pytest.mark.slow
def test_an_address_that_connects_too_often_is_closed(connect):
    client = connect()
    limit(client, ("ip", None), connection_creation_rate=1)

    others = [connect() for _ in range(11)]

    assert others[-1].closed()
    others[0].create("connected")
    limit(client, ("ip", None), connection_creation_rate=None)


@pytest.mark.skipif(sys.platform != "linux", reason="only epoll tells of a client that nobody reads from")
def test_a_throttled_client_that_disconnects_is_removed(broker, connect):
    client = connect()
    client.create("gone")
    limit(client, CLIENT, producer_byte_rate=1)
    response = client.ask(produce_request("gone", batch(10_000)), 9)
    assert response.throttle_time_ms > 1_000_000

    client.close()

    ends = time.monotonic() + LIMIT_S
    while broker.call(lambda node: len(node.connections) + len(node.quotas.throttled)):
        assert time.monotonic() < ends, "the connection is kept"
