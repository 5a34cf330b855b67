"""The controller fences brokers that are dead or silent, and no others."""

from uuid import UUID

import pytest

from kbroker.cluster import commands as c
from kbroker.cluster import features
from kbroker.cluster.entities import Broker
from kbroker.cluster.parts import brokers
from kbroker.cluster.raft.leader_silence import LeaderSilence
from kbroker.errors import KafkaError
from tests.sim.cluster import SimCluster

SESSION_SECONDS = 3


def victim(sim, role):
    """Return a broker of this role, which leads the topic t, and another broker."""
    broker = sim.controller() if role == "controller" else sim.others(sim.controller())[0]
    sim.wait(sim.client.create_topic("t", replicas=[[broker.id]]))
    sim.run(1)
    return broker, sim.others(broker)[0]


def fencings(sim):
    return [line for each in sim.brokers for line in each.lines("broker fenced")]


@pytest.mark.parametrize("role", ["controller", "follower"])
def test_a_killed_broker_is_fenced_long_before_its_session_ends(sim, role):
    broker, other = victim(sim, role)

    broker.kill()
    sim.until(lambda: broker.id not in other.state.unfenced, 1.5)

    sim.wait(sim.client.create_topic("new", 6, 1))
    assert sim.leader_of("t") is None
    assert set(sim.others(broker)) == {sim.leader_of("new", index) for index in range(6)}


@pytest.mark.parametrize("role", ["controller", "follower"])
def test_a_paused_broker_is_fenced_after_its_session_and_returns_by_itself(sim, role):
    broker, other = victim(sim, role)

    broker.pause()
    sim.run(SESSION_SECONDS / 2)
    assert broker.id in other.state.unfenced
    sim.until(lambda: broker.id not in other.state.unfenced, SESSION_SECONDS + 1)
    broker.resume()

    sim.until(lambda: sim.leader_of("t") is broker, 5)
    sim.run(SESSION_SECONDS)
    assert 1 == len(fencings(sim))


@pytest.mark.parametrize("role", ["controller", "follower"])
def test_an_election_adds_nothing_to_the_session_of_a_silent_broker(sim, role):
    broker, other = victim(sim, role)

    broker.pause()
    sim.run(SESSION_SECONDS - 0.5)
    assert broker.id in other.state.unfenced
    sim.run(1)

    assert broker.id not in other.state.unfenced


def test_a_controller_that_has_just_started_fences_a_silent_broker_after_its_session():
    with SimCluster(3) as sim:
        sim.start()
        controller = sim.controller()
        silent = sim.others(controller)[0]

        silent.pause()
        sim.run(SESSION_SECONDS + 1)

        assert silent.id not in controller.state.unfenced


@pytest.mark.parametrize("counts_votes", [True, False])
def test_a_successor_that_lost_the_controller_first_goes_by_the_silence_of_its_voter(
    sim, counts_votes, monkeypatch
):
    if not counts_votes:  # without rule F6
        monkeypatch.setattr(LeaderSilence, "voted", lambda self, seconds: None)
    broker, successor = victim(sim, "controller")
    sim.partition([broker], [successor])
    sim.run(1.5)

    sim.isolate(broker)
    sim.until(lambda: broker.id not in successor.state.unfenced)

    assert successor.lines("broker fenced")
    assert counts_votes != broker.node.membership.leased()


def test_a_pause_of_the_whole_machine_fences_nobody(sim):
    controller = sim.controller()
    for broker in sim.brokers:
        broker.pause()
    sim.run(10 * SESSION_SECONDS)

    for broker in (controller, *sim.others(controller)):
        broker.resume()
        sim.run(0.2)
    sim.run(2 * SESSION_SECONDS)

    assert [] == fencings(sim)


def test_a_reset_connection_fences_nobody(sim):
    sim.break_connections(sim.controller())
    sim.run(2 * SESSION_SECONDS)

    assert [] == fencings(sim)


@pytest.mark.parametrize("role", ["controller", "follower"])
def test_a_broker_that_is_cut_off_loses_its_lease_before_it_is_fenced(sim, role):
    broker, other = victim(sim, role)
    assert broker.node.health.why_not_ready is None

    sim.isolate(broker)
    sim.until(lambda: broker.id not in other.state.unfenced)

    assert "lost contact with the controller" in broker.node.health.why_not_ready
    sim.heal()
    sim.until(lambda: broker.node.health.why_not_ready is None)
    assert 1 == len(fencings(sim))


@pytest.mark.parametrize("from_all", [True, False])
def test_a_broker_that_is_cut_off_sends_its_clients_to_the_others(sim, from_all):
    broker, _ = victim(sim, "follower")
    sim.wait(sim.client.metadata(at=broker))

    sim.partition([broker], sim.others(broker) if from_all else [sim.controller()])
    sim.run(SESSION_SECONDS + 3)

    with pytest.raises(KafkaError, match="NETWORK_EXCEPTION"):
        sim.wait(sim.client.metadata(at=broker))
    sim.heal()
    assert 0 == sim.wait(sim.client.produce("t", 0, b"a"))


def test_the_last_broker_serves_on_while_the_others_are_known_to_be_down(sim):
    broker, _ = victim(sim, "follower")
    for other in sim.others(broker):
        other.kill()

    sim.run(3 * SESSION_SECONDS)

    assert 0 == sim.wait(sim.client.produce("t", 0, b"a", at=broker))


def test_a_stopping_controller_is_fenced_and_replaced_before_it_ends(sim):
    broker, other = victim(sim, "controller")

    sim.stop(broker)

    assert other.state.brokers[broker.id].stopping
    sim.until(sim.controller_now, 0.1)


def test_a_broker_that_was_unregistered_while_it_was_paused_ends_and_can_start_again(sim):
    broker, other = victim(sim, "follower")
    broker.pause()
    sim.until(lambda: broker.id not in other.state.unfenced)
    sim.propose(other, c.UnregisterBroker(broker.id))

    broker.resume()
    sim.until(lambda: not broker.running)

    assert "was unregistered" in str(broker.error)
    sim.start()
    assert broker is sim.leader_of("t")


@pytest.mark.parametrize("sessions_ms", [(20_000, 2000, 2000), (2000, 20_000, 2000)])
@pytest.mark.parametrize("silent", [0, 1])
@pytest.mark.parametrize("is_in_state", [True, False])
def test_a_lease_ends_before_the_fencing_also_where_sessions_differ(
    sessions_ms, silent, is_in_state, monkeypatch
):
    if not is_in_state:  # as after a snapshot of an older version
        monkeypatch.setattr(brokers, "Broker", lambda *fields, session_ms, **named: Broker(*fields, **named))
    with SimCluster(3) as sim:
        for broker, ms in zip(sim.brokers, sessions_ms, strict=True):
            broker.options["broker.session.timeout.ms"] = str(ms)
        sim.start()
        sim.run(3)

        sim.isolate(sim[silent])
        sim.until(lambda: silent not in sim[2].state.unfenced)

        assert "lost contact with the controller" in sim[silent].node.health.why_not_ready


@pytest.mark.parametrize("is_upgraded", [True, False])
def test_every_state_has_the_sessions_again_once_an_older_version_has_left(is_upgraded):
    def register(level):
        return c.RegisterBroker(9, UUID(int=9), UUID(int=9), [], feature_level=level, fenced=True)

    with SimCluster(3, options={"broker.session.timeout.ms": "20000"}) as sim:
        sim.start()
        controller = sim.controller()
        sim.propose(controller, register(features.SESSIONS - 1))

        sim.propose(controller, register(features.SESSIONS) if is_upgraded else c.UnregisterBroker(9))
        sim.run(3)

        assert (3, []) == (len(controller.lines("session recorded")), fencings(sim))
        assert {20_000} == {each.state.brokers[id].session_ms for each in sim.brokers for id in range(3)}


def test_a_heartbeat_interval_beyond_the_default_session_fences_no_broker():
    with SimCluster(3, options={"broker.heartbeat.interval.ms": "5000"}) as sim:
        sim.start()
        sim.run(30)

        assert [] == fencings(sim)


@pytest.mark.parametrize("write_seconds, is_dropped", [(4, False), (12, True)])
def test_a_broker_with_slow_raft_writes_keeps_its_clients_unless_one_seems_to_hang(
    sim, write_seconds, is_dropped
):
    broker, _ = victim(sim, "follower")
    broker.threads.pools["raft"].delay = lambda: write_seconds / 2

    for number in range(20):
        admin = sim.new_client(f"admin-{number}")
        sim.spawn(admin.set_config("t", "retention.ms", str(10**9 + number)))
        sim.run(1)

    counts = broker.node.services.controller_counts()
    assert [is_dropped] * 3 == [bool(each) for each in (counts.leases_lost, counts.isolations, fencings(sim))]
