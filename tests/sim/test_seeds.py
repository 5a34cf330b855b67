"""Brokers that join by a seed, one broker that grows to three, and directories that return at the wrong time."""

import pytest

from kbroker.errors import StartError
from tests.sim.broker import PORT
from tests.sim.cluster import SimCluster

OPEN = {"kbroker.cluster.open": "true"}


def seed_of(broker):
    return {"kbroker.cluster.voters": "", "kbroker.cluster.seed": f"{broker.ip}:{PORT}"}


def join(sim, through):
    sim.start(broker := sim.add_broker(seed_of(through)))
    return broker


def write(sim, value):
    sim.wait(sim.client.produce("t", 0, value))


@pytest.fixture
def single():
    """One broker with one record, started without options for a cluster."""
    with SimCluster(1, voters=0) as sim:
        sim.start()
        sim.wait(sim.client.create_topic("t", replicas=[[0]]))
        write(sim, b"alone")
        yield sim
        print(sim.log)


def open_up(sim):
    sim.stop(sim[0])
    sim[0].options |= OPEN
    sim.start()


def test_a_broker_joins_through_a_member_without_a_vote(sim):
    last = join(sim, join(sim, sim[1]))

    assert {0, 1, 2} <= set(last.node.membership.links.connected)
    assert [0, 1, 2, 3, 4] == list(last.state.unfenced)


def test_a_broker_with_only_a_seed_founds_nothing_and_says_what_it_lacks():
    with SimCluster(2, voters=0) as sim:
        sim[1].options |= seed_of(sim[0])

        sim[1].start()
        sim.run(6)

        [line] = sim[1].lines("waiting for the cluster")
        assert "a new cluster needs --voters or kbroker.cluster.open=true" in line
        assert f"{sim[0].ip}:{PORT}" in line


@pytest.mark.parametrize("options", [{}, {"kbroker.cluster.voter.count": "1"}])
def test_a_single_broker_that_is_not_open_admits_nobody(single, options):
    sim = single
    sim.stop(sim[0])
    sim[0].options |= options
    sim.start()

    sim.add_broker(seed_of(sim[0])).start()
    sim.run(6)

    assert ([0], False) == (list(sim[0].state.brokers), sim[1].serving)
    assert "kbroker.cluster.open=true" in sim[1].lines("waiting for the cluster")[0]


def test_an_open_broker_runs_alone_again_unless_another_has_joined(single):
    sim = single
    open_up(sim)
    write(sim, b"open")
    sim.stop(sim[0])
    del sim[0].options["kbroker.cluster.open"]

    sim.start()

    assert [b"alone", b"open"] == sim.wait(sim.client.values("t"))
    open_up(sim)
    join(sim, sim[0])
    sim.stop(sim[0])
    del sim[0].options["kbroker.cluster.open"]
    with pytest.raises(StartError, match=r"kbroker\.cluster\.open=true as before"):
        sim.start(sim[0])


def test_a_seed_of_another_cluster_takes_no_member_and_names_the_fix(single):
    sim = single
    open_up(sim)
    member = join(sim, sim[0])
    sim.start(other := sim.add_broker(OPEN))
    sim.stop(member)
    member.options |= seed_of(other)

    member.start()
    sim.until(lambda: member.serving or member.error)

    assert "correct --seed" in member.lines("link between brokers refused")[0]
    assert ([other.id], sim[0].state.cluster_id) == (list(other.state.brokers), member.state.cluster_id)
