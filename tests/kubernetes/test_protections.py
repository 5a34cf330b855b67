"""Upgrades that would drop a retention, the bucket, TLS or authentication, and their confirmation. Needs only Helm."""

from __future__ import annotations

import importlib
import json
import sys

import pytest
from click.testing import CliRunner

import kbroker
from kbroker import cli
from kbroker.config import Settings
from kbroker.config.properties import parse_properties
from kbroker.errors import StartError
from tests.kubernetes.chart import CHART, SASL, mounted_options, render
from tests.kubernetes.simulated import Refused, SimulatedRelease
from tests.support import inside
from tests.support.acls import AUTHORIZER
from tests.support.peers import free_ports

MS, MINUTES, HOURS, POLICY = (
    "log.retention.ms",
    "log.retention.minutes",
    "log.retention.hours",
    "log.cleanup.policy",
)
BUCKET = "bucket.url=file:///backups/1"
POLICY_VARIABLE = {"name": "KAFKA_LOG_CLEANUP_POLICY", "value": "compact"}
WITHOUT_ACLS = {"kbroker.adopt.without.acls": True}


@pytest.fixture
def simulated(tmp_path):
    return SimulatedRelease(tmp_path)


@pytest.fixture
def dropped(monkeypatch):
    """Return the chart's comparison of two sets of options, which it reads as variables."""
    monkeypatch.syspath_prepend(CHART / "scripts")
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    protections = importlib.import_module("protections")

    def compare(*both):
        named = [
            {"KAFKA_" + name.upper().replace(".", "_"): text for name, text in each.items()} for each in both
        ]
        return sorted(protections.dropped(*(protections.Options("", each) for each in named)))

    yield compare
    for script in (CHART / "scripts").glob("*.py"):
        sys.modules.pop(script.stem, None)


@pytest.mark.parametrize(
    "old, new, lost",
    [
        ({MS: "-1"}, {}, [MS]),
        ({MINUTES: "10081"}, {}, [MINUTES]),
        ({HOURS: "169", POLICY: "compact"}, {}, [POLICY, HOURS]),
        ({MS: None}, {}, [MS]),  # from a secret
        ({f"{MS}.file": "/mnt/retention"}, {}, [MS]),
        ({MS: "172800000", HOURS: "24"}, {HOURS: "24"}, [MS]),
        ({MS: "-1", HOURS: None}, {HOURS: "24"}, [MS]),
        ({POLICY: ""}, {}, [POLICY]),
        ({HOURS: "168", POLICY: "compact,delete"}, {}, []),
        ({MS: "1000", HOURS: "-1"}, {}, []),
        ({MS: "-1", POLICY: "compact"}, {MS: "1", POLICY: "delete"}, []),
        ({MS: "-1"}, {HOURS: "1"}, []),
        ({MS: None}, {MS: "1000"}, []),
        ({MS: "-1", HOURS: "24"}, {HOURS: "48"}, []),
        ({MS: "-1", HOURS: "24"}, {MS: "-1"}, []),
        ({"kbroker.bucket.url": "gs://a/1"}, {}, ["bucket.url"]),
        ({"kbroker.bucket.url": "gs://a/1"}, {"kbroker.bucket.url": "gs://a/2"}, []),
    ],
)
def test_only_an_omitted_option_that_kept_more_records_is_a_loss(dropped, old, new, lost):
    assert lost == [each.split()[5].rstrip(",") for each in dropped(old, new)]


def listeners(protocols, *requiring, link="INTERNAL"):
    required = {f"listener.name.{each}.ssl.client.auth": "required" for each in requiring}
    return {"listener.security.protocol.map": protocols, "inter.broker.listener.name": link} | required


@pytest.mark.parametrize(
    "old, new, lost",
    [
        (
            listeners("CLIENT:SASL_SSL"),
            listeners("CLIENT:PLAINTEXT"),
            ["client would lose TLS and authentication"],
        ),
        (listeners("CLIENT:SASL_SSL"), listeners("CLIENT:SASL_PLAINTEXT"), ["client would lose TLS"]),
        (
            listeners("CLIENT:SSL,EXTERNAL:SSL", "client", "external"),
            listeners("CLIENT:SSL,EXTERNAL:SSL", "client"),
            ["external would lose authentication"],
        ),
        (
            listeners("INTERNAL:SSL,PLAIN:PLAINTEXT"),
            listeners("INTERNAL:SSL,PLAIN:PLAINTEXT", link="PLAIN"),
            ["interbroker would lose TLS"],
        ),
        (listeners("CLIENT:SSL", "client"), listeners("CLIENT:SASL_SSL"), []),
        (listeners("CLIENT:PLAINTEXT,EXTERNAL:SASL_SSL"), listeners("CLIENT:SSL"), []),
    ],
)
def test_a_listener_that_stays_may_lose_neither_tls_nor_authentication(dropped, old, new, lost):
    assert [f"listeners.{each}" for each in lost] == dropped(old, new)


def test_forgotten_values_are_refused_despite_force_and_a_confirmation_works_once(simulated):
    protected = {"overrideConfiguration": {MS: -1, POLICY: "compact"}}
    simulated.deploy(SASL, BUCKET, **protected)

    refusal = simulated.refusal("forceUpgrade=true")
    assert all(
        each in refusal for each in (MS, POLICY, "bucket.url", "client would lose TLS and authentication")
    )

    word = simulated.deploy_confirmed(SASL, **protected)
    simulated.deploy(SASL, BUCKET, word, **protected)
    assert "no longer set bucket.url" in simulated.refusal(SASL, word, **protected)


def test_a_confirmation_allows_no_further_loss_and_outlasts_another_refusal(simulated):
    simulated.deploy(SASL, BUCKET)
    word = simulated.refusal(SASL).split()[-1]

    assert "would lose TLS" in simulated.refusal(word)
    assert "new bucket.restoreFrom" in simulated.refusal(SASL, word, "bucket.restoreFrom=file:///other")
    simulated.deploy(SASL, word)


def test_forgotten_values_are_refused_in_maintenance_without_asking_the_stopped_brokers(simulated, capsys):
    simulated.deploy(BUCKET, "maintenance.enabled=true")

    topics = [{"name": "orders", "config": {"retention.ms": 1}}]
    assert "no longer set bucket.url" in simulated.refusal(provisioning={"topics": topics})
    assert "not checking" not in capsys.readouterr().out


def test_a_rollback_needs_no_confirmation_and_a_failed_one_confirms_no_upgrade(simulated):
    simulated.deploy()
    simulated.deploy(SASL, BUCKET)

    simulated.roll_back(1)

    simulated.roll_back(2)
    mark = "ConfigMap/kbroker-hooks-rollback"
    simulated.objects[mark] = simulated.revisions[0][mark]
    assert "would lose TLS" in simulated.refusal("image.tag=next")


def test_a_rollback_to_a_refused_upgrade_is_refused(simulated):
    simulated.deploy(SASL)
    assert all(simulated.refusal(f"image.tag={each}") for each in ("next", "later"))

    with pytest.raises(Refused, match=r"has never run:\n- listeners.client would lose"):
        simulated.change(simulated.attempts[1], "rollback")
    simulated.roll_back(1)


@pytest.mark.parametrize(
    "values, stated",
    [
        ({}, {HOURS: "168", POLICY: "delete"}),
        (
            {"overrideConfiguration": {MINUTES: 5, HOURS: 1, POLICY: "compact"}},
            {MINUTES: "5", POLICY: "compact"},
        ),
        ({"extraEnvVars": [{"name": "KAFKA_LOG_RETENTION_MS", "value": "-1"}]}, {POLICY: "delete"}),
        (
            {
                "podPatches": {
                    "broker": {"spec": {"containers": [{"name": "kbroker", "env": [POLICY_VARIABLE]}]}}
                }
            },
            {HOURS: "168"},
        ),
        ({"rbac": {"create": False}, "overrideConfiguration": {MS: 5, HOURS: 1}}, {MS: "5", HOURS: "1"}),
    ],
)
def test_the_defaults_are_stated_unless_the_values_set_them_or_no_job_checks_upgrades(values, stated):
    (text,) = mounted_options(render(text=json.dumps(values))).values()

    assert stated == parse_properties(text.encode(), "server.properties")


@pytest.mark.parametrize("first", [pytest.param({}, marks=pytest.mark.long), {HOURS: 72}])
def test_a_broker_starts_after_the_rollback_or_the_confirmed_removal_of_a_longer_retention(
    simulated, tmp_path, first
):
    retentions = []

    def restart(template):
        options = options_of(template)
        with inside.Broker(options, data_dir=tmp_path / "data") as broker:
            if not retentions:
                broker.create_topic("ledger", 1)
        retentions.append(Settings(options | {"log.dirs": "/"}).topic_config({}).retention_ms)

    simulated.roll_out = restart
    simulated.deploy(overrideConfiguration=first)
    simulated.deploy(overrideConfiguration=first | {MS: -1, POLICY: "compact"})

    simulated.roll_back(1)
    simulated.roll_back(2)
    assert MS in simulated.refusal(overrideConfiguration=first | {POLICY: "compact"})
    simulated.deploy_confirmed(overrideConfiguration=first)

    short = first.get(HOURS, 168) * 3_600_000
    assert [short, -1, short, -1, short] == retentions


def options_of(template):
    return parse_properties(template["metadata"]["annotations"]["kbroker/options"].encode(), "options")


def test_a_reinstall_without_the_retention_starts_no_broker_until_every_option_is_back(simulated, tmp_path):
    started = []

    def restart(template):
        with inside.Broker(options_of(template), data_dir=tmp_path / "data") as broker:
            if not started:
                broker.create_topic("ledger", 1)
        started.append(options_of(template))

    def deploy(options):
        simulated.deploy(looks_up=True, overrideConfiguration=options)

    simulated.roll_out, defaults, kept = (
        restart,
        {HOURS: "168", POLICY: "delete"},
        {MS: "-1", POLICY: "compact"},
    )
    deploy({})
    simulated.uninstall()
    deploy({})
    deploy(kept)
    simulated.uninstall()

    for options, advice in (({}, f"{MS}=-1"), ({}, f"{MS}=-1"), ({MS: 1000}, f"{POLICY}=compact")):
        with pytest.raises(StartError, match=f"Set {advice} again"):
            deploy(options)
    deploy(kept)
    simulated.deploy_confirmed(looks_up=True)

    assert [defaults, {}, kept, kept, defaults] == started


def test_the_defaults_return_only_after_all_brokers_have_checked_the_kept_volumes(simulated):
    def states_defaults(*values):
        simulated.deploy("replicaCount=3", *values, looks_up=True)
        return HOURS in options_of(simulated.objects["StatefulSet/kbroker"]["spec"]["template"])

    assert states_defaults()
    simulated.uninstall()
    del simulated.objects["PersistentVolumeClaim/data-kbroker-0"]

    assert not states_defaults(r"overrideConfiguration.kbroker\.retention\.suspended=true")
    assert not states_defaults()
    simulated.objects["StatefulSet/kbroker"]["status"]["readyReplicas"] = 2
    assert not states_defaults()
    assert states_defaults()
    del simulated.objects["StatefulSet/kbroker"]["status"]
    assert states_defaults()


def test_a_rollback_that_no_default_lets_start_is_refused_with_the_option_to_set(simulated):
    def values(*milliseconds):
        variables = [{"name": "KAFKA_LOG_RETENTION_MS", "value": each} for each in milliseconds]
        return {"overrideConfiguration": {HOURS: 72}, "extraEnvVars": variables}

    simulated.deploy(**values())
    simulated.deploy(**values("-1"))

    with pytest.raises(Refused, match=f"would not start without {MS}"):
        simulated.roll_back(1)
    simulated.deploy(**values("259200000"))
    simulated.roll_back(1)


def test_stored_acls_without_an_authorizer_stop_the_upgrade_until_the_option_is_set(
    simulated, tmp_path, monkeypatch
):
    (simulated.admin_port,) = free_ports(1)
    admin, folder = {"kbroker.admin.port": simulated.admin_port}, tmp_path / "data"
    simulated.deploy()
    with inside.Broker(admin | AUTHORIZER | {"super.users": "User:ANONYMOUS"}, data_dir=folder) as broker:
        simulated.deploy()
        grant = ["acl", "allow", "shop", "produce", "--topic=a", "-b", broker.bootstrap_servers]
        assert 0 == CliRunner().invoke(cli.main, grant).exit_code

    with inside.Broker(admin | WITHOUT_ACLS, data_dir=folder):
        assert "set kbroker.adopt.without.acls=true" in simulated.refusal()
        monkeypatch.setattr(kbroker, "__version__", "0.25.0")  # which starts on a restored cluster
        simulated.deploy()
        simulated.deploy(overrideConfiguration=WITHOUT_ACLS)
        assert "the cluster has ACLs" in simulated.refusal()


def test_acls_that_cannot_be_counted_stop_only_an_upgrade_with_a_sign_of_acls(simulated):
    simulated.deploy("bucket.restoreFrom=file:///backups/1,maintenance.enabled=true")
    assert "cannot be counted" in simulated.refusal("image.tag=next")
    simulated.deploy("bucket.restoreFrom=file:///backups/1")
    assert "cannot be counted" in simulated.refusal("image.tag=next")
    simulated.deploy()
    assert "cannot be counted" in simulated.refusal("image.tag=next")

    simulated.deploy(overrideConfiguration=WITHOUT_ACLS)
    assert "cannot be counted" in simulated.refusal()
    simulated.roll_back(2)
