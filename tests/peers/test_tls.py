"""Links over mutual TLS: who passes as a broker."""

import shutil

import pytest

from kbroker.cluster.lineage import RECOVERY, Fork, History
from kbroker.cluster.peers import Channel
from kbroker.config import Settings
from kbroker.errors import StartError
from kbroker.peers import dialer
from kbroker.security import watched_tls
from tests.support.broker_certificates import BrokerCertificates
from tests.support.reloads import MIDDLE, ROOT, Files, crl
from tests.support.trust import issue as issue_by


@pytest.fixture
def certificates(tmp_path):
    return BrokerCertificates(tmp_path)


def test_brokers_exchange_large_messages_and_kafka_frames_over_tls(stage, certificates):
    a = stage.start(0, certificates.of_broker(0), protocol="SSL")
    b = stage.start(1, certificates.of_broker(), protocol="SSL")
    stage.linked(a, b)
    payload, frames = bytes(range(251)) * 40_000, []

    a.links.send(1, Channel.RAFT, payload)
    b.links.send(0, Channel.RAFT, payload)
    b.links.serve_connections(lambda _, data, start, end: frames.append(bytes(data[start:end])), print)
    frame = len(payload).to_bytes(4) + payload
    a.links.open_connection(1, lambda connection, _: connection.responses.put(frame), print, print)
    stage.until(lambda: a.messages and b.messages and frames)

    assert payload == a.messages[0][2] == b.messages[0][2] == frames[0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("issue", "logged", "told"),
    [
        (BrokerCertificates.of_client, "CN=alice", "is not a broker certificate"),
        (BrokerCertificates.of_client, "certs broker HOST --node-id 3", "is not a broker certificate"),
        (lambda certificates: certificates.of_broker(1), "is for urn:kbroker:broker:1", "for its node.id"),
        (BrokerCertificates.of_another_authority, "certificate is not accepted", "UNKNOWN_CA"),
        (BrokerCertificates.expired, "has expired", "EXPIRED"),
    ],
    ids=["of a client", "cure for a client's", "of another id", "of another authority", "expired"],
)
def test_a_wrong_certificate_is_refused_in_one_line(
    stage, certificates, caplog, monkeypatch, issue, logged, told
):
    monkeypatch.setattr(dialer, "PAUSE_SECONDS_MAX", 0.01)
    a = stage.start(0, certificates.of_broker(0), protocol="SSL")
    a.links.serve_connections(print, print)
    stranger = stage.start(3, issue(certificates), protocol="SSL")
    opened = []

    stage.until(lambda: told in stranger.links.why_missing(0))
    stranger.links.open_connection(0, lambda connection, _: opened.append(connection), print, print)
    stage.until(lambda: opened)

    [line] = [line for line in caplog.messages if "refused peer=127.0.0.1" in line]
    assert logged in line
    assert "cure=" in line
    assert ([], [None]) == (a.events, opened)


@pytest.mark.parametrize("certified_id, stops", [(0, True), (2, False)])
def test_only_a_refusal_under_the_right_certificate_tells_of_a_recovery(
    stage, certificates, certified_id, stops
):
    recovered = stage.start(0, certificates.of_broker(certified_id), protocol="SSL")
    recovered.links.set_history(History("c", 2, (Fork(RECOVERY, 2, "c", 1, 0),)), (0, 1, 2))
    member, told = stage.start(3, certificates.of_broker(3), protocol="SSL"), []
    member.links.set_history(History("c", 1), (0, 1, 2))
    member.links.on_replaced(lambda: told.append(True))

    stage.until(lambda: "has replaced" in member.links.why_missing(0))

    assert [True] * stops == told


def test_the_opener_checks_the_certificate_too(stage, certificates):
    stage.start(0, certificates.of_broker(2), protocol="SSL")
    member = stage.start(3, certificates.of_broker(3), protocol="SSL")

    stage.until(lambda: "is for urn:kbroker:broker:2" in member.links.why_missing(0))

    assert [] == member.events


def test_a_listed_name_counts_as_a_brokers(stage, certificates):
    options = certificates.of_broker(0) | {"kbroker.cluster.certificate.names": "Kafka-3"}

    stage.linked(
        stage.start(0, options, protocol="SSL"),
        stage.start(3, certificates.of_client("kafka-3"), protocol="SSL"),
    )


def test_a_plain_broker_and_one_with_tls_both_learn_why_they_have_no_link(stage, certificates):
    a, b = stage.start(0, certificates.of_broker(), protocol="SSL"), stage.start(1)

    stage.until(lambda: "uses TLS" in a.links.why_missing(1) and "uses TLS" in b.links.why_missing(0))

    assert [] == a.events == b.events


@pytest.mark.parametrize(("acceptor", "opener"), [("PLAINTEXT", "SSL"), ("SSL", "PLAINTEXT")])
def test_a_broker_accepts_both_listeners_while_the_cluster_moves(stage, certificates, acceptor, opener):
    def start(n, between):
        ports = stage.ports[4:] if between == "SSL" else stage.ports
        options = certificates.of_broker(n) | {
            "listeners": f"PLAINTEXT://127.0.0.1:{stage.ports[n]},SSL://127.0.0.1:{stage.ports[n + 4]}",
            "inter.broker.listener.name": between,
            "kbroker.cluster.listeners": "PLAINTEXT,ssl",
        }
        return stage.start(n, options, voters={voter: ("127.0.0.1", ports[voter]) for voter in range(3)})

    stage.linked(start(0, acceptor), start(3, opener))


@pytest.mark.parametrize(
    ("protocol", "options", "sentence"),
    [
        ("SSL", {}, "has no truststore"),
        ("SASL_PLAINTEXT", {"sasl.enabled.mechanisms": "SCRAM-SHA-256"}, "only with certificates"),
        ("PLAINTEXT", {"kbroker.cluster.listeners": "OLD"}, "OLD, which is not a configured listener"),
    ],
)
def test_a_listener_that_cannot_connect_brokers_stops_the_start(stage, protocol, options, sentence):
    with pytest.raises(StartError, match=sentence):
        stage.start(0, options, protocol=protocol)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("listener", "issue", "names", "fault"),
    [
        ("BROKERS", lambda certificates: certificates.of_broker(1), "", "is for urn:kbroker:broker:1"),
        ("BROKERS", BrokerCertificates.of_client, "", "is not a broker certificate"),
        ("BROKERS", BrokerCertificates.of_client, "alice", "extendedKeyUsage=serverAuth,clientAuth"),
        ("BROKERS", BrokerCertificates.of_broker, "", None),
        ("BROKERS", lambda certificates: certificates.of_broker(2), "", None),
        ("APPS", lambda certificates: certificates.of_broker(1), "", None),
    ],
)
def test_a_replaced_certificate_is_taken_unless_the_other_brokers_would_refuse_it(
    stage, certificates, caplog, monkeypatch, listener, issue, names, fault
):
    monkeypatch.setattr(watched_tls, "LOOK_SECONDS", 0)
    options = certificates.of_broker(2) | {
        "node.id": "2",
        "listeners": "BROKERS://127.0.0.1:9093,APPS://127.0.0.1:9092",
        "listener.security.protocol.map": "BROKERS:SSL,APPS:SSL",
        "kbroker.cluster.voters": "0@127.0.0.2:9093,1@127.0.0.3:9093,2@127.0.0.1:9093",
        "kbroker.cluster.certificate.names": names,
    }
    watched = watched_tls.WatchedTls(Settings.load(options), listener, stage.clock)
    before = watched.context()

    shutil.move(issue(certificates)["ssl.keystore.location"], options["ssl.keystore.location"])

    assert (fault is not None) == (watched.context() is before)
    assert fault is None or fault in caplog.text


def test_links_follow_the_files_while_no_link_opens(stage, certificates, caplog, monkeypatch):
    monkeypatch.setattr(watched_tls, "LOOK_SECONDS", 0)
    stage.start(0, certificates.of_broker(0), protocol="SSL")

    certificates.truststore.unlink()

    stage.until(lambda: "from brokers" in caplog.text)


@pytest.mark.parametrize("revoked_end", ["acceptor", "opener"])
def test_a_broker_below_a_revoked_ca_gets_no_link(stage, tmp_path, caplog, revoked_end):
    def start(node_id, end):
        (tmp_path / end).mkdir()
        files = Files(tmp_path / end)
        files.trust(ROOT, crl(ROOT, MIDDLE), crl(MIDDLE))
        if end == revoked_end:
            files.show(issue_by("broker", MIDDLE), MIDDLE)
        stores = {name: value for name, value in files.options.items() if name.startswith("ssl.")}
        return stage.start(node_id, stores | {"kbroker.cluster.certificate.names": "broker"}, protocol="SSL")

    acceptor, opener = start(0, "acceptor"), start(3, "opener")

    stage.until(lambda: "certificate revoked: cn=middle" in caplog.text + opener.links.why_missing(0))
    assert [] == acceptor.events == opener.events
