"""The times at which the alerts on groups begin and end. In promtool's notation, `0+60x4` rises by 60 for four minutes."""

import re

import pytest

from kbroker.unread_losses import IDLE_OFFSETS_MAX, MARKER_OFFSETS_MAX
from tests.support.prometheus import RULES, assert_firing

pytestmark = pytest.mark.slow

GONE, WRITTEN = "KbrokerConsumerGone", "KbrokerDeadLettersWritten"
DELETED = "KbrokerUnreadDeleted"
GROUP, PARTITION = 'group="billing"', 'topic="orders", partition="0"'


def on(broker, metric, *labels):
    return f'kbroker_{metric}{{job="kbroker", instance="kbroker-{broker}", {", ".join(labels)}}}'


def billing(*, members="1x29 0x400", committed="0+60x29 1800x400", lag="0x29 0+60x400", end="0+60x430"):
    """Return the series of a group, by default of one that dies in minute 30. Without `lag` its topic is elsewhere."""
    series = {
        on(0, "group_members", GROUP): members,
        on(0, "group_committed_offset", GROUP, PARTITION): committed,
        on(1, "partition_high_watermark", PARTITION): end,
        on(2, "partition_high_watermark", PARTITION): end,
    }
    return series | ({on(0, "group_lag", GROUP, PARTITION): lag} if lag else {})


def gone(lag):
    return [f'Group "billing" has a lag of {lag} in orders, and no member reads that topic.']


@pytest.mark.parametrize("where", [{}, {"lag": None}], ids=["on its coordinator", "elsewhere"])
def test_a_dead_consumer_is_reported_from_a_quarter_of_an_hour_until_it_counts_as_abandoned(tmp_path, where):
    rules = [without_value(rule) for rule in RULES]

    assert_firing(rules, billing(**where), GONE, {43: [], 46: gone("N"), 385: gone("N"), 391: []}, tmp_path)


@pytest.mark.parametrize("lag", ["0x29 0+20x4 100x400", None], ids=["on its coordinator", "elsewhere"])
def test_the_alert_names_the_lag_and_ends_an_hour_after_the_last_record(tmp_path, lag):
    series = billing(lag=lag, end="0+60x29 1800+20x4 1900x400")

    assert_firing(RULES, series, GONE, {50: gone(100), 90: gone(100), 96: []}, tmp_path)


@pytest.mark.parametrize(
    "series",
    [
        billing(members="0x430"),
        billing(members="1x29 0x9 1x400"),
        billing(committed="0+30x430", lag="0+30x430"),
        billing(lag="0x430", end="0+60x29 1800x400"),
        billing(lag=None, end="0+60x29 1800x400"),
    ],
    ids=["abandoned", "restarted", "commits without members", "caught up", "caught up elsewhere"],
)
def test_other_groups_without_members_stay_silent(tmp_path, series):
    assert_firing(RULES, series, GONE, {minute: [] for minute in range(0, 120, 2)}, tmp_path)


def test_a_dead_consumer_is_still_reported_after_its_coordinator_has_moved(tmp_path):
    series = billing(
        members="1x29 0x9 stale", committed="0+60x29 1800x9 stale", lag=None, end="0+60x30 1900x99"
    )
    series[on(1, "group_members", GROUP)] = "_x40 0x90"
    series[on(1, "group_committed_offset", GROUP, PARTITION)] = "_x40 1800x90"

    assert_firing(RULES, series, GONE, {46: gone(100), 60: gone(100)}, tmp_path)


def test_dead_letters_on_two_brokers_raise_one_alert_until_half_an_hour_after_the_last(tmp_path):
    series = {
        on(0, "group_dead_letter_age_seconds", GROUP): "_x5 0+60x59",
        on(1, "group_dead_letter_age_seconds", GROUP): "_x10 0+60x59",
    }
    written = ['Group "billing" wrote its last dead letter N ago.']

    rules = [without_value(rule) for rule in RULES]
    assert_firing(rules, series, WRITTEN, {4: [], 6: written, 39: written, 40: []}, tmp_path)


def in_partition(index, *, committed, start):
    """Return billing's offset in a partition that is on other brokers, one of which is a follower that lags."""
    partition = f'topic="orders", partition="{index}"'
    return {
        on(0, "group_committed_offset", GROUP, partition): committed,
        on(1, "partition_log_start_offset", partition): start,
        on(2, "partition_log_start_offset", partition): "0x1500",
    }


def lost(count):
    return [f'Group "billing" has lost up to {count} records of orders, which were deleted unread.']


def test_a_loss_is_summed_over_partitions_and_reported_for_a_day_in_each(tmp_path):
    series = in_partition(0, committed="10x1500", start="0x9 2000010x1490")
    series |= in_partition(1, committed="10x1500", start=f"{10 + MARKER_OFFSETS_MAX}x29 12x1470")
    series |= in_partition(2, committed="500x1500", start="0x1500")
    expected = {11: [], 12: lost(2000000), 32: lost(2000002), 1449: lost(2000002), 1452: lost(2), 1470: []}

    assert_firing(RULES, series, DELETED, expected, tmp_path)


@pytest.mark.parametrize("subscribed", [0, 1])
def test_a_small_gap_is_no_loss_only_for_a_running_group_in_an_empty_partition(subscribed, tmp_path):
    series = {on(0, "group_subscribed", GROUP, 'topic="orders"'): f"{subscribed}x9"}
    for index, (gap, left) in enumerate([(IDLE_OFFSETS_MAX, 0), (IDLE_OFFSETS_MAX + 1, 0), (2, 1)]):
        series |= in_partition(index, committed="0x9", start=f"{gap}x9")
        series[on(1, "partition_high_watermark", f'topic="orders", partition="{index}"')] = f"{gap + left}x9"

    assert_firing(RULES, series, DELETED, {5: lost(103 if subscribed else 203)}, tmp_path)


def test_a_group_that_loses_records_every_day_is_reported_every_day(tmp_path):
    series = in_partition(0, committed="10x599 20x900", start="20x1429 50x70")

    assert_firing(RULES, series, DELETED, {599: lost(10), 600: [], 1450: lost(30)}, tmp_path)


def test_records_that_are_deleted_just_before_their_commit_are_not_lost(tmp_path):
    series = in_partition(0, committed="10x11 50x20", start="0x9 50x22")

    assert_firing(RULES, series, DELETED, {minute: [] for minute in range(20)}, tmp_path)


def without_value(rule):
    """Replace the value in a description, which `assert_firing` makes a label: each change would begin `for` anew."""
    description = re.sub(r"{{ \$value[^}]*}}", "N", rule["annotations"]["description"])
    return rule | {"annotations": {"description": description}}
