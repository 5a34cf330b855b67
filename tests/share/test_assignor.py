"""The assignor of share groups."""

from collections import Counter

import pytest

from kbroker.cooperative import run_now
from kbroker.groups.share.assignor import assign
from kbroker.groups.target import Subscriber

COUNTS = {b"a": 4, b"b": 2}


def assigned(size, previous=None):
    members = [
        Subscriber(f"m{n}", None, frozenset(COUNTS), (previous or {}).get(f"m{n}", {})) for n in range(size)
    ]
    return run_now(assign(members, COUNTS))


def pairs(target):
    return {(member, topic, at) for member, of in target.items() for topic, some in of.items() for at in some}


@pytest.mark.parametrize("size", range(1, 15))
def test_members_and_partitions_have_even_loads_and_a_newcomer_moves_only_its_own(size):
    before = assigned(size)
    after = pairs(assigned(size + 1, before))

    by_member, by_partition = Counter(pair[0] for pair in after), Counter(pair[1:] for pair in after)
    assert (size + 1, 6) == (len(by_member), len(by_partition))
    assert all(max(loads.values()) - min(loads.values()) <= 1 for loads in (by_member, by_partition))
    assert {f"m{size}"} == {pair[0] for pair in after - pairs(before)}


def test_a_member_gets_only_topics_that_it_subscribes_to():
    members = [
        Subscriber("both", None, frozenset(COUNTS), {}),
        Subscriber("one", None, frozenset([b"b"]), {b"a": frozenset([0]), b"b": frozenset([1, 7])}),
        Subscriber("none", None, frozenset(), {}),
    ]

    target = run_now(assign(members, COUNTS))

    assert {"both": {b"a": {0, 1, 2, 3}, b"b": {0}}, "one": {b"b": {1}}, "none": {}} == target
