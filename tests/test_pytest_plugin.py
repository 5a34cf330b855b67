"""The fixtures, in pytest runs of their own: with other plug-ins, under xdist, against another Kafka."""

from __future__ import annotations

import re

import pytest
from packaging.requirements import Requirement

from kbroker.testing import Broker, KafkaError
from tests.support.orders import write
from tests.support.peers import ROOT, free_ports
from tests.support.python_runs import ALONE, WITHOUT_HYPOTHESIS, run
from tests.support.raw_client import RawClient, address_of
from tools.kafka import Kafka, missing

pytestmark = pytest.mark.slow


TESTS = """
import os

def test_a_topic_of_ones_own(kafka_broker, kafka_topic):
    assert kafka_topic in kafka_broker.topics()
    assert kafka_topic.startswith("test_a_topic_of_ones_own")
    assert [] == kafka_broker.records(kafka_topic)

def test_both_names_are_the_same_broker(kafka_broker, kbroker):
    assert kafka_broker is kbroker

def test_say_which(kafka_broker, kafka_topic):
    with open(os.environ["SAY"], "a") as file:
        file.write(f"{os.getpid()} {kafka_broker.bootstrap_servers} {kafka_topic}\\n")

test_say_which_again = test_say_which
"""

FACTORY_TESTS = """
def test_brokers_of_ones_own(kafka_broker_factory):
    one = kafka_broker_factory(num_partitions=3)
    other = kafka_broker_factory({"num.partitions": 5})
    assert one.bootstrap_servers != other.bootstrap_servers
    assert 5 == other.call(lambda node: node.settings.num_partitions)
"""

ASYNC_TEST = """
async def test_async(kafka_broker, kafka_topic):
    assert kafka_topic in kafka_broker.topics()
"""

ANYIO_TEST = (
    """
import pytest

@pytest.fixture
def anyio_backend():
    return "asyncio"

@pytest.mark.anyio
"""
    + ASYNC_TEST
)


WITH_ASYNCIO = (
    *WITHOUT_HYPOTHESIS,
    *("-o", "asyncio_mode=auto", "-o", "asyncio_default_fixture_loop_scope=function"),
)


def said(tmp_path):
    return [line.split() for line in (tmp_path / "said").read_text().splitlines()]


def test_fixtures_without_any_other_plugin(tmp_path):
    assert "5 passed" in run(tmp_path, TESTS + FACTORY_TESTS, plugins=ALONE)
    (_, first, topic), (_, second, other_topic) = said(tmp_path)
    assert first == second
    assert topic != other_topic


def test_fixtures_in_async_tests_of_pytest_asyncio(tmp_path):
    assert "1 passed" in run(tmp_path, ASYNC_TEST, plugins=WITH_ASYNCIO)


def test_fixtures_in_async_tests_of_anyio(tmp_path):
    pytest.importorskip("anyio")

    assert "1 passed" in run(tmp_path, ANYIO_TEST)


def test_what_a_broker_logged_during_a_failed_test_is_in_its_report(tmp_path):
    tests = """
import os, shutil, signal, socket

def test_it(kafka_broker, kafka_topic):
    host, port = kafka_broker.bootstrap_servers.split(":")
    with socket.create_connection((host, int(port)), timeout=30) as odd:
        odd.sendall(b"GET / HTTP/1.1\\r\\n\\r\\n")
        assert odd.recv(100)
"""
    out = run(tmp_path, tests, plugins=ALONE, status=1)

    called = out.partition("Captured log call")[2]
    assert "kbroker.server" in called


def test_a_test_may_delete_its_topic_or_everything(tmp_path):
    tests = """
def test_deletes_it(kafka_broker, kafka_topic):
    kafka_broker.delete_topic(kafka_topic)

def test_deletes_all(kafka_broker, kafka_topic):
    kafka_broker.reset()
"""
    assert "2 passed" in run(tmp_path, tests, plugins=ALONE)


def test_a_broker_that_does_not_stop_keeps_no_other_one_running(tmp_path):
    tests = """
import pytest

@pytest.fixture
def brokers():
    started = []
    yield started
    with pytest.raises(RuntimeError, match="not running"):
        started[0].topics()

def fail():
    raise OSError("it does not stop")

def test_it(brokers, kafka_broker_factory):
    brokers += [kafka_broker_factory(), kafka_broker_factory()]
    brokers[1].stop = fail
"""
    out = run(tmp_path, tests, plugins=ALONE, status=1)

    assert "1 passed, 1 error" in out
    assert "it does not stop" in out
    assert "DID NOT RAISE" not in out


def test_one_broker_per_xdist_worker(tmp_path):
    assert "4 passed" in run(tmp_path, TESTS, "-n", "2", "--dist", "load")

    lines = said(tmp_path)
    assert len({pid for pid, _, _ in lines}) == len({at for _, at, _ in lines})
    assert len(lines) == len({topic for _, _, topic in lines})


AT_IMPORT = """
import os

ADDRESSES = {os.environ["ONE"], os.environ["TWO"]}

def test_it(kafka_broker):
    assert {kafka_broker.bootstrap_servers} == ADDRESSES == {os.environ["SEEN_BY_CONFTEST"]}

test_again = test_it
"""


@pytest.mark.parametrize("options", [(), ("-n", "2")], ids=["alone", "xdist"])
def test_code_that_reads_the_address_at_import_gets_that_of_its_own_broker(tmp_path, options):
    (tmp_path / "conftest.py").write_text('import os\nos.environ["SEEN_BY_CONFTEST"] = os.environ["ONE"]\n')

    named = ("-o", "kbroker_env=ONE", "--kbroker-env=TWO")
    assert "2 passed" in run(tmp_path, AT_IMPORT, *named, *options, ONE="127.0.0.1:1")


def test_the_variable_names_the_other_kafka_where_there_is_one(tmp_path):
    with Broker() as other:
        addresses = dict.fromkeys(("KBROKER_TEST_BOOTSTRAP", "SEEN_BY_CONFTEST"), other.bootstrap_servers)
        assert "2 passed" in run(tmp_path, AT_IMPORT, "-o", "kbroker_env=ONE TWO", plugins=ALONE, **addresses)


def test_the_port_is_fixed_by_an_option_which_stands_above_the_file(tmp_path):
    (port,) = free_ports(1)

    run(tmp_path, TESTS, "-o", "kbroker_port=none", f"--kbroker-port={port}", plugins=ALONE)

    assert {f"127.0.0.1:{port}"} == {at for _, at, _ in said(tmp_path)}


def test_a_port_that_is_taken_fails_the_tests_that_need_the_broker(tmp_path):
    with Broker() as other:
        port = other.bootstrap_servers.rpartition(":")[2]
        tests = TESTS + "def test_without_kafka(): ..."
        out = run(tmp_path, tests, "-o", f"kbroker_port={port}", plugins=ALONE, status=1)

    assert "1 passed, 4 errors" in out
    assert re.search(rf"kbroker_port={port}: .*is already in use.*--kbroker-port=0 picks a free port", out)


@pytest.mark.parametrize(
    "options, status, words",
    [
        (["--kbroker-port=1", "-n", "1"], 1, "Run with -n 0"),
        (["--kbroker-port=1", "-n", "2", "--kbroker-env=ONE"], 4, "Run with -n 0"),
        (["--kbroker-port=65536", "--kbroker-env=ONE"], 4, "expected a number from 0 to 65535"),
        (["--kbroker-env=ONE,TWO"], 4, "'ONE,TWO' is not a variable name"),
    ],
)
def test_options_that_cannot_work_are_refused_with_the_cure(tmp_path, options, status, words):
    assert words in run(tmp_path, TESTS, *options, status=status)


FILE_TESTS = """
import sys
from urllib.request import urlopen

def test_each_broker_has_the_topic(kafka_broker, kafka_faults, kafka_broker_factory):
    assert [["orders"]] * 3 == [each.topics() for each in (kafka_broker, kafka_faults, kafka_broker_factory())]
    assert not {"yaml", "kbroker.provisioning"} & sys.modules.keys()

def test_the_registry_has_the_schema(kafka_schema_registry):
    with urlopen(f"{kafka_schema_registry.url}/subjects") as response:
        assert b'["orders-value"]' == response.read()
"""


def test_every_fixture_has_what_the_projects_file_declares(tmp_path):
    file = tmp_path / "kafka.yaml"
    file.write_text("topics: [{name: orders}]\nschemas: [{subject: orders-value, schema: '[]'}]")
    assert "2 passed" in run(tmp_path, FILE_TESTS, f"--kbroker-apply={file}")

    file.write_text("topic:")
    out = run(tmp_path, FILE_TESTS, f"--kbroker-apply={file}", status=1)
    assert "line 1: unknown section 'topic': did you mean topics?" in out


def test_every_example_of_the_manual_passes(tmp_path):
    pages = "".join(page.read_text() for page in sorted(ROOT.glob("docs/testing*.md")))
    blocks = re.findall(r"^```(python|toml)\n(.*?)^```$", pages, re.S | re.M)
    examples = [text for kind, text in blocks if kind == "python"]
    (options,) = [text for kind, text in blocks if kind == "toml" and "kbroker_env" in text]
    (tmp_path / "pyproject.toml").write_text(options)
    tests = "\n".join(examples)

    out = run(tmp_path, tests, "-c", "pyproject.toml", plugins=WITH_ASYNCIO)

    assert f"{tests.count('def test_')} passed" in out


def test_the_marker_of_the_manual_leaves_kbroker_out_where_it_does_not_run():
    marker = Requirement(re.search(r'"(kbroker .*)",', (ROOT / "docs/testing.md").read_text())[1]).marker
    places = [("3.11", "linux"), ("3.14", "darwin"), ("3.10", "linux"), ("3.12", "win32")]

    assert [True, True, False, False] == [
        marker.evaluate({"python_version": version, "sys_platform": system}) for version, system in places
    ]


def test_the_same_tests_against_another_kafka(tmp_path):
    with Broker() as other:
        out = run(tmp_path, TESTS + FACTORY_TESTS, KBROKER_TEST_BOOTSTRAP=other.bootstrap_servers)

        assert "4 passed, 1 skipped" in out
        assert "KBROKER_TEST_BOOTSTRAP is set" in out
        assert {other.bootstrap_servers} == {at for _, at, _ in said(tmp_path)}
        assert [] == other.topics()


@pytest.mark.needs_kafka
@pytest.mark.skipif(missing() is not None, reason=str(missing()))
def test_the_same_tests_against_apache_kafka(tmp_path):
    folder = tmp_path / "kafka"
    folder.mkdir()
    with Kafka(port=free_ports(1)[0], folder=folder, short_lived=True) as peer:
        assert "4 passed" in run(tmp_path, TESTS, KBROKER_TEST_BOOTSTRAP=peer.bootstrap_servers)


FAULT_TESTS = """
import pytest
from kbroker.testing import ExternalBroker, FaultyBroker

def ask(broker):
    with ExternalBroker(broker.bootstrap_servers) as client:
        return client.topics()

def test_hit(kafka_faults):
    kafka_faults.delay("Metadata", 0)
    ask(kafka_faults)

def test_missed(kafka_faults):
    kafka_faults.disconnect("Metadata", client_id="kbroker.tesing")
    ask(kafka_faults)

@pytest.mark.kafka_chaos(seed=1234)
def test_fails_by_itself(kafka_faults):
    kafka_faults.disconnect("Heartbeat")
    assert ["orders"] == ask(kafka_faults)

def test_skipped(kafka_faults):
    kafka_faults.disconnect()
    pytest.skip("by itself")

@pytest.mark.kafka_chaos(sed=7)
def test_wrong_marker(kafka_faults): ...
"""

OTHER_FAULT_TESTS = """
@pytest.fixture
def own():
    with FaultyBroker(num_partitions=3) as broker:
        yield broker

def test_missed_on_ones_own(own):
    own.disconnect("Fetch")

@pytest.mark.kafka_chaos(seed=7)
def test_chaos_without_its_broker(kafka_broker): ...
"""


def test_a_fault_that_hit_nothing_fails_the_test_and_a_failure_shows_timeline_and_seed(tmp_path):
    # as in pluggy 1.0
    (tmp_path / "conftest.py").write_text("import pluggy\ndel pluggy.Result.force_exception\n")
    out = run(tmp_path, FAULT_TESTS + OTHER_FAULT_TESTS, "--strict-markers", plugins=ALONE, status=1)

    _, *parts = re.split(r"^_+ (.*) _+$", out, flags=re.MULTILINE)
    reports = dict(zip(parts[::2], parts[1::2], strict=True))
    assert "3 failed, 1 passed, 1 skipped, 2 errors" in out
    assert "did you mean 'kbroker.testing'?" in reports["test_missed"]
    assert "`disconnect for Fetch` hit no request" in reports["test_missed_on_ones_own"]
    for words in (
        "assert ['orders'] == []",
        "kafka_faults: chaos with seed=1234",
        "kafka_faults: the fault `disconnect for Heartbeat` hit no request",
        "kbroker.testing  Metadata -> ok",
    ):
        assert words in reports["test_fails_by_itself"]
    assert "kafka_chaos(seed=7)" in reports["ERROR at setup of test_wrong_marker"]
    assert "uses the fixture kafka_faults" in reports["ERROR at setup of test_chaos_without_its_broker"]


def test_tests_with_faults_are_skipped_against_another_kafka(tmp_path):
    out = run(tmp_path, FAULT_TESTS, plugins=ALONE, KBROKER_TEST_BOOTSTRAP="127.0.0.1:1")

    assert "5 skipped" in out
    assert "KBROKER_TEST_BOOTSTRAP is set: an external cluster does not support fault injection" in out


def test_the_topic_is_known_to_brokers_that_are_set_up_before_and_after_it(
    kafka_faults, kafka_topic, kafka_broker_factory, kafka_broker
):
    later = kafka_broker_factory(num_partitions=3)

    assert [kafka_topic] == kafka_faults.topics()
    assert [] == kafka_broker.records(kafka_topic) == later.records(kafka_topic, 2) == later.topics()
    later.delete_topic(kafka_topic)
    with pytest.raises(KeyError, match="there is no topic"):
        later.records(kafka_topic)


def test_a_test_may_create_the_topic_itself_once(kafka_topic, kafka_faults):
    kafka_faults.create_topic(kafka_topic, partitions=2)

    assert [] == kafka_faults.records(kafka_topic, 1)
    with pytest.raises(KafkaError, match="TOPIC_ALREADY_EXISTS"):
        kafka_faults.create_topic(kafka_topic)


def test_a_topic_with_records_is_not_replaced(kafka_topic, kafka_faults):
    with RawClient(address_of(kafka_faults.bootstrap_servers)) as client:
        write(client, b"order", topic=kafka_topic)

    with pytest.raises(KafkaError, match="TOPIC_ALREADY_EXISTS"):
        kafka_faults.create_topic(kafka_topic)


WITH_A_CLUSTER = """
def test_forgets(kafka_cluster):
    pass

def test_redirects(kafka_cluster, monkeypatch):
    monkeypatch.setenv("ONE", kafka_cluster.bootstrap_servers)
"""


@pytest.mark.slow
def test_the_summary_names_a_test_of_a_cluster_whose_variable_names_the_single_broker(tmp_path):
    out = run(tmp_path, WITH_A_CLUSTER, "--kbroker-env=ONE", plugins=ALONE)

    summary = out.partition("although kbroker_env points to kafka_broker")[2]
    assert (True, False, True) == (
        "test_forgets" in summary,
        "test_redirects" in summary,
        "2 passed" in summary,
    )


async def test_a_wait_that_fails_on_the_event_loop_says_that_it_has_blocked_the_loop():
    with Broker() as broker, pytest.raises(TimeoutError, match="blocked the test's event loop"):
        broker.wait_for_records("orders", timeout=0)


OUTAGE_TESTS = """
def test_stopped(kafka_broker, kafka_faults, kafka_broker_factory):
    for broker in (kafka_broker, kafka_faults, kafka_broker_factory()):
        address = broker.bootstrap_servers
        broker.produce("orders", "one")
        broker.stop()
        broker.start()
        assert (address, []) == (broker.bootstrap_servers, broker.topics())

def test_killed(kafka_broker):
    kafka_broker.kill()
    kafka_broker.start()
"""


def test_a_stopped_fixture_keeps_its_address_and_the_summary_suggests_kill(tmp_path):
    summary = run(tmp_path, OUTAGE_TESTS).partition("restarted a broker without its data")[2]

    assert "call `kill()`" in summary
    assert ["test_stopped"] == re.findall(r"::(\w+)", summary)
