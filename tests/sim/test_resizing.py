"""The controller's moves of replicas on simulated brokers: balance, removal, rebuild, and their throttle."""

import asyncio

import pytest

from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.own import AlterMovesRequest, DescribeMovesRequest
from tests.sim.cluster import SimCluster
from tests.sim.runs.resizing import run_resizing
from tests.support.long import long_except

RATE = 100_000


@pytest.fixture
def four():
    """Three voters and a fourth broker, which has one of the three replicas of t."""
    options = {"kbroker.move.bytes.per.second": str(RATE), "kbroker.rebuild.after.ms": "20000"}
    with SimCluster(4, voters=3, options=options) as sim:
        sim.start()
        sim.wait(sim.client.create_topic("t", replicas=[[0, 1, 3]]))
        yield sim


def ask(sim, request):
    return sim.wait(sim.client.ask_controller(request))


def replicas(sim):
    return sim[0].state.topics["t"].partitions[0].replicas


@pytest.mark.parametrize("seed", long_except(range(2), 0))
def test_three_five_and_three_brokers_lose_nothing_while_controller_source_and_target_are_killed(seed):
    counts = run_resizing(seed)

    assert all(counts[f"{role} killed"] for role in ("controller", "source", "target")), counts


@pytest.mark.parametrize("produced_per_second", [0, 3 * RATE])
def test_a_move_gains_on_its_producers_at_the_rate_of_the_throttle(four, produced_per_second):
    async def produce(batches, pause):
        for _ in range(batches):
            await four.client.produce("t", 0, bytes(50_000))
            await asyncio.sleep(pause)

    four.wait(produce(20, 0))  # ten seconds of the rate
    if produced_per_second:
        four.spawn(produce(200, 50_000 / produced_per_second))
    ask(four, AlterMovesRequest(remove=[3]))

    four.run(5)
    assert 100_000 < ask(four, DescribeMovesRequest()).bytes_left < 700_000
    four.until(lambda: (0, 1, 2) == replicas(four), 8)


def test_the_replicas_of_a_broker_that_stays_down_are_rebuilt_with_their_records(four):
    four.wait(four.client.produce("t", 0, b"kept"))

    four[3].power_cut()
    four.run(25)
    assert (0, 1, 3) == replicas(four)
    four.until(lambda: (0, 1, 2) == replicas(four))
    four.start(four[3])
    four.wait(four.client.reassign("t", 0, [2]))
    four.until(lambda: (2,) == replicas(four))

    assert [b"kept"] == four.wait(four.client.values("t"))
    assert [] == four[3].files("t-0/*.log")


def test_a_dead_broker_is_emptied_and_unregistered(four):
    four[3].kill()

    ask(four, AlterMovesRequest(remove=[3]))
    four.until(lambda: 3 not in four[0].state.brokers, 90)

    assert (0, 1, 2) == replicas(four)


def test_a_leaving_broker_stops_cleanly_and_takes_no_replica_meanwhile(four):
    ask(four, AlterMovesRequest(remove=[3]))
    four.until(lambda: 3 not in replicas(four))

    with pytest.raises(KafkaError, match="being removed"):
        four.wait(four.client.reassign("t", 0, [0, 1, 3]))
    four.stop(four[3])
    four.until(lambda: 3 not in four[0].state.brokers, 5)

    assert None is four[3].error


@pytest.mark.parametrize(
    "broker, code, words",
    [
        (9, ErrorCode.BROKER_ID_NOT_REGISTERED, "The cluster's brokers are 0, 1, 2, 3"),
        (
            3,
            ErrorCode.INVALID_REQUEST,
            "wide-0: the replication factor is 4, but only 3 broker(s) can host a replica",
        ),
    ],
)
def test_a_removal_that_cannot_end_is_refused_at_once(four, broker, code, words):
    four.wait(four.client.create_topic("wide", replicas=[[0, 1, 2, 3]]))

    with pytest.raises(KafkaError) as refused:
        ask(four, AlterMovesRequest(remove=[broker]))

    assert (code, True) == (refused.value.code, words in refused.value.message)
    assert () == four.controller().state.intents.leaving


@pytest.mark.parametrize("dies_first", [True, False], ids=["before the removal", "during it"])
def test_both_holders_of_a_partition_are_removed_although_one_is_dead(dies_first):
    with SimCluster(5, voters=3) as sim:
        sim.start()
        sim.wait(sim.client.create_topic("t", replicas=[[3, 4]]))
        sim.wait(sim.client.produce("t", 0, b"kept"))
        if dies_first:
            sim[4].kill()
            sim.run(5)

        sim.wait(sim.client.ask_controller(AlterMovesRequest(remove=[3, 4])))
        if not dies_first:
            sim.until(lambda: sim.newest.state.topics["t"].partitions[0].reassignment)
            sim[4].kill()
        sim.until(lambda: set(sim.newest.state.topics["t"].partitions[0].replicas) <= {0, 1, 2})

        assert [b"kept"] == sim.wait(sim.client.values("t"))


def test_replicas_return_to_their_rack_under_the_throttle_although_the_controller_is_killed():
    options = {"kbroker.move.bytes.per.second": str(RATE), "kbroker.rebuild.after.ms": "10000"}
    values = [bytes([number]) * 50_000 for number in range(20)]  # ten seconds of the rate

    def holders():
        return [sim.newest.state.topics[name].partitions[0].isr for name in ("t", "new")]

    with SimCluster(5, voters=3, options=options) as sim:
        for broker, rack in zip(sim.brokers, "ababc", strict=True):
            broker.options["broker.rack"] = rack
        sim.start()
        sim.wait(sim.client.create_topic("t", replicas=[[0, 1, 4]]))
        for value in values:
            sim.wait(sim.client.produce("t", 0, value))
        sim[4].kill()
        sim.until(lambda: 4 not in sim.newest.state.topics["t"].partitions[0].replicas, 90)
        sim.wait(sim.client.create_topic("new", replicas=[[0, 1, 2]]))

        sim.start()
        sim.until(lambda: 4 in holders()[1], 40)
        (former := sim.controller()).kill()
        sim.run(1)
        assert 4 not in holders()[0]
        sim.start(former)
        sim.until(lambda: all(4 in each and len(each) == 3 for each in holders()), 90)

        assert values == sim.wait(sim.client.values("t"))
