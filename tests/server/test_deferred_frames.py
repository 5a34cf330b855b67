"""A large request is not decoded while the objects of others fill the memory budget."""

from __future__ import annotations

import pytest

from kbroker.net.buffers import DECODED_SIZE_MIN, SHARED_SIZE
from kbroker.protocol.messages.api_versions import ApiVersionsRequest
from kbroker.protocol.messages.configs import DescribeConfigsRequest, DescribeConfigsResource
from kbroker.protocol.records import build_batch, record
from tests.support.in_memory_broker import InMemoryBroker
from tests.support.raw_client import produce_batches, produce_request
from tests.support.served import LIMIT, TURNS_MAX, Stand, pieces

[SMALL] = pieces(ApiVersionsRequest(), 0)


@pytest.fixture
def stand() -> Stand:
    house = InMemoryBroker()
    house.create("t")
    return Stand(house)


def large(size: int = DECODED_SIZE_MIN) -> bytes:
    """A request that takes several steps, and whose objects alone fill the budget."""
    resource = DescribeConfigsResource(resource_type=2, resource_name="t" * (size // 2000))
    return b"".join(pieces(DescribeConfigsRequest(resources=[resource] * 2000), 1))


def serve(stand: Stand, wires, responses: int) -> int:
    """Go on until each connection has so many answers. Return the most requests that were decoded at a time."""
    most = 0
    for _ in range(TURNS_MAX):
        most = max(most, len(stand.house.loop.driver.running))
        if all(len(wire.responses()) == responses for wire in wires):
            return most
        stand.house.step()
        for wire in wires:
            wire.run()
    raise AssertionError("a request is never answered")


@pytest.mark.parametrize("size", [DECODED_SIZE_MIN, SHARED_SIZE])
@pytest.mark.parametrize("first_read", [0, -100], ids=["shared buffer", "own buffer"])
def test_large_requests_are_decoded_one_after_the_other_and_answered_in_order(stand, size, first_read):
    wires, request = [stand.wire() for _ in range(3)], large(size)
    for wire in wires:
        wire.arrive(SMALL + request[:first_read])
    for wire in wires:
        wire.arrive(request[first_read:] + SMALL + SMALL[:2], SMALL[2:])

    assert 1 == serve(stand, wires, responses=4)

    assert [[False, True, False, False]] * 3 == [
        [len(each) > size for each in wire.responses()] for wire in wires
    ]
    assert LIMIT == stand.buffers.budget.left


def test_the_answers_to_many_refused_batches_count_until_they_are_encoded(stand):
    request = produce_batches([("t", [(9, None)] * (DECODED_SIZE_MIN // 8))], acks=1, timeout_ms=0)
    wires = [stand.wire(), stand.wire()]
    for wire in wires:
        wire.arrive(*pieces(request, 8))

    assert 1 == serve(stand, wires, responses=1)


def test_a_small_request_and_a_usual_produce_pass_a_request_that_waits(stand):
    first, waiting, small, producer = (stand.wire() for _ in range(4))
    first.arrive(large())
    waiting.arrive(large())

    small.arrive(SMALL)
    batch = build_batch([record(bytes(2 * DECODED_SIZE_MIN), timestamp=1)])
    producer.arrive(*pieces(produce_request("t", batch), 9))

    assert (1, 1) == (len(small.responses()), stand.house.partitions.get("t", 0).log.end)
    assert ([], False) == (first.responses(), waiting.net.reads(waiting.sock))


def test_a_request_that_waits_is_not_taken_for_a_slow_one(stand):
    first, waiting = stand.wire(), stand.wire()
    first.arrive(large())
    waiting.arrive(large())

    assert not any(waiting.connection.is_too_slow() for _ in range(10))


def test_a_connection_that_closes_while_its_request_waits_holds_up_no_other(stand):
    wires = first, gone, last = [stand.wire() for _ in range(3)]
    for wire in wires:
        wire.arrive(large())

    gone.connection.close()

    assert 1 == serve(stand, [first, last], responses=1)
    assert LIMIT == stand.buffers.budget.left
