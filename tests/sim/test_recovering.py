"""Whole brokers after `kbroker recover`."""

import pytest

from kbroker.cluster.raft import recovery
from tests.sim.broker import DATA_DIR

FOLDER = f"{DATA_DIR}/cluster"


@pytest.fixture
def recovered(sim):
    """A fourth broker is paused, brokers 0 and 1 have lost their disks, and broker 2 is recovered."""
    sim.start(sim.add_broker())
    sim.wait(sim.client.create_topic("t", replicas=[[0, 1, 2]]))
    sim.wait(sim.client.produce("t", 0, b"a"))
    sim[3].pause()
    for broker in sim.brokers[:3]:
        broker.kill()
    sim[0].wipe()
    sim[1].wipe()
    recovery.carry_out(sim[2].disk, FOLDER, recovery.plan(sim[2].disk, FOLDER, 2))
    return sim


def test_only_the_recovered_replica_leads(recovered):
    sim, leaders = recovered, set()

    def note_leader(broker):
        if broker.opened and "t" in broker.state.topics:
            leaders.add(broker.state.topics["t"].partitions[0].leader)

    sim[0].observers.append(note_leader)
    sim.start(*sim.brokers[:3])

    assert {-1, 2} == leaders
    assert [b"a"] == sim.wait(sim.client.values("t"))


def test_a_broker_that_ran_on_during_the_recovery_ends_and_names_the_cure(recovered):
    sim = recovered
    sim.start(*sim.brokers[:3])

    sim[3].resume()
    sim.until(lambda: not sim[3].running)

    assert "remove that folder" in str(sim[3].error)


def test_a_recovered_broker_that_starts_alone_serves_its_replicas(recovered):
    sim = recovered
    sim[3].kill()
    del sim[2].options["kbroker.cluster.voters"]

    sim.start(sim[2])

    assert [b"a"] == sim.wait(sim.client.values("t"))
    assert 1 == sim.wait(sim.client.produce("t", 0, b"b"))
    sim.wait(sim.client.commit("g", "t", 0, 1))
    assert 1 == sim.wait(sim.client.committed("g", "t", 0))
