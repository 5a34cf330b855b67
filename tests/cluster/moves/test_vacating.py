"""Removals of brokers and rebuilds of gone ones, on the cluster's state alone."""

import pytest

from kbroker.cluster import commands as c
from kbroker.cluster.moves.absences import AWAY_SECONDS
from kbroker.cluster.moves.outlook import STALLED_SECONDS
from kbroker.cluster.placement import place_in
from kbroker.cluster.upkeep import Upkeep
from kbroker.cluster.voters import Voters
from kbroker.config.alter import SET, ConfigOp
from kbroker.config.options import ResourceType
from kbroker.errors import ErrorCode, KafkaError
from tests.support.moves import DISK_BYTES, Stage

REBUILD_SECONDS = 15 * 60


def leaving(*brokers, replicas=((3, 0, 1),), **options):
    stage = Stage(**options)
    stage.create("t", replicas)
    stage.apply(c.SetLeaving(brokers, leaving=True))
    return stage


def after(stage, seconds):
    stage.round()
    stage.now += seconds
    return stage.round()


def test_two_leaving_brokers_are_emptied_one_replica_of_a_partition_at_a_time():
    stage = leaving(3, 4, replicas=[(3, 4, 0), (1, 2, 3)])

    stage.round()
    assert [1, 1] == [len(each.adding) for _, _, each in stage.moving()]
    stage.settle()

    assert ({0: 2, 1: 2, 2: 2}, 3) == (stage.counts(), stage.copies)


def test_a_removal_keeps_the_spread_over_racks_and_waits_for_the_broker_that_does():
    stage = leaving(3, racks="abbcc")
    stage.fence(4)

    assert not stage.round()
    assert ["no broker that could host the replica is running. Start broker 4"] == stage.warnings
    stage.unfence(4)
    stage.settle()
    assert [(4, 0, 1)] == stage.replicas()


def test_the_last_broker_of_a_rack_can_be_removed():
    stage = leaving(3, racks="abbc")

    stage.settle()

    assert [(2, 0, 1)] == stage.replicas()
    assert [True] == ["no broker in another rack" in each for each in stage.warnings]


@pytest.mark.parametrize(
    "replicas, fault, words",
    [
        (
            (0, 1, 2, 3, 4),
            lambda stage: None,
            "the replication factor is 5, but only 4 broker(s) can host a replica",
        ),
        ((3,), lambda stage: stage.fence(3), "no leader to copy from. Start broker 3"),
        ((0, 1, 2, 3), lambda stage: stage.restart(4, cordoned=True), "uncordon a broker"),
        ((0, 1, 2, 3), lambda stage: stage.free_bytes.update({4: DISK_BYTES // 5 + 999}), "over 80% full"),
    ],
)
def test_a_replica_that_has_nowhere_to_go_stays_and_is_warned_of_once(replicas, fault, words):
    stage = leaving(3, replicas=[replicas])
    stage.size_bytes = 1000
    fault(stage)

    assert not after(stage, 1)

    assert [True] == [words in each for each in stage.warnings]


def test_a_move_to_a_broker_that_stays_away_gets_another_target():
    stage = leaving(3)
    stage.round()
    [(_, _, partition)] = stage.moving()
    [first] = partition.adding
    stage.fence(first)

    assert not after(stage, AWAY_SECONDS - 1)
    assert f"broker {first}, which is to receive the replica, is down" in stage.warnings
    assert after(stage, 1)
    stage.settle()

    assert [(6 - first, 0, 1)] == stage.replicas()


def test_a_move_that_copies_nothing_says_so():
    stage = leaving(3)
    stage.size_bytes = 1000
    stage.round()

    after(stage, STALLED_SECONDS - 1)
    assert [] == stage.warnings
    after(stage, 1)

    assert [True] == ["has copied nothing for 60 s" in each for each in stage.warnings]


def test_a_cancelled_removal_takes_its_moves_back():
    stage = leaving(3)
    stage.round()

    stage.apply(c.SetLeaving([3], leaving=False))
    stage.round()

    assert [(3, 0, 1)] == stage.replicas()


def test_a_move_is_not_taken_back_after_its_only_source_has_lost_its_disk():
    """Found by a random run: the new replica was deleted, although it had the last copy of the records."""
    stage = leaving(3, replicas=[(3,)])
    stage.round()
    stage.restart(3, directory=7)

    stage.apply(c.SetLeaving([3], leaving=False))

    assert not stage.round()
    assert [(0, 3)] == stage.replicas()


def test_a_leaving_broker_is_unregistered_only_when_it_is_empty_and_has_stopped():
    stage = leaving(3)
    stage.fence(3, stopping=True)
    stage.round()
    assert None is stage.policy.finished_removal([], stage.now)
    assert False is stage.apply(c.FinishRemoval(3, stage.epoch(3)))

    stage.restart(3)
    stage.settle()
    assert None is stage.policy.finished_removal([], stage.now)
    stage.fence(3, stopping=True)
    assert None is stage.policy.finished_removal([3], stage.now)
    stage.apply(stage.policy.finished_removal([], stage.now).command)

    assert ([0, 1, 2, 4], ()) == (list(stage.state.brokers), stage.state.intents.leaving)


def test_a_move_that_was_planned_on_an_older_state_is_refused():
    stage = leaving(3)
    topic = stage.state.topics["t"]
    moves = [c.PlannedMove(topic.id, 0, stage.partition.version, (2, 0, 1))]
    stage.apply(c.Reassign([c.NewReplicas(topic.id, 0, (4, 0, 1))]))

    [error] = stage.apply(c.MoveReplicas(moves))

    assert (ErrorCode.INVALID_UPDATE_VERSION, (4,)) == (error.code, stage.partition.adding)


def test_new_topics_avoid_cordoned_and_leaving_brokers_until_the_cordon_is_lifted():
    stage = leaving(3)
    stage.restart(4, cordoned=True)

    assert {0, 1, 2} == set().union(*place_in(stage.state, partitions=9, replication_factor=2, start=0))
    with pytest.raises(KafkaError, match="only 3 broker"):
        place_in(stage.state, partitions=1, replication_factor=4, start=0)
    stage.apply(
        c.AlterConfigs([c.ConfigChange(ResourceType.BROKER, "4", [ConfigOp("cordoned.log.dirs", SET, "")])])
    )
    assert [(0, 1, 2, 4)] == place_in(stage.state, partitions=1, replication_factor=4, start=0)


def test_an_internal_topic_gets_its_further_replicas_on_brokers_that_take_them():
    stage = leaving(1, 2)
    stage.create("__consumer_offsets", [(0,)])

    stage.apply(Upkeep(stage.state, stage.settings, voters=Voters([0]), now=0).decide(0).command)

    assert {0, 3, 4} == set(stage.replicas("__consumer_offsets")[0])


def with_offsets(factor, replicas, *brokers, count=3):
    stage = Stage((None,) * count, {"offsets.topic.replication.factor": str(factor)})
    stage.create("__consumer_offsets", [replicas])
    stage.apply(c.SetLeaving(brokers, leaving=True))
    return stage


@pytest.mark.parametrize(("factor", "brokers", "expected"), [(1, (), 1), (2, (), 3), (2, (2,), 2)])
def test_two_replicas_of_an_internal_topic_mean_three_where_three_brokers_take_them(
    factor, brokers, expected
):
    stage = with_offsets(factor, (0,), *brokers)

    if command := Upkeep(stage.state, stage.settings, voters=Voters([0]), now=0).decide(0).command:
        stage.apply(command)

    assert expected == len(stage.replicas("__consumer_offsets")[0])


@pytest.mark.parametrize(
    ("factor", "count", "brokers", "expected"),
    [
        (2, 3, (0,), {1, 2}),
        (2, 4, (0,), {1, 2, 3}),
        (2, 4, (0, 1), {2, 3}),
        (3, 3, (0,), {1, 2}),
        (3, 4, (0,), {1, 2, 3}),
        (3, 4, (0, 1), {2, 3}),
        (3, 3, (0, 1), {0, 1, 2}),
        (2, 3, (0, 1), {0, 1, 2}),
    ],
)
def test_a_removal_drops_the_third_replica_of_an_internal_topic_only_if_two_brokers_remain(
    factor, count, brokers, expected
):
    stage = with_offsets(factor, (0, 1, 2), *brokers, count=count)

    stage.settle()

    assert expected == set(stage.replicas("__consumer_offsets")[0])


def test_a_removal_keeps_three_replicas_of_an_internal_topic_if_a_third_broker_is_only_cordoned():
    stage = with_offsets(3, (0, 1, 2), 0, count=4)
    stage.restart(3, cordoned=True)

    stage.settle()

    assert [(0, 1, 2)] == stage.replicas("__consumer_offsets")


@pytest.mark.parametrize("factor", [1, 3])
def test_a_blocked_internal_topic_names_its_option_if_the_replicas_would_return(factor):
    stage = with_offsets(factor, (0, 1, 2), 1, 2)

    after(stage, 1)

    assert "`kbroker topic alter __consumer_offsets --replication-factor 1`" in stage.warnings[0]
    assert (factor == 3) == ("set offsets.topic.replication.factor=1 on all brokers" in stage.warnings[0])


def test_a_refused_placement_names_the_brokers_that_take_no_replicas():
    stage = leaving(3)
    for id in (1, 2):
        stage.restart(id, cordoned=True)

    with pytest.raises(KafkaError) as refused:
        place_in(stage.state, partitions=1, replication_factor=3, start=0)

    assert ErrorCode.INVALID_REPLICATION_FACTOR == refused.value.code
    assert "Brokers 1, 2 are cordoned" in refused.value.message
    assert "`kbroker config set broker 1 cordoned.log.dirs=`" in refused.value.message
    assert "Broker 3 is being removed" in refused.value.message


def test_a_broker_that_stays_down_keeps_its_third_replica_of_an_internal_topic():
    stage = with_offsets(2, (0, 1, 2))
    stage.fence(2)

    after(stage, REBUILD_SECONDS)

    assert [(0, 1, 2)] == stage.replicas("__consumer_offsets")


# -- rebuilds


def test_replicas_of_a_gone_broker_are_rebuilt_after_fifteen_minutes_of_one_controller():
    stage = leaving()
    stage.fence(3)

    assert not after(stage, REBUILD_SECONDS - 1)
    stage.replace_controller()
    assert not after(stage, REBUILD_SECONDS - 1)
    assert after(stage, 1)
    stage.replace_controller()
    stage.settle()

    assert [(2, 0, 1)] == stage.replicas()
    assert 3 in stage.state.brokers


@pytest.mark.parametrize("racks, warnings", [("abbc", 1), ("abcc", 0), ((None,) * 4, 0)])
def test_a_rebuild_warns_once_if_it_gives_up_the_spread_over_racks(racks, warnings):
    stage = leaving(racks=racks)
    stage.fence(3)

    assert after(stage, REBUILD_SECONDS)
    stage.round()
    stage.settle()

    assert [(2, 0, 1)] == stage.replicas()
    assert [True] * warnings == ["no broker in another rack" in each for each in stage.warnings]


def test_a_rebuild_ends_when_the_broker_returns():
    stage = leaving()
    stage.fence(3)
    assert after(stage, REBUILD_SECONDS)

    stage.restart(3)
    stage.round()

    assert [(3, 0, 1)] == stage.replicas()


def test_replicas_of_unregistered_brokers_are_rebuilt():
    stage = leaving(replicas=[(0, 3, 4)])
    stage.fence(3, 4)
    for id in 3, 4:
        stage.apply(c.UnregisterBroker(id))

    assert after(stage, REBUILD_SECONDS)
    stage.settle()

    assert {0, 1, 2} == set(stage.partition.replicas)


def test_an_option_ends_rebuilds():
    stage = leaving(options={"kbroker.rebuild.after.ms": "-1"})
    stage.fence(3)

    assert not after(stage, 100 * REBUILD_SECONDS)


def test_nothing_is_rebuilt_while_half_of_the_brokers_are_down():
    stage = leaving(racks=[None] * 6)
    stage.create("u", [(0, 4, 5)])
    stage.fence(3, 4, 5)

    assert not after(stage, REBUILD_SECONDS)

    assert "the replicas of broker 3 are not rebuilt while half of the brokers are down" in stage.warnings


def test_brokers_that_are_down_without_replicas_do_not_hold_up_a_rebuild():
    stage = leaving(racks=[None] * 6)
    stage.fence(3, 4, 5)

    assert after(stage, REBUILD_SECONDS)


def test_moves_without_a_leader_do_not_hold_up_a_rebuild():
    stage = Stage(racks=(None,) * 4)
    stage.size_bytes = 1 << 30
    for name, replicas in (("a", [(3,)]), ("b", [(3,)]), ("t", [(0, 1, 3)]), ("others", [(0, 1)] * 5)):
        stage.create(name, replicas)
    stage.apply(c.SetLeaving([3], leaving=True))
    stage.round()
    stage.fence(3)

    for _ in range(3):
        stage.round()
        stage.copy([move for move in stage.moving() if move[2].leader >= 0])

    assert [(0, 1, 2)] == stage.replicas("t")


def test_a_planned_move_applies_alike_whether_or_not_a_broker_knows_a_static_cordon():
    """A broker that stored the registration before its upgrade has dropped that field."""
    replicas = []
    for cordoned in (False, True):
        stage = Stage(racks=(None,) * 4)
        stage.create("t", [(0, 1, 3)])
        stage.restart(2, cordoned=cordoned)
        topic = stage.state.topics["t"]
        stage.apply(c.MoveReplicas([c.PlannedMove(topic.id, 0, topic.partitions[0].version, (0, 1, 2))]))
        replicas += stage.replicas("t")

    assert [(0, 1, 2, 3)] * 2 == replicas


def test_an_internal_topic_takes_a_cordoned_broker_only_if_it_needs_it():
    stage = Stage(racks=(None,) * 3)
    stage.restart(2, cordoned=True)

    placed = [
        place_in(stage.state, partitions=1, replication_factor=n, start=0, may_use_cordoned=True)
        for n in (2, 3)
    ]

    assert [{0, 1}, {0, 1, 2}] == [set(replicas) for [replicas] in placed]
