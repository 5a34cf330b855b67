"""Arguments that name nothing, and faults that hit nothing."""

import re

import pytest

from kbroker.testing import FaultyBroker
from tests.support.orders import write


@pytest.mark.parametrize(
    "call, kind, words",
    [
        ("error('Produse', 'CORRUPT_MESSAGE')", ValueError, "no API 'Produse': did you mean 'Produce'"),
        ("requests('offset_commit')", ValueError, "did you mean 'OffsetCommit'?"),
        ("wait_for('Commit')", ValueError, "'OffsetCommit'"),
        ("disconnect('SaslHandshake')", ValueError, "belongs to a login"),
        ("error('Produce', 'NOT_ENOUGH_REPLICA')", ValueError, "did you mean 'NOT_ENOUGH_REPLICAS'"),
        ("error('Produce', 'NotEnoughReplicas')", ValueError, "did you mean 'NOT_ENOUGH_REPLICAS'?"),
        ("error('Produce', 0)", ValueError, "no error 0: kbroker.testing.ErrorCode lists them"),
        ("error('Produce', 999)", ValueError, "no error 999"),
        ("error(None, 19)", TypeError, "an error needs its API"),
        (
            "lose_response('Heartbeat', group_id='a')",
            TypeError,
            "no filter 'group_id': did you mean 'group'?",
        ),
        ("lose_response('Heartbeat', time=2)", TypeError, "did you mean 'times'?"),
        (
            "lose_response('Fetch', group='a')",
            ValueError,
            "name no group: filter them by client_id, partition, topic",
        ),
        ("requests(topic=b'orders')", TypeError, "topic=b'orders': give a str"),
        ("requests(partition='0')", ValueError, "partition='0': give a whole number, 0 or more"),
        ("disconnect(nth=0)", ValueError, "nth=0: give a whole number, 1 or more"),
        ("disconnect(times=0)", ValueError, "times=0"),
        ("delay('Fetch', -1)", ValueError, "seconds=-1: give a number, 0 or more"),
        ("wait_for('Fetch', timeout=None)", ValueError, "timeout=None"),
        ("advance(hours=-1)", ValueError, "hours=-1"),
        ("rebalance(None)", TypeError, "group=None: give a str"),
        ("chaos('7')", ValueError, "seed='7'"),
        ("chaos(7, rate=20)", ValueError, "rate=20"),
        ("disconnect()", RuntimeError, "not running"),
    ],
)
def test_a_wrong_argument_fails_at_once_and_names_what_is_near(call, kind, words):
    with pytest.raises(kind, match=re.escape(words)):
        eval(f"broker.{call}", {"broker": FaultyBroker()})


@pytest.mark.parametrize(
    "api, how, why",
    [
        ("Fetch", {}, "`disconnect for Fetch` hit no request: no client has sent Fetch"),
        ("Produce", {"topic": "order"}, "none had topic='order': did you mean 'orders'?"),
        ("Produce", {"nth": 3}, "only 2 matched"),
        ("Produce", {"client_id": "early"}, "came before the fault was planned"),
        ("Produce", {"client_id": "early", "partition": 1}, "none matched all filters"),
    ],
)
def test_a_fault_that_hit_nothing_is_told_with_what_came_instead(kafka_faults, connect, api, how, why):
    write(connect("early"), b"order")
    kafka_faults.disconnect(api, **how)
    for _ in range(2):
        write(connect("late"), b"order", partition=1)

    with pytest.raises(AssertionError, match=re.escape(why)):
        kafka_faults.check_faults()


def test_a_stop_does_not_hide_a_fault_that_hit_nothing(kafka_faults):
    kafka_faults.lose_response("OffsetCommit", group="biling")

    kafka_faults.stop()

    with pytest.raises(AssertionError, match="hit no request"):
        kafka_faults.check_faults()


def test_the_check_ends_all_faults_and_spares_an_optional_one(kafka_faults, client):
    kafka_faults.error("Produce", "CORRUPT_MESSAGE", optional=True)

    kafka_faults.check_faults()

    assert 0 == write(client, b"order")


@pytest.mark.parametrize("plan", [FaultyBroker.disconnect, lambda broker: broker.chaos(7)])
def test_a_with_block_fails_for_a_fault_without_a_request_and_stops_its_broker(plan):
    with pytest.raises(AssertionError, match="no client has used this broker"), FaultyBroker() as broker:
        plan(broker)

    with pytest.raises(RuntimeError, match="not running"):
        broker.topics()
