"""Transactions in a cluster: calls between brokers, failovers, upgrades, and transactions that no coordinator knows."""

from __future__ import annotations

from itertools import chain, repeat
from unittest.mock import patch

import pytest

from kbroker.cluster import features
from kbroker.cluster.commands import HandOver, Successor
from kbroker.cluster.names import GROUPS_TOPIC, TRANSACTIONS_TOPIC
from kbroker.config import ResourceType
from kbroker.config.protected_topics import PROTECTION_OPTION
from kbroker.coordination.state_machine_loading import Loading
from kbroker.errors import ErrorCode as E
from kbroker.errors import KafkaError, StartError
from kbroker.protocol.messages.api_versions import ApiVersionsRequest
from kbroker.protocol.messages.transactions import EndTxnRequest
from kbroker.replication.transaction_rules import Guard
from kbroker.transactions.marker_sender import MarkerSender
from tests.sim.cluster import SimCluster
from tests.sim.old_registrations import leave_behind
from tests.sim.replicated import move_leadership, place
from tests.sim.rules.scene import OPTIONS as NO_TIMEOUTS
from tests.sim.transactional import Scene, SimProducer

ONE_SHARD = {"transaction.state.log.num.partitions": "1", "offsets.topic.num.partitions": "1"}
BOTH = pytest.mark.parametrize("version", [1, 2])
ENDED = "transaction without a coordinator ended"


def prepared(sim, coordinator, leader, **config):
    sim.start()
    scene = Scene(sim)
    config = {name.replace("_", "."): str(value) for name, value in config.items()}
    sim.wait(sim.client.create_topic("t", replicas=[leader], config=config))
    scene.producer("first")
    scene.offset()
    place(sim, TRANSACTIONS_TOPIC, coordinator)
    place(sim, GROUPS_TOPIC, leader)
    return scene


@pytest.fixture
def scene():
    """Broker 0 coordinates transactions. Broker 1 leads the compacted topic "t" and coordinates groups."""
    with SimCluster(3, options=ONE_SHARD | {"log.cleaner.backoff.ms": "300"}) as sim:
        compacted = {"segment_ms": 100, "min_cleanable_dirty_ratio": 0, "delete_retention_ms": 100}
        yield prepared(sim, [0, 2, 1], [1, 2, 0], cleanup_policy="compact", **compacted)
        print(sim.log)


def begin(scene, value=b"x", **options):
    producer = scene.producer(**options)
    scene.wait(producer.send("t", 0, value, key=value))
    scene.wait(producer.send_offset("g", "t", 7))
    return producer


@BOTH
def test_two_brokers_without_a_vote_complete_a_transaction(version):
    with SimCluster(5, voters=3, options=ONE_SHARD) as sim:
        scene = prepared(sim, [3, 0, 1], [4, 0, 1])

        scene.wait(begin(scene, version=version).end(commit=True))

        assert ([b"x"], 7) == (scene.committed(), scene.offset())


@BOTH
@pytest.mark.parametrize("victim", [0, 1], ids=["coordinator", "leader"])
@pytest.mark.parametrize("moment", ["ongoing", "decided", "complete"])
def test_a_power_cut_in_every_state_loses_and_doubles_nothing(scene, version, victim, moment):
    producer = begin(scene, version=version)
    if moment != "ongoing":
        scene.wait(producer.end(commit=True))
    if moment == "complete":
        scene.sim.run(1)

    scene.sim[victim].power_cut()
    if moment == "ongoing":
        scene.wait(producer.end(commit=True))
    scene.wait(producer.send("t", 0, b"next", key=b"next"))
    scene.wait(producer.end(commit=True))

    assert ([b"x", b"next"], 7) == (scene.committed(), scene.offset())


def test_no_marker_and_no_answer_comes_before_the_decision_is_on_a_majority_of_disks(scene):
    sim, producer = scene.sim, begin(scene)
    for follower in (sim[1], sim[2]):
        follower.threads.pools["sync"].work.hold()

    ending = sim.spawn(producer.end(commit=True))
    sim.run(1)

    assert (False, 1) == (ending.done(), scene.end_of())


def test_a_marker_of_a_connection_that_was_given_up_does_not_end_the_next_transaction(scene):
    scene.wait(begin(scene).end(commit=False))
    sim, producer = scene.sim, begin(scene, b"first", version=1)
    calls = sim[0].node.membership.calls
    stalled = calls._lines[1]._connection._sock
    release = sim.network.hold(lambda sender: sender is stalled)
    scene.wait(producer.end(commit=True))
    scene.wait(producer.send("t", 0, b"aborted", key=b"aborted"))

    release()
    sim.run(1)
    scene.wait(producer.end(commit=False))

    assert sim[0].lines("a broker does not answer calls")
    assert [b"first"] == scene.committed()


def replace_unnoticed(sim, broker, topic):
    """Move the lead of a topic's partition 0 away from a broker that does not hear of it."""
    successor = next(each for each in sim.newest.state.topics[topic].partitions[0].isr if each != broker.id)
    found = sim.newest.state.topics[topic]
    sim.isolate(broker)
    handover = HandOver([Successor(found.id, 0, found.partitions[0].leader_epoch, successor)])
    sim.propose(sim[successor], handover)
    sim.run(0.1)
    return sim[successor]


def test_a_replaced_coordinator_confirms_no_commit_and_fences_nobody(scene):
    sim = scene.sim
    old = next(each for each in (sim[0], sim[2]) if each is not sim.controller())
    place(sim, TRANSACTIONS_TOPIC, [old.id, *(each.id for each in sim.others(old))])
    producer = begin(scene, version=1)
    scene.wait(producer.end(commit=True))
    sim.run(0.5)
    successor = replace_unnoticed(sim, old, TRANSACTIONS_TOPIC)
    producer.retries, producer._coordinator = False, successor
    scene.wait(producer.add("t"))
    assert old.node.membership.leased()

    async def stale():
        return old

    commit = EndTxnRequest(transactional_id="id", producer_id=producer.producer_id, committed=True)
    later = EndTxnRequest(transactional_id="id", producer_id=producer.producer_id, producer_epoch=1)
    calls = [sim.spawn(producer.call(each, version=4, route=stale)) for each in (commit, later)]

    assert [True, True] == [scene.error_of(each).retriable for each in calls]


def test_many_refusals_share_few_entries_of_the_clusters_log(scene):
    sim, index = scene.sim, scene.sim[0].node.cluster.status.index
    unknown = EndTxnRequest(transactional_id="unknown", producer_id=1)

    asked = [sim.spawn(sim.new_client("zombie").call(unknown, at=sim[0])) for _ in range(50)]

    assert {E.INVALID_PRODUCER_ID_MAPPING} == {scene.error_of(each) for each in asked}
    assert sim[0].node.cluster.status.index - index <= 2


def test_a_request_is_answered_51_while_a_marker_cannot_be_written(scene):
    sim, producer = scene.sim, begin(scene, version=1)
    scene.wait(sim.client.create_topic("single", replicas=[[2]]))
    scene.wait(producer.send("single", 0, b"x"))
    sim.stop(sim[2])
    scene.wait(producer.end(commit=True))
    producer.retries = False

    assert E.CONCURRENT_TRANSACTIONS == scene.error_of(producer.add("t"))
    described = scene.wait(producer.describe())
    assert ("PrepareCommit", ["single"]) == (
        described.transaction_state,
        [each.topic for each in described.topics],
    )

    sim.start()
    assert [b"x"] == scene.committed("single")
    assert E.NONE == scene.error_of(producer.add("t"))


def test_partitions_of_several_leaders_join_a_transaction_in_one_step(scene):
    sim = scene.sim
    scene.wait(sim.client.create_topic("wide", replicas=[[0, 1, 2], [1, 2, 0], [2, 0, 1]]))
    producer = scene.producer()
    log = sim[0].node.partitions.get(TRANSACTIONS_TOPIC, 0)
    end = log.log.end
    for broker in sim.brokers:
        broker.threads.pools["sync"].work.hold()

    for index in range(3):
        sim.spawn(producer.send("wide", index, b"x"))
    sim.run(0.5)

    assert (end, end + 3) == (log.high_watermark, log.log.end)


def test_a_log_that_cannot_be_read_when_the_coordinator_consents_refuses_the_batch(scene):
    producer = scene.producer()
    unreadable = KafkaError(E.KAFKA_STORAGE_ERROR, "t-0 cannot be read")

    with patch.object(Guard, "holds", side_effect=chain([unreadable], repeat(True))):
        scene.error_of(producer.send("t", 0, b"x", key=b"x"))

    assert [] == scene.sim[1].lines("call between brokers failed")


def test_a_marker_reaches_a_shard_that_is_loading(scene):
    sim, producer, held = scene.sim, begin(scene), []

    def read_nothing(loading):
        yield held.append

    with patch.object(Loading, "_read", read_nothing):
        sim.stop(sim[1])
        scene.wait(producer.end(commit=True))
        sim.run(1)
    assert "PrepareCommit" == scene.wait(producer.describe()).transaction_state

    sim[2].process.inside(lambda: held[0](None, None))
    sim.run(2)
    sim.client.forget_routes()

    assert 7 == scene.offset()


def test_read_committed_at_a_follower_equals_the_leaders(scene):
    scene.wait(begin(scene, b"aborted").end(commit=False))
    scene.wait(begin(scene, b"kept").end(commit=True))
    begin(scene, b"open")

    assert [[b"kept"]] * 3 == [scene.committed(at=each) for each in scene.sim.brokers]


def test_a_replica_that_was_away_during_compaction_hides_aborted_records(scene):
    sim, producer = scene.sim, begin(scene, b"aborted")
    sim.stop(sim[2])
    scene.wait(producer.end(commit=False))
    for _ in range(8):
        scene.wait(producer.send("t", 0, b"later", key=b"later"))
        scene.wait(producer.end(commit=True))
        sim.run(0.7)
    assert sim[1].lines("log compacted")

    sim.start()
    sim.run(3)

    assert {b"later"} == set(scene.committed(at=sim[2]))


def test_a_replica_that_has_lost_all_segments_and_kept_their_txnindex_is_repaired(scene):
    sim = scene.sim
    scene.wait(begin(scene, b"aborted").end(commit=False))
    scene.wait(begin(scene, b"kept").end(commit=True))
    sim.run(0.05)
    sim.stop(sim[2])
    for name in sim[2].files("t-0/*.log"):
        sim[2].remove(name)
    assert sim[2].files("t-0/*.txnindex")

    sim.start()
    sim.run(5)

    assert [b"kept"] == scene.committed(at=sim[2])


# -- transactions that no coordinator knows


def test_a_leader_ends_an_unknown_transaction_and_keeps_a_live_one(scene):
    sim, lost = scene.sim, begin(scene, b"lost", name="lost")
    scene.wait(sim.client.set_config("", PROTECTION_OPTION, "false", kind=ResourceType.BROKER))
    scene.wait(sim.client.delete_topic(TRANSACTIONS_TOPIC))
    live = scene.producer("live")
    scene.wait(live.send("t", 0, b"live", key=b"live"))

    sim.run(15)
    scene.wait(live.end(commit=True))

    assert [[b"live"]] * 3 == [scene.committed(at=each) for each in sim.brokers]
    assert -1 == scene.offset()
    assert E.INVALID_PRODUCER_EPOCH == scene.error_of(lost.send("t", 0, b"late", key=b"late"))


@BOTH
@pytest.mark.parametrize("open_seconds, wait_seconds", [(0, 15), (15, 65)])
def test_a_leader_commits_a_transaction_whose_marker_was_lost(scene, version, open_seconds, wait_seconds):
    producer = begin(scene, version=version)
    scene.sim.run(open_seconds)
    with patch.object(MarkerSender, "start", lambda _, delivery: delivery.done()):
        scene.wait(producer.end(commit=True))

    scene.sim.run(wait_seconds)

    assert ([b"x"], 7) == (scene.committed(), scene.offset())


def test_the_next_transaction_does_not_publish_records_whose_abort_marker_was_lost(scene):
    producer = begin(scene, b"aborted")
    with patch.object(MarkerSender, "start", lambda _, delivery: delivery.done()):
        scene.wait(producer.end(commit=False))

    assert E.INVALID_TXN_STATE == scene.error_of(producer.send("t", 0, b"next", key=b"next"))
    scene.wait(producer.end(commit=False))
    scene.wait(producer.send("t", 0, b"kept", key=b"kept"))
    scene.wait(producer.end(commit=True))

    assert [b"kept"] == scene.committed()


def test_a_commit_without_a_batch_does_not_publish_records_whose_abort_marker_was_lost(scene):
    producer = begin(scene, b"aborted")
    with patch.object(MarkerSender, "start", lambda _, delivery: delivery.done()):
        scene.wait(producer.end(commit=False))

    scene.wait(producer.add("t"))
    scene.wait(producer.end(commit=True))

    assert (2, []) == (scene.end_of(), scene.committed())


def test_a_leader_ends_nothing_while_one_shard_does_not_answer(scene):
    sim = scene.sim
    place(sim, TRANSACTIONS_TOPIC, [0])
    producer = begin(scene)
    sim.stop(sim[0])

    sim.run(30)
    sim.start()
    scene.wait(producer.end(commit=True))

    assert ([b"x"], []) == (scene.committed(), sim[1].lines(ENDED))


# -- upgrades and growth


def transaction_version(sim):
    found = sim.wait(
        sim.client.ask(sim[0], ApiVersionsRequest(client_software_name="a", client_software_version="1"))
    )
    levels = {each.name: each.max_version_level for each in found.finalized_features}
    return levels.get("transaction.version"), found.finalized_features_epoch


def test_no_transaction_begins_while_an_older_broker_is_registered(sim):
    leave_behind(sim, 2, features.TRANSACTIONS - 1)
    scene = Scene(sim)

    assert E.TRANSACTIONAL_ID_AUTHORIZATION_FAILED == scene.error_of(SimProducer(sim.client, "id").init())
    assert any(each.lines("Upgrade or unregister broker 2") for each in sim.brokers)
    assert TRANSACTIONS_TOPIC not in sim[0].state.topics
    level, first_epoch = transaction_version(sim)
    assert level is None

    sim.start()
    sim.run(0.5)
    level, epoch = transaction_version(sim)
    assert (2, True) == (level, epoch > first_epoch)
    assert 0 == scene.producer().epoch


def test_an_older_broker_cannot_return_after_the_first_transaction(scene):
    scene.sim.stop(scene.sim[2])

    with (
        patch.object(features, "LEVEL", features.TRANSACTIONS - 1),
        pytest.raises(StartError, match="the cluster uses feature level 6"),
    ):
        scene.sim.start(scene.sim[2])


def test_the_state_topic_gets_replicas_and_keeps_its_transactions_when_one_broker_becomes_three():
    with SimCluster(3, options=ONE_SHARD) as sim:
        voters, scene = sim[0].options.pop("kbroker.cluster.voters"), Scene(sim)
        sim.start(sim[0])
        sim.wait(sim.client.create_topic("t"))
        producer = begin(scene)
        sim.stop(sim[0])

        sim[0].options["kbroker.cluster.voters"] = voters
        sim.start()
        sim.run(15)
        scene.wait(producer.end(commit=True))

        assert 3 == len(sim[0].state.topics[TRANSACTIONS_TOPIC].partitions[0].isr)
        assert ([b"x"], 7) == (scene.committed(), scene.offset())


def test_options_of_one_replica_do_not_weaken_a_cluster_in_silence():
    weak = {"transaction.state.log.replication.factor": "1", "transaction.state.log.min.isr": "1"}
    with SimCluster(3, options=ONE_SHARD | weak) as sim:
        sim.start()
        Scene(sim).producer()
        sim.run(1)

        assert sim.controller().lines("leave transaction.state.log.replication.factor unset")
        assert "min.insync.replicas" not in sim[0].state.topic_config(TRANSACTIONS_TOPIC)


@pytest.mark.parametrize("fails_over", [False, True], ids=["same coordinator", "next coordinator"])
def test_a_transaction_times_out_although_the_clock_of_its_coordinator_is_set_back(scene, fails_over):
    """An open transaction holds `read_committed` consumers up, so its time-out must not wait for the wall clock."""
    sim = scene.sim
    sim[0].wall_skew_ms = 30 * 60_000
    dead = begin(scene, b"left open", timeout_ms=4000)
    scene.wait(begin(scene, b"behind it", name="other").end(commit=True))

    sim[0].wall_skew_ms = 0
    if fails_over:
        sim.stop(sim[0])
    sim.run(1)
    assert [] == scene.committed()
    sim.run(5)

    assert [b"behind it"] == scene.committed()
    assert E.PRODUCER_FENCED == scene.error_of(dead.end(commit=True))


def test_each_transaction_of_a_producer_has_its_whole_timeout(scene):
    producer = scene.producer(timeout_ms=4000)

    for value in (b"first", b"second", b"third"):
        scene.wait(producer.send("t", 0, value, key=value))
        scene.sim.run(3)
        scene.wait(producer.end(commit=True))

    assert [b"first", b"second", b"third"] == scene.committed()


@pytest.fixture
def separate_roles():
    """The controller, the transaction coordinator and the replicas of "t" (3, 4 and 5) are all different brokers."""
    with SimCluster(6, voters=3, options=ONE_SHARD | NO_TIMEOUTS) as sim:
        sim.start()
        controller_last = sorted(range(3), key=lambda id: id == sim.controller().id)
        yield prepared(sim, controller_last, [3, 4, 5])


def committed_after_next_transaction(scene, producer):
    """Commit one more record. In transaction version 1, this also commits records whose abort marker was lost."""
    scene.wait(producer.send("t", 0, b"kept"))
    scene.wait(producer.end(commit=True))
    return scene.committed()


@pytest.mark.quick
def test_a_marker_that_was_not_replicated_is_sent_again_to_the_next_leader(separate_roles):
    sim, producer = separate_roles.sim, separate_roles.producer(version=1)
    sim.wait(producer.send("t", 0, b"aborted"))
    sim.cut(sim[3], sim[4])
    sim.cut(sim[3], sim[5])

    sim.wait(producer.end(commit=False))
    sim.run(0.2)
    move_leadership(sim, "t", [0], to=sim[4])
    sim.heal()

    assert [b"kept"] == committed_after_next_transaction(separate_roles, producer)


@pytest.mark.quick
def test_a_marker_is_sent_again_to_a_leader_that_learns_of_its_election_late(separate_roles):
    sim, producer = separate_roles.sim, separate_roles.producer(version=1)
    sim.wait(producer.send("t", 0, b"aborted"))
    sim.cut(sim.controller(), sim[4])
    move_leadership(sim, "t", [0], to=sim[4])

    sim.wait(producer.end(commit=False))
    sim.run(0.2)
    sim.heal()

    assert [b"kept"] == committed_after_next_transaction(separate_roles, producer)
