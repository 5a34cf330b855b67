"""The fixture of the scripted simulations, and the rule for which of them `make test` runs."""

from pathlib import Path

import pytest

from tests.sim.cluster import SimCluster

HERE = Path(__file__).parent


def pytest_itemcollected(item):
    """Mark the simulations directly in this folder as `slow`, unless they have the marker `quick`."""
    if item.path.parent == HERE and not item.get_closest_marker("quick"):
        item.add_marker(pytest.mark.slow)


@pytest.fixture
def sim():
    """Three brokers that serve. pytest shows their log when the test fails."""
    with SimCluster(3) as cluster:
        cluster.start()
        yield cluster
        print(cluster.log)
