"""Brokers free what has ended without the garbage collector, which is off in a simulation."""

import gc
from collections import Counter

import pytest

from kbroker.cluster.names import INTERNAL_TOPICS
from tests.sim.cluster import SimCluster
from tests.sim.runs import churn
from tests.support.cycles import collect_all

# The cache of Metadata responses may hold as many deleted topics as there are live ones.
CACHED = ("_CachedTopic", "MetadataResponsePartition", "Topic", "PartitionState")
# An attempt to reach another broker leaves a few young objects to the next small collection.
DIALING = ("kbroker.peers.dialer", "kbroker.peers.handshakes")
ENDING = {"Partition", "PartitionLog", "Segment", "HostedGroup", "HostedId", "SharePartition"}
# Objects of one class that brokers may still make at a first use, such as that of an API or a link.
FIRST_USES_MAX = 8


def census():
    """Count the objects of the broker's classes, garbage included."""
    kinds = Counter(map(type, gc.get_objects()))
    own = (kind for kind in kinds if str(kind.__module__).startswith("kbroker."))
    return Counter(
        {(kind.__module__, kind.__name__): kinds[kind] for kind in own if kind.__name__ not in CACHED}
    )


def garbage():
    """Count the objects that only the collector frees."""
    before = census()
    gc.collect()
    return {kind: count for kind, count in (before - census()).items() if kind[0] not in DIALING}


def play(sim, rounds):
    for number in rounds:
        sim.wait(churn.one_round(sim, number))


@pytest.fixture
def sim():
    """Three brokers that have served each kind of group."""
    collect_all()
    with SimCluster(3, options=churn.OPTIONS) as cluster:
        cluster.start()
        cluster.wait(churn.begin(cluster))
        play(cluster, range(4))
        yield cluster


@pytest.mark.parametrize("rounds", [4, pytest.param(100, marks=pytest.mark.long)])
def test_topics_groups_transactional_ids_and_connections_leave_no_object_behind(sim, rounds):
    sim.run(churn.EXPIRY_SECONDS)
    gc.collect()
    before = census()

    play(sim, range(4, 4 + rounds))
    used = {name for _, name in census() - before}
    sim.run(churn.EXPIRY_SECONDS)

    assert {"PartitionLog", "Segment", "HostedGroup", "HostedId"} <= used
    assert {} == garbage()
    grown = (census() - before).items()
    assert [] == [(name, count) for (_, name), count in grown if name in ENDING or count > FIRST_USES_MAX]


def test_a_coordinator_that_hands_over_its_partitions_leaves_no_garbage(sim):
    before = {topic: sim.leader_of(topic) for topic in sorted(INTERNAL_TOPICS)}
    gc.collect()

    for topic, leader in before.items():
        sim.wait(sim.client.reassign(topic, 0, [each.id for each in (*sim.others(leader), leader)]))
        sim.run(1)
        sim.wait(sim.client.elect_preferred(topic, 0))
    sim.run(10)

    assert [] == [topic for topic, leader in before.items() if sim.leader_of(topic) is leader]
    assert {} == garbage()
