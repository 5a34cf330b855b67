"""The reads that wait for the earlier responses of their connection, and the limits of that wait."""

import pytest

from kbroker.net.responses import Slot
from kbroker.protocol.frames import encode_request
from kbroker.protocol.messages import APIS as NAMES
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from kbroker.server import ordered_reads
from kbroker.server.apis import APIS, OWN_APIS
from kbroker.server.dispatch import Dispatcher, Peer
from kbroker.server.request_meters import RequestMeters
from tests.support.fake_net import Wire
from tests.support.in_memory_broker import CALLER, InMemoryBroker
from tests.support.served import LIMIT, Stand, pieces, wires

METADATA = b"".join(encode_request(MetadataRequest(topics=[]), 12, 1, None))


@pytest.fixture
def house():
    house = InMemoryBroker()
    return house


@pytest.fixture
def wire(house):
    """A connection whose first request is never answered."""
    [wire] = wires(house, 1)
    wire.connection.responses.put(Slot())
    return wire


def waiting_reads(house):
    house.loop.step()
    return len(house.services.driver.running)


def test_a_read_begins_after_a_minute_at_the_latest(house, wire):
    wire.arrive(METADATA)
    house.broker.clock.advance(ordered_reads.WAIT_SECONDS_MAX * 1000 - 1)
    assert 1 == waiting_reads(house)

    house.broker.clock.advance(1)

    assert 0 == waiting_reads(house)
    assert wire.connection.responses.waiting[1].encoded is not None


def test_the_duration_of_a_read_leaves_out_its_wait_for_earlier_responses(house):
    clock = house.broker.clock
    meters, earlier = RequestMeters(clock), Slot()
    wire = Wire(on_frame=Dispatcher(house.services, APIS, meters=meters).on_frame, turn=house.broker.turn)
    wire.connection.context = Peer(CALLER["listener"], CALLER["principal"])
    earlier.bind(wire.connection.responses, 0, 0)
    wire.connection.responses.put(earlier)
    wire.arrive(METADATA)
    clock.advance(500)

    earlier.fill_encoded(b"earlier")
    house.broker.turn.run()

    assert 0 == waiting_reads(house)
    durations = meters.of(MetadataRequest.API_KEY).durations
    assert (1, 0) == (sum(durations.counts), durations.sum)


def test_a_read_ends_with_its_connection(house, wire):
    wire.arrive(METADATA)
    assert 1 == waiting_reads(house)

    wire.connection.close()

    assert 0 == waiting_reads(house)


def test_a_read_that_waits_leaves_the_budget_to_other_connections(house):
    wire = Stand(house).wire()
    wire.connection.responses.put(Slot())
    request = MetadataRequest(topics=[MetadataRequestTopic(name="t" * 200)] * 500)

    wire.arrive(*pieces(request, 12))

    assert (1, LIMIT) == (waiting_reads(house), wire.buffers.budget.left)


def test_a_large_read_does_not_wait(house, wire, monkeypatch):
    monkeypatch.setattr(ordered_reads, "REQUEST_BYTES_MAX", 1)

    wire.arrive(METADATA)

    assert 0 == waiting_reads(house)


def test_the_apis_that_list_or_describe_are_reads_and_five_more():
    is_read = {NAMES[key][1]: api.is_read for key, api in (APIS | OWN_APIS).items()}
    by_name = {name for name in is_read if name.startswith("List") or "Describe" in name}

    others = {"Metadata", "FindCoordinator", "OffsetFetch", "OffsetForLeaderEpoch", "ReadTrash"}
    assert by_name | others == {name for name in is_read if is_read[name]}
