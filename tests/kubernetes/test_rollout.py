"""The chart's prediction of what a rollout costs, without a cluster."""

from __future__ import annotations

import runpy

import pytest

from tests.kubernetes.chart import CHART

ROLLOUT = runpy.run_path(str(CHART / "scripts" / "rollout.py"))
# A capital letter is a pod that is ready. O is outdated, and N has the new template already.
STATES = {"O": (True, True), "o": (False, True), "N": (True, False), "n": (False, False)}


def cost(pods, *partitions, voters=(0, 1, 2), down=(), known=True):
    status = {
        "voters": list(voters),
        "brokers": [{"id": id, "state": "down" if id in down else "serving"} for id in range(len(pods))],
        "partitions": [
            {"topic": "t", "partition": index, "replicas": replicas, "in_sync": in_sync, "min_in_sync": least}
            for index, (replicas, in_sync, least) in enumerate(partitions)
        ],
    }
    return ROLLOUT["cost"](
        [ROLLOUT["Pod"](*STATES[each]) for each in pods], len(voters), status if known else None
    )


@pytest.mark.parametrize("pods", ["OOO", "OOo", "NNo", "ooo", "nNN", "oNN", "OOOoo"])
def test_a_rollout_passes_if_it_stops_no_ready_pod_above_one_that_is_down(pods):
    assert cost(pods, known=False) is None


@pytest.mark.parametrize("pods, down", [("oOO", ()), ("nOO", ()), ("OOO", (0,))])
def test_a_second_voter_of_three_is_not_stopped(pods, down):
    assert "stopping broker 2 while broker 0 is down would leave the voters without a majority" == cost(
        pods, down=down
    )


def test_the_voters_are_those_that_the_cluster_names():
    assert cost("oOOOO", voters=[2, 3, 4]) is None
    assert "stopping broker 4 while broker 0 is down would leave the voters" in cost(
        "oOOOO", voters=[0, 3, 4]
    )


def test_five_voters_spare_a_second_one_unless_a_partition_needs_it():
    assert cost("oOOOO", voters=range(5)) is None
    assert "stopping broker 3 while broker 0 is down would leave t-0 without enough replicas in sync" == cost(
        "oOOOO", ([0, 1, 3], [1, 3], 2), voters=range(5)
    )
    assert "may leave partitions" in cost("oOOOO", voters=range(5), known=False)


def test_a_replica_out_of_sync_counts_only_if_the_rollout_waits_for_it_first():
    assert cost("OOO", ([0, 1, 2], [0, 1], 2)) is None
    assert "stopping broker 2 would leave t-0 without" in cost("OOO", ([0, 1, 2], [1, 2], 2))
    assert "stopping broker 1 would leave t-0 without" in cost("OON", ([0, 1, 2], [0, 1], 2))


def test_a_topic_that_can_never_lose_a_broker_does_not_forbid_upgrades():
    assert cost("OOO", ([1], [1], 1), ([0, 1], [1], 2)) is None


def test_a_refusal_names_three_partitions_and_counts_the_others():
    assert "t-0, t-1, t-2 and 2 more without" in cost("OOO", *[([0, 1, 2], [1, 2], 2)] * 5)


def test_the_only_voter_does_not_forbid_upgrades():
    assert cost("OOO", voters=[0]) is None


def in_racks(racks):
    return {"brokers": [{"id": id, "rack": rack.strip() or None} for id, rack in enumerate(racks)]}


def test_fewer_brokers_must_stay_in_three_racks_if_the_cluster_has_them():
    assert "are all in a, b, and" in ROLLOUT["lost_racks"](in_racks("aabbcc"), 3)
    assert [None] * 4 == [
        ROLLOUT["lost_racks"](in_racks(each), 3) for each in ("abcabc", "abcd", "abab", "    ")
    ]


def test_only_the_first_three_brokers_must_not_share_a_rack():
    assert "brokers 0 and 2 are both in a" == ROLLOUT["shared_rack"](in_racks("abacbc"))
    assert [None] * 2 == [ROLLOUT["shared_rack"](in_racks(each)) for each in ("abcaaa", "   ")]


def plan(partitions, size, stuck):
    return {
        "partitions_left": partitions,
        "bytes_left": size,
        "obstacles": [{"partition_count": stuck}] * bool(stuck),
    }


@pytest.mark.parametrize(
    "before, now, expected",
    [
        (plan(1, 50, 1), plan(1, 50, 1), True),
        (plan(1, 50, 1), plan(1, 70, 1), True),  # it is being written
        (plan(2, 50, 1), plan(2, 70, 1), False),
        (plan(1, 50, 1), plan(1, 40, 1), False),  # another one moves, and the stuck one is not planned
        (plan(1, 50, 0), plan(1, 50, 0), False),
        (None, None, False),
    ],
)
def test_an_emptying_is_stuck_when_only_partitions_with_an_obstacle_are_left(before, now, expected):
    assert expected == ROLLOUT["is_stuck"](before, now)
