"""Handlers that are generators: when they pause, how they wait, and what their connections do meanwhile."""

from __future__ import annotations

import gc
import weakref

import pytest

from kbroker.cooperative import PAUSE, SLICE, STEP_SECONDS, Awaited
from kbroker.errors import ErrorCode, KafkaError
from kbroker.net.responses import Slot
from kbroker.protocol.codec import ELEMENTS_PER_SLICE
from kbroker.protocol.messages.cluster import DescribeClusterRequest, DescribeClusterResponse
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataResponse, MetadataResponseTopic
from kbroker.server.call import Call
from kbroker.server.quotas.limits import REQUEST
from tests.server.dispatching import EVERYBODY, House
from tests.support.in_memory_broker import FakeConnection, Loop

STEP_MS = round(STEP_SECONDS * 1000)
LARGE = MetadataResponse(topics=[MetadataResponseTopic(name="t")] * 3 * ELEMENTS_PER_SLICE)


@pytest.fixture
def loop() -> Loop:
    return Loop()


def start(loop: Loop, work, connection=None):
    return loop.driver.start(Call(0, None, connection), work)


def items_in_each_turn(loop: Loop, items: int, *, ms_each: float = 0, requests: int = 1) -> list[int]:
    done = [0]

    def work():
        for _ in range(items):
            loop.clock.now_ms += ms_each
            done[-1] += 1
            yield 1
        return MetadataResponse()

    for _ in range(requests):
        start(loop, work())
    while loop.driver.running:
        done.append(0)
        loop.step()
    return [count for count in done if count]


def sent(work) -> House:
    """Send a request that `work` answers, and a small one behind it."""
    house = House(
        lambda call, request: work if isinstance(request, MetadataRequest) else DescribeClusterResponse()
    )
    house.send(MetadataRequest(), 9, 1)
    house.send(DescribeClusterRequest(), 1, 2)
    return house


def test_work_that_ends_in_its_first_step_is_answered_at_once(loop):
    def work():
        yield SLICE - 1
        return MetadataResponse(controller_id=3)

    connection = FakeConnection()

    assert MetadataResponse(controller_id=3) == start(loop, work(), connection)
    assert (0, {}) == (connection.paused, loop.driver.running)


def test_a_step_of_cheap_items_ends_by_their_number(loop):
    assert [SLICE, SLICE, 5] == items_in_each_turn(loop, 2 * SLICE + 5)


def test_a_step_of_costly_items_ends_by_their_time(loop):
    assert [3, 3, 3, 1] == items_in_each_turn(loop, 10, ms_each=0.4 * STEP_MS)
    assert [1, 1] == items_in_each_turn(loop, 2, ms_each=10 * STEP_MS)


def test_of_many_long_requests_one_takes_a_step_in_each_turn(loop):
    assert [4 * SLICE] + [SLICE] * 8 == items_in_each_turn(loop, 3 * SLICE, requests=4)


def test_waits_that_end_within_the_turn_do_not_lengthen_the_step(loop):
    waits = []

    def work():
        for _ in range(10):
            waits.append(None)
            yield lambda resume: resume(None, None)
            yield SLICE // 2
        return MetadataResponse()

    start(loop, work())
    loop.turn.run()

    assert 2 == len(waits)


def test_a_handler_goes_on_at_the_end_of_the_turn_and_never_within_the_callback(loop):
    ended = Awaited()

    def work():
        return MetadataResponse(controller_id=(yield from ended))

    connection = FakeConnection()
    slot = start(loop, work(), connection)
    ended(5)
    ended(6)
    assert (None, 1) == (slot.response, connection.paused)

    loop.turn.run()

    assert (5, 0) == (slot.response.controller_id, connection.paused)


def test_the_error_of_a_wait_is_raised_in_the_handler(loop):
    ended = Awaited()

    def work():
        try:
            yield from ended
        except KafkaError as error:
            return MetadataResponse(error_code=error.code)

    slot = start(loop, work())
    ended.fail(KafkaError(ErrorCode.NOT_CONTROLLER))
    loop.finish()

    assert ErrorCode.NOT_CONTROLLER == slot.response.error_code


@pytest.mark.parametrize("pauses", [0, 1])
def test_a_handler_that_fails_lets_its_connection_be_read_again(loop, pauses):
    connection, errors = FakeConnection(), []
    call = Call(0, None, connection)

    def work():
        call.pause()
        yield from [PAUSE] * pauses
        raise RuntimeError("broken")

    try:
        loop.driver.start(call, work(), errors.append)
    except RuntimeError as error:
        errors.append(error)
    loop.finish()

    assert (["broken"], 0) == (list(map(str, errors)), connection.paused)


def test_a_cancelled_handler_is_closed_and_not_resumed(loop):
    """A compiled generator that is only dropped does not come to its `finally`."""
    ended, happened = Awaited(), []

    def work():
        try:
            yield from ended
            happened.append("resumed")
        finally:
            happened.append("closed")

    start(loop, kept := work())
    loop.driver.cancel_all()
    ended(None)
    loop.step()

    assert (["closed"], None) == (happened, kept.gi_frame)


@pytest.mark.parametrize("by_slot", [False, True])
def test_the_response_to_many_items_is_encoded_in_steps_before_the_next_request_is_read(by_slot):
    def work():
        yield SLICE + 1
        (slot := Slot()).fill(LARGE)
        return slot if by_slot else LARGE

    house, turns = sent(work()), 0
    while house.loop.driver.running:
        assert 1 == len(house.calls)
        house.loop.step()
        turns += 1
    house.wire.run()

    assert (4, 2) == (turns, len(house.wire.responses()))


def test_a_slot_for_few_items_lets_the_next_request_be_read():
    def work():
        yield PAUSE
        return Slot()

    house = sent(work())
    house.loop.finish()
    house.wire.run()

    assert (2, []) == (len(house.calls), house.wire.responses())


def test_a_handler_goes_on_when_its_connection_ends_but_its_response_is_not_encoded():
    happened = []

    def work():
        yield SLICE + 1
        happened.append("ended")
        return LARGE

    house = sent(work())
    house.wire.connection.close()
    house.loop.step()

    assert (["ended"], {}) == (happened, house.loop.driver.running)


def test_the_slot_of_a_large_request_is_not_waited_for_once_its_connection_has_ended():
    told = []

    def work():
        yield SLICE + 1
        return Slot(lambda: told.append("lost"))

    house = sent(work())
    house.loop.step()
    house.wire.connection.close()
    house.loop.finish()

    assert ["lost"] == told


def test_the_steps_of_a_handler_count_for_its_quota_and_its_pauses_do_not():
    def work():
        yield PAUSE
        house.loop.clock.now_ms += 10_500  # of the 10 s that the windows allow at once
        return MetadataResponse()

    house = House(lambda call, request: work())
    house.quotas.load({EVERYBODY: {REQUEST: 100.0}})
    house.send(MetadataRequest(), 9)
    house.loop.clock.now_ms += 60_000
    house.loop.finish()
    house.wire.run()

    [(_, response)] = house.responses(MetadataResponse, 9)
    assert 500 == response.throttle_time_ms


def test_an_answered_request_leaves_no_cycle_for_the_garbage_collector(loop):
    def work():
        yield PAUSE
        return inner[0]

    inner, connection = [Slot()], FakeConnection()
    gone = weakref.ref(connection)
    gc.disable()
    try:
        start(loop, work(), connection)
        loop.finish()
        inner.pop().fill(MetadataResponse())
        del connection
        assert gone() is None
    finally:
        gc.enable()
