"""Under an uneven or a moderate load, a slowdown begins only if it is needed, and a lag that stays is reported."""

from statistics import median
from unittest.mock import patch

import pytest

from kbroker.replication.leader.slowdown import Slowdown
from tests.sim.checks.cluster_log import StateCheck
from tests.sim.cluster import SimCluster
from tests.sim.replicated import set_for_brokers
from tests.sim.runs import overload
from tests.sim.runs.overload import LITTLE_IN_FLIGHT, SLOWED, Trickle, fall_behind
from tests.support.long import long_except

RATE = 0.6e6  # stands for 6 MB/s
MUCH_IN_FLIGHT = {"partitions": 4, "batch_bytes": 100_000, "in_flight_bytes": 8 * RATE}
LOADS = {"little in flight": LITTLE_IN_FLIGHT, "much in flight": MUCH_IN_FLIGHT}

each_load = pytest.mark.parametrize("load", long_except(list(LOADS), "much in flight"))


@pytest.fixture
def sim():
    with SimCluster(3, options=overload.OPTIONS) as sim, overload.scaled_limits():
        sim.start()
        StateCheck(sim)
        yield sim


def flood_of(sim, shape, *, leaders=(0, 1), **more):
    flood = overload.Flood(sim, **shape, leaders=[sim[each] for each in leaders], **more)
    for broker in sim.brokers:
        broker.limit_disk(RATE)
    sim.run(5)
    return flood


def warnings_of(broker):
    return broker.lines("does not catch up")


def throttle(sim, side, bytes_per_second):
    set_for_brokers(sim, f"{side}.replication.throttled.rate", int(bytes_per_second))
    sim.wait(sim.client.set_config("bulk", f"{side}.replication.throttled.replicas", "*"))


@pytest.mark.parametrize("leader", [0, 1], ids=["beside the bulk", "at a leader that copies the bulk"])
def test_a_small_producer_that_begins_during_a_slowdown_keeps_up(sim, leader):
    flood = flood_of(sim, MUCH_IN_FLIGHT, leaders=[0])
    sim[1].limit_disk(0.95 * RATE)
    fall_behind(sim, sim[2], 12, restarts=True)
    steady = Trickle(sim, leaders=[sim[leader]])
    sim.until(lambda: flood.logged(SLOWED))
    sim.run(3)

    late = Trickle(sim, "late", leaders=[sim[leader]], record_bytes=200, burst_bytes=100_000)
    sim.run(15)

    assert max(steady.finish(), late.finish()) < 5
    assert ([], []) == (sim[1].lines(SLOWED), flood.logged("producers are no longer slowed"))


def test_a_follower_that_catches_up_does_not_delay_another_topic_whose_other_follower_stays_in_sync(sim):
    def in_sync():
        return set(sim.newest.state.topics["small"].partitions[0].isr)

    flood = flood_of(sim, MUCH_IN_FLIGHT, leaders=[0])
    sim[1].limit_disk(1.3 * RATE)
    small = Trickle(sim, leaders=[sim[1]])
    fall_behind(sim, sim[2], 12, restarts=True)
    sim.until(lambda: flood.logged(SLOWED) and in_sync() == {0, 1, 2}, 40)
    small.forget_waits()

    for _ in range(200):
        sim.run(0.1)
        assert {0, 1} <= in_sync()

    assert median(small.waits()) < 0.5
    assert small.finish() < 5
    assert (False, []) == (flood.is_in_sync(), sim[1].lines(SLOWED))


def test_a_request_for_a_slowdown_makes_a_leader_wait_longer_for_its_other_follower(sim):
    Trickle(sim, leaders=[sim[1]])
    sim.run(1)

    with patch.object(Slowdown, "saturated_followers", {2}):
        fall_behind(sim, sim[0], 1)
        sim.run(1)
        assert [] == sim[1].lines("slow follower")

        fall_behind(sim, sim[2], 1)
        [removal] = sim[1].lines("slow follower")
        assert "follower=2" in removal


def test_a_follower_on_a_slow_disk_writes_no_reserve_for_tails_until_it_has_caught_up(sim):
    flood = flood_of(sim, MUCH_IN_FLIGHT, leaders=[0])
    fall_behind(sim, sim[2], 6, restarts=True)
    sim.until(lambda: flood.logged(SLOWED))

    Trickle(sim, leaders=[sim[1]], record_bytes=400)
    sim.run(10)
    assert not sim[2].disk.exists("/data/tails.reserve")

    flood.finish()
    sim.until(lambda: sim[2].disk.exists("/data/tails.reserve"))


def test_an_idle_leader_of_a_follower_that_is_stuck_slows_nobody(sim):
    flood = flood_of(sim, LITTLE_IN_FLIGHT)
    idle = sim.add_broker()
    sim.start(idle)
    small = Trickle(sim, leaders=[idle])
    sim.wait(sim.client.reassign("small", 0, [idle.id, 1, 2]))
    sim.until(lambda: sim.newest.state.topics["small"].partitions[0].reassignment is None)

    fall_behind(sim, sim[2], 6, restarts=True)
    sim.until(lambda: flood.logged(SLOWED), 40)
    sim.run(5)

    assert ([], True) == (idle.lines(SLOWED), small.finish() < 5)


def test_a_follower_catches_up_beside_one_producer_that_fills_the_disks_with_little_in_flight(sim):
    flood = flood_of(sim, LITTLE_IN_FLIGHT)
    fall_behind(sim, sim[2], 4, restarts=True)
    before = flood.batches_in(18)
    assert [] == flood.logged(SLOWED)

    sim.until(lambda: flood.logged(SLOWED), 15)

    assert 0.7 * before <= flood.batches_in(18) < 0.9 * before
    sim.until(flood.is_in_sync, 30)
    assert ([], []) == (warnings_of(sim[2]), flood.logged("slow broker demoted"))


@pytest.mark.parametrize(
    ("load_share", "restarts"),
    [(0.7, True), *(pytest.param(*each, marks=pytest.mark.long) for each in [(0.7, False), (0.85, True)])],
)
def test_a_broker_that_returns_under_a_moderate_load_slows_nobody(sim, load_share, restarts):
    flood = flood_of(sim, MUCH_IN_FLIGHT, leaders=[0, 1, 2], bytes_per_second=load_share * RATE)
    fall_behind(sim, sim[2], 25, restarts=restarts)

    sim.run(30)
    assert (False, True) == (flood.is_in_sync(), sim[2].node.directory.admission.is_saturated)
    sim.until(flood.is_in_sync, 180)

    assert ([], []) == (flood.logged(SLOWED), warnings_of(sim[2]))


@each_load
def test_a_follower_behind_a_slow_link_slows_nobody_and_names_its_network(sim, load):
    flood = flood_of(sim, LOADS[load], leaders=[0])
    sim.slow(sim[0], sim[2], int(0.6 * RATE))

    fall_behind(sim, sim[2], 5, restarts=True)
    sim.run(45)

    [warning] = warnings_of(sim[2])
    assert ([], True) == (flood.logged(SLOWED), "check its network" in warning)


@each_load
@pytest.mark.parametrize(
    ("side", "share"),
    [
        ("follower", 0.65),
        *(pytest.param(*each, marks=pytest.mark.long) for each in [("leader", 0.3), ("follower", 0)]),
    ],
)
def test_a_throttled_follower_slows_nobody_and_names_the_throttle(sim, load, side, share):
    flood = flood_of(sim, LOADS[load])
    throttle(sim, side, share * RATE)

    fall_behind(sim, sim[2], 5, restarts=True)
    sim.run(40)

    [warning] = warnings_of(sim[2])
    assert ([], True) == (flood.logged(SLOWED), f"{side}.replication.throttled.rate" in warning)


@pytest.mark.parametrize("is_throttled", [True, False])
def test_a_reassignment_that_falls_behind_slows_nobody_and_is_reported_unless_throttled(sim, is_throttled):
    flood = flood_of(sim, LITTLE_IN_FLIGHT)
    target = sim.add_broker()
    sim.start(target)
    target.limit_disk(0.4 * RATE)
    if is_throttled:
        throttle(sim, "follower", RATE / 6)

    sim.wait(sim.client.reassign("bulk", 0, [0, 1, target.id]))
    sim.run(45)

    assert (target.id,) == sim.newest.state.topics["bulk"].partitions[0].adding
    assert ([], 0 if is_throttled else 1) == (flood.logged(SLOWED), len(warnings_of(target)))


def test_a_follower_with_a_new_disk_that_does_not_gain_names_quotas(sim):
    flood = flood_of(sim, MUCH_IN_FLIGHT)
    sim[2].kill()
    sim[2].wipe()
    sim.run(5)
    sim[2].start()
    sim[2].limit_disk(RATE)

    sim.until(lambda: warnings_of(sim[2]), 60)

    assert ([], True) == (flood.logged(SLOWED), "set quotas" in warnings_of(sim[2])[0])


@each_load
def test_a_flapping_broker_does_not_lower_the_rate_further_with_each_start(sim, load):
    flood = flood_of(sim, LOADS[load])
    before = flood.batches_in(12)

    for _ in range(3):
        sim[2].kill()
        sim.run(3)
        sim[2].start()
        assert 0.7 * before <= flood.batches_in(12)
    sim[2].kill()
    sim.run(4)

    assert len(flood.logged(SLOWED)) == len(flood.logged("producers are no longer slowed"))
    assert 0.9 * before <= flood.batches_in(12)
