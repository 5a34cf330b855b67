"""Secured brokers, clusters and fixtures, with the three stock Python clients."""

import asyncio
import ssl
from contextlib import closing
from pathlib import Path

import pytest

from kbroker.protocol.messages.metadata import MetadataRequest
from kbroker.testing import Broker, Cluster, StartError
from tests.support.clients import imported
from tests.support.python_runs import run
from tests.support.raw_client import Wire
from tests.support.waiting import LIMIT_S

# kafka-python loads its schemas through deprecated functions of importlib.resources.
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:(read|open)_text:DeprecationWarning")]


def send(config, value):
    with closing(imported("kafka").KafkaProducer(**config)) as producer:
        producer.send("orders", value).get(LIMIT_S)


@pytest.mark.parametrize("secure", [True, False])
def test_each_client_connects_with_its_config(secure):
    async def send_with_aiokafka(config):
        async with imported("aiokafka").AIOKafkaProducer(**config) as producer:
            await producer.send_and_wait("orders", b"3")

    with Broker(secure=secure) as broker:
        broker.produce("orders", "0")
        send(broker.client_config("kafka-python"), b"1")
        producer = imported("confluent_kafka").Producer(broker.client_config("confluent-kafka"))
        producer.produce("orders", b"2")
        producer.flush(LIMIT_S)
        asyncio.run(send_with_aiokafka(broker.client_config("aiokafka")))

        assert [b"0", b"1", b"2", b"3"] == [record.value for record in broker.records("orders")]
        assert 4 == broker.lag("billing", "orders")


def test_other_users_need_acls_and_stop_removes_the_secrets():
    with Broker(secure=True, kbroker_sasl_users="ann=secret,bob=secret", super_users="User:bob") as broker:
        config = broker.client_config("kafka-python") | {
            "sasl_plain_password": "secret",
            "enable_idempotence": False,
        }
        send(config | {"sasl_plain_username": "bob"}, b"allowed")
        with pytest.raises(imported("kafka").errors.TopicAuthorizationFailedError):
            send(config | {"sasl_plain_username": "ann"}, b"denied")
    assert not Path(config["ssl_cafile"]).exists()


def test_a_secured_cluster_fails_over_and_refuses_anonymous_clients(tmp_path):
    (tmp_path / "kafka.yaml").write_text("topics: [{name: orders}]")
    with Cluster(3, secure=True, data_dir=tmp_path) as cluster:
        config = cluster.client_config("kafka-python")
        Wire(
            ("127.0.0.1", cluster[0].port()), tls=ssl.create_default_context(cafile=config["ssl_cafile"])
        ).close()
        for listener in ("", "BROKER"):
            for tls in (None, ssl.create_default_context(cafile=config["ssl_cafile"])):
                address = ("127.0.0.1", cluster[0].port(listener))
                with pytest.raises((ConnectionError, ssl.SSLError)), closing(Wire(address, tls=tls)) as wire:
                    wire.ask(MetadataRequest(topics=[]), 8)
        cluster.apply(tmp_path / "kafka.yaml")
        send(config, b"before")
        assert 3 == cluster.add_broker()
        cluster.kill(cluster.leader_of("orders"))
        cluster.produce("orders", "after")

        assert [b"before", b"after"] == [record.value for record in cluster.records("orders")]
        cluster.kill()
    with pytest.raises(StartError, match="contains a secured cluster"):
        Cluster(3, data_dir=tmp_path).start()


def test_unsupported_combinations_are_refused():
    for kind in (Broker, Cluster):
        with pytest.raises(ValueError, match="listeners cannot be changed"):
            kind(secure=True, listeners="PLAINTEXT://127.0.0.1:0").start()
    with pytest.raises(ValueError, match="Unknown client 'java'"):
        Broker().client_config("java")


SECURED_TESTS = """
from datetime import datetime
from unittest.mock import patch
from confluent_kafka import Producer

def write(broker, topic):
    config = broker.client_config("confluent-kafka")
    assert "SASL_SSL" == config["security.protocol"]
    producer = Producer(config | {"enable.idempotence": True})
    producer.produce(topic, b"one")
    producer.flush(60)
    assert 1 == len(broker.records(topic))

def test_the_first_certificate_is_issued_under_patches(kafka_broker_factory):
    class Frozen(datetime):
        pass

    with patch("datetime.datetime", Frozen), patch("os.open"):
        broker = kafka_broker_factory()
    write(broker, "orders")
    assert not kafka_broker_factory(secure=False).secure

def test_all(kafka_broker, kafka_faults, kafka_cluster, kafka_topic):
    kafka_faults.lose_response("Produce")
    for each in (kafka_broker, kafka_faults, kafka_cluster):
        write(each, kafka_topic)

def test_the_login_survives_a_stop(kafka_broker):
    config = kafka_broker.client_config("kafka-python")
    kafka_broker.stop()
    assert config == kafka_broker.start().client_config("kafka-python")
"""


def test_one_option_secures_all_fixtures(tmp_path):
    assert "3 passed" in run(tmp_path, SECURED_TESTS, "--kbroker-secure")
