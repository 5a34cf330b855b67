"""The chart's KbrokerDown knows how many pods its release wants. In promtool's notation, `1x9` is 1 in minutes 0 to 9."""

import pytest

from tests.kubernetes.chart import MONITORING, ONE, render
from tests.support.prometheus import assert_firing, broker_series

MANAGED = "metrics.podMonitoring.enabled=true,metrics.podMonitoring.rules=true"
MAINTENANCE = "maintenance.enabled=true"
MISSING = ["A broker of kbroker-headless in shop is missing from Prometheus's targets."]


def rules_of(*values, release="kbroker"):
    objects = render(*values, release=release).values()
    (rules,) = [each for each in objects if each["kind"] in ("PrometheusRule", "Rules")]
    return rules["spec"]["groups"][0]["rules"]


def targets(count, namespace="shop", **labels):
    return {
        name: values
        for id in range(count)
        for name, values in broker_series(id, namespace, **labels, up="1x9").items()
    }


@pytest.mark.parametrize(
    "values, pods, firing",
    [
        ("replicaCount=3", 3, []),
        ("replicaCount=3", 2, MISSING),
        ("replicaCount=4", 3, MISSING),
        ("replicaCount=3", 4, []),
        (ONE, 0, MISSING),
        (MAINTENANCE, 0, []),
    ],
    ids=["all run", "new release", "growing", "shrinking", "single broker", "maintenance"],
)
def test_a_wanted_pod_that_never_starts_is_down_after_two_minutes(tmp_path, values, pods, firing):
    series = targets(pods) | targets(3, "other")

    assert_firing(rules_of(MONITORING, values), series, "KbrokerDown", {1: [], 2: firing}, tmp_path)


def test_a_pod_that_both_the_chart_and_the_other_brokers_miss_raises_one_alert(tmp_path):
    series = targets(2) | broker_series(0, kbroker_brokers="3x9", kbroker_fenced_brokers="1x9")

    assert_firing(rules_of(MONITORING), series, "KbrokerDown", {2: MISSING}, tmp_path)


@pytest.mark.parametrize("values", [MONITORING, MANAGED, "metrics.prometheusRule.enabled=true"])
def test_the_only_release_raises_no_alert_in_maintenance(tmp_path, values):
    assert_firing(rules_of(values, MAINTENANCE), {}, "KbrokerDown", {9: []}, tmp_path)


def test_rules_without_the_charts_service_monitor_expect_none_of_its_labels(tmp_path):
    rules = rules_of("metrics.prometheusRule.enabled=true")

    assert_firing(rules, targets(3, "", service=""), "KbrokerDown", {9: []}, tmp_path)


@pytest.mark.parametrize(
    "pods, firing", [(3, []), (2, ["A broker of a-kbroker in shop is missing from Prometheus's targets."])]
)
def test_managed_prometheus_counts_the_pods_of_the_releases_job(tmp_path, pods, firing):
    series = targets(pods, job="a-kbroker", service="")

    assert_firing(rules_of(MANAGED, release="a"), series, "KbrokerDown", {1: [], 2: firing}, tmp_path)
