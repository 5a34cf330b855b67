"""Unclean elections wait for records. After one, or after a recovery, replicas put aside what their leader lacks."""

import pytest

from kbroker.cluster.commands import ElectLeaders
from kbroker.cluster.raft import recovery
from kbroker.errors import ErrorCode
from kbroker.model import NO_BROKER
from kbroker.protocol.messages.cluster import ElectLeadersRequest
from kbroker.protocol.messages.own import DescribeRefusalsRequest
from tests.sim.broker import DATA_DIR
from tests.sim.cluster import SimCluster
from tests.sim.damaged import stored, until_whole, view

VALUES = [b"a", b"b", b"c"]


@pytest.fixture
def waiting():
    """Brokers 1 and 2 have lost their replicas of t, and broker 3 was killed with the only one that is left."""
    with SimCluster(5, voters=3) as sim:
        sim.start()
        config = {"unclean.leader.election.enable": "true"}
        sim.wait(sim.client.create_topic("t", replicas=[[1, 2, 3]], config=config))
        for value in VALUES:
            sim.wait(sim.client.produce("t", 0, value))
        sim.run(0.5)
        sim[3].kill()
        sim.stop(sim[1], sim[2])
        for id in (1, 2):
            sim[id].remove("t-0")
        sim.start(sim[1], sim[2])
        sim.until(lambda: 3 not in sim.newest.state.unfenced)  # a new controller waits for its session
        sim.run(10)
        yield sim


def elect_uncleanly(sim):
    response = sim.wait(sim.client.ask(sim[0], ElectLeadersRequest(election_type=1, topic_partitions=None)))
    [result] = [each for topic in response.replica_election_results for each in topic.partition_result]
    assert ErrorCode.NONE == result.error_code


def test_no_empty_replica_is_elected_while_one_with_records_is_down_and_the_wait_names_its_end(waiting):
    sim = waiting
    assert NO_BROKER == view(sim).leader
    [line] = sim.controller().lines("unclean leader election waits")
    [refusal] = [
        each
        for id in (1, 2)
        for each in sim.wait(sim.client.ask(sim[id], DescribeRefusalsRequest())).refusals
    ]
    for words in (line, refusal.reason):
        assert "start broker 3 (on an empty data directory" in words
        assert "elect-leaders TOPIC --unclean" in words

    until_whole(sim)

    assert VALUES == sim.wait(sim.client.values("t"))


def test_the_wait_outlasts_the_controller_and_ends_when_the_awaited_broker_starts_empty(waiting):
    sim = waiting
    (former := sim.controller()).kill()
    sim.run(10)
    sim.start(former)
    sim.run(10)
    assert NO_BROKER == view(sim).leader

    sim[3].wipe()
    until_whole(sim)

    assert 0 == sim.wait(sim.client.produce("t", 0, b"new"))


def test_an_election_on_request_ends_the_wait_and_the_killed_replica_puts_all_its_records_aside(waiting):
    sim, records = waiting, stored(waiting[3])
    elect_uncleanly(sim)
    sim.wait(sim.client.produce("t", 0, b"new"))

    until_whole(sim)

    assert [b"new"] == sim.wait(sim.client.values("t"))
    assert records == stored(sim[3], "t-0.*-stray") != b""
    assert "offsets=0-2" in sim[3].lines("committed records put aside")[0]


def test_a_replica_that_was_moved_after_an_unclean_election_is_put_aside_and_not_removed(waiting):
    sim, records = waiting, stored(waiting[3])
    elect_uncleanly(sim)
    sim.wait(sim.client.reassign("t", 0, [1, 2, 4]))
    sim.until(lambda: view(sim).replicas == (1, 2, 4))

    sim.start()

    assert records == stored(sim[3], "t-0.*-stray") != b""
    assert sim[3].lines("folder put aside")


def test_after_a_recovery_a_killed_replica_puts_aside_what_is_above_its_saved_watermark():
    with SimCluster(5, voters=3) as sim:
        sim.start()
        sim.wait(sim.client.create_topic("t", replicas=[[3, 1, 2]]))
        for value in VALUES:
            sim.wait(sim.client.produce("t", 0, value))
        for broker in sim.brokers:
            broker.kill()
        records, folder = stored(sim[3]), f"{DATA_DIR}/cluster"
        recovery.carry_out(sim[0].disk, folder, recovery.plan(sim[0].disk, folder, 0), sim.random)
        for id in (1, 2):
            sim[id].wipe()
        for id in (3, 4):
            sim[id].remove("cluster")
        sim.start(*sim.others(sim[3]))
        sim.wait(sim.client.set_config("t", "unclean.leader.election.enable", "true"))
        sim.run(10)
        assert NO_BROKER == view(sim).leader
        # as in a cluster below feature level 11, so that the only gap in the epochs is the recovery's
        sim.propose(sim[0], ElectLeaders([(sim[0].state.topics["t"].id, 0)], unclean=True))

        until_whole(sim)

        assert records == stored(sim[3], "t-0.*-stray") != b""
        assert "high_watermark=0" in sim[3].lines("log truncated")[0]
        assert "offsets=0-2" in sim[3].lines("committed records put aside")[0]
