"""Replicas that come back with less than they had, and what the controller does for partitions by itself."""

import errno

import pytest

from kbroker.cluster import commands as c
from tests.sim.broker import DATA_DIR
from tests.sim.cluster import SimCluster
from tests.sim.replicated import view

SEGMENT = f"{DATA_DIR}/t-0/{0:020}.log"


def create(sim, config=None):
    sim.wait(sim.client.create_topic("t", replicas=[[0, 1, 2]], config=config))


def produce(sim, value):
    sim.wait(sim.client.produce("t", 0, value))


def lines(sim, part):
    return [line for each in sim.brokers for line in each.lines(part)]


@pytest.mark.parametrize("loss", ["disk", "copy", "folder", "folder after a crash", "end of the log"])
def test_a_member_that_lost_records_is_not_elected_and_gets_them_back(loss):
    with SimCluster(5) as sim:  # the controller outlives two replicas
        sim.start()
        sim.stop(sim[0])
        backup = sim[0].copy_disk()
        sim.start()
        create(sim)
        produce(sim, b"a")
        size = sim[0].disk.size(SEGMENT)
        sim.stop(sim[2])
        produce(sim, b"b")
        sim.stop(sim[1])
        if loss == "folder after a crash":  # no checkpoint names it yet
            sim[0].kill()
        else:
            sim.stop(sim[0])
        {
            "disk": sim[0].wipe,
            "copy": lambda: sim[0].restore(backup),
            "end of the log": lambda: sim[0].disk.open(SEGMENT).truncate(size),
        }.get(loss, lambda: sim[0].remove("t-0"))()

        sim.start(sim[0], sim[2])
        sim.run(2)
        assert (-1, (1,)) == (view(sim).leader, view(sim).isr)

        sim.start()
        sim.until(lambda: len(view(sim).isr) == 3)
        sim.stop(sim[1])
        assert 0 == view(sim).leader
        assert [b"a", b"b"] == sim.wait(sim.client.values("t"))


@pytest.mark.parametrize("operations", range(14))
def test_a_power_cut_of_all_during_the_first_write_is_no_lost_folder(sim, operations):
    create(sim)
    for broker in sim.brokers:
        left = iter(range(operations))
        broker.power_cut_at(lambda _, path, left=left: "/cluster" not in path and next(left, None) is None)
    first = sim.spawn(sim.client.produce("t", 0, b"a"))
    sim.run(0.5)
    for broker in sim.brokers:
        broker.power_cut()

    sim.start()

    assert len(view(sim).isr) >= 2
    offset = sim.wait(first)
    assert b"a" == sim.wait(sim.client.values("t"))[offset]


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EMFILE])
def test_a_passing_error_in_the_roster_of_folders_ends_no_broker(sim, code):
    create(sim)
    sim[0].fail_disk(code, lambda _, path: "/replicas/" in path)
    pending = sim.spawn(sim.client.produce("t", 0, b"a", at=sim[0]))
    sim.run(0.5)
    assert [] == sim[0].disk.list(f"{DATA_DIR}/replicas")

    sim[0].mend_disk()

    assert 0 == sim.wait(pending)
    assert sim[0].serving


def test_a_restarted_broker_is_ready_when_it_is_back_in_its_sets(sim):
    create(sim)
    sim.stop(sim[2])
    produce(sim, b"a")
    sim[2].start()
    sim[2].threads.pools["sync"].work.hold()
    sim.start()
    sim.run(1)
    assert "is catching up" in sim[2].node.health.why_not_ready

    sim[2].threads.pools["sync"].work.release()
    sim.until(lambda: sim[2].node.health.why_not_ready is None)

    assert 2 in view(sim).isr


def test_a_stopping_leader_answers_its_producers_and_has_a_successor_before_it_ends(sim):
    create(sim)
    produce(sim, b"a")
    for follower in sim.others(sim[0]):
        follower.threads.pools["sync"].work.hold()
    pending = sim.spawn(sim.client.produce("t", 0, b"b", at=sim[0]))
    sim.run(0.01)

    sim[0].stop()
    sim.run(0.1)
    for follower in sim.others(sim[0]):
        follower.threads.pools["sync"].work.release()
    sim.until(lambda: not sim[0].running)

    assert view(sim).leader in (1, 2)
    assert 1 == sim.wait(pending)


@pytest.mark.parametrize("enabled, leader", [("true", 0), ("false", 1)])
def test_a_partition_goes_back_to_its_preferred_leader(enabled, leader):
    options = {"leader.imbalance.check.interval.seconds": "5", "auto.leader.rebalance.enable": enabled}
    with SimCluster(3, options=options) as sim:
        sim.start()
        create(sim)
        sim.stop(sim[0])
        sim.start()

        sim.run(12)

        assert leader == view(sim).leader


def test_a_broker_with_a_full_disk_leads_again_only_when_it_has_space():
    with SimCluster(3, options={"leader.imbalance.check.interval.seconds": "2"}) as sim:
        sim.start()
        create(sim)
        sim.wait(sim.client.create_topic("idle", replicas=[[0, 1, 2]]))
        produce(sim, b"a")
        sim[0].disk.capacity = sim[0].disk.used() + 10_000
        sim[0].disk.total_bytes = lambda folder: 1 << 30

        produce(sim, bytes(500_000))
        sim.run(6)
        idle = sim.newest.state.topics["idle"].partitions[0]
        assert (1, 1, 1) == (view(sim).leader, idle.leader, idle.leader_epoch)

        sim[0].disk.capacity = None
        sim.until(lambda: view(sim).leader == 0)
        assert [b"a", bytes(500_000)] == sim.wait(sim.client.values("t"))


def test_weakened_topics_are_warned_of_and_an_unclean_election_needs_its_config(sim):
    create(sim, {"min.insync.replicas": "1"})
    produce(sim, b"a")
    sim.run(2)
    assert 1 == len(lines(sim, "below a majority"))
    for follower in sim.others(sim[0]):
        follower.threads.pools["sync"].work.hold()
    produce(sim, b"lost")
    for broker in sim.brokers:
        broker.power_cut("none")
    sim.start(sim[1], sim[2])
    sim.run(15)
    assert -1 == view(sim).leader

    sim.wait(sim.client.set_config("t", "unclean.leader.election.enable", "true"))
    produce(sim, b"b")
    sim.start()
    sim.until(lambda: len(view(sim).isr) == 3)
    sim.stop(sim[1])

    assert [b"a", b"b"] == sim.wait(sim.client.values("t"))
    assert lines(sim, "unclean leader election")


def test_the_folder_of_a_replica_that_was_moved_while_its_broker_was_away_is_removed(sim):
    create(sim)
    produce(sim, b"a")
    sim.stop(sim[2])
    sim.propose(sim[0], c.Reassign([c.NewReplicas(sim[0].state.topics["t"].id, 0, (0, 1))]))

    sim.start()

    assert not sim[2].disk.exists(SEGMENT)
