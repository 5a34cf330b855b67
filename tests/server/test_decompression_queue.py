"""Checks that pause while they hold a large decompressed batch take turns, and other producers do not wait for them."""

from __future__ import annotations

from functools import cache
from mmap import mmap

import pytest

from kbroker.config import ResourceType
from kbroker.errors import ErrorCode
from kbroker.protocol import compression
from kbroker.protocol.compression import SCRATCH_BYTES, ZSTD, compress
from kbroker.protocol.fast_walk import STEP_HEADERS, STEP_RECORDS
from kbroker.protocol.frames import decode_response
from kbroker.protocol.messages.produce import ProduceResponse
from kbroker.server.handlers.admitted import LOOK_SECONDS
from tests.support.in_memory_broker import InMemoryBroker
from tests.support.odd_batches import empty_headers, raw_record, sealed, sized
from tests.support.raw_client import produce_batches
from tests.support.served import Stand, pieces

MANY = 3 * STEP_RECORDS


@cache
def batch(count=MANY, value_bytes=SCRATCH_BYTES, headers=b"\0"):
    """Return a compressed batch whose last record has no key. By default, its check needs a turn."""
    last = raw_record(count - 1, key=b"\1", value=sized(bytes(value_bytes)), headers=headers)
    return sealed(
        compress(ZSTD, b"".join(map(raw_record, range(count - 1))) + last), count, ZSTD, timestamp=1
    )


def small():
    return batch(1, 1)


class Producers(Stand):
    """Connections that write to one partition, and the large buffers that their checks allocate."""

    def __init__(self):
        super().__init__(InMemoryBroker())
        self.house.create("t")
        self.log = self.house.get("t").log
        self.queue = self.house.services.decompression
        self._large_buffers = []
        self.held_max = 0

    def note_buffer(self, pages):
        self._large_buffers.append(pages)
        self.held_max = max(self.held_max, self.held)

    @property
    def held(self):
        return sum(not each.closed for each in self._large_buffers)

    def send(self, *requests, **fields):
        """Send requests on a new connection. Each request is a list of batches."""
        wire = self.wire()
        messages = [
            produce_batches([("t", [(0, memoryview(one)) for one in each])], **fields) for each in requests
        ]
        wire.arrive(b"".join(piece for message in messages for piece in pieces(message, 9)))
        return wire

    def results(self, wire):
        """Do all work that is possible now. Return the base offset or the error of each answered batch."""
        self.house.settle()
        wire.run()
        self.house.settle()
        responses = [decode_response(ProduceResponse, 9, memoryview(frame))[1] for frame in wire.responses()]
        partition_responses = [
            each for response in responses for each in response.responses[0].partition_responses
        ]
        return [
            ErrorCode(each.error_code).name if each.error_code else each.base_offset
            for each in partition_responses
        ]


@pytest.fixture
def producers(monkeypatch):
    producers = Producers()

    class CountedPages(mmap):
        def __init__(self, *_):
            producers.note_buffer(self)

    monkeypatch.setattr(compression, "mmap", CountedPages)
    return producers


def test_large_batches_are_decompressed_one_at_a_time_in_the_order_of_their_arrival(producers):
    wires = [producers.send([batch()]) for _ in range(4)]

    assert [[0], [MANY], [2 * MANY], [3 * MANY]] == [producers.results(wire) for wire in wires]
    assert (1, 0) == (producers.held_max, producers.held)


@pytest.mark.parametrize(
    "count, headers", [(MANY, 0), (1, 2 * STEP_HEADERS)], ids=["many records", "many headers"]
)
def test_a_waiting_batch_holds_no_memory_and_no_disk_ticket_and_its_connection_keeps_its_order(
    producers, count, headers
):
    turn = producers.queue.ask()
    wire = producers.send([small(), batch(count, headers=empty_headers(headers)), small()], [small()])

    assert [] == producers.results(wire)
    assert (1, 0) == (producers.log.end, producers.held)
    assert 0 == producers.house.services.directory.admission._granted_bytes
    turn.close()
    assert [0, 1, count + 1, count + 2] == producers.results(wire)


@pytest.mark.parametrize(
    "count, value_bytes",
    [(1, 1), (MANY, 1), (1, SCRATCH_BYTES)],
    ids=["small", "fits the scratch buffer", "does not pause"],
)
def test_other_batches_do_not_wait_for_the_turn(producers, count, value_bytes):
    producers.queue.ask()
    producers.send([batch()])

    assert [0] == producers.results(producers.send([batch(count, value_bytes)]))


def test_a_small_batch_overtakes_a_record_with_very_many_headers_after_a_wait_for_the_disk(producers):
    admission = producers.house.services.directory.admission
    full_disk = admission.ask(None, admission.limit_bytes)
    slow = producers.send([batch(1, 1, empty_headers(2 * STEP_HEADERS))])
    assert [] == producers.results(slow)

    full_disk.close()
    producers.house.step()
    quick = producers.send([small()])

    assert ([0], [1]) == (producers.results(quick), producers.results(slow))


def test_a_batch_that_waits_too_long_times_out_with_the_rest_of_its_request(producers):
    turn = producers.queue.ask()
    impatient, patient = producers.send([batch(), small()], timeout_ms=2000), producers.send([batch()])

    producers.house.clock.advance(1900)
    assert [] == producers.results(impatient)
    producers.house.clock.advance(200)
    assert ["REQUEST_TIMED_OUT"] * 2 == producers.results(impatient)
    assert [] == producers.results(patient)
    turn.close()
    assert [0] == producers.results(patient)


@pytest.mark.parametrize(
    "flaw, error", [({"headers": b"\1"}, "INVALID_RECORD"), ({"value_bytes": 17 << 20}, "MESSAGE_TOO_LARGE")]
)
def test_an_error_releases_the_turn(producers, flaw, error):
    bad, good = producers.send([batch(**flaw)]), producers.send([batch()])

    assert ([error], [0]) == (producers.results(bad), producers.results(good))
    assert (1, 0) == (producers.held_max, producers.held)


@pytest.mark.parametrize("acks, stored", [(1, 0), (0, 2 * MANY)])
def test_a_closed_connection_releases_its_turn_but_loses_no_batch_with_acks_0(producers, acks, stored):
    running, waiting = producers.send([batch()], acks=acks), producers.send([batch()], acks=acks)
    last = producers.send([batch()])

    running.connection.close()
    waiting.connection.close()

    assert [stored] == producers.results(last)
    assert (1, 0) == (producers.held_max, producers.held)


def test_a_shutdown_releases_the_memory_and_the_turn(producers):
    producers.send([batch()])
    producers.send([batch()])
    assert 1 == producers.held

    producers.house.loop.driver.cancel_all()

    assert (0, True) == (producers.held, producers.queue.ask().is_granted)


def test_a_waiting_producer_learns_of_a_new_leader(producers):
    producers.queue.ask()
    wire = producers.send([batch()])

    producers.house.get("t").follow(2, 5)
    producers.house.clock.advance(int(2000 * LOOK_SECONDS))

    assert ["NOT_LEADER_OR_FOLLOWER"] == producers.results(wire)


def test_a_batch_is_checked_again_if_its_topic_has_changed_during_the_wait(producers):
    turn = producers.queue.ask()
    wire = producers.send([batch()])

    producers.house.set(ResourceType.TOPIC, "t", "cleanup.policy", "compact")
    turn.close()

    assert ["INVALID_RECORD"] == producers.results(wire)
