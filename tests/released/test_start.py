"""The first promise, for whoever runs a broker: `kbroker start`, its options, configs, line on stdout and log lines."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess

import pytest
import trustme

from kbroker.testing import Broker
from tests.released import archives, tables
from tests.released.commands import Commands
from tests.released.served import COMMAND, Served
from tests.released.wire import LIMIT_S

pytestmark = pytest.mark.slow

# What stands in a server.properties for configs that have no default, where nothing is no value.
VALUES = {
    "kbroker.stop.timeout.ms": "50000",
    "inter.broker.listener.name": "PLAINTEXT",
    "kbroker.admin.port": "0",
    "kbroker.default.replication.factor.max": "3",
    "kbroker.cluster.voter.count": "1",
    "kbroker.cluster.voters": "7@localhost:9092",
    "log.flush.interval.ms": "1000",
    "log.retention.minutes": "10080",
    "log.retention.ms": "604800000",
    "log.roll.jitter.ms": "0",
    "log.roll.ms": "604800000",
    "num.replica.alter.log.dirs.threads": "1",
    "process.roles": "broker",
    "sasl.login.connect.timeout.ms": "1000",
    "sasl.login.read.timeout.ms": "1000",
}
TEXT_LINE = re.compile(
    r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z (debug|info|warning|error) +[\w-]+: [^=]+( [\w.]+=(\"([^\"\\]|\\.)*\"|\S*))*"
)


def test_the_line_on_stdout_names_version_address_folder_and_time(broker):
    pattern = r"kbroker \S+(?: \(compiled\))? serving on \S+:\d+, data in (.+), ready in \d+\.\d\d s\n"
    assert str(broker.data) == re.fullmatch(pattern, broker.said)[1]


def test_options_that_12eea7e_ignored_still_take_the_values_that_kafka_takes(tmp_path):
    (tmp_path / "secrets").write_text("admins=User:anne\n")
    without_bounds = """
        broker.heartbeat.interval.ms broker.session.timeout.ms replica.lag.time.max.ms connections.max.reauth.ms
        sasl.server.max.receive.size sasl.oauthbearer.jwks.endpoint.refresh.ms sasl.oauthbearer.clock.skew.seconds
        sasl.oauthbearer.jwks.endpoint.retry.backoff.ms sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms
    """
    texts = """
        replica.selector.class ssl.principal.mapping.rules sasl.enabled.mechanisms sasl.jaas.config
        sasl.oauthbearer.sub.claim.name sasl.oauthbearer.jwks.endpoint.url sasl.oauthbearer.expected.audience
        sasl.oauthbearer.expected.issuer
    """
    options = {
        **dict.fromkeys(without_bounds.split(), "-1"),
        **dict.fromkeys(texts.split(), "any text"),
        "allow.everyone.if.no.acl.found": "1",
        "auto.leader.rebalance.enable": "FALSE",
        "connection.failed.authentication.delay.ms": "0",
        "leader.imbalance.check.interval.seconds": str(2**63 - 1),
        "config.providers": "file",
        "config.providers.file.class": "org.apache.kafka.common.config.provider.FileConfigProvider",
        "super.users": f"${{file:{tmp_path}/secrets:admins}}",
    }

    with Broker(config=options) as running:
        assert "orders" == running.create_topic("orders")


def test_server_properties_may_have_every_config(tmp_path):
    configs = dict(row[1:] for row in tables.read("configs") if row[0] == "broker")
    of_this_one = {"node.id": 7, "listeners": "PLAINTEXT://localhost:9092", "log.dirs": tmp_path / "data"}
    lines = {name: value or VALUES.get(name, "") for name, value in configs.items()} | of_this_one
    file = tmp_path / "server.properties"
    file.write_text("".join(f"{name}={value}\n" for name, value in lines.items()))

    # --set stands above the file
    options = ["--config", str(file), "--set", "listeners=PLAINTEXT://127.0.0.1:0"]
    with Served(tmp_path / "data", *options, port=None, data_dir=False) as broker:
        found = Commands(broker.address).json("config get broker 7 --all -o json")

    defaults = {name: value for name, value in configs.items() if value}
    assert defaults == {name: found.get(name, {}).get("value") for name in defaults}
    assert str(tmp_path / "data") == found["log.dirs"]["value"]


def test_topics_have_every_config_with_its_default(run):
    configs = [row[1:] for row in tables.read("configs") if row[0] == "topic"]
    given = " ".join(f"-c {name}={value}" for name, value in configs)
    run(f"topic create of-all-configs {given}")
    run("topic create of-no-configs")

    found = run.json("config get topic of-no-configs --all -o json")
    assert dict(configs) == {name: found.get(name, {}).get("value") or "" for name, _ in configs}


def test_a_broker_beyond_loopback_takes_insecure_and_its_folder_is_below_xdg_data_home(tmp_path):
    address = "listeners=PLAINTEXT://0.0.0.0:0"
    refused = subprocess.run(
        [*COMMAND, "start", "--set", address], capture_output=True, text=True, timeout=LIMIT_S
    )
    assert (1, "") == (refused.returncode, refused.stdout)
    assert "--insecure" in refused.stderr

    options = ["--insecure", "--set", address, "--set", "advertised.listeners=PLAINTEXT://127.0.0.1:9092"]
    with Served(
        tmp_path / "kbroker", *options, port=None, data_dir=False, XDG_DATA_HOME=str(tmp_path)
    ) as broker:
        assert f", data in {tmp_path}/kbroker," in broker.said


def test_an_unknown_config_is_refused(tmp_path):
    line = ["start", "--data-dir", str(tmp_path), "--set", "num.partition=3"]
    refused = subprocess.run([*COMMAND, *line], capture_output=True, text=True, timeout=LIMIT_S)
    assert (1, "") == (refused.returncode, refused.stdout)
    assert "num.partitions" in refused.stderr


@pytest.mark.parametrize("style", ["text", "json"])
def test_log_lines_have_time_level_room_event_and_fields(tmp_path, style):
    data, _ = archives.unpack("1/killed", tmp_path)  # there is something to say of it
    with Served(data, KBROKER_LOG=style, KBROKER_LOG_LEVEL="info") as broker, broker.wire() as wire:
        wire.ask(10, 3, key="any")

    lines = broker.log.read_text().splitlines()
    assert lines
    for line in lines:
        if style == "text":
            assert TEXT_LINE.fullmatch(line), line
        else:
            assert {"time", "level", "room", "event"} <= set(json.loads(line))


def test_the_log_level_is_chosen_by_a_variable(tmp_path):
    data, _ = archives.unpack("1/killed", tmp_path)
    with Served(data, KBROKER_LOG_LEVEL="error") as broker:
        pass
    assert "" == broker.log.read_text()


def test_ctrl_c_stops_a_broker_cleanly(tmp_path):
    with Served(tmp_path / "data", stopped_by=signal.SIGINT):
        pass


@pytest.fixture(scope="module")
def pem(tmp_path_factory):
    """PEM files: an authority's certificate, and key and certificate of broker and client."""
    folder, authority = tmp_path_factory.mktemp("pem"), trustme.CA()
    authority.cert_pem.write_to_path(folder / "ca.pem")
    for name in ("localhost", "client"):
        issued = authority.issue_cert(name)
        issued.private_key_and_cert_chain_pem.write_to_path(folder / f"{name}.pem")
        issued.private_key_pem.write_to_path(folder / f"{name}.key")
        issued.cert_chain_pems[0].write_to_path(folder / f"{name}.crt")
        os.chmod(folder / f"{name}.pem", 0o600)
    return folder


def test_tls_takes_pem_files_by_options_and_by_kafkas_names(tmp_path, pem):
    options = {
        "listeners": "SSL://localhost:0",
        "ssl.client.auth": "required",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": pem / "localhost.pem",
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": pem / "ca.pem",
    }
    given = [word for name, value in options.items() for word in ("--set", f"{name}={value}")]
    client = tmp_path / "client.properties"
    client.write_text(
        "security.protocol=SSL\n"
        f"ssl.truststore.type=PEM\nssl.truststore.location={pem}/ca.pem\n"
        f"ssl.keystore.type=PEM\nssl.keystore.location={pem}/client.pem\n"
    )
    with Served(tmp_path / "data", *given, port=None) as broker:
        run = Commands(broker.address)
        run(f"topic create over-tls --tls --ca {pem}/ca.pem --cert {pem}/client.pem")
        run(f"topic list --ca {pem}/ca.pem --cert {pem}/client.crt --key {pem}/client.key")
        assert [["over-tls"]] == run.rows(f"topic list --command-config {client}", 1)
        renewed = f"listener.name.ssl.ssl.keystore.location={pem}/localhost.pem"
        run(f"config set broker 0 {renewed} --command-config {client}")


def test_dump_log_shows_and_verifies_segments(tmp_path):
    data, _ = archives.unpack("1/killed", tmp_path)
    log = data / "adopted-0" / f"{0:020}.log"
    run = Commands()

    assert "position=0 offsets=0..3 count=4 size=125 epoch=0 codec=none" in run(f"dump-log {log}")
    assert " offset=1 " in run(f"dump-log --deep-iteration {log}")
    assert " key=key value='with a key'" in run(f"dump-log --print-data-log {log}")
    assert f"{log}: ok\n" == run(f"dump-log --verify {log}")
    with log.open("r+b") as file:
        file.seek(70)
        file.write(b"damaged")
    run(f"dump-log --verify {log}", status=1)
