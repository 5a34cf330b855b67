"""The policy for voters, step by step until it has settled."""

from collections import Counter
from itertools import combinations

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from kbroker.cluster.controller.voter_policy import Member, Presence, next_step, size_for

READY, BEHIND, FENCED, AWAY = Presence
STEPS_MAX = 30


def brokers(racks, **changed):
    """Return a ready member for each letter. `b2=Member(...)` replaces broker 2, which keeps its rack."""
    return {
        id: changed.get(f"b{id}", Member())._replace(rack=None if rack == "-" else rack)
        for id, rack in enumerate(racks)
    }


def has_majority(members, voters):
    return 2 * sum(members[id].is_ready for id in voters) > len(voters)


def settle(members, voters, count=3, leader=None):
    """Return the steps as text, and the last set. Each step must leave a live majority and give a new set."""
    voters, steps = frozenset(voters), []
    seen = {voters}
    while True:
        if leader not in voters:
            leader = min(id for id in voters if members[id].is_ready)
        step = next_step(members, voters, leader=leader, count=count)
        if step is None:
            return " ".join(steps), sorted(voters)
        assert step.promote == (step.broker not in voters)
        voters ^= {step.broker}
        steps.append(f"{'+' if step.promote else '-'}{step.broker}")
        assert has_majority(members, voters), steps
        assert voters not in seen, steps
        assert len(steps) < STEPS_MAX, steps
        seen.add(voters)


@pytest.mark.parametrize(
    "count, sizes", [(3, [1, 1, 3, 3, 3, 3]), (5, [1, 1, 3, 3, 5, 5]), (4, [1, 1, 3, 4, 4, 4]), (1, [1] * 6)]
)
def test_too_few_brokers_have_an_odd_number_of_voters(count, sizes):
    assert sizes == [len(settle(brokers("-" * n), [0], count)[1]) for n in range(1, 7)]


def test_one_voter_grows_only_when_two_candidates_are_ready():
    assert "" == settle(brokers("---", b2=Member(BEHIND)), [0])[0]
    assert "+1 +2" == settle(brokers("---"), [0])[0]


def test_a_voter_that_stays_away_is_demoted_before_its_successor_is_promoted():
    assert "-1 +3" == settle(brokers("----", b1=Member(AWAY)), [0, 1, 2])[0]


def test_a_voter_keeps_its_vote_while_it_restarts_and_while_no_candidate_runs():
    assert "" == settle(brokers("----", b1=Member(FENCED)), [0, 1, 2])[0]
    assert "" == settle(brokers("----", b1=Member(AWAY), b3=Member(FENCED)), [0, 1, 2])[0]


def test_two_lost_voters_of_five_with_one_candidate_leave_five_voters():
    members = brokers("------", b3=Member(AWAY), b4=Member(AWAY))

    assert ("-4 +5", [0, 1, 2, 3, 5]) == settle(members, range(5), count=5)


def test_a_leaving_voter_that_runs_is_demoted_after_its_successor_is_promoted():
    assert "+3 -0" == settle(brokers("----", b0=Member(leaving=True)), [0, 1, 2])[0]


def test_a_vote_leaves_a_crowded_rack_and_spares_the_leader():
    assert "+4 -0" == settle(brokers("aabbc"), [0, 1, 2], leader=1)[0]


def test_no_vote_moves_for_racks_while_a_voter_is_down():
    assert "" == settle(brokers("aabbc", b2=Member(FENCED)), [0, 1, 2])[0]


def test_the_successor_of_a_voter_comes_from_its_rack():
    assert [0, 1, 5] == settle(brokers("abcabc", b2=Member(AWAY)), [0, 1, 2])[1]


def test_a_wish_moves_a_vote_and_without_the_policy_only_adds_or_removes_one():
    added, removed = brokers("----", b3=Member(wish=True)), brokers("----", b1=Member(wish=False))

    assert ("+3 -2", "+3 -1") == (settle(added, [0, 1, 2])[0], settle(removed, [0, 1, 2])[0])
    assert ("+3", "-1") == (settle(added, [0, 1, 2], None)[0], settle(removed, [0, 1, 2], None)[0])


def test_without_the_policy_no_vote_moves_by_itself():
    assert "" == settle(brokers("aaabc", b1=Member(AWAY)), [0, 1, 2], count=None)[0]


@st.composite
def clusters(
    draw, presences=(READY, READY, READY, BEHIND, FENCED, AWAY), wishes=(None, None, None, True, False)
):
    member = st.builds(
        Member,
        st.sampled_from(presences),
        st.sampled_from(["a", "b", "c", None]),
        st.sampled_from([False, False, False, True]),
        st.sampled_from(wishes),
    )
    members = dict(enumerate(draw(st.lists(member, min_size=1, max_size=9))))
    voters = draw(st.sets(st.sampled_from(list(members)), min_size=1))
    assume(has_majority(members, voters))
    return members, voters


@given(clusters(), st.sampled_from([None, 1, 2, 3, 3, 4, 5, 7]))
def test_the_policy_ends_never_returns_to_a_set_and_always_leaves_a_live_majority(cluster, count):
    members, voters = cluster

    _, settled = settle(members, voters, count)

    for leader in settled:
        assert None is next_step(members, settled, leader=leader, count=count)


@given(clusters(presences=[READY], wishes=[None]), st.sampled_from([1, 2, 3, 4, 5, 7]))
def test_running_brokers_end_with_the_number_of_voters_and_the_best_spread(cluster, count):
    members, voters = cluster
    staying = [id for id, each in members.items() if not each.leaving]
    assume(staying)

    def crowding(ids):
        return sorted(Counter(members[id].rack for id in ids).values(), reverse=True)

    _, settled = settle(members, voters, count)

    assert set(settled) <= set(staying)
    assert min(map(crowding, combinations(staying, size_for(members, count)))) == crowding(settled)


@given(clusters(wishes=[None]))
def test_a_failure_alone_never_leaves_fewer_voters(cluster):
    members, voters = cluster
    members = {id: each._replace(leaving=False) for id, each in members.items()}

    assert len(voters) == len(settle(members, voters, count=len(voters))[1])
