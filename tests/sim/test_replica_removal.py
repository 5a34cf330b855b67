"""Removing a replica raises the leader epoch, but does not disturb the clients of a leader that stays (rule 18).

Brokers 0 to 2 are the voters, and the replicas are on the other brokers. A test can therefore delay the records of a
follower or the metadata of a leader by cutting one link. Each request is sent only once.
"""

from __future__ import annotations

from contextlib import contextmanager

import pytest

from kbroker.cluster.commands import EpochFloor, RaiseEpochs
from kbroker.cluster.names import GROUPS_TOPIC, TRANSACTIONS_TOPIC
from kbroker.errors import ErrorCode as E
from kbroker.errors import KafkaError
from kbroker.protocol.messages import fetch
from kbroker.share.methods import Action, StateRequest
from kbroker.share.stored import ShareKey
from tests.sim import share_scene, transactional
from tests.sim.checks.replicas import ReplicaCheck
from tests.sim.cluster import SimCluster
from tests.sim.replicated import create, place, replica, stored, write
from tests.sim.rules.scene import OPTIONS as NO_TIMEOUTS
from tests.sim.runs.sharers import GROUP
from tests.sim.share_scene import TP
from tests.support.raw_share import ACCEPT, RELEASE, configure_request

pytestmark = pytest.mark.quick

LEADER, FOLLOWER, REMOVED = REPLICAS = [3, 4, 5]
OPTIONS = NO_TIMEOUTS | share_scene.OPTIONS | {"transaction.state.log.num.partitions": "1"}


@pytest.fixture
def sim():
    with SimCluster(6, voters=3, options=OPTIONS) as sim:
        ReplicaCheck(sim)
        sim.start()
        yield sim
        print(sim.log)


def reassign(sim, replicas, topic="t"):
    """Remove replicas from partition 0, and check that this has raised the leader epoch by one."""
    controller = sim.controller()
    view = controller.state.topics[topic].partitions[0]
    leader, epoch = view.leader, view.leader_epoch
    sim.wait(sim.client.reassign(topic, 0, replicas, at=controller))
    assert (leader, epoch + 1) == (view.leader, view.leader_epoch)
    sim.run(0.2)


def raise_epoch(sim, name, *, by):
    topic = sim.controller().state.topics[name]
    sim.propose(
        sim.controller(), RaiseEpochs([EpochFloor(topic.id, 0, topic.partitions[0].leader_epoch + by)])
    )
    sim.run(0.2)


@contextmanager
def fsyncs_held(*brokers):
    for broker in brokers:
        broker.threads.pools["sync"].work.hold()
    yield
    for broker in brokers:
        broker.threads.pools["sync"].work.release()


@contextmanager
def metadata_delayed(sim, broker):
    controller = sim.controller()
    sim.cut(controller, broker)
    yield
    sim.mend(controller, broker)


def pending(sim, request):
    """Send a request, and check that it has to wait."""
    task = sim.spawn(request)
    sim.run(0.2)
    assert not task.done()
    return task


def outcome(sim, request):
    try:
        sim.wait(request)
    except KafkaError as error:
        return error.code
    return E.NONE


def produce(sim, value):
    return sim.new_client("producer").produce("t", 0, value, at=sim[LEADER])


# -- writes


@pytest.mark.parametrize("staying", [[LEADER, FOLLOWER], [LEADER]])
def test_a_waiting_write_is_acknowledged_once_the_remaining_replicas_have_synced_it(sim, staying):
    create(sim, REPLICAS)
    write(sim, b"first")

    with fsyncs_held(sim[staying[-1]]):
        writing = pending(sim, produce(sim, b"waits"))
        reassign(sim, staying)
        assert not writing.done()

    assert 1 == sim.wait(writing)
    assert [[b"first", b"waits"]] * len(staying) == [stored(sim[id]) for id in staying]


def test_a_position_from_the_previous_epoch_does_not_acknowledge_a_waiting_write(sim):
    create(sim, REPLICAS)
    write(sim, b"first")
    sim.cut(sim[LEADER], sim[REMOVED])
    writing = pending(sim, produce(sim, b"waits"))
    assert 2 == replica(sim[LEADER]).leading.in_sync.positions[FOLLOWER].flushed

    sim.cut(sim[FOLLOWER], sim[LEADER])
    reassign(sim, [LEADER, FOLLOWER])
    assert not writing.done()
    sim.mend(sim[FOLLOWER], sim[LEADER])

    assert 1 == sim.wait(writing)


def test_a_waiting_write_fails_if_the_leader_epoch_rises_by_more_than_one(sim):
    create(sim, REPLICAS)
    write(sim, b"first")

    with fsyncs_held(sim[FOLLOWER]):
        writing = pending(sim, produce(sim, b"waits"))
        raise_epoch(sim, "t", by=2)

        assert E.NOT_LEADER_OR_FOLLOWER == outcome(sim, writing)


def test_a_waiting_fetch_learns_of_the_new_epoch(sim):
    create(sim, REPLICAS)
    write(sim, b"first")
    wanted = fetch.FetchPartition(fetch_offset=1, current_leader_epoch=0, partition_max_bytes=1000)
    request = fetch.FetchRequest(
        max_wait_ms=60_000, min_bytes=1, topics=[fetch.FetchTopic(topic="t", partitions=[wanted])]
    )
    fetching = pending(sim, sim.new_client("consumer").ask(sim[LEADER], request))

    reassign(sim, [LEADER, FOLLOWER])

    assert E.FENCED_LEADER_EPOCH == fetching.result().responses[0].partitions[0].error_code


# -- the group coordinator


def test_the_group_coordinator_completes_a_waiting_commit_and_does_not_reload(sim):
    create(sim, REPLICAS)
    sim.wait(sim.client.commit("g", "t", 0, 1))
    place(sim, GROUPS_TOPIC, REPLICAS)
    loads = len(sim[LEADER].lines("state loaded"))

    with fsyncs_held(sim[FOLLOWER]):
        committing = pending(sim, sim.new_client("consumer").commit("g", "t", 0, 2, at=sim[LEADER]))
        reassign(sim, [LEADER, FOLLOWER], GROUPS_TOPIC)
        assert 1 == sim.wait(sim.client.committed("g", "t", 0, at=sim[LEADER]))

    assert E.NONE == outcome(sim, committing)
    assert 2 == sim.wait(sim.client.committed("g", "t", 0, at=sim[LEADER]))
    assert loads == len(sim[LEADER].lines("state loaded"))


def test_the_group_coordinator_reloads_if_the_leader_epoch_rises_by_more_than_one(sim):
    create(sim, REPLICAS)
    sim.wait(sim.client.commit("g", "t", 0, 1))
    place(sim, GROUPS_TOPIC, REPLICAS)
    loads = len(sim[LEADER].lines("state loaded"))

    raise_epoch(sim, GROUPS_TOPIC, by=2)

    assert loads + 1 == len(sim[LEADER].lines("state loaded"))


# -- a transaction's first batch


@pytest.fixture(params=[1, 2], ids="transaction.version={}".format)
def producer(sim, request):
    """A producer that does not retry, and whose next batch is the first of its transaction."""
    create(sim, REPLICAS)
    producer = transactional.Scene(sim).producer(version=request.param)
    place(sim, TRANSACTIONS_TOPIC, [REMOVED, FOLLOWER, LEADER])
    sim.wait(producer.add("t"))
    sim.wait(producer.client.leader("t", 0))
    producer.retries = False
    return producer


def first_batch(producer):
    return producer.produce("t", 0, producer.batch("t", 0, b"first"))


def test_a_first_batch_is_accepted_if_the_coordinator_learns_of_the_epoch_before_the_leader(sim, producer):
    with metadata_delayed(sim, sim[LEADER]):
        reassign(sim, [LEADER, FOLLOWER])
        sending = pending(sim, first_batch(producer))

    assert 0 == sim.wait(sending)


@pytest.mark.parametrize("rise, expected", [(1, E.NONE), (2, E.NOT_ENOUGH_REPLICAS)])
def test_the_consent_for_a_first_batch_that_waits_for_the_disk_lasts_into_the_next_epoch_only(
    sim, producer, monkeypatch, rise, expected
):
    partition, rooms = sim[LEADER].node.partitions.get("t", 0), []
    with monkeypatch.context() as patch:
        patch.setattr(type(partition.log), "is_congested", lambda log, _: log is partition.log)
        patch.setattr(type(partition.log), "when_room", lambda _, call: rooms.append(call))
        sending = pending(sim, first_batch(producer))
        raise_epoch(sim, "t", by=rise)
    [has_room] = rooms

    sim[LEADER].process.call_soon(has_room)

    assert expected == outcome(sim, sending)


def test_a_former_leader_refuses_a_first_batch(sim, producer):
    with metadata_delayed(sim, sim[LEADER]):
        sim.wait(sim.client.reassign("t", 0, [FOLLOWER, LEADER, REMOVED], at=sim.controller()))
        sim.wait(sim.client.elect_preferred("t", 0, at=sim.controller()))
        sim.run(0.2)

        assert E.NOT_LEADER_OR_FOLLOWER == outcome(sim, first_batch(producer))

    assert [] == stored(sim[LEADER])


# -- share consumers


@pytest.fixture
def scene(sim):
    """Anne holds the locks of five records."""
    return share_scene.Scene(sim, leader=REPLICAS, share_coordinator=[REMOVED, FOLLOWER, LEADER])


@pytest.mark.parametrize("staying", [[LEADER, FOLLOWER], [LEADER]])
def test_a_share_consumer_keeps_its_locks(sim, scene, staying):
    bob = scene.member("bob")

    reassign(sim, staying)

    assert {} == sim.wait(bob.fetch(TP, sim[LEADER]))
    assert E.NONE == scene.acknowledge(scene.anne, {0: ACCEPT, 1: ACCEPT, 2: RELEASE})
    assert 2 == sim.wait(scene.anne.start_offset(TP))
    assert {2: 2} == scene.take(bob)


def test_the_first_acknowledgement_after_a_removal_is_stored_when_it_is_answered(sim, scene):
    reassign(sim, [LEADER, FOLLOWER])

    assert E.NONE == scene.acknowledge(scene.anne, {0: ACCEPT})

    assert 1 == sim.wait(scene.anne.start_offset(TP))


@pytest.mark.parametrize("late", [LEADER, REMOVED], ids=["leader", "share coordinator"])
def test_an_acknowledgement_is_stored_although_one_broker_learns_of_the_epoch_late(sim, scene, late):
    with metadata_delayed(sim, sim[late]):
        reassign(sim, [LEADER, FOLLOWER])
        acknowledging = sim.spawn(scene.anne.acknowledge(TP, sim[LEADER], {0: ACCEPT}))
        sim.run(0.2)

    assert E.NONE == outcome(sim, acknowledging)
    assert 1 == sim.wait(scene.anne.start_offset(TP))
    assert E.NONE == scene.acknowledge(scene.anne, {1: ACCEPT})
    assert 2 == sim.wait(scene.anne.start_offset(TP))


def test_a_share_partition_opens_although_its_leader_learns_of_the_epoch_late(sim, scene):
    request = configure_request("other", auto_offset_reset="earliest")
    sim.wait(sim.client.call(request, lambda response: response.responses[0]))
    bob = scene.member("bob", "other")

    with metadata_delayed(sim, sim[LEADER]):
        reassign(sim, [LEADER, FOLLOWER])
        fetching = pending(sim, bob.fetch(TP, sim[LEADER], wait_ms=2500))

    assert dict.fromkeys(range(5), 1) == sim.wait(fetching)


def test_a_former_leader_does_not_acknowledge_records(sim, scene):
    with metadata_delayed(sim, sim[LEADER]):
        sim.wait(sim.client.reassign("t", 0, [FOLLOWER, LEADER, REMOVED], at=sim.controller()))
        sim.wait(sim.client.elect_preferred("t", 0, at=sim.controller()))
        sim.run(0.2)

        assert E.NOT_LEADER_OR_FOLLOWER == scene.acknowledge(scene.anne, {0: ACCEPT}, at=sim[LEADER])

    assert 0 == sim.wait(scene.anne.start_offset(TP))


@pytest.mark.parametrize(
    "actions",
    [[Action.RESET], [Action.DELETE], [Action.DELETE, Action.RESET]],
    ids=lambda actions: "+".join(each.name for each in actions),
)
def test_a_leader_that_stays_does_not_overwrite_a_state_that_was_reset_or_deleted(sim, scene, actions):
    key = ShareKey(GROUP, sim[LEADER].state.topics["t"].id.bytes, 0)
    states, responses = sim[FOLLOWER].node.services.shares.states, []
    for action in actions:
        sim[FOLLOWER].process.call_soon(states.ask, StateRequest(action, key, start=0), responses.append)
        sim.run(0.2)
    assert [E.NONE] * len(actions) == [each.error for each in responses]

    reassign(sim, [LEADER, FOLLOWER])

    assert E.NOT_LEADER_OR_FOLLOWER == scene.acknowledge(scene.anne, {0: ACCEPT})
    assert (0 if Action.RESET in actions else -1) == sim.wait(scene.anne.start_offset(TP))
