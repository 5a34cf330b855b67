"""Compose files of the kinds that people write for apache/kafka and cp-kafka, with only the image's name changed."""

import json
import re
import shutil
from pathlib import Path

import pytest
import trustme
from cryptography.hazmat.primitives import serialization

from tests.image.docker import eventually
from tests.support.clients import missing
from tests.support.java_stores import KEY_PASSWORD, STORE_PASSWORD, STORES
from tools import kafka

FILES = Path(__file__).parent / "compose"


def write_restart_and_read(project, *kcat_options, stop="stop"):
    """Check that a record survives `docker compose stop` (or `down`) and `up`. Return the broker's container."""
    project.run("up", "--detach")
    broker = project.container("kafka")
    broker.wait_until_ready()
    project.docker.kcat(*kcat_options, "-P", "-t", "orders", input="order 1\n")
    project.run(stop, "--timeout", 60)
    if stop == "stop":
        assert 0 == broker.exit_code()

    project.run("up", "--detach")
    broker = project.container("kafka")
    broker.wait_until_ready(starts=2 if stop == "stop" else 1)
    assert "order 1\n" == project.docker.kcat(*kcat_options, "-C", "-e", "-q", "-t", "orders")
    return broker


def node_and_partitions(docker, topic):
    metadata = json.loads(docker.kcat("-L", "-J", "-t", topic))
    return metadata["brokers"][0]["id"], len(metadata["topics"][0]["partitions"])


@pytest.mark.parametrize(
    "name, node, partitions",
    [
        ("one-broker", 1, 1),
        ("zookeeper", 7, 1),
        ("mounted-config", 5, 4),
        ("command", 9, 2),
        ("server-start", 3, 5),
    ],
)
def test_the_broker_has_the_options_that_the_file_gives(docker, name, node, partitions):
    write_restart_and_read(docker.compose(FILES / f"{name}.yaml"))

    assert (node, partitions) == node_and_partitions(docker, "orders")


def test_another_container_reads_by_the_second_listener_what_the_host_wrote(docker):
    project = docker.compose(FILES / "two-listeners.yaml")
    write_restart_and_read(project)

    assert "order 1\n" == project.run("run", "--rm", "-T", "client")


@pytest.mark.parametrize(
    "name, cluster_id", [("health-check", r"[\w-]{22}"), ("cp-kafka", "q1Sh-9_ISia_zwGINzRvyQ")]
)
def test_health_checks_with_kafkas_tools_pass_and_the_cluster_has_its_id(docker, name, cluster_id):
    broker = write_restart_and_read(docker.compose(FILES / f"{name}.yaml"))

    broker.wait_for_health("healthy")
    printed = broker.shell("kafka-cluster cluster-id --bootstrap-server localhost:9092")
    assert re.fullmatch(f"Cluster ID: {cluster_id}\n", printed)


def test_a_second_service_creates_a_topic(docker):
    project = docker.compose(FILES / "topic-creation.yaml")
    project.run("run", "--rm", "-T", "create-topics")
    assert (1, 3) == node_and_partitions(docker, "payments")

    project.run("up", "--detach")
    assert 0 == project.container("create-topics").exit_code()
    write_restart_and_read(project)


@pytest.mark.parametrize("path", ["/var/lib/kafka/data", "/tmp/kraft-combined-logs"])
def test_data_outlives_the_container_wherever_the_volume_is_mounted(docker, path):
    broker = write_restart_and_read(docker.compose(FILES / "volumes.yaml", MOUNTED_AT=path), stop="down")

    assert "orders-0" in broker.shell(f"ls {path}").split()


def test_tls_takes_its_stores_and_password_from_the_folder_of_secrets(docker, mounted):
    authority = trustme.CA()
    server = authority.issue_cert("localhost")
    key = serialization.load_pem_private_key(server.private_key_pem.bytes(), None).private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.BestAvailableEncryption(b"open sesame"),
    )
    (mounted / "broker.pem").write_bytes(key + server.cert_chain_pems[0].bytes())
    (mounted / "password").write_bytes(b"open sesame\r\n")
    authority.cert_pem.write_to_path(mounted / "ca.pem")
    authority.issue_cert("client").private_key_and_cert_chain_pem.write_to_path(mounted / "client.pem")

    broker = write_restart_and_read(
        docker.compose(FILES / "tls.yaml", SECRETS=mounted),
        "-Xsecurity.protocol=ssl",
        f"-Xssl.ca.location={mounted}/ca.pem",
        f"-Xssl.key.location={mounted}/client.pem",
        f"-Xssl.certificate.location={mounted}/client.pem",
    )

    assert "sesame" not in broker.logs()


def test_sasl_takes_users_from_a_jaas_file_and_from_a_listeners_variable(docker, mounted):
    module = "org.apache.kafka.common.security.plain.PlainLoginModule"
    (mounted / "broker_jaas.conf").write_text(
        f'KafkaServer {{\n  {module} required\n  user_alice="sesame";\n}};\n'
    )
    plain = ["security.protocol=SASL_PLAINTEXT", "sasl.mechanism=PLAIN"]
    (mounted / "admin").write_text("\n".join([*plain, "sasl.username=admin", "sasl.password=admin-secret"]))
    alice = [f"-X{each}" for each in (*plain, "sasl.username=alice", "sasl.password=sesame")]

    broker = write_restart_and_read(docker.compose(FILES / "sasl.yaml", SECRETS=mounted), *alice)

    command = "kafka-topics --list --bootstrap-server kafka:19092 --command-config /etc/kafka/secrets/admin"
    assert "orders" in broker.shell(command).split()
    assert not any(password in broker.logs() for password in ("sesame", "admin-secret"))


def test_sasl_ssl_with_jks_stores_and_a_jaas_file_serves_java_and_kcat(docker, mounted):
    if why := kafka.missing():
        missing("Apache Kafka's jars", why.partition(": ")[2])
    module = "org.apache.kafka.common.security.plain.PlainLoginModule required"
    for name in ("broker.jks", "trust.jks", "java-8.p12"):
        shutil.copyfile(STORES / name, mounted / name)
    (mounted / "store_credentials").write_text(f"{STORE_PASSWORD}\n")
    (mounted / "key_credentials").write_text(f"{KEY_PASSWORD}\n")
    (mounted / "broker_jaas.conf").write_text(
        f'KafkaServer {{\n  {module}\n  username="admin" password="admin-secret"\n'
        '  user_admin="admin-secret"\n  user_alice="${alice.password}";\n};\nClient {};\n'
    )
    for name, truststore in (("java", mounted / "trust.jks"), ("tools", "/etc/kafka/secrets/java-8.p12")):
        (mounted / name).write_text(
            f'security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\nsasl.jaas.config={module} username="alice" '
            f'password="sesame";\nssl.truststore.location={truststore}\nssl.truststore.password={STORE_PASSWORD}\n'
        )
    login = (
        "security.protocol=SASL_SSL",
        f"ssl.ca.location={STORES}/ca.pem",
        "sasl.mechanism=PLAIN",
        "sasl.username=alice",
    )
    alice = [f"-X{each}" for each in login]

    broker = write_restart_and_read(
        docker.compose(FILES / "sasl-ssl-jks.yaml", SECRETS=mounted), *alice, "-Xsasl.password=sesame"
    )

    consumer = kafka.java(
        "org.apache.kafka.tools.consumer.ConsoleConsumer", "--command-config", str(mounted / "java")
    )
    flags = (
        "--bootstrap-server localhost:9092 --topic orders --partition 0 --offset earliest --max-messages 1"
    )
    assert "order 1" in docker.output(*consumer, *flags.split()).splitlines()
    command = "kafka-topics --list --bootstrap-server kafka:19092 --command-config /etc/kafka/secrets/tools"
    assert "orders" in broker.shell(command).split()
    with pytest.raises(AssertionError, match="Invalid username or password"):
        docker.kcat(*alice, "-Xsasl.password=${alice.password}", "-C", "-t", "orders")
    assert not any(password in broker.logs() for password in ("sesame", "-secret"))


def test_three_kraft_nodes_become_one_cluster_that_survives_the_loss_of_one(docker):
    project = docker.compose(FILES / "three-nodes.yaml")
    project.run("up", "--detach")
    for node in (1, 2, 3):
        project.container(f"kafka-{node}").wait_until_ready()
    for partition in "012":
        docker.kcat("-P", "-t", "orders", "-p", partition, input=f"{partition}\n")

    project.run("kill", "kafka-3")

    eventually(lambda: "2 brokers" in docker.kcat("-L", "-m", 60))
    assert ["0", "1", "2"] == sorted(docker.kcat("-C", "-e", "-q", "-t", "orders").split())
