"""Kafka's own kafka-acls.sh, and stock clients under the ACLs that it makes."""

import pytest
from confluent_kafka import Consumer, KafkaError, Producer

from tests.compat.tools import ACLS, TOPICS
from tests.support.acls import PASSWORD
from tests.support.waiting import eventually

LIMIT_S = 60


@pytest.fixture
def at(acl_peer):
    return acl_peer.plain


def test_acls_of_the_tool_let_stock_clients_produce_and_consume_until_they_are_removed(run, acl_peer, topic):
    login = {
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "PLAIN",
        "bootstrap.servers": acl_peer.sasl.servers,
    }
    login |= {"sasl.username": "anne", "sasl.password": PASSWORD}
    whom = ("--allow-principal", "User:anne", "--topic", topic[:10], "--resource-pattern-type", "prefixed")

    def granted():
        listed = run(ACLS, "--list", "--topic", topic, "--resource-pattern-type", "match")
        return {
            each
            for each in ("READ", "WRITE")
            if f"User:anne, host=*, operation={each}, permissionType=ALLOW" in listed
        }

    run(TOPICS, "--create", "--topic", topic)
    run(ACLS, "--add", *whom, "--producer", "--consumer", "--group", "readers")
    eventually(granted, equals={"READ", "WRITE"})

    producer, outcomes = Producer(login | {"enable.idempotence": True}), []
    producer.produce(topic, b"allowed", on_delivery=lambda error, _: outcomes.append(error))
    producer.flush(LIMIT_S)
    consumer = Consumer(login | {"group.id": "readers-1", "auto.offset.reset": "earliest"})
    try:
        consumer.subscribe([topic])
        assert b"allowed" == consumer.poll(LIMIT_S).value()
        assert [1] == [each.offset for each in consumer.commit(asynchronous=False)]

        run(ACLS, "--remove", *whom, "--operation", "Read", "--operation", "Write", "--force")
        eventually(granted, equals=set())

        assert KafkaError.TOPIC_AUTHORIZATION_FAILED == consumer.poll(LIMIT_S).error().code()
    finally:
        consumer.close()
    producer.produce(topic, b"denied", on_delivery=lambda error, _: outcomes.append(error and error.code()))
    producer.flush(LIMIT_S)
    assert [None, KafkaError.TOPIC_AUTHORIZATION_FAILED] == outcomes


def test_the_tool_is_refused_to_a_user_without_permissions(running, acl_peer, tmp_path):
    jaas = f'org.apache.kafka.common.security.plain.PlainLoginModule required username="bob" password="{PASSWORD}";'
    config = tmp_path / "bob.properties"
    config.write_text(f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config={jaas}\n")

    done = running.get()(
        ACLS, "--bootstrap-server", acl_peer.sasl.servers, "--command-config", str(config), "--list"
    )

    assert done.code
    assert "ClusterAuthorizationException" in done.out + done.err
