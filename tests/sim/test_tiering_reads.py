"""Reads from archives."""

import pytest

from tests.sim.tiered import numbered, offloaded, tiered


@pytest.mark.parametrize("size", [1, 3])
def test_a_consumer_reads_the_archive_and_goes_on_in_the_local_log(size):
    with tiered(size) as sim:
        offloaded(sim, *numbered(20))

        assert numbered(20) == sim.wait(sim.client.values("t"))
        assert 0 == sim.wait(sim.client.list_offset("t", 0, 0))
