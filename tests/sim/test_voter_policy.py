"""The controller keeps the voters of simulated brokers: failures, racks, removals, options and Kafka's requests."""

from contextlib import contextmanager
from uuid import UUID

import pytest

from kbroker.cluster import features
from kbroker.cluster.commands import AlterConfigs, ConfigChange, KeepVoters, RegisterBroker
from kbroker.cluster.moves.absences import AWAY_SECONDS
from kbroker.config.alter import ConfigOp
from kbroker.config.options import ResourceType
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.cluster import UnregisterBrokerRequest
from kbroker.protocol.messages.own import AlterMovesRequest, DescribeMovesRequest
from kbroker.protocol.messages.topics import CreatableTopic, CreateTopicsRequest
from kbroker.protocol.messages.voters import AddRaftVoterRequest, RemoveRaftVoterRequest
from tests.sim.broker import PORT
from tests.sim.cluster import SimCluster

COUNT, AUTO = "kbroker.cluster.voter.count", "kbroker.cluster.voter.auto.enable"


@contextmanager
def started(racks, voters=3, options=None):
    """Start a broker for each letter; `-` is one without a rack."""
    with SimCluster(len(racks), voters=voters, options=options) as sim:
        for broker, rack in zip(sim.brokers, racks, strict=True):
            if rack != "-":
                broker.options["broker.rack"] = rack
        sim.start()
        yield sim


@pytest.fixture
def four():
    with started("----") as sim:
        yield sim


def voters(sim):
    return list(sim.newest.node.cluster.committed_voters)


def remove(sim, *brokers):
    sim.wait(sim.client.ask_controller(AlterMovesRequest(remove=list(brokers))))


def lose(sim, broker):
    broker.kill()
    sim.until(lambda: broker.id not in sim.newest.state.unfenced)


def configure(sim, name, value):
    op = ConfigOp(name, 1 if value is None else 0, value)
    sim.propose(sim.controller(), AlterConfigs([ConfigChange(ResourceType.BROKER, "", [op])]))


def ask(sim, kind, id, **fields):
    """Send Kafka's request about a broker to one that is not the controller."""
    known = sim.newest.state.brokers.get(id)
    named = {
        "cluster_id": None,
        "voter_id": id,
        "voter_directory_id": (known.directory if known else UUID(int=9)).bytes,
    }
    timeout = {"timeout_ms": 30_000} if kind is AddRaftVoterRequest else {}
    at = next(each for each in sim.others(sim.controller()) if each.id in sim.newest.state.unfenced)
    return sim.wait(sim.client.ask(at, kind(**named | timeout | fields)))


def test_a_voter_that_stays_away_for_a_minute_is_replaced_and_the_next_loss_is_survived(four):
    lose(four, four[0])

    four.run(50)
    assert [0, 1, 2] == voters(four)
    four.until(lambda: [1, 2, 3] == voters(four))
    lose(four, four[1])
    four.wait(four.client.create_topic("t", 1, 1))
    four.start()
    four.run(5)
    assert [1, 2, 3] == voters(four)


def test_a_controller_that_was_paused_does_not_rely_on_a_voter_that_lost_its_disk_meanwhile(four):
    controller = four.controller()
    away, wiped = (four[id] for id in voters(four) if id != controller.id)
    four.propose(controller, KeepVoters(3))  # as before an earlier change
    lose(four, away)
    four.run(59.5)
    controller.pause()
    four.run(0.6)  # its next tick is due before it reads that the link has closed
    wiped.kill()
    wiped.wipe()
    four.run(0.3)

    controller.resume()
    four.run(5)

    assert (0, 1, 2) == controller.voters
    four.start()
    four.wait(four.client.create_topic("t", 1, 3))


def test_two_voters_of_one_rack_are_spread_and_the_loss_of_that_rack_is_survived():
    with started("aabbc") as sim:
        sim.until(lambda: 3 == len(voters(sim)) and [2, 4] == voters(sim)[1:])

        sim.isolate(sim[0], sim[1])

        sim.until(lambda: {2, 3, 4} == sim[3].state.unfenced.keys())


def test_a_cluster_keeps_the_number_of_its_founders_and_stays_open_to_older_versions():
    with started("------", voters=5) as sim:
        sim.run(5)

        assert [0, 1, 2, 3, 4] == voters(sim)
        assert sim.newest.state.level_in_use < features.VOTER_CHANGES


def test_the_number_of_voters_follows_its_option_and_returns_without_it():
    with started("-----") as sim:
        for value, count in ("5", 5), ("1", 1), (None, 3):
            configure(sim, COUNT, value)
            sim.until(lambda count=count: count == len(voters(sim)))
            sim.run(2)
            assert count == len(voters(sim))


def test_the_controller_is_removed_and_unregistered_only_without_its_vote(four):
    controller = four.controller()

    remove(four, controller.id)

    four.until(lambda: sorted({0, 1, 2, 3} - {controller.id}) == voters(four))
    plan = four.wait(four.client.ask_controller(DescribeMovesRequest()))
    assert voters(four) == [each.broker_id for each in plan.brokers if each.is_voter]
    four.stop(controller)
    four.until(lambda: controller.id not in four.newest.state.brokers, 5)


def test_a_number_of_voters_in_a_brokers_own_options_changes_no_running_cluster_and_says_so(four):
    four.stop(*four.brokers)
    for broker in four.brokers:
        broker.options |= {
            "kbroker.cluster.voters": "",
            "kbroker.cluster.seed": f"{four[0].ip}:{PORT}",
            COUNT: "4",
        }
    four.start()
    four.run(2)

    assert [0, 1, 2] == voters(four)
    assert four.controller().lines("counts only for founding")


def test_no_administrative_request_fails_while_the_controller_gives_up_its_vote(four):
    controller, codes = four.controller(), []

    async def create_topics(at):
        while controller.id in voters(four):
            topic = CreatableTopic(name=f"t-{at.id}-{len(codes)}", num_partitions=1, replication_factor=1)
            response = await four.client.ask(at, CreateTopicsRequest(topics=[topic], timeout_ms=30_000))
            codes.append(response.topics[0].error_code)

    remove(four, controller.id)
    for asking in [four.spawn(create_topics(each)) for each in four.brokers]:
        four.wait(asking)

    assert {0} == set(codes)


def test_three_brokers_shrink_to_one():
    with started("---") as sim:
        last = sim.others(sim.controller())[0]
        others = sim.others(last)

        remove(sim, *(each.id for each in others))
        sim.until(lambda: [last.id] == voters(sim))
        sim.stop(*others)

        sim.until(lambda: [last.id] == list(last.state.brokers))
        sim.wait(sim.client.create_topic("t", 1, 1, at=last))


def test_a_removal_that_leaves_no_live_majority_is_refused_and_its_fix_works():
    with started("---") as sim:
        lose(sim, sim[2])

        with pytest.raises(KafkaError, match="Start broker 2 first, or remove it too"):
            remove(sim, 1)
        with pytest.raises(KafkaError, match="No running broker would be left"):
            remove(sim, 0, 1, 2)
        assert () == sim.newest.state.intents.leaving

        remove(sim, 1, 2)
        sim.until(lambda: [0] == voters(sim))


def test_a_dead_voter_with_an_only_replica_is_not_removed(four):
    four.wait(four.client.create_topic("t", replicas=[[2]]))
    lose(four, four[2])

    with pytest.raises(KafkaError, match=r"t-0: there is no leader to copy from\. Start broker 2"):
        remove(four, 2)


@pytest.mark.parametrize("level", [features.CLUSTER, features.VOTER_CHANGES - 1])
def test_a_dead_voter_of_an_older_version_is_emptied_and_removed(four, level):
    four.wait(four.client.create_topic("t", replicas=[[0, 1, 2]]))
    lose(four, four[2])
    directory = four.newest.state.brokers[2].directory
    four.propose(four[0], RegisterBroker(2, directory, UUID(int=7), [], feature_level=level, fenced=True))

    remove(four, 2)

    four.until(lambda: 2 not in four.newest.state.brokers and [0, 1, 3] == voters(four), 2 * AWAY_SECONDS)
    assert (0, 1, 3) == four.newest.state.topics["t"].partitions[0].replicas


def unregister(sim, broker, at):
    return sim.client.ask(sim[at], UnregisterBrokerRequest(broker_id=broker))


@pytest.mark.parametrize("at", [0, 3])
def test_a_voter_is_unregistered_only_when_the_loss_of_another_can_be_survived(four, at):
    lose(four, four[2])

    assert 0 == four.wait(unregister(four, 2, at), 3).error_code

    assert (0, 1, 3) == four[at].node.cluster.committed_voters
    lose(four, four[0])
    configure(four, "log.retention.ms", "5")


@pytest.mark.parametrize("racks, count", [("---", 3), ("-----", 5)])
def test_unregistering_a_voter_awaits_no_successor_where_all_brokers_vote(racks, count):
    with started(racks, count) as sim:
        lose(sim, sim[2])

        assert 0 == sim.wait(unregister(sim, 2, 0), 3).error_code

        assert 2 not in sim[0].node.cluster.committed_voters


def test_a_vote_that_does_not_move_in_time_is_told_and_a_repeated_request_waits_again(four, monkeypatch):
    monkeypatch.setattr("kbroker.server.handlers.quorum.WAIT_SECONDS_MAX", 2)
    lose(four, four[2])

    with monkeypatch.context() as patch:
        patch.setattr("kbroker.cluster.controller.voter_keeper.next_step", lambda *_, **__: None)
        late = four.wait(unregister(four, 2, 0))
    again = four.wait(unregister(four, 2, 0))

    assert (ErrorCode.REQUEST_TIMED_OUT, 0) == (late.error_code, again.error_code)
    assert "is still a voter" in late.error_message
    assert (0, 1, 3) == four[0].node.cluster.committed_voters


def test_without_the_policy_only_kafkas_requests_change_the_voters():
    with started("aaab", options={AUTO: "false"}) as sim:
        sim.run(5)
        with pytest.raises(KafkaError, match=f"{AUTO} is false"):
            remove(sim, 1)
        assert [0, 1, 2] == voters(sim)

        assert 0 == ask(sim, AddRaftVoterRequest, 3).error_code
        sim.run(5)
        assert [0, 1, 2, 3] == voters(sim)
        controller = sim.controller().id
        assert 0 == ask(sim, RemoveRaftVoterRequest, controller).error_code
        assert sorted({0, 1, 2, 3} - {controller}) == voters(sim)


def test_the_policy_obeys_kafkas_requests_until_the_broker_is_unregistered():
    with started("abca") as sim:
        assert 0 == ask(sim, RemoveRaftVoterRequest, 2).error_code
        sim.run(5)
        assert [0, 1, 3] == voters(sim)

        lose(sim, sim[2])
        sim.wait(sim.client.ask(sim[0], UnregisterBrokerRequest(broker_id=2)))
        sim.start()

        sim.until(lambda: 3 == len(voters(sim)) and 2 in voters(sim))


def test_kafkas_requests_are_refused_with_kafkas_codes(four):
    other = UUID(int=1).bytes

    assert [
        ErrorCode.DUPLICATE_VOTER,
        ErrorCode.BROKER_ID_NOT_REGISTERED,
        ErrorCode.INVALID_VOTER_KEY,
        ErrorCode.INCONSISTENT_CLUSTER_ID,
        ErrorCode.VOTER_NOT_FOUND,
        ErrorCode.VOTER_NOT_FOUND,
    ] == [
        ask(four, AddRaftVoterRequest, 1).error_code,
        ask(four, AddRaftVoterRequest, 9).error_code,
        ask(four, AddRaftVoterRequest, 3, voter_directory_id=other).error_code,
        ask(four, AddRaftVoterRequest, 3, cluster_id="another").error_code,
        ask(four, RemoveRaftVoterRequest, 3).error_code,
        ask(four, RemoveRaftVoterRequest, 1, voter_directory_id=other).error_code,
    ]
    lose(four, four[3])
    lose(four, four[2])
    assert ErrorCode.REQUEST_TIMED_OUT == ask(four, AddRaftVoterRequest, 3).error_code
    assert "Start broker 2 first" in ask(four, RemoveRaftVoterRequest, 1).error_message
    assert [0, 1, 2] == voters(four)
