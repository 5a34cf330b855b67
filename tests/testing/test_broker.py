"""The embedded broker as its users meet it: topics, records, restarts, kills, failures, and nothing left behind."""

from __future__ import annotations

import asyncio
import gc
import os
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import product

import pytest

from kbroker.client.connection import Connection
from kbroker.errors import DiskFailed, StartOption
from kbroker.net.threads import _Pool
from kbroker.protocol.messages.metadata import (
    MetadataRequest,
    MetadataResponsePartition,
    MetadataResponseTopic,
)
from kbroker.protocol.records import build_batch, record
from kbroker.testing import Broker, ErrorCode, ExternalBroker, KafkaError, StartError
from tests.support import inside
from tests.support.histories import produce
from tests.support.processes import open_files
from tests.support.raw_client import Wire


@pytest.fixture
def broker():
    with Broker() as one:
        yield one


def address_of(broker):
    host, port = broker.bootstrap_servers.split(":")
    return host, int(port)


def send(broker, topic, *values, partition=0):
    wire = Wire(address_of(broker))
    try:
        response = produce(
            wire, topic, partition, build_batch([record(value, timestamp=1) for value in values])
        )
    finally:
        wire.close()
    assert response.error_code == 0


def values(broker, topic, partition=None):
    return [each.value for each in broker.records(topic, partition)]


@pytest.fixture
def left_open():
    """`left_open()`: this process's descriptors and threads; `left_open(before)`: those that it has more than it had.

    Brokers that run already open and close data files when they like, and notice late that a client of an earlier test
    has gone: their files and their pools' threads do not count, nor does what is closed meanwhile.
    """
    running = tuple(file.removesuffix(".lock") for file in open_files() if file.endswith("/.lock"))
    pools = [each for each in gc.get_objects() if type(each) is _Pool] if running else []

    def is_of_an_earlier_pool(thread):
        return getattr(getattr(thread, "_target", None), "__self__", None) in pools

    def look(before=None):
        files = [file for file in open_files() if file.endswith("/.lock") or not file.startswith(running)]
        now = Counter(
            [*files, *{thread.name for thread in threading.enumerate() if not is_of_an_earlier_pool(thread)}]
        )
        return now if before is None else now - before

    return look


def test_it_serves_on_the_port_it_is_given(broker):
    host, port = address_of(broker)
    broker.stop()

    with Broker(port=port) as other:
        assert f"{host}:{port}" == other.bootstrap_servers


def test_a_port_beside_listeners_is_refused():
    with pytest.raises(ValueError, match="port=9092 is for a broker without listeners"):
        Broker({"listeners": "PLAINTEXT://127.0.0.1:0"}, port=9092)


@pytest.mark.parametrize("options", [{"log.dirs": "some/folder"}, {"log_dir": "some/folder"}])
def test_a_folder_of_data_by_another_name_than_data_dir_is_refused(options):
    with pytest.raises(ValueError, match="data_dir='some/folder'"):
        Broker(options)


def test_options_without_effect_are_named(caplog):
    with Broker(retention_ms=1, num_network_threads=3):
        pass

    [line] = [message for message in caplog.messages if "options without effect" in message]
    assert (
        "num.network.threads, retention.ms (a topic config, whose broker equivalent is log.retention.ms)"
        in line
    )


def test_a_folder_that_cannot_be_made_is_a_start_error(tmp_path):
    (tmp_path / "file").write_text("")

    with pytest.raises(StartError, match="file"):
        Broker(data_dir=tmp_path / "file" / "data").start()


def test_start_raises_the_error_of_a_disk_that_fails_during_it(monkeypatch, tmp_path):
    async def start(_):
        raise DiskFailed("the disk failed")

    monkeypatch.setattr("kbroker.node.node.Node.start", start)

    with pytest.raises(DiskFailed, match="the disk failed"):
        inside.Broker(data_dir=tmp_path).start()


def test_a_second_broker_on_one_folder_is_a_start_error(tmp_path):
    with (
        Broker(data_dir=tmp_path / "data"),
        pytest.raises(StartError, match="is in use by another"),
    ):
        Broker(data_dir=tmp_path / "data").start()


def test_it_serves_on_a_free_port_of_the_loopback(broker):
    host, port = address_of(broker)

    assert "127.0.0.1" == host
    assert port > 0


def test_records_come_back_partition_by_partition(broker):
    broker.create_topic("t", partitions=2)
    send(broker, "t", b"b", partition=1)
    send(broker, "t", b"a1", b"a2")

    assert [b"a1", b"a2", b"b"] == values(broker, "t")
    assert [b"b"] == values(broker, "t", 1)


@pytest.mark.parametrize("acks", [1, -1])
def test_what_is_acknowledged_can_be_read(broker, acks):
    """Nothing is synced: a test needs no acks=all."""
    broker.create_topic("orders")
    wire = Wire(address_of(broker))
    try:
        for count in range(1, 51):
            assert (
                0
                == produce(wire, "orders", 0, build_batch([record(b"x", timestamp=1)]), acks=acks).error_code
            )

            assert count == len(broker.records("orders"))
    finally:
        wire.close()


def test_refusals_are_kafka_errors(broker):
    broker.create_topic("t")

    with pytest.raises(KafkaError) as refused:
        broker.create_topic("t")

    assert ErrorCode.TOPIC_ALREADY_EXISTS == refused.value.code


def test_unknown_topics_and_partitions_have_no_records(broker):
    broker.create_topic("t")

    with pytest.raises(KeyError, match="no topic 'other'"):
        broker.records("other")
    with pytest.raises(KeyError, match="no partition 1"):
        broker.records("t", 1)


def test_a_topic_takes_configs_as_python_has_them(broker):
    broker.create_topic("t", config={"max.message.bytes": 100, "cleanup.policy": ["compact", "delete"]})

    wire = Wire(address_of(broker))
    try:
        keyless = produce(wire, "t", 0, build_batch([record(b"v", timestamp=1)]))
        large = produce(wire, "t", 0, build_batch([record(bytes(100), key=b"k", timestamp=1)]))
    finally:
        wire.close()
    assert [ErrorCode.INVALID_RECORD, ErrorCode.MESSAGE_TOO_LARGE] == [keyless.error_code, large.error_code]


def test_reset_deletes_every_topic(broker):
    broker.create_topic("a")
    broker.create_topic("b")

    broker.reset()

    assert [] == broker.topics()
    assert "a" == broker.create_topic("a")
    assert [] == broker.records("a")


def test_an_internal_topic_can_be_deleted_next_to_an_ordinary_one(broker):
    broker.create_topic("a")
    broker.create_topic("__consumer_offsets")

    broker.delete_topic("__consumer_offsets")

    assert "__consumer_offsets" == broker.create_topic("__consumer_offsets")


def test_a_restart_keeps_port_and_data(broker):
    broker.create_topic("t")
    send(broker, "t", b"v")
    before = broker.bootstrap_servers

    broker.restart()

    assert (before, [b"v"]) == (broker.bootstrap_servers, values(broker, "t"))


def test_a_killed_broker_loses_nothing_and_recovers(broker, caplog):
    caplog.set_level("INFO", logger="kbroker")
    broker.create_topic("t")
    send(broker, "t", b"v")
    before, folder = broker.bootstrap_servers, broker.data_dir

    broker.kill()
    with pytest.raises(RuntimeError, match="not running"):
        broker.records("t")
    assert not (folder / ".kafka_cleanshutdown").exists()
    broker.start()

    assert (before, [b"v"]) == (broker.bootstrap_servers, values(broker, "t"))


def test_data_dir_keeps_the_data_for_the_next_broker(tmp_path):
    with Broker(data_dir=tmp_path / "data") as one:
        one.create_topic("t")

    with Broker(data_dir=tmp_path / "data") as other:
        assert ["t"] == other.topics()


def test_options_have_kafkas_names_with_dots_or_underscores():
    with Broker({"num.partitions": 3}, auto_create_topics_enable=False) as broker:
        settings = broker.call(
            lambda node: (node.settings.num_partitions, node.settings.auto_create_topics_enable)
        )

    assert (3, False) == settings


@pytest.mark.parametrize(
    "listeners, host", [("PLAINTEXT://[::1]:0", "[::1]"), ("PLAINTEXT://:0", "localhost")]
)
def test_its_address_is_one_that_clients_take(listeners, host):
    with Broker(listeners=listeners, advertised_listeners="PLAINTEXT://localhost:0") as broker:
        assert host == broker.bootstrap_servers.rpartition(":")[0]


def test_a_start_error_keeps_its_option_between_the_processes(broker):
    names = {StartOption.PORT: "PORT", StartOption.DATA_DIR: "DIR"}

    with pytest.raises(StartError, match=r"another port \(--port\)\. A broker that is stopping") as port:
        Broker(listeners=f"PLAINTEXT://{broker.bootstrap_servers}").start()
    with pytest.raises(StartError, match=r"data directory \(--data-dir\)\. A broker that") as directory:
        Broker(data_dir=broker.data_dir).start()

    assert "another port (PORT). A broker that is stopping" in port.value.text_with(names)
    assert "data directory (DIR). A broker that is stopping" in directory.value.text_with(names)


def test_a_start_that_fails_raises_in_the_caller_and_leaves_nothing(broker, left_open):
    before = left_open()
    taken = Broker(listeners=f"PLAINTEXT://{broker.bootstrap_servers}")

    with pytest.raises(StartError, match="is already in use"):
        taken.start()
    with pytest.raises(StartError, match=r"num\.partitions"):
        Broker({"num.partitionz": 3}).start()
    with pytest.raises(StartError, match="in use"):
        Broker(data_dir=broker.data_dir).start()

    assert not left_open(before)


@pytest.mark.parametrize("here", [False, True], ids=["its-own-process", "the-tests-process"])
@pytest.mark.parametrize("way", ["stop", "kill"])
def test_nothing_stays_open_after_the_end(way, here, left_open):
    with Broker():
        pass  # whatever is made once per process
    before = left_open()
    broker = Broker(kbroker_fsync_before_ack=True).start()
    if here:
        broker.call(id)
    folder = broker.data_dir
    broker.create_topic("t", partitions=3)
    for partition in range(3):
        send(broker, "t", b"v", partition=partition)
    attached = [Wire(address_of(broker)) for _ in range(3)]
    values(broker, "t")

    getattr(broker, way)()
    for wire in attached:
        wire.close()

    assert not left_open(before)
    broker.stop()
    assert not folder.exists()


def test_a_running_broker_keeps_no_descriptor_of_snapshots_and_indexes():
    """The descriptor of a removed file would keep its disk space."""
    with Broker(kbroker_fsync_before_ack=True) as broker:
        broker.call(id)
        broker.create_topic("t", config={"segment.bytes": 1 << 20})
        for _ in range(4):
            send(broker, "t", bytes(600_000))

        files = [file for file in open_files() if file.startswith(f"{broker.data_dir}/t-0")]

    assert {".log"} == {os.path.splitext(file)[1] for file in files}


def test_stop_may_be_called_twice_and_start_again():
    broker = Broker().start()
    broker.stop()
    broker.stop()

    with broker:
        assert [] == broker.topics()


async def test_it_is_an_async_context_manager_too():
    async with Broker() as broker:
        broker.create_topic("t")
        _, writer = await asyncio.open_connection(*address_of(broker))
        writer.close()
        await writer.wait_closed()
        assert ["t"] == broker.topics()


def test_brokers_stand_side_by_side(broker):
    with Broker() as other:
        other.create_topic("t")

        assert ([], ["t"]) == (broker.topics(), other.topics())


# -- the same methods over the network


@pytest.fixture
def external(broker):
    with ExternalBroker(broker.bootstrap_servers) as one:
        yield one


def test_an_external_broker_has_the_same_methods(broker, external):
    assert "t" == external.create_topic("t", partitions=2, config={"retention.ms": 1000})
    send(broker, "t", b"a1", b"a2")
    send(broker, "t", b"b", partition=1)

    assert broker.records("t") == external.records("t")
    assert [b"b"] == values(external, "t", 1)
    with pytest.raises(KeyError, match="no partition 2"):
        external.records("t", 2)
    with pytest.raises(KafkaError) as refused:
        external.create_topic("t")
    assert ErrorCode.TOPIC_ALREADY_EXISTS == refused.value.code
    external.delete_topic("t")
    with pytest.raises(KeyError, match="no topic 't'"):
        external.records("t")


@pytest.fixture
def faulty(kafka_faults):
    """An `ExternalBroker` whose requests `kafka_faults` records and can hit."""
    with ExternalBroker(kafka_faults.bootstrap_servers) as one:
        one.create_topic("t", 3)
        yield one


@pytest.mark.parametrize(
    "api, code",
    [
        *product(
            ["Produce", "ListOffsets", "Fetch"], ["NOT_LEADER_OR_FOLLOWER", "UNKNOWN_TOPIC_OR_PARTITION"]
        ),
        ("ListOffsets", "OFFSET_NOT_AVAILABLE"),
    ],
)
def test_an_external_broker_that_is_not_leader_yet_is_asked_again(kafka_faults, faulty, api, code):
    """As in Apache Kafka right after a topic was created."""
    fault = kafka_faults.error(api, code, times=2)

    faulty.produce("t", "a")

    assert ([b"a"], 2) == (values(faulty, "t"), fault.hits)


@pytest.mark.parametrize("code", ["REQUEST_TIMED_OUT", "NOT_ENOUGH_REPLICAS", None])
def test_a_write_that_fails_at_its_leader_is_not_repeated(kafka_faults, faulty, code):
    if code:
        kafka_faults.error("Produce", code)
    else:
        kafka_faults.lose_response("Produce")

    with pytest.raises(KafkaError if code else ConnectionError) as failed:
        faulty.produce("t", "a")

    assert code is None or ErrorCode[code] == failed.value.code
    assert 1 == len(kafka_faults.requests("Produce"))


def test_a_topic_that_is_deleted_during_a_read_is_a_missing_topic(kafka_faults, faulty):
    kafka_faults.error("ListOffsets", "UNKNOWN_TOPIC_OR_PARTITION", times=None)
    with ThreadPoolExecutor(1) as thread:
        read = thread.submit(faulty.records, "t")
        kafka_faults.wait_for("ListOffsets")

        kafka_faults.delete_topic("t")

        with pytest.raises(KeyError, match="no topic 't'"):
            read.result()


@pytest.mark.parametrize(("isolation", "checks"), [("read_committed", 0), ("read_uncommitted", 0), (None, 1)])
def test_an_external_broker_is_asked_for_the_leaders_and_each_end_of_the_partitions_once(
    kafka_faults, faulty, isolation, checks
):
    """Without an isolation level, one check for open transactions comes first."""
    for partition in range(3):
        kafka_faults.produce("t", "a", partition=partition)
    before = len(kafka_faults.requests())

    assert [b"a"] * 3 == [each.value for each in faulty.records("t", isolation=isolation)]
    asked = Counter(each.api for each in kafka_faults.requests()[before:])
    assert {"Metadata": 1 + checks, "ListOffsets": 2 + 2 * checks, "Fetch": 3} == asked


@pytest.fixture
def impatient(monkeypatch):
    """Shorten the time limits. The clients run in this process, where the patches reach them."""
    monkeypatch.setattr("kbroker.testing.remote_broker.can_start", lambda: False)
    monkeypatch.setattr("kbroker.testing.client.RETRY_SECONDS_MAX", 0.1)
    monkeypatch.setattr("kbroker.testing.waiting.CALL_SECONDS_MAX", 0.1)


def test_an_external_broker_that_never_becomes_leader_is_asked_until_the_timeout(
    impatient, kafka_faults, faulty
):
    kafka_faults.error("ListOffsets", "NOT_LEADER_OR_FOLLOWER", times=None)

    with pytest.raises(KafkaError) as refused:
        faulty.records("t")

    assert ErrorCode.NOT_LEADER_OR_FOLLOWER == refused.value.code


def test_a_topic_that_gets_no_leader_or_does_not_go_is_a_timeout(impatient, external, monkeypatch):
    ask = Connection.ask

    async def leaderless(connection, request, **options):
        response = await ask(connection, request, **options)
        if isinstance(request, MetadataRequest) and request.topics:
            partitions = [MetadataResponsePartition(leader_id=-1)]
            response.topics = [MetadataResponseTopic(name="t", partitions=partitions)]
        return response

    monkeypatch.setattr(Connection, "ask", leaderless)

    with pytest.raises(TimeoutError, match="topic t has no leaders"):
        external.create_topic("t")
    with pytest.raises(TimeoutError, match="t not deleted"):
        external.reset()


def test_an_external_brokers_reset_leaves_topics_that_others_created(broker, external):
    broker.create_topic("theirs")
    external.create_topic("ours")

    external.reset()

    assert ["theirs"] == external.topics()


def test_an_external_brokers_reset_leaves_a_topic_that_others_recreated(broker, external):
    external.create_topic("t")
    broker.delete_topic("t")
    external.reset()
    broker.create_topic("t")

    external.reset()

    assert ["t"] == external.topics()


def test_an_external_broker_cannot_be_stopped(broker, external):
    for forbidden in (external.restart, external.kill):
        with pytest.raises(RuntimeError, match="not ours"):
            forbidden()


def test_a_connection_that_ended_is_made_anew(broker, external):
    external.create_topic("t")
    broker.restart()

    assert ["t"] == external.topics()


def test_an_address_without_a_listener_is_a_connection_error(broker, external):
    gone = broker.bootstrap_servers
    broker.stop()

    with pytest.raises(ConnectionError, match=f"nothing is listening at {gone}"):
        ExternalBroker(gone).start()
    with pytest.raises(ConnectionError, match=f"nothing is listening at {gone}"):
        external.topics()
