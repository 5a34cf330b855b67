"""Share groups in a cluster: stored state across brokers, failovers, replaced leaders, and upgrades."""

from __future__ import annotations

import sys
from unittest.mock import patch

import pytest

from kbroker.cluster import features
from kbroker.cluster.names import GROUPS_TOPIC, SHARE_STATE_TOPIC
from kbroker.errors import ErrorCode as E
from kbroker.errors import KafkaError, StartError
from kbroker.node.changes import Changes
from kbroker.protocol.messages.groups import DeleteGroupsRequest
from tests.sim.cluster import SimCluster
from tests.sim.old_registrations import leave_behind
from tests.sim.runs.sharers import GROUP, SimSharer
from tests.sim.share_scene import OPTIONS, TP, Scene
from tests.sim.transactional import SimProducer
from tests.support.memory_disk import MemoryFile
from tests.support.raw_client import error_codes
from tests.support.raw_share import (
    ACCEPT,
    RELEASE,
    alter_offsets_request,
    configure_request,
    delete_offsets_request,
    heartbeat_request,
)


@pytest.fixture
def scene():
    """Broker 0 leads "t", and broker 1 coordinates its stored state."""
    with SimCluster(3, options=OPTIONS) as sim:
        yield Scene(sim, leader=[0, 2, 1], share_coordinator=[1, 2, 0])
        print(sim.log)


def test_share_state_is_written_between_two_brokers_without_a_vote():
    with SimCluster(5, voters=3, options=OPTIONS) as sim:
        scene = Scene(sim, leader=[3, 0, 1], share_coordinator=[4, 0, 1])

        assert E.NONE == scene.acknowledge(scene.anne, {0: ACCEPT})
        assert 1 == sim.wait(scene.anne.start_offset(TP))


def test_unacknowledged_gaps_are_delivered_by_the_next_leader(scene):
    """KAFKA-18494."""
    assert E.NONE == scene.acknowledge(scene.anne, {1: ACCEPT, 3: RELEASE, 4: ACCEPT})

    scene.sim[0].power_cut()

    assert {0: 1, 2: 1, 3: 2} == scene.take(scene.member("bob"))


def test_locks_outlive_the_share_coordinator(scene):
    scene.sim[1].power_cut()
    scene.sim.until(lambda: scene.sim.leader_of(SHARE_STATE_TOPIC) is scene.sim[2])

    assert E.NONE == scene.acknowledge(scene.anne, dict.fromkeys(range(5), ACCEPT))
    assert 5 == scene.sim.wait(scene.anne.start_offset(TP))


def test_an_acknowledgement_is_answered_only_from_a_majority_of_disks(scene):
    sim = scene.sim
    for follower in (sim[0], sim[2]):
        follower.threads.pools["sync"].work.hold()

    acknowledging = sim.spawn(scene.anne.acknowledge(TP, sim[0], {0: ACCEPT}))
    sim.run(1)

    assert not acknowledging.done()


def test_an_acknowledgement_that_was_not_stored_in_time_is_stored_later(scene):
    sim = scene.sim
    with patch.object(sim[1].node.services.shares.shards, "at", side_effect=KafkaError(E.NOT_COORDINATOR)):
        assert E.COORDINATOR_NOT_AVAILABLE == scene.acknowledge(scene.anne, {0: ACCEPT}, at=sim[0])

    sim.run(2)
    assert 1 == sim.wait(scene.anne.start_offset(TP))
    assert 1 == str(sim.log).count("share coordinator failed")


@pytest.mark.parametrize("does", ["acknowledge", "deliver"])
def test_an_old_leader_can_neither_acknowledge_nor_deliver(scene, does):
    sim, bob = scene.sim, scene.member("bob")
    assert E.NONE == scene.acknowledge(scene.anne, {0: RELEASE})
    changes: Changes = sim[0].node._parts.changes
    changes.hold()  # broker 0 goes on leading
    sim.wait(sim.client.reassign(*TP, [2, 1, 0]))
    sim.wait(sim.client.elect_preferred(*TP))
    sim.run(0.2)
    assert E.NONE == scene.acknowledge(bob, dict.fromkeys(scene.take(bob), ACCEPT), at=sim[2])

    if does == "acknowledge":
        assert E.NOT_LEADER_OR_FOLLOWER == scene.acknowledge(scene.anne, {1: ACCEPT}, at=sim[0])
    else:
        assert {} == sim.wait(scene.anne.fetch(TP, sim[0]))


def test_an_old_leader_refuses_the_first_fetch_of_a_group(scene):
    sim, bob = scene.sim, scene.member("bob", "other")
    sim[0].node._parts.changes.hold()  # broker 0 goes on leading
    sim.wait(sim.client.reassign(*TP, [2, 1, 0]))
    sim.wait(sim.client.elect_preferred(*TP))
    sim.run(0.2)

    with pytest.raises(KafkaError) as raised:
        sim.wait(bob.fetch(TP, sim[0]))

    assert E.NOT_LEADER_OR_FOLLOWER == raised.value.code


@pytest.mark.parametrize(
    "change",
    [
        DeleteGroupsRequest(groups_names=[GROUP]),
        delete_offsets_request(GROUP, "t"),
        alter_offsets_request(GROUP, "t", 0),
    ],
    ids=lambda request: type(request).__name__,
)
def test_a_member_joins_only_after_an_admin_has_changed_the_start_offsets(scene, change):
    sim, admin = scene.sim, scene.sim.new_client("admin")
    assert E.NONE == scene.acknowledge(scene.anne, {0: ACCEPT})
    coordinator = sim.wait(sim.client.coordinator(GROUP))
    sim.wait(sim.client.ask(coordinator, heartbeat_request(GROUP, "anne", -1)))

    with patch.object(sim[1].node.services.shares.shards, "at", side_effect=KafkaError(E.NOT_COORDINATOR)):
        changing = sim.spawn(admin.ask(coordinator, change))
        sim.run(0.5)
        early = sim.wait(sim.client.ask(coordinator, heartbeat_request(GROUP, "bob", 0, ["t"])))

    assert {E.NONE} == set(error_codes(sim.wait(changing)))
    assert E.COORDINATOR_LOAD_IN_PROGRESS == early.error_code
    sim.wait(
        sim.client.call(configure_request(GROUP, auto_offset_reset="earliest"), lambda a: a.responses[0])
    )
    assert 0 in scene.take(scene.member("bob"))


def test_a_thread_reads_the_cold_headers_of_a_search_for_the_first_start_offset(scene):
    sim, read_into, waited = scene.sim, MemoryFile.read_into, []
    request = configure_request("late", auto_offset_reset="by_duration:PT1H")
    sim.wait(sim.client.call(request, lambda response: response.responses[0]))
    member = scene.member("bob", "late")

    def read_cold(file, view, at, *, wait=True):
        if "/t-0/" in file.path and not waited:
            if not wait:
                raise BlockingIOError
            waited.append(sys._getframe(2).f_code.co_qualname)
        return read_into(file, view, at)

    with patch.object(MemoryFile, "read_into", read_cold):
        assert dict.fromkeys(range(5), 1) == scene.take(member)

    assert ["NotCached.load"] == waited


def test_a_member_that_keeps_a_window_full_is_answered_after_ever_longer_waits(scene):
    sim = scene.sim
    request = configure_request(GROUP, partition_max_record_locks=100)
    sim.wait(sim.client.call(request, lambda response: response.responses[0]))
    sim.wait(sim.client.produce(*TP, *[b"job"] * 95))
    sim.wait(sim.client.produce(*TP, b"waits"))
    assert 95 == len(scene.take(scene.anne))
    waits = []

    for _ in range(11):
        began = sim.now
        assert {} == sim.wait(scene.anne.fetch(TP, sim[0]))
        waits.append(round(sim.now - began, 1))

    assert [0.0] * 6 + [0.1, 0.1, 0.3, 0.3, 0.3] == waits


@pytest.mark.quick
def test_a_share_group_that_reads_committed_waits_for_an_open_transaction(scene):
    sim = scene.sim
    config = configure_request("careful", auto_offset_reset="earliest", isolation_level="read_committed")
    sim.wait(sim.client.call(config, lambda response: response.responses[0]))
    producer = SimProducer(sim.new_client("producer"), "producer")
    sim.wait(producer.init())
    sim.wait(producer.send(*TP, b"undecided"))
    member = scene.member("bob", "careful")

    assert [0, 1, 2, 3, 4] == list(scene.take(member))
    assert {} == sim.wait(member.fetch(TP, sim.leader_of(*TP)))

    sim.wait(producer.end(commit=True))
    assert [5] == list(scene.take(member))


def test_no_record_of_a_share_group_is_written_while_an_older_broker_is_registered(sim):
    sim.wait(sim.client.retry(lambda: sim.client.coordinator("g")))
    leave_behind(sim, 2, features.SHARE_GROUPS - 1)
    member = SimSharer(sim.client, "anne")

    with pytest.raises(KafkaError, match=r"UNSUPPORTED_VERSION.*Upgrade or unregister broker 2"):
        sim.wait(sim.client.retry(lambda: member.heartbeat("t")))
    assert SHARE_STATE_TOPIC not in sim[0].state.topics
    assert not any(
        each.log.end
        for b in sim.others(sim[2])
        for each in b.node.partitions
        if each.tp.topic == GROUPS_TOPIC
    )


def test_an_older_broker_cannot_return_after_the_first_share_group(scene):
    scene.sim.stop(scene.sim[2])

    with (
        patch.object(features, "LEVEL", features.SHARE_GROUPS - 1),
        pytest.raises(StartError, match="level 9"),
    ):
        scene.sim.start(scene.sim[2])
