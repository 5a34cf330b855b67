"""What members of a group tell each other, and how partitions are divided."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kbroker.client.consuming import membership
from kbroker.client.errors import ClientError

TOPICS = st.lists(st.text("abc", min_size=1, max_size=3), unique=True, max_size=3)


def test_range_assignment_gives_the_first_members_one_partition_more():
    assert {
        "a": [("t", 0), ("t", 1), ("u", 0)],
        "b": [("t", 2), ("t", 3)],
        "c": [("t", 4)],
    } == membership.by_range({"b": ["t"], "a": ["u", "t"], "c": ["t", "gone"]}, {"t": 5, "u": 1})


WANTED = st.dictionaries(st.text("xyz", min_size=1, max_size=3), TOPICS, max_size=6)
COUNTS = st.dictionaries(st.sampled_from("abc"), st.integers(0, 7))


@given(WANTED, COUNTS)
def test_every_partition_goes_to_one_member_that_wants_it(wanted, counts):
    given_out = membership.by_range(wanted, counts)

    tps = [tp for tps in given_out.values() for tp in tps]
    assert len(tps) == len(set(tps))
    asked = {topic for topics in wanted.values() for topic in topics}
    assert {(topic, part) for topic in asked for part in range(counts.get(topic, 0))} == set(tps)
    assert all(topic in wanted[member] for member, tps in given_out.items() for topic, _ in tps)


@given(TOPICS)
def test_a_subscription_is_read_as_it_was_written(topics):
    assert topics == membership.parse_subscription(membership.subscription(topics))


def test_a_newer_subscription_is_read_too():
    """Version 3: owned partitions, generation and rack stand behind what we look at."""
    newer = b"\x00\x03" + membership.subscription(["t"])[2:] + b"\x00\x00\x00\x00\x00\x00\x00\x07\xff\xff"

    assert ["t"] == membership.parse_subscription(newer)


@given(st.lists(st.tuples(st.sampled_from(["t", "u"]), st.integers(0, 9)), unique=True))
def test_an_assignment_is_read_as_it_was_written(tps):
    assert sorted(tps) == sorted(membership.parse_assignment(membership.assignment(tps)))


@given(st.binary(max_size=60))
def test_a_malformed_assignment_or_subscription_raises_only_a_client_error(data):
    assert isinstance(membership.parse_subscription(data), list)
    try:
        membership.parse_assignment(data)
    except ClientError:
        pass


def test_empty_bytes_are_an_empty_assignment_and_cut_ones_an_error():
    assert [] == membership.parse_assignment(b"")
    with pytest.raises(ClientError):
        membership.parse_assignment(b"\x00")
