from itertools import combinations

import pytest

from kbroker.cluster.voters import Voters


@pytest.mark.parametrize(("count", "majority"), [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3)])
def test_a_majority_is_more_than_half_of_the_voters(count, majority):
    voters = Voters(range(count))

    assert all(map(voters.is_majority, combinations(voters, majority)))
    assert not any(map(voters.is_majority, combinations(voters, majority - 1)))


def test_brokers_without_a_vote_and_repeated_voters_make_no_majority():
    assert not Voters([0, 1, 2]).is_majority([1, 1, 3, 4])


def test_the_order_of_the_configured_voters_does_not_matter():
    assert (0, 2, 7) == Voters([7, 0, 2]).ids
