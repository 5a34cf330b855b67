"""Busy and slow disks slow the writes down. They end no lease and no connection, and hold up no stop."""

from contextlib import contextmanager
from itertools import product
from unittest.mock import patch

import pytest

from kbroker.cluster.raft import store
from kbroker.errors import ErrorCode, KafkaError
from kbroker.replication.leader import slowdown
from kbroker.storage.pacing.admission import Admission
from tests.sim.checks.cluster_log import StateCheck, checking_raft_messages
from tests.sim.cluster import SimCluster
from tests.sim.runs import overload
from tests.sim.world.scheduler import Violation
from tests.support.long import long_except

RATE = 2e6  # stands for 20 MB/s
SLOW_RATE = RATE / 4
SATURATING = {"partitions": 3, "batch_bytes": 100_000, "in_flight_bytes": 12 * SLOW_RATE}

each_role = pytest.mark.parametrize("role", ["controller", "follower"])


def in_role(sim, role):
    return sim.controller() if role == "controller" else sim.others(sim.controller())[0]


def lines(sim, event):
    return [line for each in sim.brokers for line in each.lines(event)]


def counts(sim):
    return [each.node.services.controller_counts() for each in sim.brokers]


def unready(sim):
    return [each for each in sim.brokers if each.running and each.node.health.why_not_ready]


def delay_raft(broker, seconds):
    broker.threads.pools["raft"].delay = lambda: seconds / 2


# -- overload


@pytest.mark.parametrize("seed", long_except(list(range(16)), 0, 11))
def test_overload_alone_causes_no_election_fencing_demotion_or_disconnection(seed):
    assert overload.run_seed(seed).failure is None


@contextmanager
def loaded(shape, leaders, disk_rates):
    """Yield three brokers with disks of these speeds, and a load that has run for ten seconds."""
    with SimCluster(3, options=overload.OPTIONS) as sim, overload.scaled_limits():
        sim.start()
        flood = overload.Flood(sim, **shape, leaders=[sim[each] for each in leaders])
        for broker, rate in zip(sim.brokers, disk_rates, strict=True):
            broker.limit_disk(rate)
        sim.run(10)
        yield sim, flood


def catch_up(sim, flood):
    return overload.check_catch_up(sim, flood, sim[2], 10, restarts=False, leader_of_small=sim[0])


def test_a_follower_whose_disk_is_only_slightly_faster_than_the_load_gets_a_slowdown():
    shape = overload.LITTLE_IN_FLIGHT | {"bytes_per_second": 0.9 * SLOW_RATE}
    with loaded(shape, [0, 1], [RATE, RATE, SLOW_RATE]) as (sim, flood):
        overload.fall_behind(sim, sim[2], 10)
        sim.run(3)
        copied_before = copied_batches(sim[2])
        written = flood.batches_in(16)
        assert 1.02 < (copied_batches(sim[2]) - copied_before) / written < 1.1
        assert [] == flood.logged(overload.SLOWED)

        sim.until(lambda: 2 == len(flood.logged(overload.SLOWED)), 15)


def copied_batches(broker):
    return sum(each.log.flushed for each in broker.node.partitions if each.tp.topic == "bulk")


@pytest.mark.long
def test_a_small_producer_does_not_wait_long_for_a_follower_that_retires_its_journal():
    shape = {"partitions": 40, "batch_bytes": 8000, "in_flight_bytes": 12 * SLOW_RATE}
    with loaded(shape, [], [SLOW_RATE, SLOW_RATE, 0.92 * SLOW_RATE]) as (sim, flood):
        entries = sim[2].node.directory.journal._live
        last_before = entries.sequence

        catch_up(sim, flood)

        assert entries._first > last_before  # the follower has retired entries that it wrote after its pause


@pytest.mark.long
def test_a_follower_whose_disk_is_eight_percent_slower_catches_up_with_one_slowdown():
    with loaded(SATURATING, [0], [SLOW_RATE, SLOW_RATE, 0.92 * SLOW_RATE]) as (sim, flood):
        catch_up(sim, flood)

        assert 1 == len(flood.logged(overload.SLOWED))


@pytest.mark.long
def test_a_slower_follower_with_small_writes_from_another_leader_catches_up_with_a_busy_disk():
    follower_rate = 0.91 * SLOW_RATE
    with loaded(SATURATING | {"partitions": 1}, [0], [SLOW_RATE, SLOW_RATE, follower_rate]) as (sim, flood):
        synced_before = sim[2].disk.synced_bytes

        seconds = overload.check_catch_up(sim, flood, sim[2], 10, restarts=False, leader_of_small=sim[1])

        # The catch-up is slow although the slowdown is never interrupted and the follower's disk is never idle.
        assert 1 == len(flood.logged(overload.SLOWED))
        assert sim[2].disk.synced_bytes - synced_before > 0.97 * follower_rate * seconds


@pytest.mark.long
def test_a_slowdown_of_a_third_of_the_documented_size_misses_the_limit_of_a_catch_up(monkeypatch):
    monkeypatch.setattr(slowdown, "RATE_FRACTION", 0.93)
    # On slow disks, the leader's measurement of its load varies so much that the catch-up sometimes meets the limit.
    with loaded(SATURATING, [0], [RATE] * 3) as (sim, flood):
        with pytest.raises(Violation, match="a catch-up within"):
            catch_up(sim, flood)

        assert (1, []) == (len(flood.logged(overload.SLOWED)), flood.logged("producers are no longer slowed"))


def test_a_follower_whose_flushes_take_about_as_long_as_the_leaders_stays_in_sync(sim):
    def flush_in(seconds, *brokers):
        for broker, pool in product(brokers, ("sync", "journal-sync")):
            broker.threads.pools[pool].delay = lambda: seconds / 2

    overload.Trickle(sim, leaders=[sim[0]])
    flush_in(0.4, *sim.brokers)
    sim.run(2)

    # This exceeds kbroker.replica.slow.ms, but by less than two flushes of the leader.
    flush_in(1.0, sim[2])
    sim.run(5)
    assert [] == sim[0].lines("slow follower")

    flush_in(3.0, sim[2])
    sim.until(lambda: sim[0].lines("slow follower"), 5)


def test_without_the_admission_overload_is_taken_for_a_failure():
    with patch.object(Admission, "is_full", property(lambda _: False, lambda _, value: None)):
        assert any("taken for a failure" in (overload.run_seed(seed).failure or "") for seed in range(12))


@pytest.fixture
def flooded(request):
    with (
        SimCluster(3, seed=getattr(request, "param", 0), options=overload.OPTIONS) as sim,
        overload.scaled_limits(),
    ):
        sim.start()
        StateCheck(sim)
        flood = overload.Flood(sim, partitions=12, batch_bytes=100_000, in_flight_bytes=4 * RATE)
        for broker in sim.brokers:
            broker.limit_disk(RATE)
        sim.run(3)
        yield sim, flood


# With some seeds, the election after the slow controller's handover needs a second term.
@pytest.mark.parametrize("flooded", [1], indirect=True)
@each_role
def test_a_disk_that_turns_ten_times_slower_costs_one_election_at_most(flooded, role):
    sim, flood = flooded
    broker, terms = in_role(sim, role), sim.newest.node.cluster.status.term

    broker.limit_disk(RATE / 10)
    sim.run(20)

    assert sim.newest.node.cluster.status.term <= terms + 1
    assert [] == flood.logged("broker fenced", "cut off from")


def test_a_disk_that_is_ten_times_slower_than_its_saturated_peers_is_demoted_and_stays_so():
    with SimCluster(3, options=overload.OPTIONS) as sim, overload.scaled_limits():
        sim.start()
        flood = overload.Flood(sim, partitions=12, batch_bytes=100_000, in_flight_bytes=5 * RATE)
        for broker in sim.brokers:
            broker.limit_disk(0.4 * RATE)
        sim.run(15)
        slow = in_role(sim, "follower")

        slow.limit_disk(0.04 * RATE)

        sim.until(lambda: flood.logged("slow broker demoted", "broker fenced"), 20)
        assert "its disk wrote" in flood.logged("slow broker demoted", "broker fenced")[0]
        sim.run(45)
        assert sim.newest.state.brokers[slow.id].demoted_for
        assert slow not in [sim.leader_of("bulk", index) for index in range(12)]


def test_a_small_write_overtakes_the_large_ones_that_wait(flooded):
    sim, _ = flooded
    sim.wait(sim.client.create_topic("small", 1, 3))
    sim.wait(sim.client.produce("small", 0, b"first"))

    sim.wait(sim.client.produce("small", 0, b"second"), seconds=2.5)  # the large ones take 4 s


def test_producers_that_wait_for_a_hanging_disk_learn_of_the_next_leader(sim):
    broker = in_role(sim, "follower")
    sim.wait(sim.client.create_topic("t", replicas=[[each.id for each in (broker, *sim.others(broker))]]))
    sim.wait(sim.client.produce("t", 0, b"first"))
    broker.threads.pools["large-sync"].work.hold()
    for _ in range(5):
        sim.wait(sim.client.produce("t", 0, bytes(900_000), acks=1))
    sim.client.timeout_seconds = 60

    with pytest.raises(KafkaError) as raised:
        sim.wait(sim.client.produce("t", 0, b"waits", acks=1, at=broker), seconds=12)

    assert ErrorCode.NOT_LEADER_OR_FOLLOWER == raised.value.code


def test_a_write_that_waits_for_the_disk_until_its_time_out_is_not_stored(sim):
    sim.wait(sim.client.create_topic("t", replicas=[[0]]))
    (syncs := sim[0].threads.pools["large-sync"].work).hold()
    for _ in range(5):
        sim.wait(sim.client.produce("t", 0, bytes(900_000), acks=1))

    with pytest.raises(KafkaError) as raised:
        sim.wait(sim.client.produce("t", 0, b"late", acks=1, at=sim[0]))
    syncs.release()

    assert (ErrorCode.REQUEST_TIMED_OUT, 5) == (
        raised.value.code,
        sim.wait(sim.client.produce("t", 0, b"next")),
    )


# -- signs of life


@pytest.mark.parametrize("slow", ["all", "controller", "follower"])
def test_raft_writes_that_take_over_a_second_end_no_lease_and_no_term(sim, slow):
    sim.wait(sim.client.create_topic("t", 1, 3))
    sim.run(10)
    before = counts(sim)
    for broker in sim.brokers if slow == "all" else [in_role(sim, slow)]:
        delay_raft(broker, 1.9)

    with checking_raft_messages(sim):
        for number in range(20):
            sim.spawn(sim.new_client(f"admin-{number}").set_config("t", "retention.ms", str(10**9 + number)))
            sim.run(1)

    assert before == counts(sim)


@pytest.mark.parametrize("has_rule", [True, False])
def test_a_controller_whose_journal_hangs_is_replaced_by_rule_h4(sim, has_rule):
    old = sim.controller()
    old.threads.pools["raft"].work.hold()

    with patch.object(store, "STALL_SECONDS", store.STALL_SECONDS if has_rule else 1e9):
        sim.spawn(sim.client.create_topic("t", at=sim.others(old)[0]))
        sim.run(5)

    assert has_rule == any("t" in each.state.topics for each in sim.others(old))


def test_two_brokers_keep_their_clients_through_a_slow_election(sim):
    sim.run(10)
    old = sim.controller()
    for broker in sim.others(old):
        delay_raft(broker, 1.9)

    old.power_cut()
    sim.until(lambda: unready(sim))
    sim.until(lambda: not unready(sim))

    for each in sim.others(old):
        found = each.node.services.controller_counts()
        assert (2, 1, 0) == (found.elections, found.leases_lost, found.isolations)


def test_a_broker_that_is_cut_off_counts_its_lost_lease_and_its_disconnection(sim):
    broker = in_role(sim, "follower")
    sim.run(1)

    sim.isolate(broker)
    sim.run(10)

    assert [(int(each is broker),) * 2 for each in sim.brokers] == [
        (each.leases_lost, each.isolations) for each in counts(sim)
    ]


# -- stops


@each_role
def test_a_stop_under_overload_stores_no_record_twice(flooded, role):
    sim, flood = flooded
    broker = in_role(sim, role)

    sim.stop(broker)
    sim.run(2)

    assert flood.finish() == flood.acknowledged


@each_role
def test_a_broker_whose_raft_writes_take_two_seconds_hands_over_at_its_stop(sim, role):
    broker = in_role(sim, role)
    sim.wait(sim.client.create_topic("t", replicas=[[each.id for each in (broker, *sim.others(broker))]]))
    for each in sim.brokers:
        delay_raft(each, 1.9)

    sim.stop(broker)
    sim.until(lambda: sim.leader_of("t") is not broker)

    assert sim.newest.state.brokers[broker.id].stopping
    assert [] == lines(sim, "broker fenced")
