"""One real broker in the simulation, so that time-outs take no time."""

import pytest

from tests.sim.cluster import SimCluster
from tests.sim.transactional import Scene


@pytest.fixture
def scene():
    """A broker with the topics "t" and "u"."""
    with SimCluster(1, voters=0, options={"transaction.state.log.num.partitions": "2"}) as sim:
        sim.start()
        sim.wait(sim.client.create_topic("t"))
        sim.wait(sim.client.create_topic("u"))
        yield Scene(sim)
        print(sim.log)
