"""The assignors `uniform` and `range`: complete, balanced, sticky, and in short steps."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kbroker.cooperative import run_now
from kbroker.groups.consumer.assignors import ASSIGNORS, assign_range, assign_uniform, enabled
from kbroker.groups.target import Subscriber

A, B, C = b"a", b"b", b"c"


def assign(assignor, subscriptions, counts, previous=None, instances=None):
    members = [
        Subscriber(name, (instances or {}).get(name), frozenset(topics), (previous or {}).get(name, {}))
        for name, topics in subscriptions.items()
    ]
    used = {topic: counts[topic] for topics in subscriptions.values() for topic in topics}
    return run_now(assignor(members, used))


def owners(assignments):
    pairs = [((topic, at), name) for name, own in assignments.items() for topic in own for at in own[topic]]
    assert len(pairs) == len(dict(pairs)), "a partition has two owners"
    return dict(pairs)


def loads(assignments):
    return {name: sum(map(len, own.values())) for name, own in assignments.items()}


counts = st.fixed_dictionaries({topic: st.integers(1, 12) for topic in (A, B, C)})
names = st.sampled_from("mnopqrs")
subscriptions = st.dictionaries(names, st.sets(st.sampled_from([A, B, C])))


@pytest.mark.parametrize("assignor", ASSIGNORS.values())
@given(counts, counts, subscriptions, subscriptions)
def test_each_partition_goes_to_one_subscriber(assignor, old_counts, counts, before, after):
    previous = assign(assignor, before, old_counts)

    found = owners(assign(assignor, after, counts, previous))

    assert {
        (topic, at) for topics in after.values() for topic in topics for at in range(counts[topic])
    } == set(found)
    assert all(topic in after[name] for (topic, _), name in found.items())


@given(counts, st.sets(names, min_size=1), st.sets(names, min_size=1))
def test_uniform_moves_as_few_partitions_as_possible(counts, before, after):
    previous = assign(assign_uniform, dict.fromkeys(before, counts), counts)

    found = assign(assign_uniform, dict.fromkeys(after, counts), counts, previous)

    share, extra = divmod(sum(counts.values()), len(after))
    assert set(loads(found).values()) <= {share, share + 1}
    had = [loads(previous).get(name, 0) for name in after]
    most = sum(min(load, share) for load in had) + min(extra, sum(load > share for load in had))
    assert most == len(owners(found).items() & owners(previous).items())


@given(counts, subscriptions, subscriptions)
def test_uniform_leaves_no_move_that_evens_out_different_subscriptions(counts, before, after):
    found = assign(assign_uniform, after, counts, assign(assign_uniform, before, counts))

    load = loads(found)
    for (topic, _), owner in owners(found).items():
        assert all(load[owner] <= load[other] + 1 for other in after if topic in after[other])
    assert found == assign(assign_uniform, after, counts, found)


def test_uniform_gives_a_partition_that_two_members_had_to_one():
    both = {name: {A: frozenset({0, 1})} for name in "mn"}

    assert {(A, 0): "m", (A, 1): "n"} == owners(assign(assign_uniform, {"m": [A], "n": [A]}, {A: 2}, both))


def test_range_gives_equal_topics_equal_ranges():
    found = assign(assign_range, dict.fromkeys("onm", (A, B)), {A: 7, B: 7})

    ranges = {"m": {0, 1, 2}, "n": {3, 4}, "o": {5, 6}}
    assert {name: {A: some, B: some} for name, some in ranges.items()} == found


def test_range_orders_static_members_first_and_by_instance_id():
    found = assign(assign_range, dict.fromkeys("mno", (A,)), {A: 3}, instances={"n": "z", "o": "y"})

    assert {(A, 0): "o", (A, 1): "n", (A, 2): "m"} == owners(found)


@pytest.mark.parametrize(
    ("configured", "expected"),
    [
        (["range"], ["range"]),
        (["org.apache.kafka.coordinator.group.assignor.RangeAssignor", "uniform"], ["range", "uniform"]),
        (["com.example.Own", "range"], ["range"]),
        (["com.example.Own"], ["uniform", "range"]),
    ],
)
def test_assignors_are_enabled_by_name_or_by_kafkas_class(configured, expected):
    assert expected == enabled(configured)
