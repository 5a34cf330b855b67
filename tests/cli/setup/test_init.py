"""The files that `kbroker init` writes. tests/compat/test_init.py gives them to stock clients."""

from __future__ import annotations

import json
import re
import ssl
from pathlib import Path

import pytest

from kbroker.cli.connecting.client_settings import build_settings, load_properties
from kbroker.config import Settings


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_the_password_is_new_private_and_not_printed(cli):
    said = cli("init", "--secure").out
    cli("init", "--secure", "second")

    password = json.loads(Path("kafka/librdkafka.json").read_text())["sasl.password"]
    holders = [path for path in Path().glob("*/*.*") if password in path.read_text()]
    assert [("kafka", 0o600)] * 8 == [(path.parent.name, path.stat().st_mode & 0o777) for path in holders]
    assert {f"/{path.name}" for path in holders} < set(Path("kafka/.gitignore").read_text().split())
    assert password not in said


def test_three_hosts_make_a_cluster_that_may_listen_on_every_address(cli):
    cli("init", "--secure", "--host", "a.test,a.test", "--host", "2001:db8::1")

    settings = Settings.load(Path("kafka/server-2.properties"))

    settings.check_exposure(insecure=False)
    assert {0: ("a.test", 9093), 1: ("a.test", 9095), 2: ("2001:db8::1", 9093)} == settings.cluster.voters
    assert 3 == settings.default_replication_factor
    (shown,) = cli("certs", "show", settings.tls("BROKER").keystore_location, "-o", "json").json
    assert ("CN=broker-2", "2001:db8::1") == (shown["subject"], shown["hosts"][0])


def test_admin_ports_are_on_loopback_and_differ_only_among_the_brokers_of_one_machine(cli):
    said = cli("init", "--secure", "--host", "a.test,a.test,b.test", "--admin-port", 9404).out

    brokers = [Settings.load(Path(f"kafka/server-{node}.properties")) for node in range(3)]

    assert [9404, 9405, 9404] == [each.kbroker_admin_port for each in brokers]
    assert {"localhost"} == {each.kbroker_admin_host for each in brokers}
    assert "curl localhost:9405/readyz" in said


@pytest.mark.parametrize(
    ("hosts", "instruction"),
    [
        ("localhost", "Start the broker:"),
        ("a.test", "Start the broker on a.test:"),
        ("localhost,localhost,localhost", "Start each broker in a separate terminal:"),
        ("a.test,b.test,c.test", "Start each broker on its host:"),
    ],
)
def test_the_summary_says_where_to_start_the_brokers(cli, hosts, instruction):
    summary = cli("init", "--secure", "--host", hosts).out

    assert f"\n{instruction}\n  kbroker start --config " in summary
    assert ("localhost" not in hosts) == ("docs/three-machines.md" in summary)


def test_a_broker_has_no_admin_port_unless_one_is_asked_for(cli):
    cli("init", "--secure")

    assert "kbroker.admin" not in Path("kafka/server.properties").read_text()


def test_without_secure_the_broker_speaks_plain_text_on_localhost(cli):
    cli("init", "--port", 19092)

    (listener,) = Settings.load(Path("kafka/server.properties")).listeners

    assert ("localhost", 19092, "PLAINTEXT") == (listener.host, listener.port, listener.protocol)
    assert "bootstrap.servers=localhost:19092\n" == Path("kafka/kcat.conf").read_text()


def test_a_producers_file_adds_idempotence_and_time_outs_to_the_file_of_its_client(cli):
    cli("init", "--secure")

    for plain, tuned, read in (
        ("client.properties", "java-producer.properties", load_properties),
        ("librdkafka.json", "librdkafka-producer.json", lambda path: json.loads(path.read_text())),
        ("kafka-python.json", "kafka-python-producer.json", lambda path: json.loads(path.read_text())),
    ):
        client, producer = read(Path("kafka", plain)), read(Path("kafka", tuned))
        added = {name.replace("_", "."): str(producer.pop(name)).lower() for name in producer.keys() - client}
        assert client == producer
        assert ("true", "3000") == (added["enable.idempotence"], added["request.timeout.ms"])


def test_the_manual_lists_the_settings_of_each_producers_file(cli):
    page = (Path(__file__).parents[3] / "docs/clients.md").read_text()
    cli("init")

    for name, row in (found := re.findall(r"`([\w-]+-producer\.\w+)` \| (.*) \|", page)):
        path = Path("kafka", name)
        written = json.loads(path.read_text()) if path.suffix == ".json" else load_properties(path)
        listed = [each.strip("`").replace('"', "") for each in row.split()]
        assert [f"{key}={value}" for key, value in written.items() if "bootstrap" not in key] == listed
    assert 3 == len(found)


def test_a_folder_with_any_letters_is_read_back_as_it_is_named(cli, tmp_path):
    folder = tmp_path / "Jörg's \\new 📦"
    cli("init", folder)

    assert str(folder / "data") == Settings.load(folder / "server.properties").log_dir


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("--secure .", "kcat.conf already exists, so nothing was written"),
        ("--host a.test", "Add --secure"),
        ("--secure --host a.test:9092", "omit the scheme and port"),
        ("--secure --host *.test", "cannot be a wildcard"),
        ("--secure --host a.test,b.test", "Specify one host, or three"),
        ("--secure --host a.test,b.test,localhost", "Remove localhost"),
        ("--host localhost,localhost,localhost --port 65532", "Choose a lower port"),
        ("--secure kcat.conf/below", "cannot be written: Not a directory"),
        ("--admin-port 9092", "both need port 9092"),
        ("--host localhost,localhost,localhost --admin-port 9097", "both need port 9097"),
        ("--host localhost,localhost,localhost --admin-port 65534", "--admin-port is too high"),
        ("a,b", "without commas"),
    ],
)
def test_a_refusal_names_the_cause_and_writes_nothing(cli, line, said):
    Path("kcat.conf").write_text("mine")

    done = cli("init", *line.split(), code=None)

    assert (True, True) == (done.code != 0, said in done.err), done.err
    assert ["mine"] == [path.read_text() for path in Path().iterdir()]


@pytest.mark.parametrize("flags", [(), ("--dir", "kafka")])
def test_a_renewal_in_the_wrong_folder_names_the_right_one(cli, flags):
    cli("init", "--secure")

    assert "pass --dir kafka/certs" in cli("certs", "renew", *flags, code=1).err


def test_replacing_the_brokers_certificate_asks_for_its_node_id(cli):
    cli("init", "--secure")
    line = ("certs", "broker", "other.test", "--force", "--dir", "kafka/certs")

    assert "Pass --node-id 0" in cli(*line, code=1).err
    assert "broker-0.pem for other.test" in cli(*line, "--node-id", "0").out
    assert not Path("kafka/certs/broker.pem").exists()


def test_the_verbs_trust_the_authority_that_kcats_file_names(cli):
    cli("init", "--secure")
    properties = load_properties(Path("kafka/kcat.conf"))

    settings = build_settings(bootstrap=None, properties=properties, tls=False, ca=None, cert=None, key=None)

    authority = ssl.PEM_cert_to_DER_cert(Path("kafka/certs/ca.pem").read_text())
    assert [authority] == settings.context().get_ca_certs(binary_form=True)
