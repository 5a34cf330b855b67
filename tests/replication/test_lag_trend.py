"""A follower asks for a slowdown only while that can help it, and warns of a lag that stays."""

import pytest

from kbroker.replication.follower.lag_trend import LagTrend

GROWTH = 1000


def requests(shares, *, saturated_from=0, breaks=()):
    """Return the seconds in which a follower asks, if it copies these shares of the logs' growth."""
    trend, lag, copied, asked = LagTrend(), 1000 * GROWTH, 0, []
    for second, share in enumerate(shares):
        lag, copied = lag + GROWTH - int(share * GROWTH), copied + int(share * GROWTH)
        is_slowed = second >= saturated_from + 5 and len([each for each in asked if each >= second - 8]) >= 5
        if second not in breaks and trend.sample(second, lag, copied, may_ask=True, is_slowed=is_slowed).asks:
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


def seconds_of(action, lags, *, copied=GROWTH, may_ask=True, slowed=()):
    """Return the seconds whose verdicts have `action`, if a follower has these lags."""
    trend = LagTrend()
    verdicts = [
        trend.sample(second, lag, second * copied, may_ask=may_ask, is_slowed=second in slowed)
        for second, lag in enumerate(lags)
    ]
    return [second for second, verdict in enumerate(verdicts) if getattr(verdict, action)]


def test_a_lag_is_stuck_after_twenty_seconds_or_once_a_leader_has_slowed_its_producers_in_vain():
    assert [20, 21] == seconds_of("is_stuck", [5000] * 22)
    assert [7, 8] == seconds_of("is_stuck", [5000] * 9, slowed=[7, 8])


@pytest.mark.parametrize(("gain", "is_stuck"), [(40, True), (80, True), (120, False)])
def test_a_lag_that_falls_very_slowly_is_stuck_but_causes_no_warning(gain, is_stuck):
    lags = [50_000 - gain * second for second in range(60)]

    assert (list(range(20, 60)) if is_stuck else []) == seconds_of("is_stuck", lags)
    assert [] == seconds_of("warns", lags)


@pytest.mark.parametrize("jumps_at", [1, 10, 19, 30])
def test_a_falling_lag_is_not_stuck_although_it_jumps_when_another_leader_connects(jumps_at):
    lags = [50_000 - 300 * second + 50_000 * (second >= jumps_at) for second in range(60)]

    assert [] == seconds_of("is_stuck", lags)


@pytest.mark.parametrize("may_ask", [True, False])
@pytest.mark.parametrize(("copied", "rise"), [(GROWTH, 0), (100, 900), (0, GROWTH), (0, 0)])
def test_a_lag_that_does_not_fall_is_reported_every_three_minutes(copied, rise, may_ask):
    lags = [5000 + rise * second for second in range(300)]

    assert [25, 205] == seconds_of("warns", lags, copied=copied, may_ask=may_ask)


def test_a_slowdown_gets_its_trial_before_a_warning():
    assert [41] == seconds_of("warns", [5000] * 100, slowed=range(22, 45))


@pytest.mark.parametrize(("gain", "gives_up"), [(90, False), (0, True)])
def test_bursts_in_the_lag_neither_hide_a_slow_gain_nor_count_as_one(gain, gives_up):
    bursts = [0, 600, 1800, 0, 1200, 600, 1200]
    lags = [20_000 - gain * second + bursts[second % 7] for second in range(100)]

    warned = seconds_of("warns", lags, slowed=range(5, 100))

    assert [True] * gives_up == [second < 30 for second in warned]


def test_a_follower_without_a_lag_does_not_warn():
    assert [] == seconds_of("warns", [0] * 60)


def test_a_follower_that_may_not_ask_never_does():
    assert [] == seconds_of("asks", [5000] * 60, may_ask=False)
