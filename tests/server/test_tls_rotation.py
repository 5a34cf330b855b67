"""Certificates that are replaced, that expire, and that are refused, on a running broker."""

from __future__ import annotations

import socket
import ssl
from datetime import timedelta

import pytest

from kbroker.config import Settings
from kbroker.cooperative import JobGroup
from kbroker.security import watched_tls
from kbroker.security.authority import new_authority
from kbroker.security.tls_failures import explain_connect
from kbroker.security.watched_tls import WatchedTls
from kbroker.server.tls_listener import TlsListener
from tests.support.inside import Broker
from tests.support.reloads import API_VERSIONS, NOW, Calendar, refusal
from tests.support.storage import scheduler_on
from tests.support.tls import shake_hands
from tests.support.waiting import LIMIT_S

YEAR = timedelta(days=366)
AUTHORITY, STRANGER = new_authority(now=NOW), new_authority(now=NOW)
ALICE = AUTHORITY.issue_client("alice", now=NOW)


def broker_identity(node_id, *, now=NOW, days=365, by=AUTHORITY):
    return by.issue_broker(["localhost"], now=now, node_id=node_id, days=days)


class Secret:
    """A folder that is updated as the kubelet updates a mounted secret: by swapping the link ..data."""

    def __init__(self, folder):
        self.folder, self._updates = folder, 0
        self.update(broker_identity(1))
        for name in ("tls.key", "tls.crt", "ca.crt"):
            (folder / name).symlink_to(f"..data/{name}")
        self.options = {
            "listeners": "SSL://127.0.0.1:0",
            "ssl.client.auth": "required",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": str(folder),
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": str(folder / "ca.crt"),
        }

    def update(self, identity, *, trusted=None, key=None):
        self._updates += 1
        version = self.folder / f"..{self._updates}"
        version.mkdir(parents=True)
        (version / "tls.key").write_bytes(key or identity.key_pem())
        (version / "tls.crt").write_bytes(identity.certificate_pem())
        (version / "ca.crt").write_bytes(trusted or AUTHORITY.pem())
        (self.folder / "..next").symlink_to(version.name)
        (self.folder / "..next").replace(self.folder / "..data")


@pytest.fixture
def secret(tmp_path, monkeypatch):
    monkeypatch.setattr(watched_tls, "LOOK_SECONDS", 0)
    return Secret(tmp_path / "secret")


@pytest.fixture
def connect(secret, tmp_path):
    def connection(identity=ALICE, host="localhost"):
        context = ssl.create_default_context(cadata=AUTHORITY.pem().decode())
        (tmp_path / "client.pem").write_bytes(identity.pem())
        context.load_cert_chain(tmp_path / "client.pem")
        with socket.create_connection(("127.0.0.1", port), timeout=LIMIT_S) as plain:
            return context.wrap_socket(plain, server_hostname=host)

    with Broker(secret.options) as broker:
        port = broker.call(lambda node: node.endpoints[0].port)
        yield connection


def responder_of(connection):
    """Send a request, and return the name in the certificate of the broker that answers it."""
    connection.sendall(API_VERSIONS)
    with connection.makefile("rb") as response:
        assert b"\0\0\0\7" == response.read(int.from_bytes(response.read(4)))[:4]
    return connection.getpeercert()["subject"][0][0][1]


def test_a_swapped_secret_serves_new_connections_and_drops_no_open_one(secret, connect):
    with connect() as before:
        assert "broker-1" == responder_of(before)

        secret.update(broker_identity(2))

        with connect() as after:
            assert ("broker-2", "broker-1") == (responder_of(after), responder_of(before))


@pytest.mark.parametrize(
    ("issued", "files", "said"),
    [
        (NOW - YEAR, {}, "the new certificate has expired"),
        (NOW + YEAR, {}, "the new certificate is not valid before"),
        (NOW, {"key": ALICE.key_pem()}, "does not match its first certificate"),
        (NOW, {"trusted": STRANGER.pem() + AUTHORITY.pem()[:200]}, "ends inside a PEM block"),
        (NOW, {"trusted": AUTHORITY.pem().replace(b"MII", b"\xff\xff\xff")}, "cannot be loaded"),
        (NOW, {"key": ALICE.key_pem().replace(b"MI", b"\xff\xff")}, "cannot be loaded"),
    ],
    ids=["expired", "not yet valid", "another key", "half written", "damaged truststore", "damaged key"],
)
def test_an_unusable_store_leaves_the_former_one(secret, connect, caplog, issued, files, said):
    secret.update(broker_identity(2, now=issued), **files)

    for _ in range(2):
        with connect() as connection:
            assert ("broker-2" if "trusted" in files else "broker-1") == responder_of(connection)
    assert 1 == caplog.text.count(said)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("identity", "trusted", "why", "cure"),
    [
        (AUTHORITY.issue_client("a", now=NOW - YEAR), None, "has expired", "renew the client's certificate"),
        (AUTHORITY.issue_client("a", now=NOW + YEAR), None, "not yet valid", "synchronize the clocks"),
        (STRANGER.issue_client("a", now=NOW), None, "issuer certificate", "to ssl.truststore"),
        (ALICE, AUTHORITY.issue_client("b", now=NOW).certificate_pem(), "certificate", "to ssl.truststore"),
        (
            ALICE,
            AUTHORITY.pem() + AUTHORITY.revocation_list({ALICE.certificate.serial_number: NOW}, now=NOW),
            "certificate revoked",
            "issue a new certificate",
        ),
        (
            ALICE,
            AUTHORITY.pem() + STRANGER.pem() + STRANGER.revocation_list({}, now=NOW),
            "certificate CRL",
            "a revocation list from every CA",
        ),
    ],
    ids=["expired", "not yet valid", "wrong authority", "removed", "revoked", "no revocation list"],
)
def test_a_refused_client_is_logged_with_peer_reason_and_cure(
    secret, connect, caplog, identity, trusted, why, cure
):
    secret.update(broker_identity(1), trusted=trusted)

    with pytest.raises(ssl.SSLError, match="ALERT"), connect(identity) as connection:
        responder_of(connection)

    reason, _, advice = refusal(caplog).partition("cure=")
    assert why in reason
    assert cure in advice


def test_a_client_that_expects_another_host_is_logged_with_the_cure(connect, caplog):
    with pytest.raises(ssl.SSLCertVerificationError):
        connect(host="kafka.example")

    assert "must be in subjectAltName" in refusal(caplog)


def test_an_idle_listener_warns_daily_as_the_expiry_comes_near(secret, caplog):
    secret.update(broker_identity(1, days=40))
    clock = Calendar()
    listener = TlsListener(Settings.load(secret.options), "SSL", clock)
    listener.watch(jobs := JobGroup(scheduler_on(clock).background))

    for days in (5, 15.5, 0.1, 1, 30, 1):
        clock.advance(days)
    jobs.cancel()

    warnings = [line for line in caplog.messages if "this broker's certificate" in line]
    for said, line in zip(["in 19 days", "in 18 days", "has expired"], warnings, strict=True):
        assert said in line
    assert clock.timer is None


def test_both_ends_of_a_link_follow_the_files(secret):
    settings = Settings.load(secret.options | {"ssl.client.auth": "none"})
    server, client = (
        WatchedTls(settings, "SSL", Calendar(), **{side: True}) for side in ("mutual", "client")
    )
    former = server.context()

    secret.update(broker_identity(2, by=STRANGER), trusted=STRANGER.pem())

    assert ("broker-2", "broker-2") == shake_hands(server.context(), client.context())
    with pytest.raises(ssl.SSLError) as refused:
        shake_hands(former, client.context())
    assert "add the CA that issued that broker's certificate to" in explain_connect(refused.value)[1]
