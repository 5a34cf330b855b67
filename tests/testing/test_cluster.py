"""`kbroker.testing.Cluster`, its fixture, and `kbroker dev`. Failures of a cluster are in tests/faults."""

import os
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner
from confluent_kafka.admin import AdminClient

from kbroker.cli import main
from kbroker.cli.start import cluster_of
from kbroker.testing import Cluster, ExternalBroker, KafkaError, StartError
from tests.faults.clusters import eventually

pytestmark = pytest.mark.slow

DEV = [sys.executable, "-P", "-m", "kbroker", "dev"]


def is_closed(port):
    with socket.socket() as sock:
        return sock.connect_ex(("127.0.0.1", port)) != 0


def replicas_of(admin):
    topics = admin.list_topics(timeout=60).topics
    return [len(part.replicas) for part in topics["t"].partitions.values()] if "t" in topics else []


def test_the_fixture_has_three_brokers_that_keep_their_ports(kafka_cluster):
    servers = kafka_cluster.bootstrap_servers
    kafka_cluster.create_topic("t")
    port = kafka_cluster[2].port()

    kafka_cluster.kill(2)
    assert is_closed(port)
    with socket.socket() as other, pytest.raises(OSError, match="in use"):
        other.bind(("127.0.0.1", port))
    kafka_cluster.start(2)

    assert (servers, ["t"]) == (kafka_cluster.bootstrap_servers, kafka_cluster.topics())
    with pytest.raises(KafkaError, match="already exists"):
        kafka_cluster.create_topic("t")
    with pytest.raises(KeyError, match="no partition 1"):
        kafka_cluster.leader_of("t", 1)
    with pytest.raises(KeyError, match="'other'"):
        kafka_cluster.records("other")


def test_a_wrong_option_of_one_broker_is_named_and_leaves_nothing_behind(tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    cluster = Cluster(2, per_broker={1: {"num_partitions": "many"}})

    with pytest.raises(StartError, match=r"broker 1: .*num\.partitions"), cluster:
        pass

    assert not any(broker.running for broker in cluster.brokers)
    assert [] == list(tmp_path.iterdir())


def test_a_cluster_with_an_authorizer_needs_no_certificates_and_denies_anonymous_clients():
    with (
        Cluster(2, authorizer_class_name="StandardAuthorizer", super_users="User:admin") as cluster,
        pytest.raises(KafkaError, match="AUTHORIZATION_FAILED"),
    ):
        cluster.create_topic("orders")


def test_data_dir_keeps_the_data_for_the_next_cluster(tmp_path):
    with Cluster(3, data_dir=tmp_path) as first:
        first.create_topic("kept")

    with Cluster(3, data_dir=tmp_path) as second:
        assert ["kept"] == second.topics()


@pytest.mark.parametrize(
    ("arguments", "sentence"),
    [
        ({"brokers": 0}, "from 1 to 32"),
        ({"voters": 4}, "from 1 to 3"),
        ({"per_broker": {3: {}}}, "the ids are 0 to 2"),
        ({"log_dirs": "x"}, "data_dir="),
    ],
)
def test_wrong_arguments_are_refused(arguments, sentence):
    with pytest.raises((ValueError, IndexError), match=sentence):
        Cluster(**arguments)


def test_underscores_stand_for_dots_but_in_a_listeners_name():
    cluster = Cluster(config={"listener.name.sasl_ssl.ssl_client_auth": "required"}, num_partitions=2)

    assert ["listener.name.sasl_ssl.ssl.client.auth", "num.partitions"] == list(cluster.config)


def test_brokers_and_their_data_go_when_the_test_process_is_killed():
    code = (
        "import os; from kbroker.testing import Cluster; c = Cluster(2).start(); c.pause(1);"
        "print(c[0].port(), c[1].port(), c[0].data_dir.parent, flush=True); os.kill(os.getpid(), 9)"
    )
    done = subprocess.run(
        [sys.executable, "-P", "-c", code],
        stdout=subprocess.PIPE,
        text=True,
        check=False,
        start_new_session=True,
    )
    first, second, folder = done.stdout.strip().split(maxsplit=2)

    eventually(lambda: is_closed(int(first)) and is_closed(int(second)), "both end")
    eventually(lambda: not Path(folder).exists(), "the folder goes")


def test_dev_serves_three_brokers_outlives_a_kill_and_ends_on_ctrl_c():
    with subprocess.Popen(
        [*DEV, "--port", "0"], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as dev:
        try:
            servers, folder = re.search(r"serving on (\S+), data in (.+) \(", dev.stdout.readline()).groups()
            with ExternalBroker(servers) as client:
                client.create_topic("t", 3)
            admin = AdminClient({"bootstrap.servers": servers, "log_level": 0})
            eventually(lambda: replicas_of(admin) == [3, 3, 3], "each partition has three replicas")
            pid = next(line.split()[-1] for line in dev.stderr if line.startswith("broker 2 serves"))
            os.kill(int(pid), signal.SIGKILL)
            assert any(line.startswith("broker 2 has exited and will restart") for line in dev.stderr)

            dev.send_signal(signal.SIGINT)

            assert 0 == dev.wait(60)
        finally:
            dev.kill()
    assert 3 == len(servers.split(","))
    assert not Path(folder).exists()


def test_dev_ends_with_the_sentence_of_a_broker_that_cannot_start():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        arguments = ["--brokers", "1", "--port", str(taken.getsockname()[1])]
        done = subprocess.run([*DEV, *arguments], capture_output=True, text=True, timeout=60, check=False)

    assert 1 == done.returncode
    assert re.match(r"broker 0: kbroker cannot start: port \d+ .* is already in use", done.stderr)


@pytest.mark.parametrize(("text", "cure"), [("log.dirs=x", "Use --data-dir"), ("many", "NAME=VALUE")])
def test_dev_refuses_a_setting_that_it_cannot_pass_on(text, cure):
    result = CliRunner().invoke(main, ["dev", "--set", text])

    assert (2, True) == (result.exit_code, cure in result.stderr)


def test_seed_and_voters_become_settings():
    assert ["kbroker.cluster.seed=a:1,b:2", "kbroker.cluster.voter.count=3"] == cluster_of(
        ["a:1", "b:2"], "3"
    )
    assert ["kbroker.cluster.voters=0@a:1,1@b:2"] == cluster_of([], "0@a:1,1@b:2")
    assert ["kbroker.cluster.voters=a:1,b:2"] == cluster_of([], "a:1,b:2")  # refused for its missing ids
