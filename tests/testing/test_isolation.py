"""`kbroker_isolate`, in pytest runs of its own."""

import pytest

from kbroker.testing import Broker
from tests.support.python_runs import ALONE, run

pytestmark = pytest.mark.slow

OPTIONS = ("--kbroker-apply=kafka.yaml", "-o", "kbroker_isolate=true")
HELPERS = """
import pytest
from confluent_kafka.admin import AdminClient, NewPartitions

def seen(broker, topic="orders", **options):
    return [record.value.decode() for record in broker.records(topic, **options)]
"""
TESTS = """
def test_a_broker_that_is_requested_late(request):
    assert [] == seen(request.getfixturevalue("kafka_broker"))

@pytest.fixture(scope="module")
def wide(kafka_broker):
    kafka_broker.produce("orders", "wide")
    assert "wide" in seen(kafka_broker)
    yield
    assert [] != seen(kafka_broker)

@pytest.fixture
def narrow(kafka_broker):
    kafka_broker.produce("orders", "narrow", partition=1)
    yield
    assert "narrow" in seen(kafka_broker)

@pytest.mark.parametrize("number", range(2))
def test_only_the_test_and_its_own_fixtures(narrow, wide, kafka_broker, number):
    kafka_broker.produce("orders", "test")
    kafka_broker.produce("undeclared", "kept")
    assert ["test", "narrow"] == seen(kafka_broker) == seen(kafka_broker, isolation="read_committed")
    assert ["narrow"] == seen(kafka_broker, partition=1)
    assert number + 1 == len(seen(kafka_broker, "undeclared"))
    with pytest.raises(TimeoutError, match="(?s)found 2.*kbroker_isolate hides"):
        kafka_broker.wait_for_records("orders", 3, timeout=0)
    assert kafka_broker.lag("new", "orders") > 2

def test_an_added_partition(kafka_broker):
    admin = AdminClient(kafka_broker.client_config("confluent-kafka"))
    admin.create_partitions([NewPartitions("orders", 3)])["orders"].result(60)
    kafka_broker.produce("orders", "added", partition=2)
    assert ["added"] == seen(kafka_broker)

def test_a_recreated_topic(kafka_broker):
    kafka_broker.delete_topic("orders")
    kafka_broker.produce("orders", *"abcdefgh")
    assert list("abcdefgh") == seen(kafka_broker)
    kafka_broker.delete_topic("orders")

def test_a_missing_topic(kafka_broker):
    kafka_broker.produce("orders", "first")
    assert ["first"] == seen(kafka_broker)
"""
OWN_BROKER_TESTS = """
def test_a_restart(kafka_broker):
    kafka_broker.produce("orders", "before")
    kafka_broker.restart()
    assert ["before"] == seen(kafka_broker)
    kafka_broker.kill()

def test_a_broker_that_was_left_killed(kafka_broker):
    kafka_broker.start()
    kafka_broker.produce("orders", "after")
    assert ["after"] == seen(kafka_broker)

def test_a_reset(kafka_broker):
    kafka_broker.reset()
    kafka_broker.apply("kafka.yaml")
    kafka_broker.produce("orders", "reset")
    assert ["reset"] == seen(kafka_broker)
"""
PARALLEL_TESTS = """
@pytest.mark.parametrize("number", range(6))
def test_one_record(kafka_broker, number):
    kafka_broker.produce("orders", str(number))
    assert [str(number)] == seen(kafka_broker)
"""


@pytest.fixture(autouse=True)
def _file(tmp_path):
    (tmp_path / "kafka.yaml").write_text("topics: [{name: orders, partitions: 2}]")


def test_each_test_sees_only_its_own_records(tmp_path):
    assert "9 passed" in run(tmp_path, HELPERS + TESTS + OWN_BROKER_TESTS, *OPTIONS, plugins=ALONE)


def test_an_external_cluster_also_hides_the_records_of_earlier_runs(tmp_path):
    with Broker() as other:
        other.create_topic("orders", 2)
        other.produce("orders", "earlier")

        out = run(
            tmp_path, HELPERS + TESTS, *OPTIONS, plugins=ALONE, KBROKER_TEST_BOOTSTRAP=other.bootstrap_servers
        )

    assert "6 passed" in out


def test_xdist_workers_with_early_brokers_isolate_their_tests(tmp_path):
    options = ("--kbroker-apply=kafka.yaml", "--kbroker-isolate", "--kbroker-env=KAFKA", "-n2")

    assert "6 passed" in run(tmp_path, HELPERS + PARALLEL_TESTS, *options)


def test_the_option_needs_a_file_with_topics(tmp_path):
    assert "Set `kbroker_apply`" in run(tmp_path, "", "--kbroker-isolate", plugins=ALONE, status=4)
