"""`apply` and `configure_group` of the brokers in tests."""

import pytest
from click.testing import CliRunner

from kbroker.cli import main
from kbroker.testing import Broker, Cluster, ExternalBroker, FaultyBroker, KafkaError
from tests.support.acls import AUTHORIZER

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


async def test_a_file_needs_no_rights_meets_no_fault_and_may_be_applied_inside_a_loop(file):
    with FaultyBroker(AUTHORIZER | {"kbroker.audit.log": "off"}) as broker:
        broker.apply(file)

        assert (["orders"], []) == (broker.topics(), broker.requests())
        file.write_text("topics:\n- name: my orders")
        with pytest.raises(ValueError, match=r"kafka\.yaml: line 2: topic my orders is refused"):
            broker.apply(file)
