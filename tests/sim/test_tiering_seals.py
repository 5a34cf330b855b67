"""Seals and the sweep: what enters an archive, and that its objects stay."""

import pytest

from tests.sim.backups import SWEEPING, swept
from tests.sim.tiered import archived, numbered, offloaded, partition_of, tiered


@pytest.mark.parametrize("size", [1, 3])
def test_closed_segments_move_into_the_archive_and_outlast_sweeps(size):
    with tiered(size, SWEEPING) as sim:
        offloaded(sim, *numbered(10))
        offloaded(sim, *numbered(20, 10))
        swept(sim)

        assert numbered(18) == archived(sim)
        assert 0 == partition_of(sim).start
        assert [18] * size == [each.node.partitions.hosted("t", 0).log.start for each in sim.brokers]
