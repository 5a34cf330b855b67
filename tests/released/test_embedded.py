"""The first promise, for test suites: `kbroker.testing` and the fixtures (docs/testing.md of 12eea7e)."""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
import subprocess
import sys

import pytest
import trustme

from kbroker.testing import Broker, ErrorCode, ExternalBroker, KafkaError, Record, StartError
from tests.released.wire import LIMIT_S, Wire, batch_of

PRODUCE, CREATE_TOPICS, DESCRIBE_CONFIGS = 0, 19, 32


def send(broker, topic, *values, partition=0):
    part = {"index": partition, "records": batch_of(*((b"key", value, []) for value in values), timestamp=7)}
    with Wire(broker.bootstrap_servers) as wire:
        response = wire.ask(
            PRODUCE, 9, acks=-1, timeout=30_000, topic_data=[{"name": topic, "partition_data": [part]}]
        )
    assert not response.responses[0].partition_responses[0].error_code


@pytest.fixture(scope="module")
def embedded():
    with Broker() as broker:
        yield broker


@pytest.fixture(params=["embedded", "external"])
def either(request, embedded):
    """The embedded broker, and the same one as somebody else's."""
    if request.param == "embedded":
        yield embedded
    else:
        with ExternalBroker(embedded.bootstrap_servers) as external:
            yield external


def test_topics_are_created_listed_and_deleted(either):
    assert "compacted" == either.create_topic("compacted", partitions=3, config={"cleanup.policy": "compact"})
    assert "positional" == either.create_topic("positional", 2, {"retention.ms": -1})
    assert {"compacted", "positional"} <= set(either.topics())
    with pytest.raises(KafkaError) as refused:
        either.create_topic("compacted")
    assert ErrorCode.TOPIC_ALREADY_EXISTS == refused.value.code

    either.delete_topic("compacted")
    either.delete_topic("positional")
    assert not {"compacted", "positional"} & set(either.topics())


def test_records_have_offset_timestamp_key_value_and_headers(either):
    either.create_topic("read", partitions=2)
    send(either, "read", b"one", b"two")
    send(either, "read", b"three", partition=1)

    [one, two, three] = either.records("read")
    assert isinstance(one, Record)
    assert (0, 7, b"key", b"one") == (one.offset, one.timestamp, one.key, one.value)
    assert [] == list(one.headers)
    assert (1, b"two", 0, b"three") == (two.offset, two.value, three.offset, three.value)
    assert [b"three"] == [record.value for record in either.records("read", partition=1)]
    assert [b"three"] == [record.value for record in either.records("read", 1)]
    with pytest.raises(KeyError):
        either.records("unknown")
    either.delete_topic("read")


def test_reset_deletes_every_topic(either):
    either.create_topic("one")
    either.create_topic("two")
    either.reset()
    assert [] == either.topics()


def test_an_external_broker_refuses_to_restart_and_to_be_killed(embedded):
    with ExternalBroker(embedded.bootstrap_servers) as external:
        for end in (external.restart, external.kill):
            with pytest.raises(RuntimeError):
                end()


def test_a_broker_takes_options_by_kafkas_names():
    names = ["num.partitions", "message.max.bytes", "auto.create.topics.enable"]
    with (
        Broker({"num.partitions": 3}, message_max_bytes=100_000, auto_create_topics_enable=False) as broker,
        Wire(broker.bootstrap_servers) as wire,
    ):
        asked = [{"resource_type": 4, "resource_name": "0", "configuration_keys": names}]
        [found] = wire.ask(DESCRIBE_CONFIGS, 4, resources=asked).results
    assert dict(zip(names, ["3", "100000", "false"], strict=True)) == {
        each.name: each.value for each in found.configs
    }


def test_options_without_effect_are_named_in_a_warning_to_pythons_logging(caplog):
    with Broker(background_threads=3):
        pass
    lines = [line for line in caplog.records if "background.threads" in line.getMessage()]
    assert [("kbroker", "WARNING")] == [(line.name.partition(".")[0], line.levelname) for line in lines]


def test_work_is_done_in_the_brokers_thread():
    async def later(node):
        return node

    with Broker() as broker:
        assert 7 == broker.call(lambda node: 7)
        assert broker.call(lambda node: node) is broker.call(later)


def test_a_broker_keeps_port_and_data_when_it_restarts_or_is_killed(tmp_path):
    broker = Broker(data_dir=tmp_path / "kept")
    assert broker is broker.start()
    address = broker.bootstrap_servers
    assert tmp_path / "kept" == broker.data_dir
    broker.create_topic("kept")
    send(broker, "kept", b"1")
    broker.restart()
    send(broker, "kept", b"2")
    broker.kill()
    broker.start()
    assert address == broker.bootstrap_servers
    assert [b"1", b"2"] == [record.value for record in broker.records("kept")]
    broker.stop()
    broker.stop()

    with Broker(data_dir=str(tmp_path / "kept"), port=int(address.rpartition(":")[2])) as again:
        assert address == again.bootstrap_servers
        assert 2 == len(again.records("kept"))


def test_a_broker_serves_in_an_async_with_block():
    async def use():
        async with Broker() as broker:
            return broker.create_topic("made")

    assert "made" == asyncio.run(use())


def test_a_failed_start_raises_start_error(tmp_path):
    with pytest.raises(StartError, match=r"num\.partitions"):
        Broker(num_partition=3).start()
    with Broker(data_dir=tmp_path), pytest.raises(StartError):
        Broker(data_dir=tmp_path).start()


def test_a_port_that_is_taken_raises_start_error(embedded):
    with pytest.raises(StartError):
        Broker(port=int(embedded.bootstrap_servers.rpartition(":")[2])).start()


def test_a_broker_that_was_stopped_leaves_nothing_and_says_so():
    with Broker() as broker:
        folder = broker.data_dir
        assert folder.is_dir()
    assert not folder.exists()
    with pytest.raises(RuntimeError, match="not running"):
        broker.topics()


def test_a_broker_listens_with_tls(tmp_path):
    authority = trustme.CA()
    authority.issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(tmp_path / "broker.pem")
    (tmp_path / "broker.pem").chmod(0o600)
    options = {"listeners": "SSL://localhost:0", "ssl.keystore.type": "PEM"}
    context = ssl.create_default_context()
    authority.configure_trust(context)

    with Broker(options, ssl_keystore_location=tmp_path / "broker.pem") as broker:
        host, _, port = broker.bootstrap_servers.rpartition(":")
        with socket.create_connection((host, int(port)), LIMIT_S) as plain:
            context.wrap_socket(plain, server_hostname="localhost").close()


FIXTURES = """
from kbroker.testing import Broker, ExternalBroker

def test_a_topic(kafka_broker, kbroker, kafka_topic):
    assert kafka_broker is kbroker
    assert kafka_topic.startswith("test_a_topic")
    assert [] == kafka_broker.records(kafka_topic)
    assert isinstance(kafka_broker, {kind})

def test_a_broker_of_ones_own(kafka_broker_factory):
    one, other = kafka_broker_factory(num_partitions=3), kafka_broker_factory({{"num.partitions": 5}})
    assert one.bootstrap_servers != other.bootstrap_servers
    assert one.create_topic("made") in one.topics()
"""


@pytest.mark.slow
@pytest.mark.parametrize("kind, counts", [("Broker", "2 passed"), ("ExternalBroker", "1 passed, 1 skipped")])
def test_fixtures_are_there_for_whoever_installed_kbroker(tmp_path, embedded, kind, counts):
    (tmp_path / "test_it.py").write_text(FIXTURES.format(kind=kind))
    variable = {"KBROKER_TEST_BOOTSTRAP": embedded.bootstrap_servers} if kind == "ExternalBroker" else {}
    done = subprocess.run(
        [
            sys.executable,
            "-P",
            "-m",
            "pytest",
            "-q",
            "-p",
            "no:cacheprovider",
            "--basetemp=temporary",
            str(tmp_path),
        ],
        capture_output=True,
        text=True,
        cwd=tmp_path,
        env=os.environ | variable,
        timeout=LIMIT_S,
    )
    assert f"{counts} in " in done.stdout, done.stdout


def create_by_admin_client(servers, topic):
    """Create a topic with three partitions, and return the error code."""
    wanted = {"name": topic, "num_partitions": 3, "replication_factor": -1}
    with Wire(servers) as wire:
        return wire.ask(CREATE_TOPICS, 5, topics=[wanted], timeout=30_000).topics[0].error_code


def test_a_test_creates_kafka_topic_on_its_own_broker_with_an_admin_client(kafka_topic, kafka_broker_factory):
    broker = kafka_broker_factory()
    assert [] == broker.topics()

    assert 0 == create_by_admin_client(broker.bootstrap_servers, kafka_topic)

    send(broker, kafka_topic, b"order", partition=2)
    assert [b"order"] == [record.value for record in broker.records(kafka_topic)]


@pytest.mark.slow
def test_a_test_creates_kafka_topic_on_its_cluster_with_an_admin_client(kafka_cluster, kafka_topic):
    assert [] == kafka_cluster.topics()

    assert 0 == create_by_admin_client(
        kafka_cluster[kafka_cluster.controller()].bootstrap_servers, kafka_topic
    )

    assert kafka_cluster.leader_of(kafka_topic, 2) in range(3)
