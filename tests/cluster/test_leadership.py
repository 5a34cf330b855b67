"""Elections, in-sync sets and reassignments in `ClusterState`, rule by rule."""

import random
from uuid import UUID

import pytest

from kbroker.cluster import commands as c
from kbroker.cluster.state import ClusterState
from kbroker.config import ConfigOp, ResourceType
from kbroker.errors import ErrorCode
from tests.support.states import TOPIC_ID, Scene

ALL = (0, 1, 2)


def proposal(scene, *isr):
    joining = tuple((id, scene.epoch(id)) for id in isr if id not in scene.partition.isr)
    return c.AlterInSync(
        scene.partition.leader, [c.InSyncChange(TOPIC_ID, 0, scene.partition.version, isr, joining)]
    )


def refusal(scene, command):
    [error] = scene.apply(command)
    return error and error.code


def propose(scene, *isr):
    return refusal(scene, proposal(scene, *isr))


def move(scene, replicas):
    return refusal(scene, c.Reassign([c.NewReplicas(TOPIC_ID, 0, replicas)]))


def elect(scene, **how):
    return refusal(scene, c.ElectLeaders([(TOPIC_ID, 0)], **how))


def led(scene):
    return scene.partition.leader, scene.partition.isr


def test_one_fencing_elects_and_shrinks_ten_thousand_partitions():
    scene = Scene(*[ALL] * 10_000)

    scene.fence(0)

    assert 10_000 == len(scene.change.partitions_changed)
    assert {(1, 1, (1, 2))} == {(p.leader, p.leader_epoch, p.isr) for _, _, p in scene.state.partitions()}


def test_rule_4a_neither_fencing_nor_a_proposal_shrinks_below_a_majority():
    scene = Scene(ALL)

    scene.fence(2, 1)

    assert ErrorCode.NOT_ENOUGH_REPLICAS == propose(scene, 0)
    assert ((0,), (1,)) == (scene.state.shown_isr(scene.partition), scene.state.eligible(scene.partition))


def test_fencing_applies_each_topics_own_min_insync_replicas():
    scene = Scene(ALL, configs={"min.insync.replicas": "1"})
    scene.apply(c.CreateTopics([c.NewTopic("u", UUID(int=2), [ALL], {})]))

    scene.fence(2, 1)

    assert [(0,), (0, 1)] == [scene.state.topics[name].partitions[0].isr for name in ("t", "u")]


def test_a_fenced_member_leaves_when_another_replica_joins():
    scene = Scene(ALL)
    scene.fence(2, 1)
    scene.unfence(2)

    propose(scene, *ALL)

    assert (0, (0, 2)) == led(scene)


def test_rule_6_a_delayed_proposal_is_void():
    scene = Scene(ALL)
    delayed = proposal(scene, 0, 1)
    propose(scene, *ALL)

    assert ErrorCode.INVALID_UPDATE_VERSION == refusal(scene, delayed)


@pytest.mark.parametrize("loss", [{"directory": 9}, {"lost": [(TOPIC_ID, 0)]}])
def test_rule_7a_a_replica_that_lost_its_records_leaves_even_the_smallest_set(loss):
    scene = Scene(ALL, (0,))
    scene.fence(2, 1)

    scene.restart(0, **loss)

    assert (-1, (1,)) == led(scene)
    assert 0 == scene.state.topics["t"].partitions[1].leader


def test_rule_7b_a_proposal_from_before_a_wipe_does_not_admit_the_empty_disk():
    scene = Scene(ALL)
    propose(scene, 0, 1)
    delayed = proposal(scene, *ALL)
    scene.restart(2, directory=9)

    assert ErrorCode.INELIGIBLE_REPLICA == refusal(scene, delayed)
    assert ErrorCode.INVALID_UPDATE_VERSION == refusal(scene, delayed)


def test_rule_8_a_replica_outside_the_set_is_elected_only_uncleanly():
    scene = Scene(ALL)
    scene.fence(*ALL)
    assert ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE == elect(scene, unclean=True)
    scene.unfence(0)

    assert ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE == elect(scene)
    assert (-1, (1, 2)) == led(scene)
    elect(scene, unclean=True)
    assert (0, (0,)) == led(scene)


@pytest.mark.parametrize("fenced", [True, False])
def test_rule_9_a_restarted_leader_does_not_go_on_in_its_epoch(fenced):
    scene = Scene(ALL)

    scene.register(0, fenced=fenced)

    assert 1 == scene.partition.leader_epoch


def test_unclean_stops_take_replicas_out_while_a_majority_stays():
    scene = Scene(ALL, configs={"min.insync.replicas": "1"})

    for id in ALL:
        scene.restart(id, clean=False)

    assert (1, 2) == scene.partition.isr


def test_min_insync_replicas_is_the_topics_or_the_brokers_or_a_majority():
    scene = Scene((0, 1, 2, 3, 4), brokers=5)

    def values():
        return scene.state.min_insync_replicas("t", scene.partition), scene.state.in_sync_floor(
            "t", scene.partition
        )

    assert (3, 3) == values()
    scene.restart(0, min_insync_replicas=2)
    assert (2, 2) == values()
    for kind, name, value, floor in (ResourceType.BROKER, "", 4, 3), (ResourceType.TOPIC, "t", 1, 1):
        scene.apply(
            c.AlterConfigs([c.ConfigChange(kind, name, [ConfigOp("min.insync.replicas", 0, str(value))])])
        )
        assert (value, floor) == values()


def test_a_move_ends_when_its_new_replicas_are_in_sync():
    scene = Scene(ALL, brokers=4)

    move(scene, (3, 1, 2))
    assert (0, (3,), (0,)) == (scene.partition.leader, scene.partition.adding, scene.partition.removing)
    propose(scene, 0, 1, 2, 3)

    assert (3, (3, 1, 2)) == led(scene)
    assert ErrorCode.NO_REASSIGNMENT_IN_PROGRESS == move(scene, None)
    assert ErrorCode.INVALID_REPLICA_ASSIGNMENT == move(scene, (1, 7))


def test_a_cancelled_move_keeps_new_members_until_enough_old_ones_are_in_sync():
    scene = Scene(ALL, brokers=5)
    move(scene, (0, 3, 4))
    propose(scene, 0, 3)

    move(scene, None)
    assert (0, 1, 2, 3) == scene.partition.replicas
    propose(scene, 0, 1, 3)

    assert (ALL, (0, 1)) == (scene.partition.replicas, scene.partition.isr)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_any_order_of_commands_keeps_a_majority_in_the_set_and_the_leader_in_it(seed):
    chance, scene, copy = random.Random(seed), Scene(ALL, brokers=5), ClusterState()
    partition, leaders = scene.partition, {}

    def some(ids):
        return tuple(chance.sample(ids, chance.randint(1, len(ids))))

    steps = [
        scene.fence,
        scene.unfence,
        lambda id: scene.restart(id, clean=False),
        lambda id: propose(scene, *some(partition.replicas)),
        lambda id: propose(scene, *{id, *partition.isr}),
        lambda id: move(scene, some(range(5)) if id else None),
        lambda id: elect(scene),
    ]
    for _ in range(1000):
        chance.choice(steps)(chance.randrange(5))

        assert partition.majority <= len(partition.isr)
        assert set(partition.isr) <= set(partition.replicas)
        assert partition.leader in (scene.state.shown_isr(partition) or (-1,))
        assert partition.leader == leaders.setdefault(partition.leader_epoch, partition.leader)
        copy.install(scene.state.snapshot())
        assert scene.state.snapshot() == copy.snapshot()


def report(scene, broker, finding, end=0, leader_epoch=None):
    epoch = scene.partition.leader_epoch if leader_epoch is None else leader_epoch
    return refusal(
        scene,
        c.ReportReplicas(broker, scene.epoch(broker), [c.ReplicaReport(TOPIC_ID, 0, finding, epoch, end)]),
    )


def test_a_snapshot_keeps_a_damaged_replica_from_leading():
    scene = Scene(ALL)
    copy = ClusterState.restore(scene.state.snapshot())
    report(scene, 0, c.Finding.DAMAGED)

    copy.install(scene.state.snapshot())

    assert (1, 2) == copy.electable(copy.topics_by_id[TOPIC_ID].partitions[0])


def test_a_damaged_replica_leaves_only_after_the_present_leader_has_checked_its_log():
    scene = Scene(ALL)
    report(scene, 0, c.Finding.DAMAGED)
    report(scene, 2, c.Finding.WHOLE)
    report(scene, 1, c.Finding.WHOLE, leader_epoch=0)
    report(scene, 0, c.Finding.READY)
    assert (1, ALL) == led(scene)

    report(scene, 1, c.Finding.WHOLE)
    report(scene, 0, c.Finding.READY)

    assert (1, (1, 2)) == led(scene)
    assert ErrorCode.INELIGIBLE_REPLICA == propose(scene, *ALL)


def test_a_reassignment_does_not_remove_the_only_whole_replicas():
    scene = Scene(ALL)
    report(scene, 0, c.Finding.DAMAGED)

    move(scene, (0,))

    assert (1, ALL) == led(scene)
