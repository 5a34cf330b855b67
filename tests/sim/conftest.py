"""The fixture of aimed tests."""

import pytest

from tests.sim.cluster import SimCluster


@pytest.fixture
def sim():
    """Three brokers that serve. pytest shows their log when the test fails."""
    with SimCluster(3) as cluster:
        cluster.start()
        yield cluster
        print(cluster.log)
