"""Deleting a user or revoking a certificate ends its connections, and no others."""

import socket
import ssl
from contextlib import suppress
from unittest.mock import Mock

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from kbroker.cluster.commands import AlterScramUsers, ScramChange
from kbroker.cluster.state import ClusterState
from kbroker.errors import ErrorCode
from kbroker.security import watched_tls
from kbroker.security.sasl.scram import SHA_256, SHA_512, ScramClient
from kbroker.server.authentication.revocations import Revocations
from tests.support.inside import Broker
from tests.support.logins import SaslListener, authenticate, handshake, log_in, salted_password
from tests.support.reloads import API_VERSIONS, BOB, CLIENTS, ROOT, STRANGER, Files, crl
from tests.support.trust import client_that_sends
from tests.support.waiting import LIMIT_S, eventually

RELOAD_MS = 5000
OPTIONAL_CERTIFICATE = {"ssl.client.auth": "requested"}
WITH_SASL = {
    "listeners": "SASL_SSL://localhost:0",
    "listener.name.sasl_ssl.ssl.client.auth": "required",
    "sasl.enabled.mechanisms": "PLAIN",
    "kbroker.sasl.users": "ann=secret",
}


def store(listener, user, password="secret", mechanisms=(SHA_256, SHA_512)):
    """Set a user's credentials in the cluster state, or delete them if `password` is None."""
    credentials = {each.code: password and each.derive(password, b"salt", 4096) for each in mechanisms}
    listener.house.do(AlterScramUsers([ScramChange(user, credentials)], b"key"))


def logged_in(listener, user="cy", mechanism="SCRAM-SHA-256", secret="secret"):
    client = listener.connect()
    assert 0 == log_in(client, mechanism, user, secret).error_code
    return client


@pytest.fixture
def users_file(tmp_path):
    (path := tmp_path / "users.txt").write_text("di=secret\n")
    return path


@pytest.fixture
def listener(users_file):
    listener = SaslListener({"kbroker.sasl.users.file": str(users_file)})
    store(listener, "cy")
    return listener


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_a_deleted_user_loses_its_connections_after_ten_seconds(listener, mechanism, caplog):
    caplog.set_level("INFO")
    clients = [logged_in(listener, user, mechanism) for user in ("cy", "cy", "ann")]

    store(listener, "cy", None)
    listener.wait(9_999)
    assert [False, False, False] == [each.closed for each in clients]
    listener.wait(2)

    assert [True, True, False] == [each.closed for each in clients]
    assert "user=cy connections=2" in caplog.text


@pytest.mark.parametrize("place", ["file", "cluster state"])
def test_all_users_that_one_change_deletes_lose_their_connections(listener, users_file, place):
    users = ["ed", "eddy", "flo", "gus"]
    if place == "file":
        users_file.write_text("".join(f"{user}=secret\n" for user in users))
        listener.wait(RELOAD_MS)
    else:
        for user in users:
            store(listener, user)
    clients = [logged_in(listener, user) for user in users]

    users_file.write_text("eddy=secret\n" * (place == "file"))
    changes = [ScramChange(user, {SHA_256.code: None, SHA_512.code: None}) for user in ("ed", "flo", "gus")]
    if place != "file":
        listener.house.do(AlterScramUsers(changes, b"key"))
    listener.wait(RELOAD_MS)
    listener.wait(10_001)

    assert [True, False, True, True] == [each.closed for each in clients]


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256"])
@pytest.mark.parametrize("session", ["renewed", "being renewed", "expired"])
def test_a_deleted_user_loses_a_connection_in_any_state_of_its_session(mechanism, session):
    listener = SaslListener({"connections.max.reauth.ms": "20000"})
    store(listener, "cy")
    client = logged_in(listener, mechanism=mechanism)
    if session == "renewed":
        assert 0 == log_in(client, mechanism, "cy").error_code
    elif session == "being renewed":
        assert 0 == handshake(client, mechanism).error_code
    else:
        listener.wait(20_001)

    store(listener, "cy", None)
    assert not client.closed
    listener.wait(10_001)

    assert client.closed


def test_a_renewal_under_another_name_does_not_hide_a_connection_from_the_deletion():
    listener = SaslListener({"connections.max.reauth.ms": "60000"})
    store(listener, "cy")
    client = logged_in(listener)
    handshake(client, "SCRAM-SHA-256")
    assert 0 == authenticate(client, ScramClient(SHA_256, "ann", "nonce").first()).error_code

    store(listener, "cy", None)
    listener.wait(10_001)

    assert client.closed


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256"])
@pytest.mark.parametrize("password", [None, "another"], ids=["deleted", "changed"])
def test_a_former_password_does_not_renew_a_session(mechanism, password):
    listener = SaslListener({"connections.max.reauth.ms": "60000"})
    store(listener, "cy")
    client = logged_in(listener, mechanism=mechanism)

    store(listener, "cy", password)

    assert log_in(client, mechanism, "cy") is None
    assert (ErrorCode.SASL_AUTHENTICATION_FAILED, True) == (
        client.receive_after(101).error_code,
        client.closed,
    )


def test_a_user_that_is_created_again_keeps_only_its_new_connections(listener):
    old, connected_before = logged_in(listener), listener.connect()

    store(listener, "cy", None)
    store(listener, "cy", "another")
    assert 0 == log_in(connected_before, user="cy", secret="another").error_code
    listener.wait(10_001)

    assert (True, False) == (old.closed, connected_before.closed)


def test_a_login_that_is_completed_after_the_deletion_is_closed_too(listener):
    client, scram = listener.connect(), ScramClient(SHA_256, "cy", "nonce")
    handshake(client, "SCRAM-SHA-256")
    challenge = authenticate(client, scram.first()).auth_bytes

    store(listener, "cy", None)
    final = scram.final(challenge, lambda salt, rounds: salted_password(SHA_256, "secret", salt, rounds))
    assert 0 == authenticate(client, final).error_code
    listener.wait(10_001)

    assert client.closed


def test_a_changed_password_or_one_deleted_mechanism_closes_nothing(listener, users_file):
    clients = [logged_in(listener), logged_in(listener, "di")]

    store(listener, "cy", "another")
    store(listener, "cy", None, [SHA_256])
    users_file.write_text("di=another\n")
    for _ in range(4):
        listener.wait(RELOAD_MS)

    assert [False, False] == [each.closed for each in clients]


@pytest.mark.parametrize("content, is_closed", [("", True), ("not an entry", False), (None, False)])
def test_a_user_is_deleted_from_the_users_file_only_if_the_file_is_valid(
    listener, users_file, content, is_closed
):
    client = logged_in(listener, "di")

    users_file.unlink() if content is None else users_file.write_text(content)
    listener.wait(RELOAD_MS)
    assert not client.closed
    listener.wait(10_001)

    assert is_closed == client.closed


@pytest.mark.parametrize("first", ["file", "cluster state"])
def test_a_user_in_both_places_is_deleted_when_it_is_in_neither(listener, users_file, first):
    store(listener, "di")
    client = logged_in(listener, "di")
    removals = [lambda: users_file.write_text(""), lambda: store(listener, "di", None)]
    closed = []

    for remove in removals if first == "file" else reversed(removals):
        remove()
        listener.wait(RELOAD_MS)
        listener.wait(10_001)
        closed.append(client.closed)

    assert [False, True] == closed


def test_a_jaas_user_of_the_same_name_keeps_its_connection():
    listener = SaslListener(
        {"listener.name.sasl_plaintext.plain.sasl.jaas.config": 'PlainLoginModule required user_cy="secret";'}
    )
    store(listener, "cy")
    clients = [logged_in(listener, mechanism=each) for each in ("PLAIN", "SCRAM-SHA-256")]

    store(listener, "cy", None)
    listener.wait(10_001)

    assert [False, True] == [each.closed for each in clients]


def test_a_snapshot_reports_the_users_that_it_removes():
    credentials = {SHA_256.code: SHA_256.derive("secret", b"salt", 4096)}
    ahead, behind = ClusterState(), ClusterState()
    ahead.apply(AlterScramUsers([ScramChange("kept", credentials)], b"key"))
    behind.apply(AlterScramUsers([ScramChange(user, credentials) for user in ("kept", "gone")], b"key"))

    assert ["gone"] == behind.install(ahead.snapshot()).users_deleted


def test_each_list_closes_all_connections_of_each_certificate_that_it_names_on_its_listener():
    revocations, connections = Revocations(None, {}), []
    for name, listener in ("ann", "A"), ("bob", "A"), ("bob", "A"), ("di", "A"), ("cy", "A"), ("bob", "B"):
        connections.append(Mock(context=Mock(listener=listener)))
        assert revocations.admit(connections[-1], CLIENTS[name][0].certificate.public_bytes(Encoding.DER))

    revocations.crls_changed("A", [crl(ROOT)])
    revocations.crls_changed("A", [crl(STRANGER, CLIENTS["di"][0]), crl(ROOT, CLIENTS["ann"][0], BOB)])
    revocations.crls_changed("B", [])

    assert [True] * 4 + [False] * 2 == [each.close.called for each in connections]
    assert [False, True] == [
        revocations.admit(Mock(context=Mock(listener=listener)), BOB.certificate.public_bytes(Encoding.DER))
        for listener in "AB"
    ]


class Secured:
    """A running broker that requires client certificates."""

    def __init__(self, broker, files):
        self._broker, self._files = broker, files
        self._port = broker.call(lambda node: node.endpoints[0].port)

    def accepted(self):
        """Return a socket that the broker has accepted, and whose TLS handshake has not begun."""
        before = self._broker.call(lambda node: len(node.connections))
        plain = socket.create_connection(("127.0.0.1", self._port), timeout=LIMIT_S)
        eventually(lambda: self._broker.call(lambda node: len(node.connections)) > before)
        return plain

    def connect(self, name, plain=None):
        return client_that_sends(CLIENTS[name]).wrap_socket(plain or self.accepted())

    def trust(self, *entries):
        self._files.trust(*entries)
        self._broker.call(lambda node: node._listeners.certificate_expiries())  # looks at the files


def is_served(connection):
    with suppress(ssl.SSLError, ConnectionError), connection.makefile("rb") as response:
        connection.sendall(API_VERSIONS)
        return bool(response.read(int.from_bytes(response.read(4))))
    return False


@pytest.fixture
def secured(tmp_path, monkeypatch, request):
    monkeypatch.setattr(watched_tls, "LOOK_SECONDS", 0)
    files = Files(tmp_path)
    files.trust(ROOT, STRANGER)
    with Broker(files.options | getattr(request, "param", {})) as broker:
        yield Secured(broker, files)


@pytest.mark.slow
@pytest.mark.parametrize(
    "secured, hours",
    [({}, (-24, 240)), ({}, (-24, -1)), (OPTIONAL_CERTIFICATE, (-24, 240)), (WITH_SASL, (-24, 240))],
    ids=["valid list", "expired list", "optional certificate", "SASL"],
    indirect=["secured"],
)
def test_a_revoked_certificate_loses_its_connections_and_its_unfinished_handshakes(secured, hours):
    with secured.connect("ann") as ann, secured.connect("bob") as bob, secured.accepted() as waiting:
        assert (True, True) == (is_served(ann), is_served(bob))

        secured.trust(ROOT, crl(ROOT, BOB, hours=hours))

        with secured.connect("bob", waiting) as late:
            assert (True, False, False) == (is_served(ann), is_served(bob), is_served(late))


@pytest.mark.slow
def test_a_removed_ca_or_the_same_serial_number_of_another_ca_closes_nothing(secured):
    with secured.connect("bob") as bob:
        assert is_served(bob)

        secured.trust(STRANGER, crl(STRANGER, BOB))

        assert is_served(bob)
