"""The network between brokers loses packets, while stock clients reach every broker."""

import itertools
import time

import pytest

from tests.faults.clusters import eventually, in_role, partition_of
from tests.faults.namespaces import SeparatedCluster, own_network

pytestmark = [pytest.mark.faults, pytest.mark.timeout(400)]


@pytest.fixture
def network():
    with own_network() as made:
        yield made


@pytest.fixture
def cluster(network, new_cluster):
    return new_cluster(network, kind=SeparatedCluster).start()


@pytest.mark.parametrize(
    ("role", "lost"),
    [
        ("leader", "in out"),
        pytest.param("follower", "in out", marks=pytest.mark.long),
        pytest.param("controller", "in out", marks=pytest.mark.long),
        pytest.param("leader", "in", marks=pytest.mark.long),
        pytest.param("controller", "out", marks=pytest.mark.long),
    ],
)
def test_the_majority_goes_on_without_a_broker_that_is_cut_off(network, cluster, load_on, role, lost):
    load = load_on(cluster)
    [victim] = in_role(cluster, role)
    others = sorted({0, 1, 2} - {victim})

    for other in others:
        if "in" in lost:
            network.cut(other, victim)
        if "out" in lost:
            network.cut(victim, other)
    eventually(lambda: victim not in partition_of(cluster[others[0]], "t").isr_nodes, "it leaves the set")
    load.wait_for_writes()
    load.wait_for_reads()
    network.heal()

    load.wait_until_in_sync()
    assert load.check() > 0


@pytest.mark.long
@pytest.mark.parametrize("with_controller", [True, False])
def test_writes_go_on_while_two_brokers_reach_only_the_third(network, cluster, load_on, with_controller):
    load = load_on(cluster)
    controller = cluster.controller()
    a, b = (controller + 1) % 3, controller if with_controller else (controller + 2) % 3

    network.cut(a, b)
    network.cut(b, a)
    eventually(lambda: "has been silent" in cluster[a].log(), "the link ends")
    if with_controller:
        eventually(lambda: any("broker fenced" in each.log() for each in cluster.brokers), "its session ends")
    load.wait_for_writes()
    load.wait_for_reads()
    network.heal()

    load.wait_until_in_sync()
    assert load.check() > 0


@pytest.mark.long
def test_nothing_is_acknowledged_while_every_broker_is_alone(network, cluster, load_on):
    load = load_on(cluster)

    for source, target in itertools.permutations(range(3), 2):
        network.cut(source, target)
    cut_at = time.monotonic()
    eventually(lambda: all("has been silent" in each.log() for each in cluster.brokers), "the links end")
    assert [] == [event for event in load.events() if event.kind == "acked" and event.sent_at > cut_at]
    network.heal()

    load.wait_until_in_sync()
    assert load.check() > 0
