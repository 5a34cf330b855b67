"""`apply` and `configure_group` of the brokers in tests."""

import os
import subprocess
import sys

import pytest
from click.testing import CliRunner

from kbroker.cli import main
from kbroker.provisioning import applying
from kbroker.testing import Broker, Cluster, ExternalBroker, FaultyBroker, KafkaError
from tests.support.acls import AUTHORIZER
from tests.support.python_runs import ALONE, run

pytestmark = pytest.mark.slow

RESET = "share.auto.offset.reset"


@pytest.fixture
def file(tmp_path):
    (tmp_path / "kafka.yaml").write_text(
        """\
topics: [{name: orders, partitions: 2, replication_factor: 3, configs: {min.insync.replicas: 2}}]
users: [{name: anne, password_env: NOT_SET}]
acls: [{principal: "User:anne", operations: all, topic: orders}]
schemas: [{subject: orders-value, schema: '"int"'}]
"""
    )
    return tmp_path / "kafka.yaml"


@pytest.fixture(params=["embedded", "external", pytest.param("cluster", marks=pytest.mark.long)])
def kafka(request):
    with Cluster(3) if request.param == "cluster" else Broker() as running:
        if request.param == "external":
            with ExternalBroker(running.bootstrap_servers) as external:
                yield external
        else:
            yield running


def test_a_file_for_production_is_fitted_to_the_brokers_of_a_test(kafka, file):
    kafka.apply(file)

    assert [1] == [record.partition for record in kafka.produce("orders", "one", partition=1)]


def test_a_groups_configs_are_set_and_unset(kafka):
    def value():
        words = ["config", "get", "group", "jobs", RESET, "-b", kafka.bootstrap_servers]
        return CliRunner().invoke(main, words).stdout.strip()

    kafka.configure_group("jobs", {RESET: "earliest"})
    assert "earliest" == value()
    kafka.configure_group("jobs", {RESET: None})
    assert "latest" == value()
    with pytest.raises(KafkaError, match="earliest"):
        kafka.configure_group("jobs", {RESET: "first"})


def test_a_later_file_changes_what_the_run_has_created_and_configs_take_units(kafka, file, tmp_path):
    kafka.create_topic("refunds", config={"retention.ms": "7d"})
    kafka.configure_group("jobs", {"share.record.lock.duration.ms": "20s"})
    (tmp_path / "b.yaml").write_text(
        "topics: [{name: orders, partitions: 3}, {name: refunds, partitions: 3}]"
    )

    kafka.apply(file)
    kafka.apply(file, tmp_path / "b.yaml")

    assert [2, 2] == [kafka.produce(name, "one", partition=2)[0].partition for name in ("orders", "refunds")]


LOCK = "share.record.lock.duration.ms"
SHARED = """\
topics: [{name: orders, partitions: 2}]
groups: [{name: jobs, configs: {share.auto.offset.reset: earliest}}]
quotas: [{entity: {user: web}, limits: {producer_byte_rate: 2}}]
"""


def test_what_another_kafka_had_before_the_run_changes_only_with_the_option(file):
    with Broker() as staging:
        file.write_text(SHARED)
        staging.apply(file)
        other = SHARED.replace("2}]", "3}, {name: new}]").replace("2}}", "3}}")
        file.write_text(
            other.replace("share.auto.offset.reset: earliest", "share.isolation.level: read_committed")
        )

        with ExternalBroker(staging.bootstrap_servers) as external, pytest.raises(ValueError) as raised:
            external.apply(file)

        assert [
            "  alter group jobs: share.isolation.level=read_committed",
            "  alter topic orders: partitions=3 (was partitions=2)",
            "  set quota of user web: producer_byte_rate=3 (was producer_byte_rate=2)",
        ] == str(raised.value).splitlines()[1:-1]
        assert ["orders"] == staging.topics()
        with ExternalBroker(staging.bootstrap_servers, alter_existing=True) as external:
            external.apply(file)
            assert (["new", "orders"], []) == (external.topics(), external.left_behind())


@pytest.mark.parametrize("by_file", [True, False])
@pytest.mark.parametrize("applies_again", [True, False])
def test_a_topic_that_another_client_has_recreated_is_neither_altered_nor_reset(file, by_file, applies_again):
    with Broker() as staging, ExternalBroker(staging.bootstrap_servers) as external:
        external.create_topic("ours")
        file.write_text("topics: [{name: orders}]")
        external.apply(file) if by_file else external.create_topic("orders")
        staging.delete_topic("orders")
        staging.produce("orders", "theirs")

        if applies_again:
            file.write_text("topics: [{name: orders, partitions: 3}]")
            with pytest.raises(ValueError, match="alter topic orders: partitions=3"):
                external.apply(file)
        external.reset()

        assert ["orders"] == staging.topics()
        assert [b"theirs"] == [record.value for record in staging.records("orders")]


def test_a_topic_that_another_client_creates_after_the_plan_is_not_reset(file, monkeypatch):
    with Broker() as staging, ExternalBroker(staging.bootstrap_servers) as external:
        apply = applying.apply

        async def after_another_client(*arguments):
            staging.produce("orders", "theirs")
            return await apply(*arguments)

        monkeypatch.setattr(applying, "apply", after_another_client)
        file.write_text("topics: [{name: orders}, {name: ours}]")
        external.apply(file)
        external.reset()

        assert ["orders"] == staging.topics()
        assert [b"theirs"] == [record.value for record in staging.records("orders")]


def test_a_group_is_the_runs_until_another_client_changes_its_configs(file):
    def apply(lock_duration):
        file.write_text(f"groups: [{{name: jobs, configs: {{{LOCK}: {lock_duration}}}}}]")
        external.apply(file)

    with Broker() as staging, ExternalBroker(staging.bootstrap_servers) as external:
        apply("20s")
        apply("21s")
        external.configure_group("jobs", {LOCK: "22s", RESET: "earliest"})
        apply("23s")
        staging.configure_group("jobs", {LOCK: "24s"})

        with pytest.raises(ValueError, match=rf"alter group jobs: {LOCK}=25000 \(was {LOCK}=24000\)"):
            apply("25s")


RESTRICTIONS = """\
topics: [{name: new}]
users: [{name: tester, password_env: PASSWORD}]
acls:
  - {principal: "User:web", operations: read, topic: [orders, new], deny: true}
  - {principal: "User:tester", operations: read, topic: orders, deny: true}
quotas:
  - {entity: {user: null}, limits: {producer_byte_rate: 1MiB}}
  - {entity: {user: web}, limits: {producer_byte_rate: 1MiB}}
  - {entity: {user: tester}, limits: {producer_byte_rate: 1MiB}}
"""


def test_a_new_denial_or_quota_is_refused_only_if_it_restricts_what_another_kafka_had(file, monkeypatch):
    monkeypatch.setenv("PASSWORD", "secret")
    options = AUTHORIZER | {"super.users": "User:ANONYMOUS"}
    with Broker(options) as staging, ExternalBroker(staging.bootstrap_servers) as external:
        file.write_text("topics: [{name: orders}]\nusers: [{name: web, password_env: PASSWORD}]")
        staging.apply(file)
        file.write_text(RESTRICTIONS)

        with pytest.raises(ValueError) as raised:
            external.apply(file)

        assert [
            "  create ACL DENY User:web from * READ on LITERAL TOPIC orders",
            "  set quota of user <default>: producer_byte_rate=1048576",
            "  set quota of user web: producer_byte_rate=1048576",
        ] == str(raised.value).splitlines()[1:-1]
        assert ["orders"] == staging.topics()

        staging.delete_topic("orders")
        file.write_text(RESTRICTIONS.replace("{user: web}", "{user: unknown}"))
        external.apply(file)
        assert 7 == len(external.left_behind())


@pytest.mark.parametrize("workers", ["-n0", pytest.param("-n1", marks=pytest.mark.long)])
def test_pytest_takes_a_list_of_files_and_lists_what_they_leave_on_another_kafka(file, tmp_path, workers):
    file.write_text(SHARED)
    (tmp_path / "b.yaml").write_text("users: [{name: web, password_env: PASSWORD}]")
    (tmp_path / "pytest.ini").write_text("[pytest]\nkbroker_apply = kafka.yaml b.yaml")
    (tmp_path / "test_it.py").write_text("def test_it(kafka_broker): pass")
    options = workers, "--kbroker-alter-existing", "-pno:hypothesispytest", "-pno:asyncio", "-pno:anyio"
    with Broker() as staging:
        staging.create_topic("orders")
        variables = os.environ | {"KBROKER_TEST_BOOTSTRAP": staging.bootstrap_servers, "PASSWORD": "secret"}
        command = [sys.executable, "-m", "pytest", *options]

        done = subprocess.run(
            command, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=100
        )

    assert 0 == done.returncode, done.stdout + done.stderr
    summary = done.stdout.partition("left there")[2].splitlines()[1:3]
    assert ["user web", "quota of user web: producer_byte_rate=2"] == summary


async def test_a_file_needs_no_rights_meets_no_fault_and_may_be_applied_inside_a_loop(file):
    with FaultyBroker(AUTHORIZER | {"kbroker.audit.log": "off"}) as broker:
        broker.apply(file)

        assert (["orders"], []) == (broker.topics(), broker.requests())
        file.write_text("topics:\n- name: my orders")
        with pytest.raises(ValueError, match=r"kafka\.yaml: line 2: topic my orders was rejected"):
            broker.apply(file)


def test_pytest_names_the_topics_of_the_file_that_a_reset_had_to_keep(file, tmp_path):
    file.write_text("topics: [{name: earlier}, {name: fresh}]")
    tests = "def test_it(kafka_broker): kafka_broker.reset()"
    with Broker() as staging:
        staging.produce("earlier", "old")
        staging.create_topic("foreign")

        out = run(
            tmp_path,
            tests,
            f"--kbroker-apply={file}",
            plugins=ALONE,
            KBROKER_TEST_BOOTSTRAP=staging.bootstrap_servers,
        )

        assert ["earlier", "foreign"] == sorted(staging.topics())
    assert ["topic earlier"] == [
        line.partition(":")[0] for line in out.splitlines() if "before this test run" in line
    ]
