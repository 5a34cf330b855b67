"""`kbroker start --check`: it refuses the options that a start refuses, and changes nothing."""

from __future__ import annotations

import gc
import socket
import subprocess
import sys

import pytest
import trustme
from click.testing import CliRunner

from kbroker.cli import main
from kbroker.cluster.journal import RAFT_JOURNAL
from kbroker.observe import logs
from kbroker.testing import Broker
from tests.support.acls import AUTHORIZER, allow, set_acls
from tests.support.peers import line_within
from tests.support.raw_client import RawClient, address_of

LIMIT_S = 60
TLS = "listeners=SSL://localhost:0 ssl.keystore.type=PEM ssl.keystore.location={folder}/broker.pem"
SASL = "listeners=SASL_PLAINTEXT://localhost:0 sasl.enabled.mechanisms="
OAUTH = f"{SASL}OAUTHBEARER sasl.oauthbearer.jwks.endpoint.url=file:{{folder}}/keys"
ACLS = "authorizer.class.name=StandardAuthorizer"
# A member whose inter-broker listener has TLS, and whose second listener does not.
LINKED = (
    TLS.replace(":0", ":0,PLAINTEXT://127.0.0.1:0")
    + " ssl.truststore.type=PEM ssl.truststore.location={folder}/broker.pem inter.broker.listener.name=SSL"
    + " kbroker.cluster.open=true kbroker.cluster.certificate.names=localhost"
)
# Options that stop a start, at each place where it looks at them, with words of the refusal.
WRONG = {
    "log.retention.hour=72": "log.retention.hours",
    "num.partitions=many": "num.partitions=many cannot be used",
    "listeners=PLAINTEXT://0.0.0.0:0": "--insecure",
    "kbroker.bucket.url=ftp://backups": "kbroker.bucket.url",
    "kbroker.restore.url=file:///backups kbroker.restore.at=teatime": "kbroker.restore.at",
    f"{TLS}.missing": "broker.pem.missing cannot be read",
    f"{TLS} ssl.enabled.protocols=TLSv1": "kbroker supports only TLSv1.2",
    f"{TLS} {ACLS} ssl.principal.mapping.rules=RULE": "ssl.principal.mapping.rules",
    "kbroker.cluster.open=true kbroker.cluster.listeners=OTHER": "not a configured listener",
    f"{SASL}GSSAPI": "GSSAPI",
    f"{SASL}PLAIN kbroker.sasl.users.file={{folder}}/users": "kbroker.sasl.users.file",
    f"{OAUTH} sasl.oauthbearer.expected.issuer=ours": "keys cannot be read",
    OAUTH: "Set sasl.oauthbearer.expected.issuer",
    "controller.quorum.voters=0@a:9093,1@b:9093": "this broker would run alone",
    f"{ACLS} super.users=anne": "super.users contains the invalid entry anne",
    f"{ACLS} kbroker.cluster.open=true": "set kbroker.cluster.allow.plaintext=true",
    f"{ACLS} {LINKED} kbroker.cluster.listeners=plaintext": "listener PLAINTEXT is PLAINTEXT and accepts other",
    "kbroker.audit.log={folder}/nowhere/audit": "a directory that this process can write to",
    "kbroker.tracing.endpoint=collector": "kbroker.tracing.endpoint",
}


@pytest.fixture
def flags(tmp_path):
    trustme.CA().issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(tmp_path / "broker.pem")

    def of(options):
        port = [] if "listeners=" in options.replace("cluster.listeners=", "") else ["--port=0"]
        settings = [f"--set={each}" for each in options.format(folder=tmp_path).split()]
        return ["start", f"--data-dir={tmp_path}/data", *port, *settings]

    return of


@pytest.fixture
def check(flags, monkeypatch):
    monkeypatch.setattr(logs, "_outlet", logs.to_logging)
    yield lambda options: CliRunner().invoke(main, [*flags(options), "--check"])
    gc.enable()


@pytest.mark.parametrize("options, words", WRONG.items())
def test_an_option_that_would_stop_the_broker_is_refused(check, options, words):
    result = check(options)

    assert (1, True) == (result.exit_code, words in result.stderr.partition("kbroker cannot start: ")[2])


@pytest.mark.long
@pytest.mark.parametrize("options, words", WRONG.items())
def test_a_start_refuses_the_same_options(flags, options, words):
    command = [sys.executable, "-P", "-m", "kbroker", *flags(options)]

    ended = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S, check=False)

    assert (1, True) == (ended.returncode, words in ended.stderr.partition("kbroker cannot start: ")[2])


def test_each_part_that_cannot_use_its_options_gets_a_line(check):
    result = check(f"{TLS}.missing {ACLS} super.users=anne")

    first, keystore, users = result.stderr.partition("kbroker cannot start: ")[2].splitlines()
    assert ("2 options are wrong:", True, True) == (first, "broker.pem" in keystore, "super.users" in users)


def test_right_options_pass_beside_a_broker_on_their_port_and_no_file_is_made(check, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        listener = TLS.replace("localhost:0", f"127.0.0.1:{taken.getsockname()[1]}")
        files = "kbroker.audit.log={folder}/data/audit kbroker.bucket.url=file://{folder}/bucket"
        result = check(f"{listener} {ACLS} super.users=User:anne {files} num.io.threads=8")

    assert (0, ["broker.pem"]) == (result.exit_code, [each.name for each in tmp_path.iterdir()])
    assert "accepts these options" in result.stdout


@pytest.mark.slow
def test_an_omitted_retention_is_refused_next_to_the_running_broker(check, tmp_path):
    with Broker(data_dir=tmp_path / "data", log_retention_hours=-1) as broker:
        assert 0 == check("").exit_code
        broker.create_topic("ledger")

        result = check("")

        assert (1, True) == (result.exit_code, "topic ledger would lose records" in result.stderr)
        assert [0, 0] == [check(f"log.retention.hours={hours}").exit_code for hours in (-1, 168)]


@pytest.mark.slow
def test_an_omitted_retention_of_a_member_is_refused_if_its_metadata_log_is_readable(check, tmp_path):
    with Broker(data_dir=tmp_path / "data", kbroker_cluster_open=True, log_retention_hours=-1) as broker:
        broker.create_topic("ledger")
    journal = tmp_path / "data/cluster" / RAFT_JOURNAL
    assert journal.exists()
    assert "topic ledger would lose records" in check("kbroker.cluster.open=true").stderr

    journal.write_bytes(b"damaged" * 100)
    result = check("kbroker.cluster.open=true")

    assert (0, True) == (result.exit_code, "omitted retention options not checked" in result.stderr)


@pytest.mark.parametrize(
    "options", [LINKED, "kbroker.cluster.open=true kbroker.cluster.allow.plaintext=true"]
)
def test_a_member_with_an_authorizer_passes_with_either_fix_for_a_plaintext_link(check, options):
    result = check(f"{ACLS} {options}")

    assert 0 == result.exit_code, result.stderr


@pytest.mark.slow
@pytest.mark.parametrize("is_member", ["false", "true"])
def test_stored_acls_without_an_authorizer_are_refused_next_to_the_running_broker(check, tmp_path, is_member):
    member = f"kbroker.cluster.open={is_member}"
    options = AUTHORIZER | {"super.users": "User:ANONYMOUS", "kbroker.cluster.open": is_member}
    with Broker(options, data_dir=tmp_path / "data") as broker:
        assert 0 == check(member).exit_code
        with RawClient(address_of(broker.bootstrap_servers)) as client:
            set_acls(client, allow("READ", "TOPIC", "t"))

        result = check(member)

        assert (1, True) == (result.exit_code, "set kbroker.adopt.without.acls=true" in result.stderr)
        fixes = "kbroker.adopt.without.acls=true", f"{ACLS} super.users=User:ANONYMOUS"
        assert [0, 0] == [check(f"{member} {fix}").exit_code for fix in fixes]


def test_only_a_metadata_log_that_is_needed_and_unreadable_gets_a_warning(check, tmp_path):
    warning = "stored ACLs not checked"
    assert warning not in check("").stderr
    (tmp_path / "data/cluster").mkdir(parents=True)
    (tmp_path / "data/cluster" / RAFT_JOURNAL).write_bytes(b"damaged" * 100)

    result = check("")

    assert (0, True) == (result.exit_code, warning in result.stderr)
    assert warning not in check(ACLS).stderr


KRAFT_NODE = (
    "node.id=2 process.roles=broker,controller controller.listener.names=CONTROLLER "
    "listeners=OUTER://localhost:9092,INNER://localhost:19092,CONTROLLER://localhost:9093 "
    "advertised.listeners=OUTER://outer:9092,INNER://b:19092 inter.broker.listener.name=INNER "
    "listener.security.protocol.map=OUTER:PLAINTEXT,INNER:PLAINTEXT,CONTROLLER:PLAINTEXT"
)
VOTERS, BOOTSTRAP = "controller.quorum.voters", "controller.quorum.bootstrap.servers"
ONLY_ITSELF = "2@b:19092,ID@HOST:PORT,ID@HOST:PORT"


@pytest.mark.parametrize(
    "options, voters",
    [
        (f"{VOTERS}=1@a:9093,2@b:9093,3@[2001:db8::3]:9093", "1@a:19092,2@b:19092,3@[2001:db8::3]:19092"),
        (f"{VOTERS}=1@b:8093,2@b:9093,3@b:7093", "1@b:PORT,2@b:19092,3@b:PORT"),
        (f"{VOTERS}=7@x:9093,8@y:9093,9@z:9093", ONLY_ITSELF),
        (f"{VOTERS}=1@a:9093", ONLY_ITSELF),
        (f"{BOOTSTRAP}=a:9093,b:9093,c:9093", "ID@a:19092,2@b:19092,ID@c:19092"),
        (f"{BOOTSTRAP}=localhost:9093,localhost:9094", "2@localhost:19092,ID@localhost:PORT"),
        (f"{BOOTSTRAP}=x:9093,y:9093,z:9093 process.roles=broker", ONLY_ITSELF),
    ],
)
def test_a_new_broker_with_the_options_of_a_kafka_cluster_is_refused_with_proposed_voters(
    check, options, voters
):
    result = check(f"{KRAFT_NODE} {options}")

    error = result.stderr.partition("kbroker cannot start: ")[2]
    assert (1, voters) == (result.exit_code, error.rpartition("--voters ")[2].split()[0])
    assert f"remove {options.partition('=')[0]}" in error


@pytest.mark.parametrize("options", [f"{BOOTSTRAP}=a:9093", "zookeeper.connect=z:2181"])
def test_options_that_a_single_kafka_broker_may_have_get_a_warning_with_proposed_voters(check, options):
    result = check(f"{KRAFT_NODE} {options}")

    (warning,) = [line for line in result.stderr.splitlines() if "this broker runs alone" in line]
    assert (0, ONLY_ITSELF) == (result.exit_code, warning.partition("--voters ")[2].split()[0])
    assert f"remove {options.partition('=')[0]}" in warning


@pytest.mark.parametrize(
    "options",
    [
        f"{VOTERS}=2@b:9093",
        f"{BOOTSTRAP}=localhost:9093",
        f"{BOOTSTRAP}=localhost:9093,127.0.0.1:9093",
        f"{VOTERS}=1@a:9093,2@b:9093,3@c:9093 kbroker.cluster.voters=1@a:19092,2@b:19092,3@c:19092",
        "zookeeper.connect=z:2181 kbroker.cluster.open=true",
    ],
)
def test_a_single_kafka_node_and_a_member_of_a_cluster_do_not_warn_of_running_alone(check, options):
    result = check(f"{KRAFT_NODE} {options}")

    assert (0, False) == (result.exit_code, "runs alone" in result.stderr)


@pytest.mark.slow
def test_a_broker_that_has_run_alone_before_starts_with_a_warning(flags, tmp_path):
    (tmp_path / "data").mkdir()
    (tmp_path / "data/meta.properties").write_text(
        "version=1\nnode.id=0\ncluster.id=q1Sh-9_ISia_zwGINzRvyQ\n"
    )
    command = [sys.executable, "-P", "-m", "kbroker", *flags(f"{BOOTSTRAP}=127.0.0.1:1,127.0.0.1:2")]

    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as broker:
        try:
            assert b"serving on" in line_within(broker, LIMIT_S)
        finally:
            broker.terminate()
        assert 1 == broker.communicate(timeout=LIMIT_S)[1].count(b"this broker runs alone")
