"""The broker's comparison of two histories follows the rules, in every family of up to five."""

from itertools import product

from kbroker.cluster import lineage
from kbroker.cluster.lineage import Fork, History, Relation, relation
from kbroker.peers.messages import HELLO_BYTES_MAX, Refusal, frame_of
from tests.sim.spec.lineage import families


def test_a_history_gives_way_to_its_recoveries_and_to_nothing_else():
    for family in families(5):
        for (one, own), (two, other) in product(enumerate(family), repeat=2):
            found = relation(own.history, other.history)

            assert (one == two, two in own.replaced, one in other.replaced) == (
                found is Relation.SAME,
                found is Relation.EARLIER,
                found is Relation.LATER,
            ), family
            assert found is not Relation.UNRELATED, family


def test_a_fork_of_a_later_version_replaces_nothing():
    first = History("c", 1)

    assert Relation.RIVAL is relation(first, History("c", 2, (Fork(99, 2, "c", 1, 0),)))


def test_another_cluster_is_no_rival():
    assert Relation.UNRELATED is relation(History("c", 1), History("d", 1))


def test_a_long_lineage_keeps_its_latest_forks_and_fits_a_handshake():
    cluster_id, forks, first_id = "c" * 255, (), 1 << 61
    for id in range(first_id, first_id + 100):
        forks = lineage.extended(forks, Fork(lineage.RECOVERY, id + 1, cluster_id, id, 1 << 50))
    latest = History(cluster_id, lineage.id_of(forks), forks)

    assert latest.replaces(History(cluster_id, latest.log_id - lineage.FORKS_MAX))
    assert len(frame_of(Refusal("history", "x" * 2000, "x" * 2000, 0, latest))) < HELLO_BYTES_MAX
