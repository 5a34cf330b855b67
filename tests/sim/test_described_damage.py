"""DescribeDamage names an offset to skip to only if the damage is certain, and no other replica can take over."""

import errno

from kbroker.protocol.messages.own import DescribeDamageRequest
from kbroker.storage.segments import read_check
from tests.sim.cluster import SimCluster
from tests.sim.damaged import fill, flip
from tests.sim.tiered import partition_of


def damage(sim, *offsets):
    for offset in offsets:
        flip(sim[0], offset)
    partition_of(sim).log.mark_damaged()


def next_offset(sim, offset):
    request = DescribeDamageRequest(topic="t", partition=0, offset=offset)
    return sim.wait(sim.client.ask(sim[0], request)).next_offset


def test_only_damaged_batches_are_skipped(monkeypatch):
    def no_descriptors(*arguments):
        raise OSError(errno.EMFILE, "Too many open files")

    with SimCluster(1, voters=0) as sim:
        sim.start()
        fill(sim, replicas=[0])
        damage(sim, 9, 10, 12, 29)
        offsets = -1, 8, 9, 10, 11, 12, 29, 30, 31
        assert [-1, -1, 11, 11, -1, 13, 30, -1, -1] == [next_offset(sim, each) for each in offsets]

        monkeypatch.setattr(read_check, "_read", no_descriptors)

        assert -1 == next_offset(sim, 8)


def test_nothing_is_skipped_while_another_replica_is_intact(sim):
    fill(sim)
    damage(sim, 5)

    assert -1 == next_offset(sim, 5)
