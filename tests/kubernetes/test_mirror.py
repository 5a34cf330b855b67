"""The mirror's objects as `helm template` renders them, and the manual's migration on a running cluster."""

import json
import re

import pytest

from kbroker.cli.mirror.commands import follow
from tests.kubernetes.chart import MONITORING, ONE, ROOT, SASL, render
from tests.kubernetes.cluster import LIMIT_S, CommandFailed, eventually
from tests.kubernetes.release import in_new_namespace

PAGE = (ROOT / "docs/mirror.md").read_text()
(VALUES,) = re.findall(r"```yaml\n(.*?)```", PAGE, re.DOTALL)
IN_POD = "exec", "deploy/kbroker-mirror", "--", "python3", "-m", "mirror"


def commands(containing):
    (found,) = [each for each in re.findall(r"```console\n(.*?)```", PAGE, re.DOTALL) if containing in each]
    return re.sub(r"^\$ ", "", found, flags=re.MULTILINE)


def test_the_manuals_values_add_a_mirror_that_the_brokers_admit_and_that_is_scraped():
    closed = f"networkPolicy.allowExternal=false,{MONITORING}"
    objects, without = render(closed, text=VALUES), render(closed)
    labels = objects["Deployment/kbroker-mirror"]["spec"]["template"]["metadata"]["labels"].items()
    admitted = objects["NetworkPolicy/kbroker"]["spec"]["ingress"][0]["from"]

    assert {
        f"{kind}/kbroker-mirror" for kind in ("ConfigMap", "Deployment", "PodMonitor")
    } == objects.keys() ^ without.keys()
    assert any(peer["podSelector"]["matchLabels"].items() <= labels for peer in admitted)
    assert objects["PodMonitor/kbroker-mirror"]["spec"]["selector"]["matchLabels"].items() <= labels


def test_each_value_becomes_an_option_of_the_mirror_and_restarts_its_pod():
    values = "mirror.topics={a*,b},mirror.since=1h,mirror.maxRate=50,mirror.replicationFactor=2"
    objects, before = render(values, text=VALUES), render(text=VALUES)
    wanted = json.loads(objects["ConfigMap/kbroker-mirror"]["data"]["wanted.json"])

    words = ["--from=a:1", *wanted["topics"], *wanted["exclusions"], *wanted["following"]]
    options = follow.make_context("follow", words).params

    assert (["a*", "b"], ["tmp-*"], ("console-consumer-*",), 50, 2, True) == (
        *(
            options[each]
            for each in ("included", "excluded", "excluded_groups", "megabytes_per_second", "replicas")
        ),
        options["since_ms"] > 0,
    )
    assert before["Deployment/kbroker-mirror"] != objects["Deployment/kbroker-mirror"]


def test_a_mirror_without_a_source_is_refused():
    with pytest.raises(CommandFailed, match=r"mirror\.sourceSecret"):
        render("mirror.enabled=true")


@pytest.mark.long
@pytest.mark.timeout(5 * LIMIT_S)
def test_the_pod_copies_into_a_secured_broker_cuts_over_and_forces_the_rest_without_its_source(
    release, tmp_path
):
    def states():
        report = json.loads(release.kubectl(*IN_POD, "status", "--output=json"))
        return {
            each.get("topic") or each["group"]: (each["state"], each.get("lag"))
            for rows in report.values()
            for each in rows
        }

    (tmp_path / "values.yaml").write_text(VALUES)
    with in_new_namespace(release.cluster, tmp_path) as old:
        old.install(ONE)
        for topic in "orders", "payments", "tmp-1":
            old.kbroker("produce", topic, stdin=f"first of {topic}\n")
        for group in "billing", "console-consumer-1":
            old.kbroker("consume", "orders", "--group", group, "--stop-at-end")
        (tmp_path / "old.properties").write_text(f"bootstrap.servers=kbroker.{old.namespace}:9092\n")
        release.type(commands("create secret"))
        release.install(ONE, SASL, tmp_path / "values.yaml")
        following = ("following", 0)
        eventually(
            lambda: states() == {"orders": following, "payments": following, "billing": ("copied", None)},
            "the copies",
        )

        assert "open for writing: orders\n" in release.type(commands("mirror promote --topic"))

    release.kubectl("delete", "pod", "--selector=app.kubernetes.io/component=mirror")
    eventually(
        lambda: "will restart" in release.kubectl("logs", "deploy/kbroker-mirror"),
        "a start without the source",
    )
    assert "open for writing: payments" in release.kubectl(*IN_POD, "promote", "--force")
    release.upgrade("mirror.enabled=false")

    for topic in "orders", "payments":
        release.as_admin("produce", topic, stdin="second\n")
        assert f"first of {topic}\nsecond\n" == release.as_admin("consume", topic, "--stop-at-end")
    assert "second\n" == release.as_admin("consume", "orders", "--group", "billing", "--stop-at-end")
