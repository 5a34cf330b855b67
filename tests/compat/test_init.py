"""Brokers and stock clients with nothing but the files of `kbroker init --secure`."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack
from urllib.request import urlopen

import pytest

from kbroker.config import Settings
from tests.support import clients
from tests.support.peers import free_range, line_within
from tools import kafka

LIMIT_S = 90
KBROKER = (sys.executable, "-P", "-m", "kbroker")
AS_ADMIN = "--command-config=client.properties"
PYTHON_CLIENTS = """
import json, confluent_kafka, kafka
producer = confluent_kafka.Producer(json.load(open("librdkafka.json")))
producer.produce("greetings", b"librdkafka")
producer.flush()
kafka.KafkaProducer(**json.load(open("kafka-python.json"))).send("greetings", b"kafka-python").get()
kafka.KafkaProducer(**json.load(open("kafka-python-producer.json"))).send("greetings", b"tuned").get()
"""


def run(folder, *command, stdin="", succeeds=True):
    done = subprocess.run(command, cwd=folder, input=stdin, capture_output=True, text=True, timeout=LIMIT_S)
    assert succeeds == (done.returncode == 0), done.stdout + done.stderr
    return done.stdout if succeeds else done.stderr


@pytest.fixture
def deploy(tmp_path):
    """Run `init` for a number of brokers, start them, and return the folder."""

    def started(count):
        port = free_range(5000 + 600 * count)
        run(
            tmp_path,
            *KBROKER,
            "init",
            "--secure",
            "my küche",
            f"--port={port}",
            f"--admin-port={free_range(port + 6)}",
            *["--host=localhost"] * count,
        )
        folder, brokers = tmp_path / "my küche", []
        for config in folder.glob("server*.properties"):
            broker = subprocess.Popen([*KBROKER, "start", "--config", config], stdout=subprocess.PIPE)
            brokers.append(running.enter_context(broker))
            running.callback(broker.kill)
        for broker in brokers:
            assert b"serving" in line_within(broker, LIMIT_S)
        return folder

    clients.require("kcat", "apt-get install kcat")
    with ExitStack() as running:
        yield started


def create_user(folder, name, password):
    """Create a user, and return the folder of its client files."""
    run(folder, *KBROKER, "user", "create", name, AS_ADMIN, "--client-files", name, stdin=password)
    return folder / name


def stderr_of_user_create(folder, name, servers):
    command = (*KBROKER, "user", "create", name, AS_ADMIN, "--client-files", name, "-b", servers)
    return subprocess.run(
        command, cwd=folder, input="secret", capture_output=True, text=True, timeout=LIMIT_S, check=True
    ).stderr


@pytest.mark.parametrize("user", ["admin", "ann"])
def test_each_client_produces_with_its_file(deploy, user):
    clients.require("Apache Kafka", "python -m tools.kafka install", found=kafka.missing() is None)
    folder = deploy(1)
    if user != "admin":
        run(folder, *KBROKER, "acl", "allow", user, "all", "--topic", "greetings", AS_ADMIN)
        folder = create_user(folder, user, 'a "b" \\n=ü; #1')
    librdkafka = json.loads((folder / "librdkafka.json").read_text())

    run(folder, "kcat", "-F", "kcat.conf", "-P", "-t", "greetings", stdin="kcat\n")
    run(folder, sys.executable, "-c", PYTHON_CLIENTS)
    java = kafka.java(
        "org.apache.kafka.tools.ConsoleProducer", "--bootstrap-server", librdkafka["bootstrap.servers"]
    )
    run(folder, *java, "--command-config", "client.properties", "--topic", "greetings", stdin="java\n")

    read = run(
        folder, *KBROKER, "consume", "greetings", "--stop-at-end", "--command-config=client.properties"
    )
    assert ["kcat", "librdkafka", "kafka-python", "tuned", "java"] == read.split()


def test_three_brokers_serve_the_administrator_and_deny_a_user_without_acls(deploy):
    folder = deploy(3)
    kcat = ("kcat", "-F", "kcat.conf", "-t", "greetings")
    of_bob = create_user(folder, "bob", "his own\n")

    run(folder, *kcat, "-P", stdin="hello\n")

    assert "hello\n" == run(folder, *kcat, "-C", "-e")
    assert "3 brokers" in run(folder, *kcat, "-L")
    assert "Topic authorization failed" in run(of_bob, *kcat, "-C", "-e", succeeds=False)
    servers = json.loads((folder / "librdkafka.json").read_text())["bootstrap.servers"]
    assert "only one bootstrap server" in stderr_of_user_create(folder, "cy", servers.split(",")[0])
    assert "warning" not in stderr_of_user_create(folder, "di", servers)
    for config in folder.glob("server*.properties"):
        port = Settings.load(config).kbroker_admin_port
        with urlopen(f"http://localhost:{port}/livez", timeout=LIMIT_S) as page:
            assert 200 == page.status


def test_kcat_and_kbroker_connect_with_a_folder_of_cas_and_without_verification(deploy):
    clients.require("openssl", "apt-get install openssl")
    folder = deploy(1)
    (folder / "cas").mkdir()
    shutil.copy(folder / "certs/ca.pem", folder / "cas")
    run(folder, "openssl", "rehash", "cas")
    written = (folder / "kcat.conf").read_text()

    for line in ("ssl.ca.location=cas", "enable.ssl.certificate.verification=false"):
        (folder / "kcat.conf").write_text(re.sub(r"ssl\.ca\.location=.*", line, written))
        assert "1 brokers" in run(folder, "kcat", "-F", "kcat.conf", "-L")
        findings = run(folder, *KBROKER, "doctor", "--command-config=kcat.conf")
        assert line.endswith("false") == ("certificate not verified" in findings)
