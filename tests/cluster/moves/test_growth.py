"""The planner adds replicas to topics whose replication factor kbroker chose."""

from uuid import UUID

import msgspec
import pytest

from kbroker.cluster import commands as c
from kbroker.cluster import features, restored_state, snapshot
from kbroker.cluster.moves.crowding import CrowdedPlacements
from kbroker.cluster.moves.steps import INCOMING_LARGE_MAX
from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.cluster.placement import place_in
from kbroker.cluster.state import ClusterState
from kbroker.cooperative import run_now
from kbroker.errors import KafkaError
from tests.support.moves import DISK_BYTES, Stage


def create(stage, name="t", replicas=((0,), (0,)), follows=True):
    id = UUID(int=len(stage.state.topics) + 2)
    return stage.state.apply(c.CreateTopics([c.NewTopic(name, id, replicas, {}, follows)]))[1]


def three(racks=(None,) * 3, options=None, **topic):
    stage = Stage(racks, options)
    create(stage, **topic)
    return stage


def factors(stage, name="t"):
    return [len(each) for each in stage.replicas(name)]


def reassign(stage, index, replicas, name="t"):
    stage.apply(c.Reassign([c.NewReplicas(stage.state.topics[name].id, index, replicas)]))


def has_work(stage):
    run_now(stage.policy.survey(stage.now))
    return stage.policy.has_work(stage.now)


def test_only_marked_topics_and_an_older_schemas_topic_grow():
    stage = three()
    for name, follows in (("specified", False), ("old", None), ("_schemas", None)):
        create(stage, name, follows=follows)

    stage.settle()

    assert [[3, 3], [1, 1], [1, 1], [3, 3]] == [factors(stage, name) for name in stage.state.topics]
    assert not has_work(stage)


def test_a_partition_gets_both_replicas_in_one_planned_move_and_keeps_its_leader():
    stage = three(replicas=[(1,)])

    stage.round()

    [(_, _, view)] = stage.moving()
    assert ((1,), (1, 0, 2), True) == view.reassignment
    assert 1 == view.majority


@pytest.mark.parametrize(
    "brokers, options, factor",
    [
        (2, {}, 1),
        (5, {}, 3),
        (3, {"default.replication.factor": "1"}, 1),
        (3, {"default.replication.factor": "4"}, 1),
        (4, {"default.replication.factor": "4"}, 4),
        (2, {"kbroker.default.replication.factor.max": "3"}, 2),
    ],
)
def test_a_topic_grows_to_the_default_or_not_at_all(brokers, options, factor):
    stage = three((None,) * brokers, options)

    stage.settle()

    assert ([factor] * 2, [], False) == (factors(stage), stage.warnings, has_work(stage))


def test_a_topic_never_shrinks_to_the_default():
    stage = three(options={"default.replication.factor": "1"}, replicas=[(0, 1, 2)])

    assert not has_work(stage)


@pytest.mark.parametrize("fields", [{"cordoned": True}, {"feature_level": features.GROWING_FACTORS - 1}])
def test_growth_waits_for_a_cordoned_or_older_broker(fields):
    stage = three()
    stage.restart(2, **fields)
    assert not has_work(stage)

    stage.restart(2)
    stage.settle()

    assert [3, 3] == factors(stage)


def test_a_partition_without_a_leader_does_not_hold_up_the_others():
    stage = three((None,) * 4, replicas=[(3,), (0,)])
    stage.fence(3)

    stage.settle()

    assert ([1, 3], False) == (factors(stage), has_work(stage))


def test_a_partition_that_fits_on_only_one_more_broker_waits_for_space():
    stage = three()
    stage.size_bytes = DISK_BYTES // 2

    stage.round()
    stage.round()

    assert [3, 1] == factors(stage)
    stage.copy(stage.moving())
    stage.size_bytes, stage.free_bytes[2] = 1, 0
    stage.settle()
    assert [3, 1] == factors(stage)
    assert ["the disk of broker 1 or 2", "the disk of broker 2"] == [
        each.partition(" would be over 80% full")[0] for each in stage.warnings
    ]
    del stage.free_bytes[2]
    stage.settle()
    assert [3, 3] == factors(stage)


def test_few_large_partitions_are_copied_at_once():
    stage = three(replicas=[(0,)] * 5)
    stage.size_bytes = 1 << 30

    stage.round()
    stage.round()

    assert INCOMING_LARGE_MAX == len(stage.moving())


def test_new_replicas_are_spread_over_racks_and_brokers():
    stage = three("aabbcc", replicas=[(0,)] * 4)

    stage.settle()

    assert {0: 4, 2: 2, 3: 2, 4: 2, 5: 2} == stage.counts()


def test_replicas_that_have_to_share_a_rack_are_marked_to_be_spread_later():
    stage = three("aabc")
    stage.fence(3)
    crowded = CrowdedPlacements(stage.state)
    assert has_work(stage)
    [decision] = run_now(stage.policy.decide(stage.usage(), stage.now))

    crowded.state_changed(stage.state.apply(decision.command)[1])

    assert 2 == len(crowded.decide().command.partitions)


def test_a_growth_is_reverted_while_a_receiving_broker_is_cordoned():
    stage = three()
    create(stage, "specified", follows=False)
    stage.round()

    stage.restart(2, cordoned=True)
    stage.round()

    assert ([(0,), (0,)], []) == (stage.replicas(), stage.moving())
    stage.restart(2)
    stage.settle()
    assert [3, 3] == factors(stage)


def test_a_replica_on_a_leaving_broker_moves_and_then_grows():
    stage = three((None,) * 4)
    stage.apply(c.SetLeaving([0], True))

    stage.settle()

    assert [{1, 2, 3}] * 2 == list(map(set, stage.replicas()))


@pytest.mark.parametrize("name", ["t", "_schemas"])
def test_a_reassignment_that_changes_nothing_fixes_the_factor_also_in_a_snapshot(name):
    stage = three(name=name)
    create(stage, "other")
    follower = ClusterState.restore(stage.state.snapshot())
    assert follower.topics[name].follows_cluster

    reassign(stage, 1, (0,), name)
    stage.settle()

    assert ([1, 1], [3, 3]) == (factors(stage, name), factors(stage, "other"))
    follower.install(stage.state.snapshot())
    assert [False, True] == [each.follows_cluster for each in follower.topics.values()]


def test_a_refused_reassignment_keeps_the_mark():
    stage = three()

    reassign(stage, 0, (9,))

    assert stage.state.topics["t"].follows_cluster


@pytest.mark.parametrize("replicas, factor", [((0,), 1), (None, 1), ((0, 1, 2), 3)])
def test_a_factor_that_is_specified_during_the_growth_applies_to_the_other_moves(replicas, factor):
    stage = three()
    stage.round()

    reassign(stage, 0, replicas)
    stage.settle()

    assert [factor] * 2 == factors(stage)


def test_a_factor_that_is_specified_while_the_controller_plans_is_kept():
    stage = three(replicas=[(0,)])
    assert has_work(stage)
    deciding = stage.policy.decide(stage.usage(), stage.now)
    outlook_steps = sum(1 for _ in stage.policy.decide(stage.usage(), stage.now))
    for _ in range(outlook_steps):
        next(deciding)

    reassign(stage, 0, (0,))

    assert [] == run_now(deciding)


def test_a_new_topic_or_partition_with_too_few_replicas_starts_a_planning_round():
    stage = Stage((None,) * 3)
    changes = [create(stage, "full", [(0, 1, 2)]), create(stage, "fixed", follows=False), create(stage)]
    more = c.MorePartitions(stage.state.topics["t"].id, 2, [(0,)])
    changes.append(stage.state.apply(c.CreatePartitions([more]))[1])

    assert [False, False, True, True] == list(map(stage.policy.finds_growth, changes))


def test_the_mark_and_the_growth_do_not_prevent_a_downgrade():
    stage = three()
    stage.settle()

    assert stage.state.level_in_use < features.GROWING_FACTORS


def test_a_snapshot_without_marks_has_only_the_schemas_topic_follow():
    stage = three()
    create(stage, "_schemas", follows=False)
    fields = msgspec.msgpack.decode(stage.state.snapshot())
    older = fields[: snapshot.Snapshot.__struct_fields__.index("factor_marks")]

    state = ClusterState.restore(msgspec.msgpack.encode(older))

    assert [False, True] == [each.follows_cluster for each in state.topics.values()]


def test_a_restore_marks_the_topics_whose_factor_it_lowers():
    stage = three(name="marked")
    for name, replicas in (("lowered", (0, 1, 2)), ("kept", (0, 1)), (GROUPS_TOPIC, (0, 1, 2))):
        create(stage, name, [replicas], follows=False)

    saved = restored_state.fit(stage.state.saved(), {id: stage.state.brokers[id] for id in (0, 1)}).state

    assert ["marked", "lowered"] == [name for name, id, _ in saved.topics if saved.follows_cluster(name, id)]


def test_the_last_replica_goes_to_a_running_cordoned_broker_and_never_to_a_leaving_one():
    stage = Stage()
    stage.apply(c.SetLeaving([0], True))
    for id in (1, 2):
        stage.restart(id, cordoned=True)
    stage.fence(1)

    def placed(factor):
        replicas = place_in(
            stage.state, partitions=4, replication_factor=factor, start=0, may_use_cordoned=True
        )
        return set().union(*replicas)

    assert [{3, 4}, {2, 3, 4}, {1, 2, 3, 4}] == [placed(1), placed(3), placed(4)]
    with pytest.raises(KafkaError, match="Broker 0 is being removed"):
        placed(5)
