"""DescribeClients, on the virtual clock."""

import pytest

from kbroker.errors import ErrorCode
from kbroker.protocol.frames import decode_response, encode_request
from kbroker.protocol.messages.api_versions import ApiVersionsRequest
from kbroker.protocol.messages.fetch import FetchRequest, FetchResponse
from kbroker.protocol.messages.groups import HeartbeatRequest
from kbroker.protocol.messages.own import DescribeClientsRequest, DescribeClientsResponse
from kbroker.server.apis import APIS, OWN_APIS
from kbroker.server.call import MEMBERS_MAX
from kbroker.server.handlers import clients
from kbroker.server.recent_uses import USES_MAX, WINDOW_MINUTES
from tests.support.in_memory_broker import InMemoryBroker
from tests.support.raw_client import fetch_request, produce_batches, produce_request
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

    def begin(self, interval_ms=2000, version=1):
        wire = self.connect("asking")
        self.send(wire, DescribeClientsRequest(interval_ms=interval_ms), version)
        return wire

    def end(self, wire, seconds=2, version=1):
        self.house.clock.advance(1000 * seconds)
        self.house.settle()
        wire.run()
        return decode_response(DescribeClientsResponse, version, memoryview(wire.responses()[-1]))[1]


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
    assert [("consumer_byte_rate", 10)] == [
        (limit.key, limit.value) for each in found for limit in each.limits
    ]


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


def uses(scene):
    [client] = scene.end(scene.begin()).clients
    return client.written_topics, client.read_topics, client.groups, client.has_unlisted_uses


def pass_window(scene, wire):
    scene.house.clock.advance(60_000)
    for _ in range(WINDOW_MINUTES + 1):
        wire.connection.context.pass_minute()


def test_a_client_lists_each_existing_topic_of_its_connections_once(scene):
    scene.house.create("u")
    first, second = scene.connect("app"), scene.connect("app")
    scene.produce(first)
    scene.send(second, produce_batches([(name, [(0, BATCH)]) for name in ("t", "missing", "u")], acks=1), 9)
    for name in ("u", "missing"):
        scene.send(first, fetch_request(name), 12)

    assert (["t", "u"], ["u"], [], False) == uses(scene)


def test_a_produce_that_repeats_the_last_request_is_noted_again(scene):
    wire = scene.connect("app")
    scene.produce(wire)
    pass_window(scene, wire)
    assert [] == uses(scene)[0]

    scene.produce(wire)

    assert ["t"] == uses(scene)[0]


def test_a_fetch_session_keeps_its_quiet_topic_listed_and_lists_a_new_one_at_once(scene):
    scene.house.create("u")
    wire = scene.connect("app")
    scene.send(wire, fetch_request("t", session_epoch=0), 12)
    session_id = decode_response(FetchResponse, 12, memoryview(wire.responses()[-1]))[1].session_id
    pass_window(scene, wire)

    scene.send(wire, FetchRequest(session_id=session_id, session_epoch=1), 12)
    assert ["t"] == uses(scene)[1]
    scene.send(wire, fetch_request("u", session_id=session_id, session_epoch=2), 12)
    assert ["t", "u"] == uses(scene)[1]


@pytest.mark.parametrize("extra", [0, 1, 5])
def test_a_connection_keeps_its_latest_uses_and_tells_whether_there_were_more(scene, extra):
    wire, names = scene.connect("app"), [f"group-{number}" for number in range(USES_MAX + extra)]
    for name in names:
        scene.send(wire, HeartbeatRequest(group_id=name), 4)

    assert (names[extra:], extra > 0) == uses(scene)[2:]


def test_a_long_group_id_is_not_kept_and_makes_the_list_incomplete(scene):
    scene.send(scene.connect("app"), HeartbeatRequest(group_id="g" * 257), 4)

    assert ([], [], [], True) == uses(scene)


def test_a_response_that_is_full_of_names_marks_the_further_clients(scene, monkeypatch):
    monkeypatch.setattr(clients, "LISTED_USES_MAX", 1)
    for name in "ab":
        scene.produce(scene.connect(name))

    found = scene.end(scene.begin()).clients

    assert [(["t"], False), ([], True)] == [(each.written_topics, each.has_unlisted_uses) for each in found]


def test_version_0_lists_a_client_that_has_topics_and_a_quota(scene):
    scene.house.quotas.load({(("client-id", "app"),): {"producer_byte_rate": 1e9}})
    scene.produce(scene.connect("app"))

    [client] = scene.end(scene.begin(version=0), version=0).clients

    assert ("app", True) == (client.client_id, client.has_byte_limit)


def test_a_connection_remembers_its_latest_group_members(scene):
    wire, names = scene.connect("app"), [f"member-{number}" for number in range(MEMBERS_MAX + 1)]

    for name in (*names, names[-1]):
        scene.send(wire, HeartbeatRequest(group_id="g", member_id=name), 4)

    assert [("g", name) for name in names[1:]] == wire.connection.context.members[::-1]
