"""The judgement whether a cluster survives the loss of any one rack."""

import pytest

from kbroker.cooperative import SLICE, run_now
from kbroker.racks import Copies, rack_risks
from tests.support.steps import pauses_of


def risks(racks, *partitions, voters=(0, 1, 2), down=()):
    """Each partition is its replicas, and how many of them must be in sync."""
    copies = [
        Copies("t", index, replicas, tuple(id for id in replicas if id not in down), needed)
        for index, (replicas, needed) in enumerate(partitions)
    ]
    return run_now(rack_risks(dict(enumerate(racks)), voters=voters, down=down, partitions=copies))


@pytest.mark.parametrize("racks", ["aaa", [None] * 3, ["a", None, None]])
def test_a_cluster_without_two_racks_is_not_judged(racks):
    assert None is risks(racks, ((0,), 1))


@pytest.mark.parametrize(
    "found, expected",
    [
        (risks("abcab", ((0, 1, 2), 2), ((0, 1, 2, 3, 4), 3)), []),
        (risks("abcab", voters=range(5)), []),
        (risks("abc", voters=(7, 8, 9)), []),  # Kafka's controllers
        (risks("aabbc", ((0, 2, 4), 2)), [("a", "voters", 0)]),
        (risks("abc", voters=[1]), [("b", "voters", 0)]),
        (risks("abcab", ((0, 3, 1), 2), ((0, 3, 4), 2), ((0, 1, 4), 2)), [("a", "crowded", 2), ("b", "crowded", 1)]),
        (risks("abcab", ((0, 3, 1), 1)), []),
        (risks("abc", ((2,), 1)), [("c", "few-replicas", 1)]),
        (risks("abc", down=[2]), [("a", "absent", 0), ("b", "absent", 0)]),
        (risks("abcab", ((3, 1, 2), 2), down=[3]), [("b", "absent", 1), ("c", "absent", 1)]),
    ],
)  # fmt: skip
def test_each_rack_that_cannot_be_lost_is_named_with_its_cause(found, expected):
    assert expected == [each[:3] for each in found]


def test_many_partitions_are_judged_in_slices_and_the_first_are_named():
    partitions = [Copies("t", index, (0, 3, 1), (0, 3, 1), 2) for index in range(10_000)]

    def work():
        return rack_risks(dict(enumerate("abcab")), voters=(0, 1, 2), down=(), partitions=partitions)

    [risk] = run_now(work())

    assert risk.reason.startswith("without rack a, t-0, t-1, t-2 and 9997 more would refuse writes")
    assert pauses_of(work()) >= 10_000 // SLICE
