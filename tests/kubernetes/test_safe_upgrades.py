"""Upgrades and rollbacks on a real cluster that must keep the clients, the records and the protections of a release."""

from __future__ import annotations

import base64
import json
import sys
from contextlib import closing

import pytest
import yaml

from bench.builds import build_of
from kbroker import __version__
from tests.kubernetes.chart import (
    CHART,
    CHART_0_25,
    NODE_PORT,
    ONE,
    ROOT,
    SASL,
    commands,
    example,
    flags,
    render,
)
from tests.kubernetes.cluster import LIMIT_S, CommandFailed
from tests.kubernetes.images import save_earlier_image
from tests.kubernetes.release import PODS
from tests.kubernetes.simulated import events_of
from tests.kubernetes.steps import QUICK
from tests.kubernetes.traffic import HERE, Load
from tools import conda

pytestmark = [pytest.mark.long, pytest.mark.timeout(6 * LIMIT_S)]

VERSION_0_25 = "73f19e44"
FOREVER = r"overrideConfiguration.log\.retention\.ms=-1"
TOPIC = r"provisioning.topics[0].name=orders,provisioning.topics[0].config.retention\.ms"


def upgrade_with_only(release, *values, more=()):
    """Upgrade without reusing any value."""
    options = ["--values=-", *flags(values), "--wait", "--timeout=10m", *more]
    release.helm("upgrade", "kbroker", CHART, *options, stdin=json.dumps(release.cluster.values))


def policies(release):
    return {each["metadata"]["name"]: each["spec"] for each in release.get("networkpolicies")["items"]}


def acls(release):
    return set(release.as_admin("acl", "list").splitlines())


def test_a_secured_release_of_0_25_upgrades_with_its_values_and_not_without_them(local_cluster, release):
    source, archive = build_of(VERSION_0_25, root=ROOT, compiled=False), release.folder / "earlier.tar"
    save_earlier_image(source, "kbroker:0.25", archive)
    local_cluster.add_image(archive)
    values = yaml.safe_load(example("authorization: true"))
    values["provisioning"]["topics"].append({"name": "load", "partitions": 3, "config": {"retention.ms": -1}})
    values["provisioning"]["acls"] += [
        {"principal": "User:shop", "operations": ["Read", "Write"], "topic": "load"},
        {"principal": "User:shop", "operations": ["Read"], "group": "librdkafka-", "prefixed": True},
    ]
    (file := release.folder / "values.yaml").write_text(json.dumps(values))
    own = (file, NODE_PORT, FOREVER)
    release.install(*own, "image.tag=0.25", chart=CHART_0_25)
    assert "0.25.0" in release.inside("kbroker", "--version")
    address, before = release.follow_notes(), (release.secrets(), policies(release), acls(release))
    password = base64.b64decode(release.secrets()["kbroker-users"]["shop"]).decode()
    login = ["sasl.mechanism=SCRAM-SHA-512", "sasl.username=shop", f"sasl.password={password}"]

    with closing(Load(release, "shop", sys.executable, HERE / "load.py", address, *login)) as load:
        load.wait_for_traffic()
        containers = release.containers()
        with pytest.raises(CommandFailed, match=r"(?s)client would lose TLS and auth.*log\.retention\.ms"):
            upgrade_with_only(release)
        assert containers == release.containers()

        # The first replaced broker runs the new version, but its pod does not become ready in time.
        stalling = ["--set=startupProbe.initialDelaySeconds=3600", "--atomic", "--timeout=90s"]
        with pytest.raises(CommandFailed, match="has been rolled back"):
            upgrade_with_only(release, *own, more=stalling)
        assert [PODS[2]] == list(dict(release.containers().items() - containers.items()))
        assert "0.25.0" in release.inside("kbroker", "--version", pod=PODS[2])
        load.wait_for_traffic()

        upgrade_with_only(release, *own)
        load.wait_for_traffic()
        acknowledged = load.finish()

    assert acknowledged <= set(release.as_admin("consume", "load", "-e", "-f", r"%p:%o:%s\n").split())
    assert [True] * 3 == [__version__ in release.inside("kbroker", "--version", pod=pod) for pod in PODS]
    assert before == (release.secrets(), policies(release), acls(release))
    assert "ok\texternal: broker 2: consume" in release.test()

    with pytest.raises(CommandFailed, match="refused as an upgrade"):
        release.helm("rollback", "kbroker", "2")
    release.type(commands("pending-rollback"))

    upgraded = json.loads(release.helm("status", "kbroker", "--output=json"))["version"]
    del values["provisioning"]["acls"][1:3]
    file.write_text(json.dumps(values))
    upgrade_with_only(release, *own)
    assert {each for each in before[2] if "billing" not in each} == acls(release)
    release.helm("rollback", "kbroker", upgraded, "--wait")
    assert before[2] == acls(release)


@pytest.mark.parametrize("helm_version", [3, 4])
def test_a_failed_upgrade_with_a_longer_retention_and_a_login_is_rolled_back(
    cluster, release, monkeypatch, helm_version
):
    if helm_version == 4:
        monkeypatch.setattr(cluster, "helm_program", conda.install(conda.HELM_4) / "helm")
    release.install(ONE, QUICK)
    release.kbroker("produce", "greetings", stdin="hello\n")
    atomic = "--atomic" if helm_version == 3 else "--rollback-on-failure"

    # The provisioning job fails, so the broker has started with the new values.
    with pytest.raises(CommandFailed, match=r"(?s)has been rolled back.*kbroker-provisioning"):
        upgrade_with_only(release, QUICK, FOREVER, SASL, f"{TOPIC}=soon", more=[atomic])

    assert "hello\n" == release.kbroker("consume", "greetings", "--stop-at-end")
    assert "168" == release.kbroker("config", "get", "broker", "0", "log.retention.hours").strip()


def test_a_longer_retention_is_rolled_back_and_a_shorter_one_is_provisioned_once_confirmed(release):
    def retention_ms():
        return json.loads(release.kbroker("topic", "describe", "orders", "-ojson"))["configs"]["retention.ms"]

    release.install(QUICK, r"overrideConfiguration.log\.retention\.hours=72", f"{TOPIC}=604800000")
    for topic in ("orders", "greetings"):
        release.kbroker("produce", topic, stdin="hello\n")
    release.upgrade(FOREVER)
    before = release.containers()

    release.helm("rollback", "kbroker", "--wait")
    assert set() == before.items() & release.containers().items()
    assert "hello\n" == release.kbroker("consume", "greetings", "--stop-at-end")

    release.upgrade_confirmed(f"{TOPIC}=604800")
    assert "604800" == retention_ms()
    release.kbroker("topic", "alter", "orders", "--config=retention.ms=-1")
    with pytest.raises(CommandFailed, match="would delete records of topic orders"):
        release.upgrade()
    with pytest.raises(CommandFailed, match="failed\tprovisioning\t"):
        release.test()
    assert "-1" == retention_ms()


def test_an_open_release_stays_open_with_helm_and_is_refused_without_lookup(release):
    values = (ONE, QUICK, "console.enabled=true")
    release.install(*values, chart=CHART_0_25)
    before = policies(release)

    # Argo CD runs the hooks of both events before a sync.
    objects = render(*values, text=json.dumps(release.cluster.values), namespace=release.namespace)
    hooks = [each for each in objects.values() if {"pre-install", "pre-upgrade"} & set(events_of(each))]
    release.kubectl("apply", "--filename=-", stdin="".join(map(json.dumps, hooks)))
    release.kubectl("wait", "job/kbroker-preflight", "--for=condition=Failed", f"--timeout={LIMIT_S}s")
    assert "Set networkPolicy.allowExternal=true" in release.kubectl("logs", "job/kbroker-preflight")

    upgrade_with_only(release, *values)
    assert before == policies(release)
    assert "ok\tconsole\t" in release.test()
