"""Dead letters in a cluster: the record's leader, its share coordinator and the topic's leader are three brokers."""

from __future__ import annotations

from random import Random

import pytest

from kbroker.cluster.names import SHARE_STATE_TOPIC
from kbroker.errors import ErrorCode as E
from kbroker.protocol.messages.own import DescribeDeadLettersRequest
from kbroker.share.dead_letters import copier
from tests.sim.cluster import SimCluster
from tests.sim.replicated import place
from tests.sim.runs.sharers import GROUP
from tests.sim.share_scene import OPTIONS, TP, Scene
from tests.support.long import long_except
from tests.support.raw_share import ACCEPT, REJECT, TAKES_LETTERS, configure_request, letters_to

NAMING = configure_request(GROUP, **letters_to("dlq.t"))
VERDICTS = {0: REJECT, 1: ACCEPT, 2: REJECT, 3: REJECT, 4: ACCEPT}


@pytest.fixture
def scene():
    """Broker 0 leads "t", broker 1 coordinates its stored state, and broker 2 leads "dlq.t"."""
    with SimCluster(3, options=OPTIONS) as sim:
        yield Scene(sim, leader=[0, 2, 1], share_coordinator=[1, 2, 0])
        print(sim.log)


def with_topic(scene, replicas=(2, 0, 1), **config):
    sim = scene.sim
    sim.wait(sim.client.create_topic("dlq.t", replicas=[list(replicas)], config=TAKES_LETTERS | config))
    sim.wait(sim.client.call(NAMING, lambda response: response.responses[0]))
    sim.run(0.5)
    return sim


def letters(scene):
    """Return the offsets that the letters name, once all five records are archived or accepted."""
    sim = scene.sim
    for _ in range(60):
        if sim.wait(scene.anne.start_offset(TP)) == 5:
            found = sim.wait(sim.client.read("dlq.t"))
            assert {b"job"} == {each.value for each in found}
            return [int(dict(each.headers)["__dlq.errors.offset"]) for each in found]
        sim.run(1)
    raise AssertionError("the records still wait")


def reasons(sim, broker):
    told = sim.wait(sim.client.ask(broker, DescribeDeadLettersRequest(group_id=GROUP)))
    return [(each.records, each.reason) for each in told.waiting]


def test_letters_reach_the_leader_of_their_topic_once(scene):
    with_topic(scene)

    assert E.NONE == scene.acknowledge(scene.anne, VERDICTS)

    assert [0, 2, 3] == letters(scene)


def test_letters_are_still_written_after_a_follower_was_removed(scene):
    sim = with_topic(scene)
    assert E.NONE == scene.acknowledge(scene.anne, {0: REJECT, 1: ACCEPT})
    sim.run(0.5)
    place(sim, "t", [0, 2])

    assert E.NONE == scene.acknowledge(scene.anne, {2: REJECT, 3: REJECT, 4: ACCEPT})

    assert [0, 2, 3] == letters(scene)


@pytest.mark.parametrize("victim", [0, 1, 2], ids=["leader", "share coordinator", "leader of the letters"])
@pytest.mark.parametrize("seed", long_except(range(12), 0))
def test_no_letter_is_lost_when_a_broker_loses_power_during_the_copy(scene, victim, seed):
    sim = with_topic(scene)
    assert E.NONE == scene.acknowledge(scene.anne, VERDICTS)
    sim.run(seed and Random(seed).uniform(0, 0.02))

    sim[victim].power_cut()

    assert {0, 2, 3} == set(letters(scene))


def test_letters_wait_for_in_sync_replicas_also_at_the_next_leader_without_a_consumer(scene):
    sim = with_topic(scene, **{"min.insync.replicas": "3"})
    sim.stop(sim[2])
    assert E.NONE == scene.acknowledge(scene.anne, VERDICTS)
    sim.run(5)
    assert [(3, "unavailable")] == reasons(sim, sim[0])
    assert 0 == sim.wait(scene.anne.start_offset(TP))

    sim[0].power_cut()
    sim.start(sim[2])
    sim.run(30)
    assert [(3, "unavailable")] == reasons(sim, sim.leader_of(*TP))
    sim.start(sim[0])

    assert [0, 2, 3] == letters(scene)


def test_a_topic_that_does_not_commit_holds_up_no_letter_for_another(scene, monkeypatch):
    monkeypatch.setattr(copier, "COPYING_MAX", 1)
    monkeypatch.setattr(copier, "READING_MAX", 1)
    sim = with_topic(scene, replicas=[2])
    place(sim, SHARE_STATE_TOPIC, [1, 0, 2])
    sim.wait(sim.client.create_topic("dlq.other", replicas=[[0]], config=TAKES_LETTERS))
    other = configure_request("other", auto_offset_reset="earliest", **letters_to("dlq.other"))
    sim.wait(sim.client.call(other, lambda response: response.responses[0]))
    bob = scene.member("bob", "other")
    scene.take(bob)
    sim[2].threads.pools["sync"].work.hold()

    assert E.NONE == scene.acknowledge(scene.anne, VERDICTS)
    assert E.NONE == scene.acknowledge(bob, VERDICTS)
    sim.run(1)

    assert (0, 5) == (sim.wait(scene.anne.start_offset(TP)), sim.wait(bob.start_offset(TP)))


def test_a_leader_that_cannot_store_a_rejection_writes_no_letter(scene):
    """The next leader delivers the record again, and it may be accepted then."""
    sim = with_topic(scene, replicas=[0])
    sim.isolate(sim[0])

    assert E.NONE != scene.acknowledge(scene.anne, VERDICTS, at=sim[0])

    sim.until(lambda: sim.leader_of(*TP) not in (None, sim[0]))
    sim.heal()
    sim.run(10)
    assert [] == sim.wait(sim.client.read("dlq.t"))
