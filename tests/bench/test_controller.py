"""The count of the controller's messages in the simulation."""

from collections import Counter
from ipaddress import ip_address

import pytest

from bench import controller
from bench.controller import IDLE, Traffic
from tests.sim.broker import ip_of
from tests.sim.cluster import CLIENTS_IP


@pytest.mark.slow
def test_an_idle_controller_exchanges_some_messages_with_each_broker_and_more_when_one_returns():
    idle, restart, loss = controller.count(6).values()

    # Each second there are at least four Raft heartbeats with their responses, for each of five brokers.
    assert 5 * 8 < idle.messages / idle.seconds < 5 * 40
    assert {"RAFT", "CONTROL", "PROBES", "LINK"} == idle.channel_bytes.keys()
    assert restart.channel_bytes["VIEWS"] > 0
    assert loss.seconds > 3  # a session


def test_the_table_has_a_rate_for_the_idle_cluster_and_a_sum_for_an_event():
    traffic = Traffic(5.0, 12_345, Counter(RAFT=2_000_000, LINK=60_000))

    assert [
        "| the controller's messages and bytes | 100 brokers |",
        "|---|--:|",
        "| idle, each second | 2,500 and 0.41 MB |",
        "| a loss | 12,000 and 2.1 MB |",
    ] == controller.table({100: {IDLE: traffic, "a loss": traffic}}).splitlines()


def test_300_simulated_brokers_and_the_clients_have_addresses_of_their_own():
    assert 301 == len({ip_address(each) for each in (CLIENTS_IP, *map(ip_of, range(300)))})
