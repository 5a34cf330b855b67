"""Deleting a user or revoking a certificate ends its connections, and no others."""

import re
import socket
import ssl
from contextlib import ExitStack, closing, suppress
from unittest.mock import Mock

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from kbroker.cluster.commands import AlterScramUsers, ScramChange
from kbroker.cluster.state import ClusterState
from kbroker.config import sasl_users
from kbroker.errors import ErrorCode
from kbroker.security import revocation, watched_tls
from kbroker.security.certificates import PeerCertificate
from kbroker.security.revocation import RevocationLists
from kbroker.security.sasl import users as sasl_users_module
from kbroker.security.sasl.scram import SHA_256, SHA_512, Mechanism, ScramClient
from kbroker.security.stores import Truststore
from kbroker.server.authentication.revocations import Revocations
from tests.support.broker_process import BrokerProcess
from tests.support.clients import imported
from tests.support.inside import Broker
from tests.support.logins import SaslListener, authenticate, handshake, log_in, salted_password
from tests.support.peers import free_ports
from tests.support.reloads import API_VERSIONS, BOB, CLIENTS, ISSUING, MIDDLE, ROOT, STRANGER, Files, crl
from tests.support.trust import client_that_sends, issue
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


def reloaded(listener, users_file, content):
    users_file.write_text(content)
    listener.wait(RELOAD_MS)


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-512"])
def test_a_user_that_is_back_at_the_last_moment_keeps_its_connections_only_with_the_same_password(
    listener, users_file, mechanism
):
    reloaded(listener, users_file, "di=secret\ned=secret\nflo=secret\ngus=secret\n")
    clients = [logged_in(listener, user, mechanism) for user in ("di", "ed", "flo", "gus")]

    reloaded(listener, users_file, "")
    listener.wait(9_999)
    users_file.write_text("gus=secret\ned=another\ndi=secret\n")
    listener.wait(2)
    assert [False, True, True, False] == [each.closed for each in clients]

    listener.wait(60_000)
    assert [False, True, True, False] == [each.closed for each in clients]


@pytest.mark.parametrize("renews_as_ann", [False, True])
def test_a_connection_with_an_earlier_password_is_closed_although_the_last_password_is_back(
    users_file, renews_as_ann
):
    listener = SaslListener(
        {"kbroker.sasl.users.file": str(users_file), "connections.max.reauth.ms": "90000"}
    )
    stolen = logged_in(listener, "di")
    reloaded(listener, users_file, "di=another\n")
    rightful = logged_in(listener, "di", secret="another")
    if renews_as_ann:
        handshake(stolen, "SCRAM-SHA-256")
        authenticate(stolen, ScramClient(SHA_256, "ann", "nonce").first())

    for content in "", "di=another\n":
        reloaded(listener, users_file, content)
    assert not stolen.closed
    listener.wait(5_001)

    assert (True, False) == (stolen.closed, rightful.closed)


def test_a_second_absence_has_its_own_delay_only_for_the_password_that_came_back(listener, users_file):
    reloaded(listener, users_file, "di=secret\ned=secret\n")
    clients = [logged_in(listener, user) for user in ("di", "ed")]
    reloaded(listener, users_file, "")
    reloaded(listener, users_file, "di=secret\ned=another\n")

    reloaded(listener, users_file, "")
    listener.wait(9_999)
    assert [False, True] == [each.closed for each in clients]

    listener.wait(2)
    assert clients[0].closed


def test_a_connection_that_was_kept_is_closed_by_a_later_deletion(listener, users_file):
    client = logged_in(listener, "di")
    for content in "", "di=secret\n", "di=secret\n", "di=another\n", "":
        reloaded(listener, users_file, content)

    assert not client.closed
    listener.wait(10_001)

    assert client.closed


def test_the_first_stored_user_changes_the_salts_but_not_the_passwords(users_file):
    listener = SaslListener({"kbroker.sasl.users.file": str(users_file)})
    client, before = logged_in(listener, "di"), listener.authenticator.configured_users["di"]

    reloaded(listener, users_file, "")
    store(listener, "cy")
    users_file.write_text("di=secret\n")
    listener.wait(10_001)

    assert (False, True) == (client.closed, before != listener.authenticator.configured_users["di"])


def test_a_read_that_began_before_the_delay_ended_is_followed_by_another(listener, users_file, monkeypatch):
    client = logged_in(listener, "di")
    reloaded(listener, users_file, "")

    def read_and_restore(path, read=sasl_users._read):
        content = read(path)
        users_file.write_text("di=secret\n")
        return content

    monkeypatch.setattr(sasl_users, "_read", read_and_restore)
    listener.wait(10_001)  # the poll's thread runs only after the delay has ended

    assert not client.closed


def test_extra_reads_leave_one_poll_that_logs_only_changes(listener, monkeypatch, caplog):
    caplog.set_level("INFO")
    logged_in(listener)
    listener.wait(1_000)
    store(listener, "cy", None)
    for ms in 4_001, 5_001, 1_000:
        listener.wait(ms)
    logged_in(listener, "di")
    store(listener, "cy")
    logged_in(listener)
    store(listener, "cy", None)
    listener.wait(10_001)  # this read is requested while the poll's read is in progress
    reads, read = [], sasl_users._read
    monkeypatch.setattr(sasl_users, "_read", lambda path: reads.append(path) or read(path))
    caplog.clear()

    for _ in range(16):
        listener.wait(1_000)

    assert (3, "") == (len(reads), caplog.text)


def test_deleting_a_stored_user_that_is_also_in_the_file_closes_no_connection_of_a_former_password(
    listener, users_file
):
    store(listener, "di")
    client = logged_in(listener, "di")
    reloaded(listener, users_file, "di=another\n")

    store(listener, "di", None)
    listener.wait(10_001)

    assert not client.closed


def test_a_renewal_that_begins_after_the_deletion_does_not_keep_a_connection_open():
    listener = SaslListener({"connections.max.reauth.ms": "60000"})
    store(listener, "cy")
    client = logged_in(listener)
    store(listener, "cy", None)
    listener.wait(9_000)

    handshake(client, "SCRAM-SHA-256")
    assert 0 == authenticate(client, ScramClient(SHA_256, "cy", "nonce").first()).error_code
    listener.wait(1_001)

    assert client.closed


def test_a_read_that_hangs_delays_the_close_by_five_seconds(listener):
    gone, client = logged_in(listener), logged_in(listener)
    store(listener, "cy", None)
    next(iter(listener.authenticator._logins)).close(None)
    listener.turn.run()
    closed = []

    for ms in 14_999, 2:
        listener.house.clock.advance(ms)
        listener.turn.run()
        closed.append(client.closed)

    assert (True, [False, True]) == (gone.closed, closed)


def test_only_new_passwords_and_forgotten_users_are_derived(listener, users_file, monkeypatch):
    derived, derive = [], Mechanism.derive
    reloaded(listener, users_file, "di=secret\ned=e\nflo=f\n")
    monkeypatch.setattr(Mechanism, "derive", lambda *args: derived.append(args[1]) or derive(*args))
    monkeypatch.setattr(sasl_users_module, "CONFIGURED_USERS_MAX", 2)

    for content in "di=secret\ned=e\nflo=f\ngus=g\n", "flo=f\ngus=g\n", "gus=g\n", "di=secret\ned=e\nflo=f\n":
        reloaded(listener, users_file, content)

    assert ["g", "g", "secret", "secret"] == derived
    for user, password in {"di": "secret", "ed": "e", "flo": "f"}.items():
        logged_in(listener, user, secret=password)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:(read|open)_text:DeprecationWarning")
def test_a_stock_consumer_survives_a_briefly_empty_users_file_unless_its_password_changes(
    tmp_path, users_file
):
    users_file.write_text("di=secret\ned=secret\n")
    kafka, port = imported("kafka"), free_ports(1)[0]
    broker = BrokerProcess(
        tmp_path,
        port=port,
        listeners=f"SASL_PLAINTEXT://127.0.0.1:{port}",
        sasl_enabled_mechanisms="PLAIN",
        kbroker_sasl_users_file=str(users_file),
    )
    broker.options[:2] = []  # the listener has the port

    def login_of(user):
        return {
            "bootstrap_servers": broker.bootstrap_servers,
            "security_protocol": "SASL_PLAINTEXT",
            "sasl_mechanism": "PLAIN",
            "sasl_plain_username": user,
            "sasl_plain_password": "secret",
        }

    with ExitStack() as stack:
        stack.callback(broker.close)
        broker.start()
        producer = stack.enter_context(closing(kafka.KafkaProducer(**login_of("di"))))
        consumer = kafka.KafkaConsumer("orders", auto_offset_reset="earliest", **login_of("di"))
        stack.callback(consumer.close)
        stack.enter_context(closing(kafka.KafkaProducer(**login_of("ed")))).send("other", b"x").get(LIMIT_S)

        def passes(value):
            producer.send("orders", value).get(LIMIT_S)
            eventually(
                lambda: [each.value for some in consumer.poll(100).values() for each in some], equals=[value]
            )

        passes(b"before")
        users_file.write_text("")
        eventually(lambda: "users=0" in broker.log_text())
        passes(b"meanwhile")
        users_file.write_text("di=secret\ned=another\n")
        eventually(lambda: "connections closed" in broker.log_text())
        passes(b"after")

    assert ["ed"] == re.findall(r"connections closed .* user=(\w+)", broker.log_text())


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


def jaas_module(**passwords):
    users = " ".join(f'user_{user}="{password}"' for user, password in passwords.items())
    return f"PlainLoginModule required {users};"


def write_jaas(path, **passwords):
    path.write_text(f"KafkaServer {{ {jaas_module(**passwords)} }};")


@pytest.fixture
def jaas_file(tmp_path):
    write_jaas(path := tmp_path / "jaas.conf", ann="secret", ed="secret", flo="secret", gus="secret")
    return path


@pytest.fixture
def jaas_listener(jaas_file):
    return SaslListener({"kbroker.sasl.jaas.file": str(jaas_file)})


def test_a_user_that_leaves_the_jaas_file_loses_its_plain_connections(jaas_listener, jaas_file, caplog):
    caplog.set_level("INFO")
    scram_namesake = logged_in(jaas_listener, "ann")
    clients = [logged_in(jaas_listener, user, "PLAIN") for user in ("ann", "ann", "ed", "flo", "gus")]

    write_jaas(jaas_file, ed="another", flo="", gus="secret")
    jaas_listener.wait(RELOAD_MS)
    jaas_listener.wait(9_999)
    assert not any(each.closed for each in clients)
    jaas_listener.wait(2)

    assert [False, True, True, False, True, False] == [each.closed for each in (scram_namesake, *clients)]
    assert "user=ann connections=2" in caplog.text


def test_a_jaas_user_that_is_back_at_the_last_moment_needs_the_same_password(jaas_listener, jaas_file):
    clients = [logged_in(jaas_listener, user, "PLAIN") for user in ("ed", "flo", "gus")]
    write_jaas(jaas_file)
    for ms in RELOAD_MS, 6_000, 3_999:
        jaas_listener.wait(ms)

    write_jaas(jaas_file, ed="secret", flo="another")
    jaas_listener.wait(2)  # the next poll is a second later

    assert [False, True, True] == [each.closed for each in clients]


@pytest.mark.parametrize("content", ["", 'KafkaServer { PlainLoginModule required user_ann="secret"', None])
def test_an_empty_truncated_or_missing_jaas_file_closes_nothing(jaas_listener, jaas_file, content):
    client = logged_in(jaas_listener, "ed", "PLAIN")

    jaas_file.unlink() if content is None else jaas_file.write_text(content)
    for _ in range(5):
        jaas_listener.wait(RELOAD_MS)

    assert not client.closed


def test_a_jaas_user_cannot_complete_a_login_that_began_before_its_deletion(jaas_listener, jaas_file):
    client = jaas_listener.connect()
    handshake(client, "PLAIN")
    write_jaas(jaas_file, ann="secret")
    jaas_listener.wait(RELOAD_MS)

    assert authenticate(client, b"\0ed\0secret") is None

    assert ErrorCode.SASL_AUTHENTICATION_FAILED == client.receive_after(101).error_code


@pytest.mark.parametrize("kept", [{"flo": "secret"}, {}], ids=["one user", "all users"])
def test_a_dynamic_jaas_config_deletes_users_only_on_its_own_listener(kept):
    option = "listener.name.sasl_plaintext.plain.sasl.jaas.config"
    listener = SaslListener(
        {
            "listeners": "SASL_PLAINTEXT://localhost:0,OTHER://localhost:0",
            "listener.security.protocol.map": "SASL_PLAINTEXT:SASL_PLAINTEXT,OTHER:SASL_PLAINTEXT",
            "sasl.jaas.config": jaas_module(ed="secret", flo="secret"),
        }
    )
    clients = [logged_in(listener, user, "PLAIN") for user in ("ed", "flo")]
    listener.NAME = "OTHER"
    clients.append(logged_in(listener, "ed", "PLAIN"))

    listener.house.settings.apply_dynamic("1", {option: jaas_module(**kept)})
    listener.wait(10_001)

    assert [True, not kept, False] == [each.closed for each in clients]


def test_a_snapshot_reports_the_users_that_it_removes():
    credentials = {SHA_256.code: SHA_256.derive("secret", b"salt", 4096)}
    ahead, behind = ClusterState(), ClusterState()
    ahead.apply(AlterScramUsers([ScramChange("kept", credentials)], b"key"))
    behind.apply(AlterScramUsers([ScramChange(user, credentials) for user in ("kept", "gone")], b"key"))

    assert ["gone"] == behind.install(ahead.snapshot()).users_deleted


def presented(identity):
    return PeerCertificate(identity.certificate.public_bytes(Encoding.DER), ())


def lists(*crls):
    return RevocationLists(Truststore("ca.pem", [], crls))


def test_each_list_closes_all_connections_of_each_certificate_that_it_names_on_its_listener():
    revocations, connections = Revocations(None, {}), []
    for name, listener in ("ann", "A"), ("bob", "A"), ("bob", "A"), ("di", "A"), ("cy", "A"), ("bob", "B"):
        connections.append(Mock(context=Mock(listener=listener)))
        assert revocations.admit(connections[-1], presented(CLIENTS[name][0]))

    revocations.crls_changed("A", lists(crl(ROOT)))
    revocations.crls_changed("A", lists(crl(STRANGER, CLIENTS["di"][0]), crl(ROOT, CLIENTS["ann"][0], BOB)))
    revocations.crls_changed("B", None)

    assert [True] * 4 + [False] * 2 == [each.close.called for each in connections]
    assert [False, True] == [
        revocations.admit(Mock(context=Mock(listener=listener)), presented(BOB)) for listener in "AB"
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


CY = CLIENTS["cy"][0]


@pytest.mark.slow
@pytest.mark.parametrize(
    "before, sent, after",
    [
        ([ROOT], [ISSUING, MIDDLE], [ROOT, crl(ROOT, MIDDLE)]),
        ([ROOT, crl(ROOT), crl(ISSUING)], [ISSUING, MIDDLE], [ROOT, crl(ROOT), crl(MIDDLE, ISSUING)]),
        ([ROOT, MIDDLE, ISSUING], [], [ROOT, crl(ROOT, MIDDLE)]),
        ([ROOT, ISSUING], [], [ROOT, MIDDLE, ISSUING, crl(ROOT, MIDDLE)]),
    ],
    ids=["first list", "later list", "revoked and removed", "added and revoked"],
)
def test_a_revoked_ca_ends_the_connections_and_unfinished_handshakes_below_it(secured, before, sent, after):
    secured.trust(*before)
    context = client_that_sends((CY, *sent))
    with (
        secured.connect("ann") as ann,
        context.wrap_socket(secured.accepted()) as cy,
        secured.accepted() as waiting,
    ):
        assert (True, True) == (is_served(ann), is_served(cy))
        with context.wrap_socket(secured.accepted(), session=cy.session) as resumed:
            assert (True, True) == (is_served(resumed), resumed.session_reused)

            secured.trust(*after)

            with context.wrap_socket(waiting) as late:
                assert [True, False, False, False] == [is_served(each) for each in (ann, cy, resumed, late)]


@pytest.mark.slow
def test_a_revoked_ca_is_told_apart_from_its_successor_of_the_same_name(secured):
    cas = [issue("team", ROOT, ca=True) for _ in range(2)]
    old, new = (client_that_sends((issue("ed", ca), ca)).wrap_socket(secured.accepted()) for ca in cas)
    with old, new:
        assert (True, True) == (is_served(old), is_served(new))

        secured.trust(ROOT, cas[1], crl(ROOT, cas[0]), crl(cas[1]))

        assert (False, True) == (is_served(old), is_served(new))


@pytest.mark.slow
@pytest.mark.parametrize("crls", [[], [crl(ROOT), crl(ISSUING)]], ids=["without lists", "with lists"])
def test_a_session_can_be_resumed_after_more_peers_than_are_remembered(secured, monkeypatch, crls):
    monkeypatch.setattr(revocation, "PEERS_REMEMBERED", 1)
    secured.trust(ROOT, *crls)
    context = client_that_sends(CLIENTS["cy"])
    with context.wrap_socket(secured.accepted()) as cy, secured.connect("ann") as ann:
        assert (True, True) == (is_served(cy), is_served(ann))
        with secured.connect("bob") as bob:
            assert is_served(bob)

        with context.wrap_socket(secured.accepted(), session=cy.session) as resumed:
            assert (True, True) == (is_served(resumed), resumed.session_reused)
