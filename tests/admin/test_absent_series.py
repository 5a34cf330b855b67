"""Alerts fire although the fault removes the broker's own series. In promtool's notation, `1x4` is 1 in minutes 0 to 4."""

import pytest

from tests.support.prometheus import RULES, assert_firing, broker_series

pytestmark = pytest.mark.slow

MISSING = "A broker of kbroker-headless in shop is missing from Prometheus's targets."
THREE = {"up": "1x20", "kbroker_brokers": "3x20"}
GONE_IN_MINUTE_5 = {"up": "1x4 stale", "kbroker_brokers": "3x4 stale"}


def survivors(*ids, **values):
    return {name: text for id in ids for name, text in broker_series(id, **THREE | values).items()}


def test_a_broker_whose_target_vanishes_is_down_after_two_minutes_also_beside_another_cluster(tmp_path):
    series = survivors(0, 1, kbroker_fenced_brokers="0x4 1x15") | broker_series(2, **GONE_IN_MINUTE_5)
    series |= broker_series(0, "other", up="1x20", kbroker_brokers="1x20", kbroker_fenced_brokers="0x20")

    assert_firing(RULES, series, "KbrokerDown", {6: [], 7: [MISSING], 20: [MISSING]}, tmp_path)


def test_a_vanished_majority_is_down_although_no_controller_fences_it(tmp_path):
    series = survivors(0, kbroker_fenced_brokers="0x20", kbroker_controller_id="1x4 -1x15")
    series |= broker_series(1, **GONE_IN_MINUTE_5) | broker_series(2, **GONE_IN_MINUTE_5)

    assert_firing(RULES, series, "KbrokerDown", {6: [], 7: [MISSING]}, tmp_path)


def test_a_target_that_does_not_respond_raises_one_alert_with_its_name(tmp_path):
    series = survivors(0, 1, kbroker_fenced_brokers="1x20") | broker_series(2, up="0x20")

    assert_firing(RULES, series, "KbrokerDown", {10: ["Prometheus cannot scrape kbroker-2."]}, tmp_path)


def test_a_removed_broker_is_not_down_even_if_it_is_unregistered_a_minute_late(tmp_path):
    series = survivors(0, 1, 2, kbroker_brokers="4x6 3x13", kbroker_fenced_brokers="0x4 1 1 0x13")
    series |= broker_series(3, up="1x4 stale", kbroker_brokers="4x4 stale")

    assert_firing(RULES, series, "KbrokerDown", {minute: [] for minute in range(20)}, tmp_path)


def test_serving_brokers_that_another_prometheus_scrapes_are_not_down(tmp_path):
    series = survivors(0, kbroker_fenced_brokers="0x20", kbroker_controller_id="1x20")

    assert_firing(RULES, series, "KbrokerDown", {10: []}, tmp_path)


def test_a_job_without_targets_is_down(tmp_path):
    missing = "A broker of kbroker is missing from Prometheus's targets."

    assert_firing(RULES, broker_series(0, **GONE_IN_MINUTE_5), "KbrokerDown", {6: [], 7: [missing]}, tmp_path)


def test_a_broker_that_ends_in_each_recovery_is_not_ready_and_one_that_stays_down_is_only_down(tmp_path):
    series = broker_series(0, up="1 1 0 " * 7, kbroker_ready="0 0 stale " * 7)
    series |= broker_series(1, up="1 0x20", kbroker_ready="1 stale")
    not_ready = ["kbroker-0 has started but is not ready."]

    assert_firing(RULES, series, "KbrokerNotReady", {9: [], 10: not_ready, 11: not_ready}, tmp_path)
