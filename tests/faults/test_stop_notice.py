"""Stock clients find the new leaders and coordinators while a stopping broker waits for them.

The wait is made longer than any test, and is ended by a signal once the clients have moved. So no result depends on
how fast a client is.
"""

import fcntl
import os
import signal
import subprocess
from contextlib import ExitStack, closing, contextmanager
from itertools import count
from pathlib import Path

import pytest
from click.testing import CliRunner
from confluent_kafka import ShareConsumer

from kbroker.cli import main
from kbroker.storage.files.stop_lock import is_stop_locked
from tests.compat import registry
from tests.faults.clusters import eventually, metadata, send, values
from tests.support.broker_certificates import BrokerCertificates
from tests.support.clients import imported

pytestmark = [pytest.mark.faults, pytest.mark.timeout(400)]

UNTIL_SIGNALLED = {
    "kbroker.stop.notice.ms": 400_000,
    "kbroker.stop.timeout.ms": 1_600_000,
    "auto.leader.rebalance.enable": False,
}
PARTITIONS = range(3)


def begin_stop(broker):
    """Send SIGTERM, and return whether the broker waits. It may give up if the machine is overloaded."""
    broker.send(signal.SIGTERM)
    eventually(lambda: is_waiting(broker) or not broker.running, "the broker waits or exits")
    return is_waiting(broker)


def is_waiting(broker):
    log = broker.log(latest=True)
    return "waiting for consumers to find" in log and "finished waiting" not in log


def is_in_sync(broker):
    return all(len(each.isr_nodes) == 3 for topic in metadata(broker).topics for each in topic.partitions)


def leaders_of(topic, broker):
    """Return the leaders of a topic's partitions as a broker sees them."""
    return {
        each.leader_id
        for found in metadata(broker).topics
        if found.name == topic
        for each in found.partitions
    }


@contextmanager
def kafkajs(script, folder, cluster, topic, *arguments):
    """Run a script of this folder. Yield its input, and a function that lists its output."""
    node, driver = registry.CLIENTS["kafkajs"].argv()
    environment = os.environ | {"NODE_PATH": str(Path(driver).with_name("node_modules"))}
    command = [node, Path(__file__).with_name(script), cluster.bootstrap_servers, topic, *map(str, arguments)]
    output = folder / f"kafkajs-{topic}.txt"
    with (
        output.open("wb") as file,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=file, env=environment, bufsize=0) as process,
    ):
        try:
            yield process.stdin, lambda: output.read_text().splitlines()
        finally:
            process.kill()


@contextmanager
def idle_kafkajs_producer(folder, cluster, topic):
    """Start a producer that has written to all brokers. Yield a function that sends a value to all partitions at once.

    Each producer needs a new topic, because a restart leaves a broker without leaders.
    """
    cluster.create_topic(topic, len(PARTITIONS))
    with kafkajs("kafkajs_producer.js", folder, cluster, topic, *PARTITIONS) as (stdin, lines):

        def send_to_all(value):
            stdin.write(f"{value}\n".encode())
            eventually(lambda: f"acknowledged {value}" in lines(), "KafkaJS sends", explain=lines)

        send_to_all("before")
        yield send_to_all


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.mark.filterwarnings("ignore:(read|open)_text:DeprecationWarning")
def test_kafka_python_clients_start_during_the_wait(new_cluster, stack):
    kafka = imported("kafka")
    cluster = new_cluster(3, UNTIL_SIGNALLED).start()
    cluster.create_topic("t", len(PARTITIONS))
    send(cluster, "t", b"order", PARTITIONS)
    stopping, *others = cluster.brokers
    servers = [each.bootstrap_servers for each in others]

    def read(group):
        consumer = kafka.KafkaConsumer(
            bootstrap_servers=servers, group_id=group, auto_offset_reset="earliest"
        )
        stack.callback(consumer.close)
        consumer.partitions_for_topic("t")  # see docs/reference/client-bugs.md
        consumer.subscribe(["t"])
        assert [b"order"] * len(PARTITIONS) == [next(consumer).value for _ in PARTITIONS]

    read("running")
    begin_stop(stopping)
    eventually(lambda: all(stopping.id not in leaders_of("t", each) for each in others), "the leaders move")

    for number in range(3):
        read(f"starting-{number}")
    with closing(kafka.KafkaAdminClient(bootstrap_servers=servers)) as admin:
        assert 4 == len(admin.list_groups())


def test_kafkajs_clients_follow_a_rolling_restart(new_cluster, stack, tmp_path):
    cluster = new_cluster(3, UNTIL_SIGNALLED).start()
    cluster.create_topic("t", len(PARTITIONS))
    _, lines = stack.enter_context(kafkajs("kafkajs_consumer.js", tmp_path, cluster, "t"))
    numbers = count()

    def pass_records():
        # KafkaJS commits a batch before it reads the next one, so the second round needs the coordinator too.
        for number in (next(numbers), next(numbers)):
            send(cluster, "t", b"%d" % number, PARTITIONS)
            expected = {f"read {partition} {number}" for partition in PARTITIONS}
            eventually(lambda expected=expected: expected <= set(lines()), "KafkaJS reads", explain=lines)

    def restart(broker):
        """Return whether the broker waited until the consumer had moved."""
        pass_records()
        eventually(lambda: is_in_sync(broker), "all replicas are in sync")
        topic = f"idle-{next(numbers)}"
        with idle_kafkajs_producer(tmp_path, cluster, topic) as send_to_all:
            before = len(lines())
            begin_stop(broker)
            # KafkaJS can lose records at any leader change during a send(), so the change must be complete.
            others = [each for each in cluster.brokers if each is not broker]
            eventually(
                lambda: all(broker.id not in leaders_of(topic, each) for each in others), "leaders move"
            )
            send_to_all("during")
        pass_records()
        if has_waited := is_waiting(broker):
            # A coordinator that needs seconds to load a group can still crash KafkaJS.
            assert [] == [each for each in lines()[before:] if "crash" in each and "loading" not in each]
            broker.send(signal.SIGTERM)
        assert 0 == broker.reap()
        cluster.start(broker.id)
        if has_waited:
            assert [] == [each for each in PARTITIONS if b"during" not in values(cluster, topic, each)]
        return has_waited

    eventually(lambda: sum(map(restart, cluster.brokers)), "a broker waits for the consumer")
    pass_records()


@pytest.fixture
def consumed_cluster(new_cluster, stack, tmp_path):
    """Three brokers with a consumer of the group "t", which has read from all of them."""
    cluster = new_cluster(3, UNTIL_SIGNALLED).start()
    cluster.create_topic("t", len(PARTITIONS))
    send(cluster, "t", b"first", PARTITIONS)
    _, lines = stack.enter_context(kafkajs("kafkajs_consumer.js", tmp_path, cluster, "t"))
    eventually(lambda: len(lines()) >= len(PARTITIONS), "KafkaJS reads", explain=lines)
    return cluster


def test_a_probe_at_the_moment_of_the_signal_only_delays_the_stop_lock(consumed_cluster):
    broker = consumed_cluster[0]
    path = broker.data_dir / ".stop.lock"
    with path.open("rb") as probe:
        fcntl.flock(probe, fcntl.LOCK_SH | fcntl.LOCK_NB)
        begin_stop(broker)

    eventually(lambda: is_stop_locked(str(path)) or not broker.running, "the broker takes the lock")


def test_the_group_list_is_complete_without_the_waiting_broker(consumed_cluster):
    cluster = consumed_cluster
    begin_stop(cluster[0])
    eventually(lambda: 0 not in leaders_of("__consumer_offsets", cluster[1]), "the coordinators move")

    result = CliRunner().invoke(main, ["group", "list", "-b", cluster[1].bootstrap_servers])

    assert (0, "", ["t"]) == (result.exit_code, result.stderr, result.stdout.split()[:1])


@pytest.mark.long
def test_clients_with_tls_and_sasl_see_no_error_even_if_a_waiting_broker_is_killed(
    new_cluster, load_on, tmp_path
):
    certificates = BrokerCertificates(tmp_path)
    secured = {
        "listeners": "PLAINTEXT://127.0.0.1:{port},APPS://127.0.0.1:{port:APPS}",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,APPS:SASL_SSL",
        "inter.broker.listener.name": "PLAINTEXT",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512",
        "kbroker.sasl.users": "app=secret",
    }
    cluster = new_cluster(3, UNTIL_SIGNALLED | secured)
    for broker in cluster.brokers:
        broker.config |= certificates.of_broker(broker.id)
    cluster.start()
    login = {
        "bootstrap.servers": ",".join(f"127.0.0.1:{broker.port('APPS')}" for broker in cluster.brokers),
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": str(certificates.truststore),
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": "app",
        "sasl.password": "secret",
    }
    load = load_on(cluster, login, producers=["librdkafka"])
    waits = []

    for broker, end in zip(cluster.brokers, (cluster.stop, cluster.kill, cluster.stop), strict=True):
        waits.append(begin_stop(broker))
        load.wait_for_writes()
        load.wait_for_reads()
        end(broker.id)
        cluster.start(broker.id)
        load.wait_until_in_sync()

    assert any(waits)
    assert load.check() > 0


@pytest.mark.long
def test_a_share_consumer_gets_every_record_during_a_rolling_restart(new_cluster):
    cluster = new_cluster(3, UNTIL_SIGNALLED).start()
    cluster.create_topic("t", len(PARTITIONS))
    consumer = ShareConsumer(
        {"bootstrap.servers": cluster.bootstrap_servers, "group.id": "g", "log_level": 0}
    )
    consumer.subscribe(["t"])
    received, waits = set(), []

    def has_received(value):
        for message in consumer.poll(0.5):
            assert message.error() is None
            received.add((message.partition(), message.value()))
        return {(partition, value) for partition in PARTITIONS} <= received

    def pass_records(value):
        send(cluster, "t", value, PARTITIONS)
        eventually(lambda: has_received(value), f"the consumer receives {value}")

    with closing(consumer):
        # A new share group starts at the end of each partition.
        eventually(
            lambda: send(cluster, "t", b"first", PARTITIONS) or has_received(b"first"), "it has joined"
        )
        for broker in cluster.brokers:
            waits.append(begin_stop(broker))
            pass_records(b"during %d" % broker.id)
            cluster.restart(broker.id)
            eventually(lambda broker=broker: is_in_sync(broker), "all replicas are in sync")
            pass_records(b"after %d" % broker.id)

    assert any(waits)
