"""No replica misses a tombstone, however long it is away."""

from __future__ import annotations

from itertools import count

import pytest

from kbroker.cluster.state import ClusterState
from kbroker.replication.leader import session
from kbroker.replication.leader.throttles import Throttles
from tests.sim.broker import DATA_DIR
from tests.sim.cluster import SimCluster
from tests.sim.replicated import ALL, create, move, replica, set_for_brokers, stored, until_in_sync, write

ANEW = "may have missed tombstones"
ABSENCE = "kbroker.replica.absence.max.ms"
OPTIONS = {"log.cleaner.backoff.ms": "300"}


@pytest.fixture
def sim():
    """Three brokers with a compacted topic that holds one key."""
    with SimCluster(3, options=OPTIONS) as sim:
        start_with_one_key(sim)
        yield sim
        print(sim.log)


def start_with_one_key(sim):
    sim.start()
    create(
        sim, cleanup_policy="compact", segment_ms=100, min_cleanable_dirty_ratio=0, delete_retention_ms=100
    )
    write(sim, b"doomed", key=b"key")


def compact(sim):
    """Write for long enough that compaction drops every tombstone that it may."""
    for _ in range(8):
        write(sim, b"filler", key=b"filler")
        sim.run(0.7)


def delete_key(sim):
    write(sim, None, key=b"key")
    compact(sim)


def must_rejoin_without_the_key(sim):
    sim.start()
    until_in_sync(sim)
    compact(sim)
    assert [set()] * 3 == [{b"doomed", None} & set(stored(each)) for each in sim.brokers]


def begin_slow_copy(sim, monkeypatch):
    """Let broker 2 copy the first batch to a new disk, and no more."""
    sim[2].wipe()
    monkeypatch.setattr(session, "RESPONSE_BYTES_MAX", 1)
    portions = count(1, -1)
    monkeypatch.setattr(
        Throttles, "allowance", lambda _, feed: next(portions) if feed.position.broker == 2 else 1
    )
    sim.start()
    sim.run(2)
    assert [b"doomed"] == stored(sim[2])


def test_all_replicas_keep_a_tombstone_until_an_absent_one_has_it(sim):
    sim.stop(sim[2])

    delete_key(sim)

    assert [None, None] == [stored(each)[0] for each in sim.others(sim[2])]
    assert 1 == sim[0].node.partitions.replicator.tombstones.held
    must_rejoin_without_the_key(sim)
    assert [] == sim[0].lines(ANEW)


@pytest.mark.parametrize("power_cut", [False, True])
def test_a_replica_that_was_absent_for_too_long_is_copied_anew(sim, power_cut):
    set_for_brokers(sim, ABSENCE, 500)
    sim.stop(sim[2])

    delete_key(sim)

    assert {b"filler"} == {*stored(sim[0]), *stored(sim[1])}
    for broker in sim.others(sim[2]) if power_cut else ():
        broker.power_cut("none")
    must_rejoin_without_the_key(sim)
    assert sim[0].lines(ANEW) + sim[1].lines(ANEW)


@pytest.mark.quick
def test_a_follower_that_has_lost_a_tombstone_without_fsync_keeps_no_deleted_key():
    with SimCluster(3, options=OPTIONS | {"kbroker.fsync.before.ack": "false"}) as sim:
        start_with_one_key(sim)
        sim.run(1)
        sim[2].disk.has_syncfs = True
        sim[2].disk.sync_file_system(DATA_DIR, 0)  # stands for the kernel's write-back
        write(sim, None, key=b"key")
        sim[2].power_cut("none")
        assert {0: b"doomed"} == sim[2].records("t", 0)
        until_in_sync(sim, (0, 1))
        compact(sim)
        assert {b"filler"} == set(stored(sim[0]))

        must_rejoin_without_the_key(sim)


def test_a_replica_that_was_removed_and_added_while_it_was_absent_is_copied_anew(sim):
    sim.stop(sim[2])
    move(sim, 0)
    delete_key(sim)
    assert {b"filler"} == set(stored(sim[0]))

    move(sim, *ALL)

    must_rejoin_without_the_key(sim)


@pytest.mark.parametrize("event", ["reconnection", "election", "stall"])
def test_a_copy_below_the_bound_goes_on_only_while_its_leader_keeps_tombstones_for_it(
    sim, monkeypatch, event
):
    compact(sim)
    sim.stop(sim[2])
    begin_slow_copy(sim, monkeypatch)
    if event == "stall":
        set_for_brokers(sim, ABSENCE, 500)
    delete_key(sim)

    if event == "election":
        sim.stop(sim[0])
    sim.break_connections(sim[2])
    monkeypatch.undo()

    must_rejoin_without_the_key(sim)
    assert (event != "reconnection") == any(each.lines(ANEW) for each in sim.brokers)


def test_a_leader_keeps_tombstones_below_the_bound_for_a_copy(sim, monkeypatch):
    compact(sim)
    sim.stop(sim[2])

    begin_slow_copy(sim, monkeypatch)

    leader, follower = (
        each.node.partitions.replicator.tombstones.limit(replica(each)) for each in sim.brokers[:2]
    )
    assert 1 == leader < follower


def test_a_round_of_compaction_replaces_nothing_once_a_copy_has_lowered_its_limit(sim, monkeypatch):
    compact(sim)
    sim.run(2)
    rounds, log = sim[0].node._parts.background.cleaner._rounds, replica(sim[0]).log
    write(sim, b"filler", key=b"filler")
    sim.until(lambda: rounds)
    before = list(log.segments)

    monkeypatch.setattr(sim[0].node.partitions.replicator.tombstones, "limit", lambda partition: 0)
    sim.until(lambda: not rounds)

    assert before == log.segments
    sim.until(lambda: before != log.segments, what="the next round")


def test_bounds_are_in_snapshots_and_go_with_their_topic(sim):
    compact(sim)
    state = sim[0].state

    assert {} != state.tombstone_bounds == ClusterState.restore(state.snapshot()).tombstone_bounds
    sim.wait(sim.client.delete_topic("t", at=sim[0]))
    assert {} == state.tombstone_bounds
