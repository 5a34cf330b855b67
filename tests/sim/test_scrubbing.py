"""With default settings, a broker finds damage that no client reads."""

from __future__ import annotations

import pytest

from tests.sim.cluster import SimCluster
from tests.sim.replicated import create, stored, until_in_sync, write

SEGMENT = f"t-0/{0:020}.log"
VALUES = [b"first", b"second", b"third"]


def damage(sim, broker):
    create(sim, range(len(sim.brokers)))
    for value in VALUES:
        write(sim, value)
    broker.flip_bit(SEGMENT, broker.read(SEGMENT).index(b"second"))


def test_a_single_broker_names_the_file_and_the_offsets_and_changes_nothing():
    with SimCluster(1, voters=0) as sim:
        sim.start()
        damage(sim, sim[0])
        content = sim[0].read(SEGMENT)

        sim.run(1500)

        [line] = sim[0].lines("log damaged")
        assert f"{SEGMENT}: its CRC is wrong; offsets 1 to 2 may be damaged" in line
        assert content == sim[0].read(SEGMENT)
        assert 3 == write(sim, b"fourth")


@pytest.mark.parametrize("id", [0, 2], ids=["leader", "follower"])
def test_a_replica_is_repaired_and_rejoins(sim, id):
    damage(sim, sim[id])

    sim.run(70)

    assert sim[id].lines("replica repaired")
    until_in_sync(sim)
    assert [VALUES] * 3 == [stored(each) for each in sim.brokers]
