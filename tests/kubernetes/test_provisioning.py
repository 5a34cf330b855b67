"""Provisioning through upgrades and rollbacks, with a real broker: deleted records and removed ACLs. Needs only Helm."""

from __future__ import annotations

import json

import pytest
from click.testing import CliRunner

from kbroker import cli
from tests.kubernetes.chart import CHART_0_25
from tests.kubernetes.simulated import SimulatedRelease
from tests.support import inside
from tests.support.acls import AUTHORIZER

WEEK_MS, MISTYPED_MS = 604_800_000, 604_800
AUTHORIZATION = "auth.authorization=true,auth.superUsers={User:ANONYMOUS}"
WRITER = {"principal": "User:shop", "operations": ["Write"], "topic": "orders"}
READER = {"principal": "User:billing", "operations": ["Read"], "topic": "orders"}
WRITES, READS = "shop ALLOW WRITE orders", "billing ALLOW READ orders"


@pytest.fixture
def broker():
    with inside.Broker(AUTHORIZER | {"super.users": "User:ANONYMOUS", "kbroker.audit.log": "off"}) as started:
        yield started


@pytest.fixture
def simulated(broker, tmp_path):
    return SimulatedRelease(tmp_path, broker.bootstrap_servers)


@pytest.fixture
def kbroker(broker):
    def run(*arguments):
        result = CliRunner().invoke(cli.main, [*arguments, "-b", broker.bootstrap_servers, "--output=json"])
        assert 0 == result.exit_code, result.output
        return json.loads(result.stdout)

    return run


@pytest.fixture
def configs(kbroker):
    return lambda topic: kbroker("topic", "describe", topic)["configs"]


@pytest.fixture
def acls(kbroker):
    line = "{principal} {permission} {operation} {resource}"
    return lambda: {line.format_map(each).removeprefix("User:") for each in kbroker("acl", "list")}


def retentions(more=None, **milliseconds):
    topics = [
        {"name": name, "config": {"retention.ms": ms} | (more or {})} for name, ms in milliseconds.items()
    ]
    return {"provisioning": {"topics": topics}}


def findings(simulated):
    with simulated.script(simulated.revisions[-1]["Pod/kbroker-test"]["spec"]) as verify:
        verify.client_listener = list
        verify.zones = lambda status: {0: "a"}
        return [(each.status, each.detail) for each in verify.findings() if each.check == "provisioning"]


def test_a_shorter_retention_of_topics_with_records_needs_a_confirmation_that_works_once(
    simulated, broker, kbroker, configs
):
    simulated.deploy(**retentions(orders=WEEK_MS, audit=WEEK_MS, empty=WEEK_MS))
    for topic in ("orders", "audit"):
        broker.produce(topic, b"record")
    shorter = retentions(orders=MISTYPED_MS, audit=MISTYPED_MS, empty=MISTYPED_MS)

    refusal = simulated.refusal("forceUpgrade=true", **shorter)
    assert [True, True, False] == [
        f"records of topic {each}" in refusal for each in ("orders", "audit", "empty")
    ]
    assert (1, {"retention.ms": "604800000"}) == (len(simulated.revisions), configs("orders"))

    word = simulated.deploy_confirmed(**shorter)
    assert [{"retention.ms": "604800"}] * 3 == [configs(each) for each in ("orders", "audit", "empty")]

    for topic in ("orders", "audit"):
        kbroker("topic", "alter", topic, "--config=retention.ms=-1")
    with simulated.script(
        simulated.revisions[-1]["Job/kbroker-provisioning"]["spec"]["template"]["spec"]
    ) as job:
        job.main()
    assert "would delete records" in simulated.refusal(word, **shorter)
    assert {"retention.ms": "-1"} == configs("audit")
    simulated.deploy("provisioning.enabled=false", **shorter)
    assert [] == findings(simulated)


def test_records_that_arrive_after_the_preflight_are_kept_and_the_rest_is_provisioned(
    simulated, broker, kbroker, configs
):
    simulated.deploy(**retentions(orders=WEEK_MS, late=WEEK_MS))
    broker.produce("orders", b"record")
    simulated.roll_out = lambda _: broker.produce("late", b"record")

    simulated.deploy_confirmed(**retentions({"max.message.bytes": 999}, orders=1, late=1, new=1))

    assert {"retention.ms": "604800000", "max.message.bytes": "999"} == configs("late")
    assert ["1", "1"] == [configs(each)["retention.ms"] for each in ("orders", "new")]
    detail = "provisioning retention.ms=1 would delete records of topic late, so it is not applied"
    assert [("failed", detail)] == findings(simulated)
    kbroker("topic", "alter", "late", "--config=retention.ms=1")
    assert [] == findings(simulated)


def test_without_rbac_the_job_skips_each_topic_that_gets_records_while_it_runs(simulated, broker, configs):
    simulated.deploy("rbac.create=false", **retentions(orders=WEEK_MS, late=WEEK_MS))
    broker.produce("orders", b"record")
    simulated.deploy("rbac.create=false,confirmUpgrade=any", **retentions(orders=1, late=WEEK_MS))

    with simulated.script(
        simulated.revisions[-1]["Job/kbroker-provisioning"]["spec"]["template"]["spec"]
    ) as job:
        job.wanted()["topics"][1]["config"]["retention.ms"] = 1
        planned = job.deletions
        job.deletions = lambda topics: [planned(topics), broker.produce("late", b"record")][0]
        job.main()

    assert [{"retention.ms": "604800000"}] * 2 == [configs("orders"), configs("late")]


def test_configs_that_are_valid_only_together_are_skipped_together(simulated, broker, configs):
    def lags(least, most):
        config = {"cleanup.policy": "compact", "min.compaction.lag.ms": least, "max.compaction.lag.ms": most}
        return {"provisioning": {"topics": [{"name": "users", "config": config}]}}

    simulated.deploy(**lags(9000, 9999))
    simulated.roll_out = lambda _: broker.produce("users", b"record", key=b"ann")

    simulated.deploy(**lags(1000, 1999))

    assert "9999" == configs("users")["max.compaction.lag.ms"]


def test_an_invalid_config_fails_the_job_and_not_the_preflight(simulated):
    simulated.deploy()

    assert "the values of provisioning:" in simulated.refusal(**retentions(orders="soon"))
    assert (2, ["warning"]) == (len(simulated.revisions), [status for status, _ in findings(simulated)])


def test_unlisted_allow_entries_are_removed_and_return_with_a_rollback_that_changes_no_topic(
    simulated, kbroker, acls
):
    others = [
        {"principal": "User:shop", "operations": ["DescribeConfigs", "Describe"], "cluster": True},
        {"principal": "User:shop", "operations": ["All"], "group": "shop-", "prefixed": True, "host": "::1"},
        {"principal": "User:shop", "operations": ["Write"], "transactionalId": "-t", "host": "10.0.0.0/8"},
        WRITER | {"principal": "User:intern", "deny": True},
    ]
    simulated.deploy(
        AUTHORIZATION, provisioning={"acls": [WRITER, READER, *others], "topics": [{"name": "a"}]}
    )
    kbroker("acl", "allow", "shop", "delete", "--topic=orders")
    kbroker("acl", "allow", "billing", "read", "--topic=orders", "--host=10.0.0.1")
    before = kbroker("acl", "list")

    simulated.deploy(
        AUTHORIZATION, provisioning={"acls": [WRITER], "topics": [{"name": "a", "partitions": 2}]}
    )
    assert {WRITES, READS, "shop ALLOW DELETE orders", "intern DENY WRITE orders"} == acls()
    assert ["10.0.0.1"] == [each["host"] for each in kbroker("acl", "list", "billing")]

    simulated.roll_back(1)
    assert before == kbroker("acl", "list")


@pytest.mark.parametrize("staying", [[WRITER], []], ids=["provisioning job", "ACL job"])
def test_the_log_does_not_report_a_removed_acl_as_kept(simulated, kbroker, capsys, staying):
    simulated.deploy(AUTHORIZATION, provisioning={"acls": [*staying, READER, READER | {"topic": "audit"}]})
    assert "changes made" in capsys.readouterr().out
    kbroker("acl", "remove", "billing", "read", "--topic=audit", "--yes")

    simulated.deploy(AUTHORIZATION, provisioning={"acls": staying})

    log = capsys.readouterr().out
    assert ["removed the ACL User:billing read --topic=orders --host=*"] == [
        line for line in log.splitlines() if "billing" in line or "made" in line
    ]


def test_an_acl_that_existed_before_it_was_listed_stays_and_none_goes_because_provisioning_is_off(
    simulated, kbroker, acls
):
    simulated.deploy(AUTHORIZATION)
    kbroker("acl", "allow", "billing", "read", "--topic=orders")
    simulated.deploy(AUTHORIZATION, provisioning={"acls": [WRITER, READER]})

    simulated.deploy(AUTHORIZATION, "provisioning.enabled=false")
    assert {WRITES, READS} == acls()

    simulated.deploy(AUTHORIZATION)
    assert {READS} == acls()

    kbroker("acl", "allow", "shop", "write", "--topic=orders")
    simulated.roll_back(1)
    assert {WRITES, READS} == acls()


def test_a_job_that_fails_removes_no_acl_and_the_next_one_does(simulated, acls):
    simulated.deploy(AUTHORIZATION, provisioning={"acls": [WRITER]})

    assert simulated.refusal(AUTHORIZATION, **retentions(orders="soon"))
    assert {WRITES} == acls()

    simulated.deploy(AUTHORIZATION, provisioning={"acls": [READER]})
    assert {READS} == acls()


def test_a_reinstalled_release_adopts_the_listed_acls_on_its_volumes(simulated, kbroker, acls):
    kbroker("acl", "allow", "shop", "write", "--topic=orders")
    simulated.deploy(AUTHORIZATION, provisioning={"acls": [WRITER]})

    simulated.deploy(AUTHORIZATION)

    assert set() == acls()


def test_the_first_upgrade_of_chart_0_25_removes_what_that_chart_has_granted(simulated, acls):
    simulated.deploy(AUTHORIZATION, chart=CHART_0_25, provisioning={"acls": [WRITER, READER]})

    simulated.deploy(AUTHORIZATION, looks_up=True, provisioning={"acls": [WRITER]})

    assert {WRITES} == acls()


def test_the_last_acl_of_a_resource_stays_while_its_removal_would_open_the_resource_to_everyone(
    simulated, acls
):
    values = f"{AUTHORIZATION},auth.allowEveryoneIfNoAclFound=true"
    staying = [READER | {"topic": "a", "prefixed": True}, READER | {"topic": "b"}]
    staying.append({"principal": "User:billing", "operations": ["Read"], "group": "*"})
    going = [WRITER | {"topic": "audit"}, WRITER | {"topic": "b"}, WRITER | {"topic": "b", "prefixed": True}]
    going += [{"principal": "User:shop", "operations": ["Read"], "group": "g"}, WRITER]
    simulated.deploy(values, provisioning={"acls": staying + going})

    simulated.deploy(values, provisioning={"acls": staying})
    assert {WRITES, "shop ALLOW WRITE b"} == {each for each in acls() if each.startswith("shop")}

    simulated.deploy(values, provisioning={"acls": [*staying, READER]})
    assert WRITES not in acls()


def test_an_upgrade_with_nothing_to_provision_does_not_need_the_brokers(tmp_path):
    simulated = SimulatedRelease(tmp_path, bootstrap="no address")
    simulated.deploy(AUTHORIZATION)

    assert "" == simulated.refusal(AUTHORIZATION)
