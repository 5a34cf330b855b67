"""Brokers of two histories meet, after a recovery, a restore or a second founding. The rules are in spec/lineage.py."""

import re

import pytest

from kbroker.cluster import commands as c
from kbroker.cluster.state import ClusterState
from kbroker.cluster.unclean import LEADER_EPOCHS_SKIPPED
from kbroker.errors import KafkaError, StartError
from kbroker.protocol.messages.own import DescribeHistoryRequest
from tests.sim.broker import DATA_DIR, PORT
from tests.sim.checks.points import point_in
from tests.sim.cluster import SimCluster
from tests.sim.defects import planted
from tests.sim.runs import histories
from tests.sim.world.bucket import URL
from tests.support.long import long_except

REPLACED = (
    "`kbroker recover` has replaced. If a broker with this id has since been started on a new disk, "
    "do not use this disk again. Otherwise remove that folder"
)


def write(sim, value, at=None):
    return sim.wait(sim.client.produce("t", 0, value, at=at))


def begin(sim, replicas=(0, 1, 2)):
    sim.start()
    sim.wait(sim.client.create_topic("t", replicas=[replicas]))
    write(sim, b"a")
    sim.run(0.5)


def in_place_of(sim, id, seed):
    """Return a further machine, empty, for a lost id."""
    options = {"node.id": str(id), "kbroker.cluster.voters": "", "kbroker.cluster.seed": f"{seed.ip}:{PORT}"}
    return sim.add_broker(options)


def until_ended(sim, *brokers):
    sim.until(lambda: not any(each.running for each in brokers), 10)


def described(sim, broker):
    return sim.wait(sim.client.ask(broker, DescribeHistoryRequest()))


def others_of(sim, broker):
    return [(each.broker_id, each.is_replaced) for each in described(sim, broker).other_histories]


@pytest.fixture
def apart():
    """Brokers 0 and 1 were given up, and serve out of reach. Broker 2 was recovered, and machines 3 and 4 have their ids.

    Each side has acknowledged a record at offset 1.
    """
    with SimCluster(3) as sim:
        begin(sim)
        new = [sim[2], in_place_of(sim, 0, sim[2]), in_place_of(sim, 1, sim[2])]
        sim[2].kill()
        sim.isolate(*new)
        sim[2].recover()
        sim.start(*new)
        sim.until(lambda: len(sim[2].state.topics["t"].partitions[0].isr) == 3)
        assert [1, 1] == [write(sim, b"old", sim[0]), write(sim, b"new", sim[2])]
        yield sim
        print(sim.log)


def test_a_majority_of_the_old_voters_ends_and_the_recovered_cluster_goes_on(apart):
    sim = apart

    sim.heal()
    until_ended(sim, sim[0], sim[1])

    assert all(REPLACED in str(sim[id].error) for id in (0, 1))
    assert (2, [None] * 3) == (write(sim, b"later", sim[2]), [each.error for each in sim.brokers[2:]])
    assert [1] == [each.kind for each in described(sim, sim[3]).forks]


def test_a_broker_that_cannot_reach_the_recovered_cluster_hears_of_it_from_its_peer(apart):
    sim = apart

    sim.mend(sim[0], sim[2]), sim.mend(sim[2], sim[0])
    until_ended(sim, sim[0], sim[1])

    assert REPLACED in str(sim[1].error)


def test_a_request_that_waits_at_a_replaced_leader_is_not_acknowledged(apart):
    sim = apart
    sim.wait(sim.client.create_topic("single", replicas=[[0]], at=sim[0]))
    sim[0].threads.pools["sync"].work.hold()
    pending = sim.spawn(sim.client.produce("single", 0, b"pending", at=sim[0]))
    sim.run(0.1)

    sim.mend(sim[0], sim[2]), sim.mend(sim[2], sim[0])
    sim.until(lambda: sim[0].files("cluster/replaced"))
    sim[0].threads.pools["sync"].work.release()

    with pytest.raises(KafkaError, match=r"clos|reset"):
        sim.wait(pending)


@pytest.mark.parametrize("alone", [False, True], ids=["out of reach", "without options for a cluster"])
def test_a_replaced_broker_stays_stopped_after_a_power_cut_and_keeps_its_records(apart, alone):
    sim = apart
    sim[0].fill_disk(stays=True)
    sim.heal()
    sim.until(lambda: sim[0].node.failure)
    sim[0].power_cut("none")
    sim[0].free_disk()
    sim.isolate(sim[0])
    if alone:
        del sim[0].options["kbroker.cluster.voters"]

    for step in (lambda: sim.start(sim[0]), sim[0].recover):
        with pytest.raises(StartError, match=REPLACED):
            step()

    assert b"old" in sim[0].read(f"t-0/{0:020}.log")


@pytest.mark.parametrize("unclean", [False, True], ids=["", "after an unclean election"])
def test_an_old_disk_joins_without_its_folder_and_puts_its_own_records_aside(apart, unclean):
    sim = apart
    if unclean:  # the old side gets as far in its epochs as an unclean election takes it
        topic, elections = (
            sim[0].state.topics["t"],
            sim[2].state.topics["t"].partitions[0].leader_epoch % 1000,
        )
        sim.propose(sim[0], c.RaiseEpochs([c.EpochFloor(topic.id, 0, LEADER_EPOCHS_SKIPPED + elections)]))
        sim.run(0.2)
        write(sim, b"old", sim[0])
    write(sim, b"new", sim[2])
    sim.heal()
    until_ended(sim, sim[0], sim[1])
    sim.stop(sim[3])
    sim[0].remove("cluster")

    sim.start(sim[0])
    sim.until(lambda: 0 in sim[2].state.topics["t"].partitions[0].isr)

    assert {0: b"a", 1: b"new", 2: b"new"} == sim[0].records("t", 0)
    assert sim[0].lines("committed records put aside")


def test_an_empty_broker_between_two_histories_joins_the_later_and_ends_the_other(apart):
    sim = apart
    sim.until(lambda: len(sim[2].node.cluster.committed_voters) == 3)
    sim.stop(sim[3], sim[4])
    sim.until(lambda: sim[2].node.cluster.leader < 0)  # only the old side has a controller
    between = sim.add_broker({"kbroker.cluster.voters": ""})
    between.options["kbroker.cluster.seed"] = f"{sim[0].ip}:{PORT},{sim[2].ip}:{PORT}"
    sim.slow(sim[0], between, 2000)

    between.start()
    until_ended(sim, sim[0], sim[1])
    sim.start(between, sim[3])

    assert 1 == len(between.lines("cluster joined"))
    assert sim[2].node.cluster.log_id == between.node.cluster.log_id


def test_a_disk_from_before_two_recoveries_ends_too(apart):
    sim = apart
    sim.stop(*sim.brokers[2:])
    sim[2].recover()
    sim.start(sim[2])

    sim.heal()
    until_ended(sim, sim[0], sim[1])

    assert REPLACED in str(sim[0].error)


@pytest.mark.parametrize("has_run", [False, True])
def test_a_mistaken_recovery_is_undone_as_the_manual_says(has_run):
    with SimCluster(4, voters=3) as sim:
        begin(sim, (0, 1, 3))
        sim.stop(sim[3])
        sim[3].recover()
        write(sim, b"b")

        if has_run:
            sim.start(sim[3])
            until_ended(sim, *sim.brokers[:3])
            sim.stop(sim[3])
            sim[3].wipe()
            for broker in sim.brokers[:3]:
                broker.remove("cluster/replaced")
        else:
            journal = f"{DATA_DIR}/cluster/raft.journal"
            sim[3].disk.rename(f"{journal}.before-recovery", journal)
        sim.start()

        assert [b"a", b"b"] == sim.wait(sim.client.values("t"))
        sim.until(lambda: len(sim.newest.state.topics["t"].partitions[0].isr) == 3)


@pytest.fixture
def rivals():
    """Brokers 0 and 1 were both recovered, and serve."""
    with SimCluster(3) as sim:
        begin(sim)
        sim.stop()
        for broker in sim.brokers[:2]:
            broker.recover()
        sim.start(sim[0], sim[1])
        yield sim
        print(sim.log)


def test_two_recovered_directories_go_on_without_a_link_and_report_each_other(rivals):
    sim = rivals

    sim.run(60)

    for own, other in (0, 1), (1, 0):
        assert [(other, False)] == others_of(sim, sim[own])
        assert "neither log supersedes the other" in sim[own].lines("link between brokers refused")[0]
        assert [own] == list(sim[own].state.unfenced)
    sim.stop(sim[1])
    sim.run(31)
    assert [] == others_of(sim, sim[0])


def test_partitions_of_a_rival_history_join_only_if_the_operator_vouches_for_them(rivals):
    sim = rivals
    sim.stop(sim[1])
    sim[1].remove("cluster")

    for _ in range(2):
        with pytest.raises(StartError, match="Start this broker on an empty data directory"):
            sim.start(sim[1])

    sim[1].rewrite(
        "meta.properties", re.sub(rb"kbroker.history.id=.*\n", b"", sim[1].read("meta.properties"))
    )
    sim.start(sim[1])


@pytest.mark.parametrize("options", [{}, {"kbroker.cluster.id": "same"}], ids=["new id", "same id"])
def test_a_rehearsal_that_calls_its_source_stops_nobody_also_after_its_own_recovery(options):
    with SimCluster(
        3, options=options | {"kbroker.bucket.url": URL, "kbroker.bucket.interval.ms": "500"}
    ) as sim:
        begin(sim)
        sim.run(2)
        rehearsal = sim.add_broker(
            {"node.id": "0", "kbroker.cluster.voters": "", "kbroker.cluster.open": "true"}
        )
        rehearsal.options |= {"kbroker.restore.url": URL, "kbroker.bucket.url": f"{URL}-2"}
        sim.start(rehearsal)
        sim.stop(rehearsal)
        rehearsal.recover()
        rehearsal.options["kbroker.cluster.seed"] = f"{sim[1].ip}:{PORT}"

        sim.start(rehearsal)
        sim.run(5)

        assert (1, [True] * 4) == (write(sim, b"b", sim[0]), [each.serving for each in sim.brokers])
        assert ([(0, False)], [(1, False)]) == (others_of(sim, sim[1]), others_of(sim, rehearsal))
        saved = ClusterState.restore(point_in(sim.store.places[f"{URL}-2"]).state).parts.ids.lineage
        assert [(2, sim[0].state.cluster_id), (1, rehearsal.state.cluster_id)] == [
            (each.kind, each.cluster_id) for each in saved
        ]


def test_a_cluster_that_is_founded_with_the_same_id_replaces_nothing():
    with SimCluster(3, options={"kbroker.cluster.id": "same"}) as sim:
        begin(sim)
        sim.isolate(sim[2])
        sim[2].kill()
        sim[2].wipe()
        second = [sim[2], sim.add_broker({"node.id": "3"}), sim.add_broker({"node.id": "4"})]
        for broker in second:
            broker.options["kbroker.cluster.voters"] = ",".join(
                f"{each.id}@{each.ip}:{PORT}" for each in second
            )
        sim.start(*second)

        sim.heal()
        sim.run(5)

        assert [True] * 5 == [each.serving for each in sim.brokers]
        assert [(2, False)] == others_of(sim, sim[0])


# -- random runs


@pytest.mark.parametrize("seed", long_except(range(6), 0, 1))
def test_old_disks_return_in_a_random_run(seed):
    assert None is histories.run_seed(seed).failure


@pytest.mark.parametrize(
    "defect, harm",
    [
        pytest.param("L1", "offset acknowledged for two records", marks=pytest.mark.long),
        ("L3", "later history ended"),
        pytest.param("L4", "acknowledged", marks=pytest.mark.long),
        pytest.param("L2", "stopped by a restore", marks=pytest.mark.long),
        pytest.param("restore-ignores-its-own-bucket", "record lost", marks=pytest.mark.long),
        pytest.param("T10", "record lost", marks=pytest.mark.long),
        pytest.param("T11", "KAFKA_STORAGE_ERROR", marks=pytest.mark.long),
    ],
)
def test_a_rule_that_is_taken_out_is_found_within_100_seeds(defect, harm):
    with planted(defect):
        runs = (histories.run_seed(seed, may_tier=defect.startswith("T")) for seed in range(100))
        assert any(harm in (each.failure or "") for each in runs)
