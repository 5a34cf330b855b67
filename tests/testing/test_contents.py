"""Seeding and inspecting: `produce`, `wait_for_records`, `committed_offsets`, `lag`, and a record's partition."""

from __future__ import annotations

import copy
import pickle
import threading
from itertools import count

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from kbroker.testing import (
    Broker,
    Cluster,
    ErrorCode,
    ExternalBroker,
    FaultyBroker,
    KafkaError,
    Record,
    hidden_records,
    waiting,
)
from tests.released import share
from tests.released.wire import Wire
from tests.support.broker_certificates import BrokerCertificates

pytestmark = pytest.mark.slow

LIMIT_S = 60
_numbers = count()


@pytest.fixture(scope="module")
def broker():
    with Broker() as one:
        yield one


@pytest.fixture(scope="module", params=["apart", "inside", "external", "cluster"])
def each(request, broker):
    """A broker of each kind."""
    made = {
        "apart": Broker,
        "inside": FaultyBroker,
        "external": lambda: ExternalBroker(broker.bootstrap_servers),
        "cluster": lambda: Cluster(3, offsets_topic_num_partitions=3),
    }
    with made[request.param]() as one:
        if request.param == "inside":
            one.call(lambda node: None)
        yield one


@pytest.fixture
def name():
    """The name of a topic, and of a group, that no test has used."""
    return f"contents-{next(_numbers)}"


def commit(broker, group, *offsets):
    consumer = Consumer({"bootstrap.servers": broker.bootstrap_servers, "group.id": group})
    consumer.commit(offsets=[TopicPartition(*offset) for offset in offsets], asynchronous=False)
    consumer.close()


def test_produced_records_are_read_with_keys_headers_tombstones_and_their_partitions(each, name):
    each.create_topic(name, 3)

    written = each.produce(
        name, "ä", b"", key="k", headers=[("h", "1"), ("h", None)], partition=1, timestamp=7
    )
    written += each.produce(name, None, key=b"gone", headers={"why": b"\xff"}, partition=2, timestamp=8)

    found = each.wait_for_records(name, 3)
    assert [
        (0, 7, b"k", b"\xc3\xa4", (("h", b"1"), ("h", None))),
        (1, 7, b"k", b"", (("h", b"1"), ("h", None))),
        (0, 8, b"gone", None, (("why", b"\xff"),)),
    ] == found
    assert (found, [1, 1, 2] * 2) == (written, [record.partition for record in found + written])


def test_a_missing_topic_is_created_and_a_missing_partition_is_refused(each, name):
    assert each.produce(name, b"one") == each.records(name, 0)
    with pytest.raises(KeyError, match="has no partition 1"):
        each.produce(name, b"one", partition=1)


def test_a_topic_that_the_cluster_refuses_to_describe_is_not_taken_for_empty(broker):
    with ExternalBroker(broker.bootstrap_servers) as external, pytest.raises(KafkaError) as refused:
        external.records("not valid")

    assert ErrorCode.INVALID_TOPIC_EXCEPTION == refused.value.code


def test_a_group_is_behind_by_what_it_has_not_committed(each, name):
    each.create_topic(name, 2)
    each.produce(name, "a", "b", "c", partition=0)
    each.produce(name, "d", "e", partition=1)
    assert ({}, 5) == (each.committed_offsets(name), each.lag(name, name))

    commit(each, name, (name, 0, 2))

    assert {(name, 0): 2} == each.committed_offsets(name)
    assert [3, 1, 2] == [each.lag(name, name, partition) for partition in (None, 0, 1)]
    with pytest.raises(KeyError, match="no topic 'mistyped'"):
        each.lag(name, "mistyped")


def test_a_wait_that_fails_says_what_it_found(each, name):
    with pytest.raises(
        TimeoutError, match=f"waited 0 s for 1 record in '{name}': there is no .*the topics are"
    ):
        each.wait_for_records(name, timeout=0)
    each.produce(name, *"abcde", "x" * 1000, key="k")

    with pytest.raises(TimeoutError) as failed:
        each.wait_for_records(name, 7, partition=0, timeout=0.05)

    first, *shown = str(failed.value).splitlines()[:6]
    assert f"waited 0.05 s for 7 records in partition 0 of '{name}': found 6, which end with" == first
    assert (5, f"  partition 0, offset 5: key b'k', value b'{'x' * 60}'...") == (len(shown), shown[-1])


def test_a_wait_outlasts_a_missing_topic_and_an_open_transaction(broker, name):
    def transact():
        producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "transactional.id": name})
        producer.init_transactions(LIMIT_S)
        for value, end in (
            (b"aborted", producer.abort_transaction),
            (b"committed", producer.commit_transaction),
        ):
            producer.begin_transaction()
            producer.produce(name, value)
            producer.flush(LIMIT_S)
            end(LIMIT_S)

    writer = threading.Thread(target=transact)
    writer.start()
    found = broker.wait_for_records(name, timeout=LIMIT_S)
    writer.join(LIMIT_S)

    assert [b"committed"] == [record.value for record in found]


def begun(broker, transactional_id, topic, value, partition=0, producer=None):
    """Return a producer whose open transaction has one record."""
    if producer is None:
        producer = Producer(
            {"bootstrap.servers": broker.bootstrap_servers, "transactional.id": transactional_id}
        )
        producer.list_topics(topic, LIMIT_S)
        producer.init_transactions(LIMIT_S)
    producer.begin_transaction()
    producer.produce(topic, value, partition=partition)
    assert 0 == producer.flush(LIMIT_S)
    return producer


def values(records):
    return [record.value for record in records]


def test_an_open_transaction_is_named_and_its_records_are_omitted_once_it_is_aborted(each, name, monkeypatch):
    each.create_topic(name, 2)
    each.produce(name, "plain", partition=0)
    each.produce(name, "before", partition=1)
    producer = begun(each, f"{name}-writer", name, b"never", partition=1)
    each.produce(name, "behind", partition=1)
    cause = (
        f"Partition 1 of '{name}' has records from offset 1 on .* the open transaction of '{name}-writer'."
    )
    monkeypatch.setattr(hidden_records, "TRANSACTION_WAIT_SECONDS", 0)

    with pytest.raises(TimeoutError, match=f"^{cause} .* call `wait_for_records`"):
        each.records(name)
    with pytest.raises(TimeoutError, match=f"Likely cause: {cause}"):
        each.wait_for_records(name, 3, timeout=0)
    assert [b"plain"] == values(each.records(name, 0))
    assert [b"plain", b"before"] == values(each.records(name, isolation="read_committed"))
    assert [b"plain", b"before"] == values(each.wait_for_records(name, 2))

    producer.abort_transaction(LIMIT_S)

    monkeypatch.setattr(hidden_records, "TRANSACTION_WAIT_SECONDS", LIMIT_S)
    assert [b"plain", b"before", b"behind"] == values(each.records(name))
    with pytest.raises(TimeoutError, match=f"Likely cause: Aborted transactions wrote 1 record to '{name}'"):
        each.wait_for_records(name, 4, timeout=0)
    with pytest.raises(TimeoutError, match=r"(?s)^(?!.*Aborted)"):
        each.wait_for_records(name, 2, partition=0, timeout=0)
    assert b"never" in values(each.wait_for_records(name, 4, isolation="read_uncommitted"))
    assert b"never" in values(each.records(name, isolation="read_uncommitted"))


def test_records_waits_for_a_commit_but_not_for_the_next_transaction(broker, name, monkeypatch):
    def poll(look, _, pause_max):
        assert not look()
        producer.commit_transaction(LIMIT_S)
        begun(broker, name, name, b"later", producer=producer)
        producer.produce(name, b"later", partition=1)
        producer.flush(LIMIT_S)
        return waiting.poll(look, LIMIT_S, pause_max)

    broker.create_topic(name, 2)
    producer = begun(broker, name, name, b"first")
    monkeypatch.setattr(hidden_records, "poll", poll)

    assert [b"first"] == values(broker.records(name))
    producer.abort_transaction(LIMIT_S)


@pytest.mark.parametrize("is_external", [False, True])
def test_a_transaction_of_an_earlier_test_matters_only_if_it_hides_new_records(
    broker, name, is_external, monkeypatch
):
    monkeypatch.setattr(hidden_records, "TRANSACTION_WAIT_SECONDS", 0)
    producer = begun(broker, name, broker.create_topic(name), b"left open")
    with ExternalBroker(broker.bootstrap_servers) as external:
        asked = external if is_external else broker
        monkeypatch.setattr(asked, "_isolation", None)
        asked._isolate([name]).begin_test()
        assert [] == asked.records(name)

        asked.produce(name, "new")
        with pytest.raises(TimeoutError, match=f"the open transaction of '{name}'"):
            asked.records(name)
    producer.abort_transaction(LIMIT_S)


def test_a_provided_topic_with_only_aborted_records_is_not_replaced(broker, name):
    broker.provided_topics.provide(broker, name)
    begun(broker, name, name, b"aborted").abort_transaction(LIMIT_S)

    with pytest.raises(KafkaError) as refused:
        broker.create_topic(name)

    assert ErrorCode.TOPIC_ALREADY_EXISTS == refused.value.code


@pytest.mark.parametrize(
    "partitioner, options", [("crc32", {}), ("murmur2", {"partitioner": "murmur2_random"})]
)
def test_a_key_lands_where_a_stock_client_puts_it(broker, name, partitioner, options):
    broker.create_topic(name, 7)
    keys = [f"key {'ä' * number}".encode() for number in range(30)]
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, **options})
    for key in keys:
        producer.produce(name, b"", key)
    assert 0 == producer.flush(LIMIT_S)

    stock = {record.key: record.partition for record in broker.records(name)}

    assert stock == {
        key: broker.produce(name, b"", key=key, partitioner=partitioner)[0].partition for key in keys
    }


def test_many_records_go_in_batches_that_the_topic_takes(broker, name):
    broker.create_topic(
        name, config={"max.message.bytes": 300_000, "message.timestamp.type": "LogAppendTime"}
    )
    values = [b"%01000d" % number for number in range(2500)]

    written = broker.produce(name, *values, timestamp=7)

    assert (written, values) == (broker.records(name), [record.value for record in written])
    with pytest.raises(KafkaError) as refused:
        broker.produce(name, bytes(300_000))
    assert ErrorCode.MESSAGE_TOO_LARGE == refused.value.code


@pytest.mark.parametrize(
    "values, options, words",
    [
        ((), {}, "produce needs a value"),
        (
            ([b"a", b"b"],),
            {},
            r"not list: serialize it first, and pass several as produce\(topic, \*values\)",
        ),
        ((b"",), {"key": 7}, "a key is bytes, str or None, not int"),
        ((b"",), {"headers": ("hv", "hv")}, r"give a dict or a list of \(name, value\)"),
        ((b"",), {"timestamp": 1.5}, "give a whole number of milliseconds"),
        ((b"",), {"partition": -1}, "partition=-1: give a whole number"),
        ((b"",), {"partitioner": "java"}, "choose among murmur2, crc32"),
    ],
)
def test_a_wrong_argument_is_named_and_creates_nothing(broker, name, values, options, words):
    with pytest.raises((TypeError, ValueError), match=words):
        broker.produce(name, *values, **options)

    assert name not in broker.topics()


def test_a_share_groups_lag_leaves_out_what_it_has_accepted(broker):
    broker.produce("jobs", *"abcd")
    with Wire(broker.bootstrap_servers) as wire:
        configs = [{"name": "share.auto.offset.reset", "value": "earliest"}]
        wire.ask(44, 1, resources=[{"resource_type": 32, "resource_name": "workers", "configs": configs}])
        assert 4 == broker.lag("workers", "jobs")
        topic_id = share.join(wire, "a")
        share.fetch(wire, "a", topic_id)
        batch = {
            "first_offset": 0,
            "last_offset": 2,
            "acknowledge_types": [share.ACCEPT, share.RELEASE, share.ACCEPT],
        }
        topics = [{"topic_id": topic_id, "partitions": [{"acknowledgement_batches": [batch]}]}]
        wire.ask(
            share.ACKNOWLEDGE, 2, group_id="workers", member_id="a", share_session_epoch=1, topics=topics
        )

        assert ({("jobs", 0): 1}, 2) == (broker.committed_offsets("workers"), broker.lag("workers", "jobs"))


def test_a_broker_with_tls_logins_and_acls_is_seeded_and_inspected_without_them(tmp_path):
    options = BrokerCertificates(tmp_path).of_broker() | {
        "listeners": "SASL_SSL://127.0.0.1:0",
        "sasl.enabled.mechanisms": "PLAIN",
        "kbroker.sasl.users": "app=secret",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "auto.create.topics.enable": False,
    }
    with Broker(options) as broker:
        assert broker.produce("orders", b"one") == broker.wait_for_records("orders")
        assert ({}, 1) == (broker.committed_offsets("billing"), broker.lag("billing", "orders"))


def test_faults_and_the_timeline_leave_the_tests_own_records_alone(kafka_faults, kafka_topic):
    fault = kafka_faults.disconnect(times=None, optional=True)

    kafka_faults.produce(kafka_topic, b"one")

    assert (1, 0, []) == (kafka_faults.lag("billing", kafka_topic), fault.hits, kafka_faults.requests())


def test_a_cluster_is_seeded_and_inspected_after_its_leader_and_coordinator_were_killed():
    with Cluster(3, offsets_topic_num_partitions=1) as cluster:
        cluster.produce("orders", b"before")
        commit(cluster, "billing", ("orders", 0, 1))
        cluster.kill(cluster.move_leader("orders", to=cluster.coordinator_of("billing")))

        cluster.produce("orders", b"after")

        assert ({("orders", 0): 1}, 1) == (
            cluster.committed_offsets("billing"),
            cluster.lag("billing", "orders"),
        )


def test_offsets_outlive_a_restart_and_go_with_a_reset():
    with Broker() as broker:
        broker.produce("orders", b"one")
        commit(broker, "billing", ("orders", 0, 1))
        broker.restart()
        assert {("orders", 0): 1} == broker.committed_offsets("billing")

        broker.reset()

        assert {} == broker.committed_offsets("billing")


def test_a_record_is_the_tuple_of_five_that_it_was_in_earlier_releases(broker, name):
    broker.create_topic(name, 2)
    broker.produce(name, b"v", partition=1, timestamp=7)

    (record,) = broker.records(name)

    assert (Record, {Record(0, 7, None, b"v")}, (0, 7, None, b"v", ())) == (
        type(record),
        {record},
        (*record,),
    )
    assert "Record(offset=0, timestamp=7, key=None, value=b'v', headers=())" == repr(record)
    assert ["offset", "timestamp", "key", "value", "headers"] == list(record._asdict())
    copies = copy.deepcopy(record), pickle.loads(pickle.dumps(record)), record._replace(timestamp=0)
    assert [1, 1, 1] == [each.partition for each in copies]


def test_a_broker_without_a_bucket_applies_a_file_with_a_tiered_topic(tmp_path):
    file = tmp_path / "kafka.yaml"
    file.write_text("topics:\n  - name: orders\n    configs:\n      remote.storage.enable: true\n")

    with Broker() as broker:
        broker.apply(file)

        assert ["orders"] == broker.topics()
