"""DescribeClients, on the virtual clock."""

import pytest

from kbroker.errors import ErrorCode
from kbroker.protocol.frames import decode_response, encode_request
from kbroker.protocol.messages.api_versions import ApiVersionsRequest
from kbroker.protocol.messages.own import DescribeClientsRequest, DescribeClientsResponse
from kbroker.server.apis import APIS, OWN_APIS
from kbroker.server.handlers import clients
from tests.support.in_memory_broker import InMemoryBroker
from tests.support.raw_client import fetch_request, produce_request
from tests.support.served import Stand
from tests.support.storage import batch

HELLO = ApiVersionsRequest(client_software_name="librdkafka", client_software_version="2.3")
BATCH = bytes(batch(b"x" * 1000).view)


class Scene:
    def __init__(self):
        self.connections = []
        self.house = InMemoryBroker(connections=self.connections)
        self.house.create("t")
        self.stand = Stand(self.house, APIS | OWN_APIS)

    def connect(self, client_id, hello=HELLO):
        wire = self.stand.wire()
        wire.client_id = client_id
        self.connections.append(wire.connection)
        self.send(wire, hello, 3)
        return wire

    def send(self, wire, request, version):
        data = b"".join(encode_request(request, version, 1, wire.client_id))
        wire.arrive(data)
        self.house.broker.settle()
        wire.run()
        return len(data)

    def produce(self, wire):
        return self.send(wire, produce_request("t", BATCH, acks=1), 9)

    def begin(self, interval_ms=2000):
        wire = self.connect("asking")
        self.send(wire, DescribeClientsRequest(interval_ms=interval_ms), 0)
        return wire

    def end(self, wire, seconds=2):
        self.house.clock.advance(1000 * seconds)
        self.house.settle()
        wire.run()
        return decode_response(DescribeClientsResponse, 0, memoryview(wire.answers()[-1]))[1]


@pytest.fixture
def scene():
    return Scene()


def test_a_connection_that_was_open_for_days_shows_only_the_load_of_the_interval(scene):
    wire = scene.connect("app")
    scene.produce(wire)
    scene.house.clock.advance(3 * 86_400_000)
    asking, sent = scene.begin(), len(wire.sent)

    size = sum(scene.produce(wire) for _ in range(6))
    scene.send(wire, fetch_request("t"), 12)
    [client] = scene.end(asking).clients

    names = client.user, client.client_id, client.software, client.version, client.address
    assert ("ANONYMOUS", "app", "librdkafka", "2.3", "127.0.0.1") == names
    size += len(b"".join(encode_request(fetch_request("t"), 12, 1, "app")))
    assert (3.5, size / 2, (len(wire.sent) - sent) / 2) == (
        client.requests,
        client.received_bytes,
        client.sent_bytes,
    )
    assert (3 * len(BATCH), 3.5 * len(BATCH)) == (client.producer_byte_rate, client.consumer_byte_rate)


def test_a_new_connection_counts_and_a_closed_one_does_not(scene):
    old, closing = scene.connect("app"), scene.connect("gone")
    asking = scene.begin()
    for wire in (old, closing, scene.connect("app")):
        scene.produce(wire)
    closing.connection.close()

    [client] = scene.end(asking).clients

    assert ("app", 2, len(BATCH)) == (client.client_id, client.connections, client.producer_byte_rate)


def test_the_asking_clients_other_connections_are_listed_only_if_they_are_busy(scene):
    scene.connect("asking")
    busy, asking = scene.connect("asking"), scene.begin()
    scene.produce(busy)

    assert [1] == [each.connections for each in scene.end(asking).clients]


def test_an_idle_client_tells_whether_a_quota_limits_its_bytes(scene):
    scene.house.quotas.load({(("client-id", "limited"),): {"consumer_byte_rate": 10.0}})
    scene.connect("limited")
    scene.connect("free")

    found = scene.end(scene.begin()).clients

    assert {"limited": True, "free": False} == {each.client_id: each.has_byte_limit for each in found}


def test_only_the_throttling_within_the_interval_counts_and_a_burst_counts_as_the_limit(scene):
    scene.house.quotas.load({(("client-id", "bursting"),): {"producer_byte_rate": 10.0}})
    clock, throttled = scene.house.clock, scene.house.quotas.throttled
    ending, bursting = scene.connect("ending"), scene.connect("bursting")
    throttled.mute(ending.connection, 10.5, clock.monotonic())
    throttled.mute(ending.connection, 5, clock.monotonic())
    clock.advance(10_000)
    asking = scene.begin()
    clock.advance(1000)
    scene.produce(bursting)

    found = [(each.throttled_share, each.producer_byte_rate) for each in scene.end(asking, 1).clients]

    assert [(0.25, 0), (0.5, 10)] == found


def test_quotas_count_nothing_once_the_last_measurement_has_ended(scene):
    quotas, wire = scene.house.quotas, scene.connect("app")
    first, second = scene.begin(1000), scene.begin(2000)
    scene.end(first, 1)
    scene.produce(wire)

    assert len(BATCH) / 2 == scene.end(second, 1).clients[0].producer_byte_rate
    assert (False, False, {}) == (quotas.active, quotas.timed, quotas.usage)


def test_long_names_are_shortened(scene):
    scene.connect(
        "é" * 16_000, ApiVersionsRequest(client_software_name="s" * 999, client_software_version="1")
    )

    [client] = scene.end(scene.begin()).clients

    assert ("é" * 256, True, "s" * 64) == (client.client_id, client.is_client_id_shortened, client.software)


def test_beyond_the_limit_the_clients_with_the_least_load_are_left_out(scene, monkeypatch):
    monkeypatch.setattr(clients, "CLIENTS_MAX", 2)
    wires, asking = [scene.connect(f"app-{number}") for number in range(5)], scene.begin()
    for number in (4, 1, 4):
        scene.produce(wires[number])

    response = scene.end(asking)

    assert (["app-4", "app-1"], 3) == ([each.client_id for each in response.clients], response.left_out)


def test_a_measurement_beyond_the_limit_is_refused_until_another_has_ended(scene, monkeypatch):
    monkeypatch.setattr(clients, "MEASUREMENTS_MAX", 1)
    scene.begin()

    assert ErrorCode.THROTTLING_QUOTA_EXCEEDED == scene.end(scene.begin()).error_code
    assert ErrorCode.NONE == scene.end(scene.begin()).error_code


@pytest.mark.parametrize("interval_ms", [-1, 0, 30_001])
def test_an_interval_out_of_range_is_refused(scene, interval_ms):
    assert ErrorCode.INVALID_REQUEST == scene.end(scene.begin(interval_ms), 0).error_code
