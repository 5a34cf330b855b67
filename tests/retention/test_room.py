"""Only a rebuild or a removal makes a broker delete records, and only where no broker has free room."""

import pytest

from kbroker.client.admin import replicas
from kbroker.cluster import commands as c
from kbroker.cluster.moves.layout import Aims
from kbroker.cluster.moves.outlook import outlook_of
from kbroker.cluster.moves.planner import plan
from kbroker.cluster.moves.reassignments import lack_of_room
from kbroker.cluster.moves.room import Usage
from kbroker.cooperative import run_now
from kbroker.protocol.messages.metadata import MetadataResponsePartition, MetadataResponseTopic
from tests.support.moves import Stage

SOURCE = Usage(100, 50, {"t": {0: 10, 1: 10}})  # of brokers 0 and 1


def disk(used, share=-1, deletable=0):
    return Usage(100, 100 - used, {}, share, deletable)


def staged(*disks):
    stage = Stage((None,) * (2 + len(disks)))
    stage.create("t", [(0, 1), (0, 1)])
    return stage, dict(enumerate([SOURCE, SOURCE, *disks]))


def planned(aims, *disks):
    stage, usage = staged(*disks)
    result = run_now(plan(stage.state, aims, usage))
    outlook = run_now(outlook_of(result, ()))
    return (
        [each.planned for each in result.layout.partitions],
        +outlook.deleted_bytes,
        list(outlook.obstacles),
    )


@pytest.mark.parametrize("aims", [Aims(gone=frozenset({1})), Aims(leaving=frozenset({1}))])
@pytest.mark.parametrize(
    "disks, targets, deleted",
    [
        ([disk(80, 80, 70), disk(55, 80, 50)], [3, 3], {}),
        ([disk(80, 80, 70), disk(65, 80, 0)], [3, 2], {2: 10}),
        ([disk(85, 90, 15)], [2, 2], {2: 15}),
        ([disk(50, 50, 0)], [2, 2], {2: 20}),
    ],
    ids=["free room first", "then deletable room", "a share above the limit", "below the limit"],
)
def test_a_replica_that_must_leave_finds_room(aims, disks, targets, deleted):
    assert ([(0, each) for each in targets], deleted, []) == planned(aims, *disks)


def test_a_replica_needs_no_room_for_its_sealed_segments():
    stage, usage = staged(disk(75))
    usage[0] = usage[1] = Usage(100, 66, SOURCE.sizes, sealed={"t": {0: 8, 1: 8}})

    result = run_now(plan(stage.state, Aims(gone=frozenset({1})), usage))

    assert [(0, 2), (0, 2)] == [each.planned for each in result.layout.partitions]


@pytest.mark.parametrize(
    "full, why", [(disk(75), "80% full. Free"), (disk(80, 80, 9), "too few of its records")]
)
def test_a_rebuild_that_cannot_fit_does_not_begin(full, why):
    placements, deleted, [obstacle] = planned(Aims(gone=frozenset({1})), full)

    assert ([(0, 1), (0, 1)], {}) == (placements, deleted)
    assert why in obstacle


def test_a_balance_deletes_nothing():
    placements, deleted, obstacles = planned(Aims(balance=True), disk(51, 50, 51))

    assert ([{0, 1}, {0, 1}], {}) == (list(map(set, placements)), deleted)
    assert [
        "broker 2 cannot accept replicas because its disk is over 50% full (kbroker.retention.disk.percent)"
    ] == obstacles


@pytest.mark.parametrize(
    "target, refusal",
    [
        (disk(80), ""),
        (disk(81), "broker 2 would get 20 B, but its disk only has room for 19 B. Delete"),
        (disk(60, 80, 60), ""),
        (disk(61, 80, 60), "room for 19 B below kbroker.retention.disk.percent=80"),
    ],
)
def test_the_copies_of_a_request_must_fit_together(target, refusal):
    stage, usage = staged(target)
    moves = [c.NewReplicas(stage.state.topics["t"].id, index, (0, 1, 2)) for index in (0, 1)]

    found = run_now(lack_of_room(stage.state, usage, moves))

    assert refusal in found
    assert bool(refusal) == bool(found)


def test_a_copy_under_way_keeps_its_room():
    stage, usage = staged(disk(85))
    first, second = (c.NewReplicas(stage.state.topics["t"].id, index, (0, 1, 2)) for index in (0, 1))
    stage.apply(c.Reassign([first]))

    assert "" == run_now(lack_of_room(stage.state, usage, [first]))
    assert "room for 5 B" in run_now(lack_of_room(stage.state, usage, [second]))


def test_a_raised_replication_factor_prefers_brokers_with_room():
    partitions = [
        MetadataResponsePartition(partition_index=n, replica_nodes=[0], isr_nodes=[0]) for n in range(4)
    ]
    topics, sizes = [MetadataResponseTopic(name="t", partitions=partitions)], {("t", n): 10 for n in range(4)}

    targets = replicas.plan(topics, dict.fromkeys(range(3)), 2, {}, rooms={0: 0, 1: 15, 2: 99}, sizes=sizes)

    assert [1, 2, 2, 2] == [max(each) for each in targets.values()]


@pytest.mark.parametrize("volumes, refused", [("aa", True), ("ab", False), (("", ""), False)])
def test_copies_to_brokers_on_one_volume_must_fit_together(volumes, refused):
    stage, usage = staged(*(Usage(100, 30, volume=each) for each in volumes))
    moves = [c.NewReplicas(stage.state.topics["t"].id, index, (0, 1, 2, 3)) for index in (0, 1)]

    found = run_now(lack_of_room(stage.state, usage, moves))

    assert (
        refused
        == bool(found)
        == ("room for 10 B, in addition to the copies to broker 2 on the same volume" in found)
    )


def test_a_rebuild_counts_the_copies_to_all_brokers_of_a_volume():
    placements, _, [obstacle] = planned(Aims(gone=frozenset({1})), *[Usage(100, 35, volume="a")] * 2)

    assert ([(0, 2), (0, 1)], True) == (placements, "broker 2 or 3 would be over 80% full" in obstacle)


@pytest.mark.parametrize(
    "target, replicas", [(disk(95, 95, 50), (0, 2)), (disk(90), (0, 2)), (disk(95), (0, 1))]
)
def test_a_move_that_would_fill_its_disk_is_taken_back(target, replicas):
    stage, usage = staged(target)
    topic = stage.state.topics["t"]
    stage.apply(c.MoveReplicas([c.PlannedMove(topic.id, 0, topic.partitions[0].version, (0, 2))]))

    result = run_now(plan(stage.state, Aims(leaving=frozenset({1})), usage))

    assert replicas == result.layout.partitions[0].planned
