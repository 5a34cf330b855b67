"""Groups whose partition of `__consumer_offsets` is led elsewhere, or changes its leader."""

from __future__ import annotations

from uuid import UUID

import pytest

from kbroker.cluster.commands import CreateTopics, FenceBroker, NewTopic, RegisterBroker, UnfenceBroker
from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.cooperative import run_now
from kbroker.errors import ErrorCode
from kbroker.protocol.messages.groups import HeartbeatRequest
from kbroker.server import moving_groups
from tests.support.groups import GroupBroker
from tests.support.in_memory_broker import NODE

T = ("t", 0)


@pytest.fixture
def house():
    house = GroupBroker()
    house.commit("g", {T: house.offset(5, topic_id=house.create("t").id.bytes)})
    return house


def fence(house: GroupBroker) -> None:
    house.do(FenceBroker(NODE, house.state.brokers[NODE].epoch))


def unfence(house: GroupBroker) -> None:
    house.do(UnfenceBroker(NODE, house.state.brokers[NODE].epoch))
    house.settle()


def test_a_group_of_another_broker_is_answered_not_coordinator(house):
    house.delete_topic(GROUPS_TOPIC)
    house.do(RegisterBroker(2, UUID(int=3), UUID(int=4), []))
    house.do(CreateTopics([NewTopic(GROUPS_TOPIC, UUID(int=9), [(2,)], {})]))

    assert ErrorCode.NOT_COORDINATOR == house.groups.fetch("g", None).error
    assert [ErrorCode.NOT_COORDINATOR] == [each.error for each in house.join("g")]


def test_groups_are_loaded_without_a_request_when_the_broker_begins_to_lead(house):
    fence(house)
    assert [] == house.listed()[1]

    unfence(house)

    assert ["g"] == [each.group_id for each in house.listed()[1]]


def test_offsets_of_a_topic_that_was_deleted_while_no_broker_led_are_gone(house):
    fence(house)
    house.delete_topic("t")
    unfence(house)

    assert {} == house.committed("g")


def test_a_shard_resigns_before_its_writes_fail_and_does_not_load_again(house, caplog):
    late = house.commit("g", {T: 6}, settle=False)
    house.broker.turn.run()
    house.clock.advance(6000)
    assert [ErrorCode.COORDINATOR_NOT_AVAILABLE] == late  # timed out, and its write still waits
    waiting = house.commit("g", {T: 7}, settle=False)
    house.broker.turn.run()

    fence(house)

    assert [ErrorCode.NOT_COORDINATOR] == waiting
    assert "read anew" not in caplog.text


def test_a_coordinator_without_a_lease_refuses_and_keeps_its_groups(house):
    house.leased = False
    assert ErrorCode.NOT_COORDINATOR == house.groups.fetch("g", None).error

    house.leased = True
    assert {T: 5} == house.committed("g")


@pytest.mark.parametrize("is_generator", [False, True])
def test_a_request_that_waits_for_the_load_gets_the_response_of_its_handler(house, is_generator):
    def at_once(services, call, request):
        return house.committed(request.group_id)

    def in_steps(*arguments):
        yield 1
        return at_once(*arguments)

    fence(house)
    house.do(UnfenceBroker(NODE, house.state.brokers[NODE].epoch))
    handler = moving_groups.around(in_steps if is_generator else at_once, moving_groups.HEARTBEAT)
    steps = handler(house.services, house.call(4), HeartbeatRequest(group_id="g"))
    assert house.groups.shards.is_loading(0)
    house.settle()

    assert {T: 5} == run_now(steps)
