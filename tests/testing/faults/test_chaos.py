"""Chaos by a seed, and the Python clients under it. KBROKER_CHAOS_SEEDS=100 plays more seeds."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from kbroker.testing.faults.chaos import ACTIONS, IN_A_ROW_MAX, Chaos
from kbroker.testing.faults.rules import API_KEYS
from tests.support.long import long_except
from tests.support.orders import order, values

CLIENTS = Path(__file__).with_name("chaos_clients.py")
LIMIT_S = 100
SEEDS = range(int(os.environ.get("KBROKER_CHAOS_SEEDS", "5")))


def drawn(chaos, api, count):
    return [chaos.draw(api) for _ in range(count)]


def test_a_seed_fixes_the_faults_of_an_api_whatever_else_is_sent():
    alone, among_others = Chaos(7, 0.2), Chaos(7, 0.2)

    faults = [
        (drawn(among_others, "Heartbeat", number), among_others.draw("Produce"))[1] for number in range(30)
    ]

    assert drawn(alone, "Produce", 30) == faults != drawn(Chaos(8, 0.2), "Produce", 30)


def test_chaos_plays_all_its_faults_and_spares_a_request_after_a_few_hits():
    for api, actions in ACTIONS.items():
        faults = drawn(Chaos(1, 1.0), api, 300)

        assert api in API_KEYS
        assert {None, *actions} == set(faults)
        assert {None} == set(faults[IN_A_ROW_MAX :: IN_A_ROW_MAX + 1])


@pytest.mark.kafka_chaos(seed=7)
def test_a_seed_hits_the_same_requests_in_every_run(kafka_faults, connect):
    for _ in range(20):
        client = connect()
        client.send(order(b"order"), 9)
        client.receive_frame()

    assert {12: "error NOT_LEADER_OR_FOLLOWER", 13: "error NOT_ENOUGH_REPLICAS"} == {
        number: each.fault for number, each in enumerate(kafka_faults.requests(), 1) if each.fault
    }


@pytest.mark.slow
@pytest.mark.parametrize("seed", long_except(SEEDS, 0))
@pytest.mark.parametrize("client", ["aiokafka", "confluent", "kafka-python"])
def test_a_client_loses_nothing_in_chaos(kafka_faults, client, seed):
    kafka_faults.create_topic("orders", 2)
    orders = [b"%d" % number for number in range(24)]
    chaos = kafka_faults.chaos(seed)

    done = subprocess.run(
        [sys.executable, CLIENTS, client, kafka_faults.bootstrap_servers, *orders],
        capture_output=True,
        timeout=LIMIT_S,
    )

    assert 0 == done.returncode, done.stderr.decode(errors="replace")
    assert (orders[0::2], orders[1::2]) == (
        values(kafka_faults, partition=0),
        values(kafka_faults, partition=1),
    )
    assert set(orders) == set(done.stdout.split())
    committed = {}
    for commit in kafka_faults.requests("OffsetCommit"):
        if commit.response is not None and commit.error is None:
            committed |= commit.offsets
    assert {("orders", 0): 12, ("orders", 1): 12} == committed
    assert chaos.hits
