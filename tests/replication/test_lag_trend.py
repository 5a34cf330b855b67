"""A follower asks for a slowdown only while that can help it."""

import pytest

from kbroker.replication.follower.lag_watch import LagTrend

GROWTH = 1000


def requests(shares, *, saturated_from=0, breaks=()):
    """Return the seconds in which a follower asks, if it copies these shares of the logs' growth."""
    trend, lag, copied, asked = LagTrend(), 1000 * GROWTH, 0, []
    for second, share in enumerate(shares):
        lag, copied = lag + GROWTH - int(share * GROWTH), copied + int(share * GROWTH)
        is_slowed = second >= saturated_from + 5 and len([each for each in asked if each >= second - 8]) >= 5
        if second not in breaks and trend.wants_slowdown(second, lag, copied, is_slowed=is_slowed):
            asked.append(second)
    return asked


def test_a_follower_that_gains_asks_until_it_has_caught_up():
    assert list(range(300)) == requests([1] * 6 + [1.28] * 294)


def test_a_follower_that_does_not_gain_in_twenty_seconds_asks_again_after_three_minutes():
    assert [*range(24), *range(204, 228)] == requests([1] * 300)


def test_a_trial_begins_only_when_a_leader_slows_its_producers():
    assert list(range(124)) == requests([1] * 200, saturated_from=100)


def test_reconnects_do_not_prolong_a_trial_without_end():
    assert 30 > max(requests([1] * 200, breaks=range(10, 200, 10)))


@pytest.mark.parametrize("share", [0, 0.4, 2])
def test_a_follower_that_is_far_too_slow_or_fast_enough_ends_its_requests_after_five_seconds(share):
    assert list(range(5)) == requests([share] * 60)


def test_a_follower_that_stops_gaining_gives_up_within_twenty_seconds():
    assert 110 < max(requests([1.28] * 100 + [1] * 100)) < 120
