"""A broker that is much slower than its peers hands over what it leads, and gets it back when it is healthy."""

import asyncio
from contextlib import suppress

import pytest

from kbroker.cluster.commands import SetDemotion
from kbroker.errors import KafkaError
from tests.sim.checks.cluster_log import StateCheck
from tests.sim.cluster import SimCluster
from tests.sim.runs import overload

HAND_OVER_SECONDS_MAX = 45


@pytest.fixture
def acknowledged(sim):
    """Write to the topic t, of which each broker leads one partition. Return the acknowledged values of each."""
    StateCheck(sim)
    sim.wait(sim.client.create_topic("t", replicas=[[0, 1, 2], [1, 2, 0], [2, 0, 1]]))
    values = [set(), set(), set()]

    async def write(index):
        client = sim.new_client(f"writer-{index}")
        while True:
            with suppress(KafkaError):
                await client.produce("t", index, value := b"%f" % sim.now)
                values[index].add(value)
            await asyncio.sleep(1)

    for index in range(3):
        sim.spawn(write(index))
    sim.run(10)
    return values


def slow_disk(sim, broker):
    broker.disk_seconds = 3.0
    return broker.mend_disk


def repeated_pauses(sim, broker, seconds=2):
    async def pause():
        while True:
            broker.pause()
            try:
                await asyncio.sleep(seconds)
            finally:
                broker.resume()
            await asyncio.sleep(2)

    return sim.spawn(pause()).cancel


def pauses_beyond_the_session(sim, broker):
    return repeated_pauses(sim, broker, 4)


def lossy_link(sim, broker):
    sim.network.losses[broker.ip] = 0.15
    return sim.heal


def leaders(sim):
    return [each.leader for each in sim.newest.state.topics["t"].partitions]


def lines(sim, event):
    return [line for each in sim.brokers for line in each.lines(event)]


@pytest.mark.parametrize("role", ["controller", "follower"])
@pytest.mark.parametrize(
    ("fault", "evidence"),
    [
        (slow_disk, "flushes"),
        (repeated_pauses, "was stalled"),
        (pauses_beyond_the_session, "was stalled"),
        (lossy_link, "round trips"),
    ],
)
def test_a_slow_broker_leads_nothing_until_it_is_healthy(sim, acknowledged, role, fault, evidence):
    broker = sim.controller() if role == "controller" else sim.others(sim.controller())[0]

    mend = fault(sim, broker)
    sim.run(HAND_OVER_SECONDS_MAX)

    assert evidence in sim.newest.state.brokers[broker.id].demoted_for
    assert broker.id not in [*leaders(sim), sim.controller().id]
    mend()
    sim.run(30)
    assert broker.id not in leaders(sim)
    sim.run(35)
    assert [0, 1, 2] == leaders(sim)
    assert 1 == sum(each.demotions for each in sim.newest.state.brokers.values())
    for index, values in enumerate(map(set, acknowledged)):
        assert values <= set(sim.wait(sim.client.values("t", index)))


@pytest.mark.parametrize("fault", [slow_disk, lossy_link])
def test_nothing_moves_when_all_brokers_are_slow(sim, acknowledged, fault):
    for broker in sim.brokers:
        fault(sim, broker)

    sim.run(60)

    assert [] == lines(sim, "demoted") + lines(sim, "broker fenced")
    assert [0, 1, 2] == leaders(sim)


@pytest.mark.parametrize("role", ["controller", "follower"])
def test_leaders_are_even_again_soon_after_one_long_pause(sim, acknowledged, role):
    broker = sim.controller() if role == "controller" else sim.others(sim.controller())[0]
    broker.pause()
    sim.run(15)
    assert broker.id not in leaders(sim)

    broker.resume()
    sim.run(20)

    assert [0, 1, 2] == leaders(sim)
    assert [] == lines(sim, "demoted")


def test_leaders_are_even_within_a_minute_of_each_false_alarm_also_under_a_new_controller(sim, acknowledged):
    broker = sim.others(sim.controller())[0]
    for _ in range(4):
        broker.pause()
        sim.until(lambda: broker.id not in leaders(sim))
        broker.resume()
        sim.run(3)
        old = sim.controller()
        [new] = sim.others(old, broker)
        old.process.call_soon(old.node.cluster.hand_over, lambda: None, [new.id])

        sim.until(lambda: leaders(sim) == [0, 1, 2], 57)

        assert new is sim.controller()


def demoted_follower(sim):
    assert [] == unready(sim)
    slow = sim.others(sim.controller())[0]
    slow_disk(sim, slow)
    sim.until(lambda: slow.state.brokers[slow.id].demoted_for and slow.id not in leaders(sim))
    return slow


def unready(sim):
    return [each for each in sim.brokers if not each.serving or each.node.health.why_not_ready]


def test_a_demoted_broker_is_unready_unless_another_broker_is(sim, acknowledged):
    slow = demoted_follower(sim)
    [sound] = sim.others(slow, sim.controller())
    assert [slow] == unready(sim)
    assert "Restart or replace this broker first" in slow.node.health.why_not_ready

    sound.kill()
    sim.until(lambda: sound.id not in slow.state.unfenced)
    sim.until(lambda: unready(sim) == [sound], 5)

    sim.start(sound)
    sim.until(lambda: unready(sim) == [slow])
    slow.mend_disk()
    sim.stop(slow)
    sim.start(slow)
    sim.until(lambda: not unready(sim), 10)


def test_a_broker_that_stays_out_of_sync_is_unready_until_it_keeps_up(sim, acknowledged):
    broker = sim.others(sim.controller())[0]
    assert [] == unready(sim)
    (syncs := broker.threads.pools["sync"].work).hold()
    sim.run(10)
    assert [] == unready(sim)

    sim.run(20)
    assert [broker] == unready(sim)
    assert "is not keeping up" in broker.node.health.why_not_ready

    syncs.release()
    sim.until(lambda: not unready(sim), 20)


def test_a_stop_gives_neither_partitions_nor_the_controller_to_a_demoted_broker(sim):
    old = sim.controller()
    sound, slow = sim.others(old)  # of equal successors the highest id would be chosen
    sim.wait(sim.client.create_topic("t", replicas=[[old.id, slow.id, sound.id]]))
    sim.propose(old, SetDemotion(slow.id, old.state.brokers[slow.id].epoch, "slow", 1))

    sim.stop(old)

    view = sim.newest.state.topics["t"].partitions[0]
    assert (sound, sound.id, 1) == (sim.controller(), view.leader, view.leader_epoch)


@pytest.mark.parametrize("bytes_per_second", [200_000, 1_000_000])
def test_the_slowest_disks_are_demoted_as_soon_as_less_slow_ones(bytes_per_second):
    with SimCluster(3, options=overload.OPTIONS) as sim, overload.scaled_limits():
        sim.start()
        overload.Flood(sim, partitions=12, batch_bytes=100_000, in_flight_bytes=0)
        slow = sim.others(sim.controller())[0]
        for broker in sim.brokers:
            broker.limit_disk(bytes_per_second if broker is slow else 40e6)

        sim.until(lambda: sim.newest.state.brokers[slow.id].demoted_for, 15)
