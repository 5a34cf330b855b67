"""Replicas that had to share a rack spread again, on the cluster's state alone."""

import pytest

from kbroker.cluster import commands as c
from kbroker.cluster.moves.absences import STEADY_SECONDS
from kbroker.cluster.moves.crowding import CrowdedPlacements
from kbroker.cluster.placement import place_in
from kbroker.cluster.state import ClusterState
from kbroker.config import ConfigOp
from kbroker.config.options import ResourceType
from tests.support.moves import Stage

RACKS = "abcab"
REBUILD_SECONDS = 15 * 60


def rack_counts(stage, name="t"):
    return {len({stage.state.brokers[id].rack for id in replicas}) for replicas in stage.replicas(name)}


def wait(stage, seconds):
    stage.round()
    stage.now += seconds
    stage.settle()


def create(stage, name, replicas=None):
    """Create a topic under the eyes of the controller."""
    placements = CrowdedPlacements(stage.state)
    stage.create(name, replicas or place_in(stage.state, partitions=10, replication_factor=3, start=0))
    placements.state_changed(stage.change)
    while decision := placements.decide():
        stage.apply(decision.command)


def rebuilt(**options):
    """The only broker of rack c is down, and its replicas of t were rebuilt in a and b."""
    stage = Stage(RACKS, **options)
    create(stage, "t")
    stage.fence(2)
    wait(stage, REBUILD_SECONDS)
    assert {2} == rack_counts(stage)
    return stage


def test_rebuilt_and_new_partitions_spread_when_the_rack_is_back_also_under_another_controller():
    stage = rebuilt()
    create(stage, "new")
    stage.state = ClusterState.restore(stage.state.snapshot())
    stage.replace_controller()
    stage.copies = 0

    stage.unfence(2)
    wait(stage, STEADY_SECONDS)

    assert ({3}, {3}, 20) == (rack_counts(stage), rack_counts(stage, "new"), stage.copies)
    assert not any(each.is_crowded for _, _, each in stage.state.partitions())
    assert not stage.policy.has_work(stage.now)


def test_nothing_moves_to_a_broker_that_fails_again_and_again():
    stage = rebuilt()

    for _ in range(5):
        stage.unfence(2)
        wait(stage, STEADY_SECONDS - 1)
        stage.fence(2)
        stage.policy.absences.forget_returned()

    assert {2} == rack_counts(stage)


def test_moves_to_a_rack_that_fails_again_are_taken_back_and_begin_anew_with_its_return():
    stage = rebuilt()
    stage.unfence(2)
    stage.round()
    stage.now += STEADY_SECONDS
    stage.round()
    assert stage.moving()

    stage.fence(2)
    wait(stage, 60)
    assert {2} == rack_counts(stage)
    stage.unfence(2)
    wait(stage, STEADY_SECONDS)

    assert {3} == rack_counts(stage)


def test_replicas_stay_where_a_user_has_put_them():
    stage = Stage(RACKS)
    create(stage, "before", [(0, 3, 1)])
    stage.fence(2)
    create(stage, "during", [(0, 3)])  # rack b runs
    create(stage, "t", [(0, 1, 3), (0, 1, 3)])
    stage.apply(c.Reassign([c.NewReplicas(stage.state.topics["t"].id, 0, (0, 1, 4))]))
    stage.settle()

    stage.unfence(2)
    wait(stage, STEADY_SECONDS)

    assert ([(0, 3, 1)], [(0, 3)]) == (stage.replicas("before"), stage.replicas("during"))
    assert ((0, 1, 4), True) == (stage.replicas()[0], 2 in stage.replicas()[1])


def test_partitions_that_avoided_a_cordoned_rack_spread_when_the_cordon_ends():
    def cordon(value):
        stage.apply(
            c.AlterConfigs(
                [c.ConfigChange(ResourceType.BROKER, "2", [ConfigOp("cordoned.log.dirs", 0, value)])]
            )
        )

    stage = Stage(RACKS)
    cordon("*")
    create(stage, "t")
    wait(stage, STEADY_SECONDS)
    assert {2} == rack_counts(stage)

    cordon("")
    stage.settle()

    assert {3} == rack_counts(stage)


def test_an_excluded_topic_stays_crowded():
    stage = rebuilt(options={"kbroker.balance.excluded.topics": "t"})

    stage.unfence(2)
    wait(stage, STEADY_SECONDS)

    assert ({2}, False) == (rack_counts(stage), stage.policy.has_work(stage.now))


def test_a_full_disk_in_the_returned_rack_is_named_and_not_filled():
    stage = rebuilt()
    stage.free_bytes[2] = 0

    stage.unfence(2)
    wait(stage, STEADY_SECONDS)

    assert {2} == rack_counts(stage)
    assert "the disk of broker 2 would be over 80% full" in stage.warnings[-1]


@pytest.mark.parametrize(
    "racks, named", [("abcab", ["2"]), ("abcabc", []), ("abca", ["1", "2"]), ([None] * 5, [])]
)
def test_a_balance_names_the_brokers_that_racks_keep_full(racks, named):
    stage = Stage(racks)
    stage.create_on([0, 1, 2], "t", 10, 3)

    stage.apply(c.BeginBalance())
    stage.settle()

    assert named == [each.split()[1] for each in stage.warnings if "spread across racks" in each]
