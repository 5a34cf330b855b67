"""Saturated disks are shared fairly, and a follower catches up under their load."""

import asyncio
from unittest.mock import patch

import pytest

from kbroker.cluster.commands import SetDemotion
from kbroker.protocol.messages.own import DescribeRefusalsRequest
from kbroker.replication.follower import lag_trend
from kbroker.storage.pacing.admission import Admission
from tests.sim.checks.cluster_log import StateCheck
from tests.sim.cluster import SimCluster
from tests.sim.runs import overload

RATE = 0.6e6  # stands for 6 MB/s
SLOWED, NO_LONGER_SLOWED = "producers are slowed", "producers are no longer slowed"


@pytest.fixture
def sim(request):
    with (
        SimCluster(3, seed=getattr(request, "param", 0), options=overload.OPTIONS) as sim,
        overload.scaled_limits(),
    ):
        sim.start()
        StateCheck(sim)
        yield sim


@pytest.fixture
def flood(sim):
    flood = overload.Flood(sim, partitions=6, batch_bytes=100_000, in_flight_bytes=8 * RATE)
    for broker in sim.brokers:
        broker.limit_disk(RATE)
    sim.run(5)
    return flood


@pytest.fixture
def follower(sim):
    return sim.others(sim.controller())[0]


def saturation_of(sim, broker):
    return sim.wait(sim.client.ask(broker, DescribeRefusalsRequest())).saturation


# With the reserve, the longest wait is between 3 and 8 s, depending on the seed.
@pytest.mark.parametrize("sim", [3], indirect=True)
@pytest.mark.parametrize("has_reserve", [True, False])
def test_a_producer_of_many_small_requests_keeps_up_beside_bulk_producers(sim, flood, has_reserve):
    small = overload.Trickle(sim)
    take = Admission._take_from_reserve if has_reserve else lambda *_: False

    with patch.object(Admission, "_take_from_reserve", take):
        sim.run(12)

    assert has_reserve == (small.finish() < 5)


def test_a_paused_follower_catches_up_and_producers_keep_three_quarters_of_their_rate(sim, flood, follower):
    before = flood.batches_in(15)

    overload.fall_behind(sim, follower, 12)
    sim.until(lambda: flood.logged(SLOWED))
    slowed = flood.batches_in(15)

    assert 0.75 * before <= slowed < 0.9 * before
    assert {(follower.id,)} == {tuple(saturation_of(sim, each).slowed_for) for each in sim.others(follower)}
    sim.until(flood.is_in_sync, 45)
    sim.until(lambda: len(flood.logged(NO_LONGER_SLOWED)) == len(flood.logged(SLOWED)), 10)
    assert [] == flood.logged("slow broker demoted")


def test_a_small_producer_is_not_slowed_for_a_follower(sim, flood, follower):
    overload.fall_behind(sim, follower, 12)
    sim.until(lambda: flood.logged(SLOWED))

    small = overload.Trickle(sim)
    sim.run(10)

    assert small.finish() < 5
    assert [] == flood.logged(NO_LONGER_SLOWED)


def test_a_partition_in_sync_is_not_copied_behind_the_backlog_of_many_others(sim, follower):
    flood = overload.Flood(sim, partitions=40, batch_bytes=100_000, in_flight_bytes=8 * RATE)
    for broker in sim.brokers:
        broker.limit_disk(RATE)
    overload.fall_behind(sim, follower, 20)
    sim.until(lambda: flood.logged(SLOWED))
    dropped = flood.logged("slow follower")

    small = overload.Trickle(sim)
    sim.run(10)

    assert small.finish() < 4
    assert (3, dropped) == (
        len(sim.newest.state.topics["small"].partitions[0].isr),
        flood.logged("slow follower"),
    )


@pytest.mark.long
def test_without_the_slowdown_a_paused_follower_stays_behind(sim, flood, follower):
    with patch.object(Admission, "limit_producers", lambda *_: None):
        overload.fall_behind(sim, follower, 12)
        sim.run(70)

    assert not flood.is_in_sync()


@pytest.mark.long
def test_three_saturated_brokers_restart_one_after_another(sim, flood):
    for broker in sim.brokers:
        overload.fall_behind(sim, broker, 3, restarts=True)
        sim.until(lambda broker=broker: broker.serving and flood.is_in_sync(), 120)

    assert flood.finish() == flood.acknowledged


def test_a_follower_that_does_not_gain_is_given_up_and_tried_again_later(sim, flood, follower):
    follower.limit_disk(0.68 * RATE)
    with patch.object(lag_trend, "REST_SECONDS", 30):
        overload.fall_behind(sim, follower, 6)
        sim.until(lambda: flood.logged(SLOWED))
        began = sim.now
        sim.until(lambda: flood.logged(NO_LONGER_SLOWED), 30)
        assert (True, 1) == (sim.now - began >= 20, len(follower.lines("does not catch up")))
        count = len(flood.logged(SLOWED))

        sim.run(25)
        assert count == len(flood.logged(SLOWED))
        follower.limit_disk(RATE)
        sim.until(lambda: len(flood.logged(SLOWED)) > count, 15)


def test_a_large_batch_of_a_backlog_is_not_starved_by_the_partitions_in_sync(sim, follower):
    leader = sim.others(follower)[0]
    replicas = [[leader.id, *(each.id for each in sim.others(leader))]]
    for topic in ("busy", "backlog"):
        sim.wait(sim.client.create_topic(topic, replicas=replicas))
        sim.wait(sim.client.produce(topic, 0, b"first"))
    follower.kill()
    for _ in range(20):
        sim.wait(sim.client.produce("backlog", 0, bytes(199_000)))
    follower.start()
    follower.limit_disk(RATE)
    sim.until(lambda: 3 == len(sim.newest.state.topics["busy"].partitions[0].isr))

    async def produce():
        while True:
            await sim.client.produce("busy", 0, bytes(2000), acks=1)
            await asyncio.sleep(0.01)

    producer = sim.spawn(produce())
    sim.until(lambda: 3 == len(sim.newest.state.topics["backlog"].partitions[0].isr), 30)
    producer.cancel()


def test_a_small_write_does_not_wait_for_the_backlogs_of_other_partitions_in_sync(sim, follower):
    leader = sim.others(follower)[0]
    replicas = [leader.id, follower.id]  # of two replicas, the slow follower cannot leave the in-sync set
    sim.wait(sim.client.create_topic("small", replicas=[replicas]))
    sim.wait(sim.client.create_topic("bulk", 30, replicas=[replicas] * 30))
    sim.wait(sim.client.produce("small", 0, b"first"))
    for index in range(30):
        sim.wait(sim.client.produce("bulk", index, b"first"))
    follower.limit_disk(RATE)
    for index in range(30):
        sim.wait(sim.client.produce("bulk", index, bytes(190_000), acks=1))

    sim.wait(sim.client.produce("small", 0, b"second"))

    copied = [each for each in follower.node.partitions if each.tp.topic == "bulk" and each.log.end == 2]
    assert len(copied) < 15


def test_a_follower_with_an_empty_disk_slows_nobody(sim, flood, follower):
    follower.kill()
    follower.wipe()
    sim.run(5)
    follower.start()
    follower.limit_disk(RATE)

    sim.run(25)

    assert (False, []) == (flood.is_in_sync(), flood.logged(SLOWED))


def test_a_move_slows_nobody_even_after_its_target_has_restarted(sim, flood):
    target = sim.add_broker()
    sim.start(target)
    target.limit_disk(RATE / 6)
    sim.wait(sim.client.reassign("bulk", 0, [0, 1, target.id]))
    sim.run(3)

    overload.fall_behind(sim, target, 1, restarts=True)
    sim.run(20)

    assert (target.id,) == sim.newest.state.topics["bulk"].partitions[0].adding
    assert [] == flood.logged(SLOWED)


def test_a_demoted_follower_slows_nobody(sim, flood, follower):
    overload.fall_behind(sim, follower, 12)
    sim.until(lambda: flood.logged(SLOWED))

    epoch = sim.newest.state.brokers[follower.id].epoch
    sim.propose(sim.controller(), SetDemotion(follower.id, epoch, "its flushes were slow", 1))
    sim.run(5)

    assert (False, len(flood.logged(SLOWED))) == (flood.is_in_sync(), len(flood.logged(NO_LONGER_SLOWED)))


def test_a_broker_tells_what_waits_for_its_saturated_disk_until_the_load_ends(sim, flood):
    sim.run(5)

    found = saturation_of(sim, sim[0])

    assert (True, [1, 2], []) == (found.seconds >= 5, found.leaders, found.slowed_for)
    assert 1 <= found.producers <= 8
    assert pytest.approx(RATE, rel=0.3) == found.bytes_per_second
    flood.finish()
    sim.run(3)
    assert saturation_of(sim, sim[0]) is None
