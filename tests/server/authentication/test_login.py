"""The frames of a SASL listener: their order, sessions, and the limits before a login."""

import gc

import pytest

from kbroker.cluster.commands import AlterScramUsers, ScramChange
from kbroker.errors import ErrorCode
from kbroker.protocol.messages.api_versions import ApiVersionsRequest
from kbroker.protocol.messages.security import (
    DescribeUserScramCredentialsRequest,
    SaslAuthenticateRequest,
    SaslHandshakeRequest,
)
from kbroker.security.sasl import scram
from kbroker.server.apis import APIS
from kbroker.server.authentication import pending
from kbroker.server.authentication.login import VERSION_REQUESTS_MAX, Login
from kbroker.server.authentication.step_queue import STEPS_MAX
from tests.support.fake_net import frame
from tests.support.identity_provider import AUDIENCE, ISSUER, jwks_of, new_key, token_of
from tests.support.logins import SaslListener, authenticate, handshake, log_in, request_bytes

DELAY_MS = 101
LISTED = {"sasl.jaas.config": 'PlainLoginModule required user_a="b";'}


@pytest.fixture
def listen():
    return SaslListener


@pytest.fixture
def key():
    return new_key("k")


@pytest.fixture
def oauth(tmp_path, key):
    (tmp_path / "jwks").write_bytes(jwks_of(key))
    return {
        "sasl.enabled.mechanisms": "OAUTHBEARER",
        "sasl.oauthbearer.jwks.endpoint.url": f"file:{tmp_path}/jwks",
        "sasl.oauthbearer.expected.audience": AUDIENCE,
        "sasl.oauthbearer.expected.issuer": ISSUER,
    }


def is_served(client):
    return client.ask(DescribeUserScramCredentialsRequest(users=None), 0) is not None


@pytest.mark.parametrize("mechanism, version", [("PLAIN", 0), ("SCRAM-SHA-256", 1), ("SCRAM-SHA-512", 2)])
def test_a_client_is_served_after_its_login_for_as_long_as_it_likes(listen, mechanism, version):
    listener = listen()
    client = listener.connect()

    assert 0 == log_in(client, mechanism, version=version).error_code
    listener.wait(100_000)

    assert is_served(client)
    assert {(listener.NAME, mechanism): 1} == listener.authenticator.reports.logins
    assert 0 == len(listener.authenticator.pending)


def test_every_other_api_closes_the_connection_before_and_during_a_login(listen):
    listener = listen()
    cases = [(key, False) for key in {*APIS, 30_000} - {17, 18}] + [(key, True) for key in {*APIS} - {36}]

    for key, during in cases:
        client = listener.connect()
        if during:
            handshake(client, "PLAIN")
        client.write(frame(key.to_bytes(2, "big") + bytes(20)))
        assert (True, b"") == (client.closed, client.sent), key

    assert {"protocol": len(cases)} == listener.failures


@pytest.mark.parametrize("password, served", [(b"b", True), (b"x", False)])
def test_a_request_in_the_same_read_as_the_login_is_served_only_if_that_succeeds(listen, password, served):
    client = listen(LISTED).connect()

    client.write(
        request_bytes(SaslHandshakeRequest(mechanism="PLAIN"), 1)
        + request_bytes(SaslAuthenticateRequest(auth_bytes=b"\0a\0" + password), 1)
        + request_bytes(DescribeUserScramCredentialsRequest(users=None), 0)
    )

    assert (served, not served) == (b"bob" in client.sent, client.closed)


def test_a_bare_message_may_be_shorter_than_a_request_and_come_in_pieces(listen):
    client = listen(LISTED).connect()
    handshake(client, "PLAIN", 0)

    client.write(*(bytes([byte]) for byte in frame(b"\0a\0b")))

    assert frame(b"") == client.sent
    client.sent.clear()
    assert is_served(client)


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256"])
def test_an_unknown_user_and_a_wrong_password_get_the_same_delayed_answer(listen, mechanism, caplog):
    listener = listen()
    responses = []
    for user in ("ann", "mistyped"):
        client = listener.connect()
        assert log_in(client, mechanism, user, "hunter2") is None
        assert client.receive_after(99) is None
        response = client.receive_after(2)
        responses.append((response.error_code, response.error_message, client.closed))

    assert [(ErrorCode.SASL_AUTHENTICATION_FAILED, responses[0][1], True)] * 2 == responses
    assert (
        f'peer=10.0.0.1:1234 listener={listener.NAME} mechanism={mechanism} user=ann why="wrong'
        in caplog.text
    )
    assert "hunter2" not in caplog.text
    assert "mistyped" not in caplog.text


def test_a_refused_mechanism_is_counted_and_no_login_follows_during_the_delay(listen):
    listener = listen(LISTED)
    client = listener.connect()

    handshake(client, "GSSAPI")
    client.write(
        request_bytes(SaslHandshakeRequest(mechanism="PLAIN"), 1)
        + request_bytes(SaslAuthenticateRequest(auth_bytes=b"\0a\0b"), 1)
    )

    assert (True, 1, {}) == (
        client.closed,
        listener.failures["mechanism"],
        listener.authenticator.reports.logins,
    )


def test_a_frame_above_the_limit_is_refused_even_if_it_arrives_in_one_piece(listen):
    client = listen(LISTED | {"sasl.server.max.receive.size": "100"}).connect()
    handshake(client, "PLAIN")
    client.sent.clear()

    client.write(request_bytes(SaslAuthenticateRequest(auth_bytes=b"\0a\0" + b"b" * 100), 1))

    assert (True, b"") == (client.closed, client.sent)


def test_a_closed_connection_frees_its_part_of_the_budget_and_of_the_address_limit(listen, monkeypatch):
    monkeypatch.setattr(pending, "FRAME_BYTES_MAX", 30_000)
    listener = listen({"kbroker.max.unauthenticated.connections.per.ip": "2"})
    first, second = listener.connect(), listener.connect()
    first.write((20_000).to_bytes(4, "big"), b"")

    second.write((20_000).to_bytes(4, "big"))

    assert [False, False, True] == [each.closed for each in (second, listener.connect(), listener.connect())]


def test_the_users_of_a_jaas_line_are_the_only_ones_of_plain(listen):
    listener = listen(LISTED)

    assert log_in(listener.connect(), "PLAIN", "ann") is None
    assert {"credentials": 1} == listener.failures


def test_a_connection_that_is_open_during_a_change_of_the_options_needs_the_new_password(listen):
    listener = listen(LISTED | {"connections.max.reauth.ms": "5000"})
    renewing, waiting = listener.connect(), listener.connect()
    assert 0 == log_in(renewing, "PLAIN", "a", "b").error_code

    listener.house.settings.apply_dynamic("1", {"sasl.jaas.config": 'PlainLoginModule required user_a="c";'})

    assert [None, None] == [log_in(client, "PLAIN", "a", "b") for client in (renewing, waiting)]
    assert {"credentials": 2} == listener.failures


def test_changed_options_count_for_the_next_login_unless_they_are_wrong(listen, caplog):
    listener = listen()

    listener.house.settings.apply_dynamic("1", LISTED)
    listener.house.settings.apply_dynamic("1", {"sasl.enabled.mechanisms": "GSSAPI"})

    assert 0 == log_in(listener.connect(), "PLAIN", "a", "b").error_code
    assert "SASL options not taken" in caplog.text


def test_a_changed_users_file_is_followed_unless_it_is_broken(listen, tmp_path, caplog):
    (tmp_path / "users").write_text("cy=first\n")
    listener = listen({"kbroker.sasl.users.file": str(tmp_path / "users")})

    for text in ("cy=second\n", "third\n", "third\n"):
        (tmp_path / "users").write_text(text)
        listener.wait(6000)

    assert 0 == log_in(listener.connect(), user="cy", secret="second").error_code
    assert log_in(listener.connect(), user="cy", secret="first") is None
    assert 1 == caplog.text.count("users line 1 is missing a name or a password")


def test_a_user_who_is_removed_from_the_users_file_can_no_longer_log_in(listen, tmp_path):
    (tmp_path / "users").write_text("cy=first\ndi=second\n")
    listener = listen({"kbroker.sasl.users.file": str(tmp_path / "users")})
    assert 0 == log_in(listener.connect(), user="di", secret="second").error_code

    (tmp_path / "users").write_text("cy=first\n")
    listener.wait(6000)

    assert 0 == log_in(listener.connect(), user="cy", secret="first").error_code
    assert log_in(listener.connect(), user="di", secret="second") is None


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256"])
def test_a_configured_user_hides_a_stored_one(listen, mechanism):
    listener = listen()
    stored = {1: scram.SHA_256.derive("stored", b"salt", 4096)}
    listener.house.do(AlterScramUsers([ScramChange("ann", stored), ScramChange("cy", stored)], b"key"))

    assert 0 == log_in(listener.connect(), mechanism, "cy", "stored").error_code
    assert log_in(listener.connect(), mechanism, "ann", "stored") is None


def test_a_request_after_the_end_of_the_session_closes_the_connection(listen, caplog):
    listener = listen({"listener.name.sasl_plaintext.scram-sha-256.connections.max.reauth.ms": "5000"})
    client = listener.connect()
    assert 5000 == log_in(client).session_lifetime_ms

    listener.wait(4999)
    assert is_served(client)
    listener.wait(2)

    assert (False, True, {"expired": 1}) == (is_served(client), client.closed, listener.failures)
    assert "session ended" in caplog.text
    assert "authentication failed" not in caplog.text


@pytest.mark.parametrize("after_ms", [4000, 60_000])
def test_a_session_is_renewed_before_or_after_its_end_but_once_a_second(listen, after_ms):
    listener = listen({"connections.max.reauth.ms": "5000"})
    client = listener.connect()
    log_in(client)
    listener.wait(after_ms)

    assert 5000 == log_in(client).session_lifetime_ms
    assert ErrorCode.ILLEGAL_SASL_STATE == handshake(client, "SCRAM-SHA-256").error_code
    listener.wait(4999)
    assert is_served(client)
    listener.wait(2)
    assert not is_served(client)


def test_a_renewal_changes_neither_the_user_nor_the_mechanism_and_must_be_finished(listen):
    listener = listen({"connections.max.reauth.ms": "5000"})
    first, second, third = clients = [listener.connect() for _ in range(3)]
    for client in clients:
        log_in(client)

    log_in(first, user="bob")
    handshake(second, "PLAIN")
    handshake(third, "SCRAM-SHA-256")

    assert "Cannot change principals" in first.receive_after(DELAY_MS).error_message
    assert ErrorCode.UNSUPPORTED_SASL_MECHANISM == second.receive_after(0).error_code
    assert not any(map(is_served, clients))


@pytest.mark.parametrize("mechanism", ["PLAIN", "OAUTHBEARER"])
def test_no_mechanism_lets_a_renewal_change_the_user(listen, oauth, key, mechanism):
    listener = listen(oauth | {"sasl.enabled.mechanisms": mechanism, "connections.max.reauth.ms": "5000"})
    client, now = listener.connect(), listener.house.clock.wall_ms() // 1000

    for user in ("ann", "bob"):
        log_in(client, mechanism, user, "secret" if mechanism == "PLAIN" else token_of(key, user, now=now))

    assert "Cannot change principals" in client.receive_after(DELAY_MS).error_message
    assert client.closed


@pytest.mark.parametrize("limit_ms, version", [(0, 1), (5000, 0)])
def test_a_renewal_needs_a_session_that_expires_and_a_current_handshake(listen, limit_ms, version):
    client = listen({"connections.max.reauth.ms": str(limit_ms)}).connect()
    log_in(client)

    assert ErrorCode.ILLEGAL_SASL_STATE == handshake(client, "SCRAM-SHA-256", version).error_code


def test_a_renewal_that_is_never_finished_does_not_keep_the_connection(listen):
    listener = listen({"connections.max.reauth.ms": "5000"})
    client = listener.connect()
    log_in(client)
    handshake(client, "SCRAM-SHA-256")

    listener.wait(30_001)

    assert client.closed


def test_a_session_expires_after_a_login_with_bare_messages_too(listen):
    listener = listen(LISTED | {"connections.max.reauth.ms": "5000"})
    client = listener.connect()
    handshake(client, "PLAIN", 0)
    client.write(frame(b"\0a\0b"))
    client.sent.clear()
    assert is_served(client)

    listener.wait(5001)

    assert not is_served(client)


def test_a_wrong_password_in_a_bare_message_gets_no_response_and_no_second_attempt(listen):
    listener = listen(LISTED)
    client = listener.connect()
    handshake(client, "PLAIN", 0)

    client.write(frame(b"\0a\0x") + frame(b"\0a\0b"))

    assert (None, True, {}) == (
        client.receive_after(DELAY_MS),
        client.closed,
        listener.authenticator.reports.logins,
    )


def test_a_second_password_is_not_checked_while_the_first_one_is(listen):
    listener = listen()
    client = listener.connect()
    handshake(client, "PLAIN", 0)

    client.write(frame(b"\0ann\0guess") + frame(b"\0ann\0secret"))
    listener.wait(0)

    assert (True, {}) == (client.closed, listener.authenticator.reports.logins)


@pytest.mark.parametrize("limit_ms, longest_ms", [(60_000, 60_000), (0, 100_000)])
def test_a_session_ends_with_its_token(listen, oauth, key, limit_ms, longest_ms):
    listener = listen(oauth | {"connections.max.reauth.ms": str(limit_ms)})
    now = listener.house.clock.wall_ms() // 1000

    def lifetime_ms(seconds):
        token = token_of(key, now=now, exp=now + seconds)
        return log_in(listener.connect(), "OAUTHBEARER", secret=token).session_lifetime_ms

    assert [10_000, longest_ms] == [lifetime_ms(10), lifetime_ms(100)]


def test_a_token_that_has_expired_gets_no_more_requests_without_a_session_limit(listen, oauth, key):
    listener = listen(oauth)
    client, now = listener.connect(), listener.house.clock.wall_ms() // 1000
    log_in(client, "OAUTHBEARER", secret=token_of(key, now=now, exp=now + 10))
    assert is_served(client)

    listener.wait(10_001)

    assert not is_served(client)


def test_a_refused_token_gets_no_second_attempt(listen, oauth, key):
    client = listen(oauth).connect()
    log_in(client, "OAUTHBEARER", secret=token_of(key, aud="other"))
    assert b'{"status":"invalid_token"}' == client.receive_after(DELAY_MS).auth_bytes

    response = authenticate(client, f"n,,\x01auth=Bearer {token_of(key)}\x01\x01".encode())

    assert (ErrorCode.SASL_AUTHENTICATION_FAILED, True) == (response.error_code, client.closed)


@pytest.mark.parametrize("size", [-1, 0, 9, 41 << 10, 100 << 20])
def test_a_frame_is_refused_by_its_size_alone_cve_2022_34917(listen, size):
    client = listen().connect()

    client.write(size.to_bytes(4, "big", signed=True))

    assert client.closed


@pytest.mark.parametrize("head", [b"\x16\x03\x01\x02", b"GET "])
def test_a_large_request_limit_admits_no_large_frame_before_the_login(listen, head):
    client = listen({"socket.request.max.bytes": str(2**31 - 1)}).connect()

    client.write(head)

    assert client.closed


def test_unfinished_frames_share_a_budget_in_which_small_ones_win(listen, oauth, monkeypatch):
    monkeypatch.setattr(pending, "FRAME_BYTES_MAX", 1 << 20)
    listener = listen(oauth)
    clients = []

    for size in ((512 << 10) + 1, 512 << 10, 512 << 10, 512 << 10, 1000):
        clients.append(listener.connect())
        handshake(clients[-1], "OAUTHBEARER")
        clients[-1].write(size.to_bytes(4, "big"))

    assert [True, True, False, True, False] == [client.closed for client in clients]


def test_api_versions_is_answered_a_few_times_before_a_login(listen):
    client = listen().connect()

    responded = [client.ask(ApiVersionsRequest(), 0) is not None for _ in range(VERSION_REQUESTS_MAX + 1)]

    assert [True] * VERSION_REQUESTS_MAX + [False] == responded


def test_requests_count_against_a_quota_only_after_the_login(listen, monkeypatch):
    listener, counted = listen(), []
    quotas = listener.house.quotas
    quotas.load({(("client-id", "raw"),): {"request_percentage": 1.0}})
    monkeypatch.setattr(type(quotas), "handled", lambda _, call, seconds: counted.append(call.principal))
    client = listener.connect()

    client.ask(ApiVersionsRequest(), 0)
    log_in(client)
    client.ask(ApiVersionsRequest(), 0)

    assert ["User:ann"] == counted


def test_a_slow_login_is_closed_however_active_it_is(listen):
    listener = listen()
    client = listener.connect()
    listener.wait(29_999)
    assert 0 == handshake(client, "PLAIN").error_code

    listener.wait(2)

    assert (True, {"limit": 1}) == (client.closed, listener.failures)


def test_an_address_at_its_limit_is_refused_until_a_login_is_done(listen):
    listener = listen({"kbroker.max.unauthenticated.connections.per.ip": "1"})
    first = listener.connect()

    assert (True, False) == (listener.connect().closed, listener.connect("10.0.0.2").closed)
    log_in(first)
    assert not listener.connect().closed


def test_hanging_up_on_a_check_or_a_refusal_gains_no_attempt(listen):
    listener = listen({"kbroker.max.unauthenticated.connections.per.ip": "1"})
    client = listener.connect()
    handshake(client, "PLAIN")

    client.write(request_bytes(SaslAuthenticateRequest(auth_bytes=b"\0ann\0guess"), 1), b"")

    assert listener.connect().closed
    listener.wait(0)
    assert (True, {"credentials": 1}) == (listener.connect().closed, listener.failures)
    listener.wait(DELAY_MS)
    assert not listener.connect().closed


@pytest.mark.slow
@pytest.mark.parametrize(
    "end",
    [
        lambda listener: listener.house.clock.advance(28_000),
        lambda listener: listener.house.clock.advance(30_001),
        lambda listener: listener.connections.disconnect_all(),
        lambda listener: listener.connections.pause_all(),
    ],
    ids=["about to expire", "expired", "disconnected", "stopping"],
)
def test_no_password_is_checked_for_clients_that_are_being_dropped(listen, end):
    listener = listen()
    clients = [listener.connect() for _ in range(2 * STEPS_MAX)]
    for client in clients:
        handshake(client, "PLAIN")
    for client in clients:
        client.write(request_bytes(SaslAuthenticateRequest(auth_bytes=b"\0ann\0guess"), 1))

    end(listener)
    listener.wait(0)

    assert STEPS_MAX == listener.failures["credentials"]
    listener.wait(30_001)
    assert 0 == len(listener.authenticator.pending)
    assert 0 == log_in(listener.connect(), "PLAIN").error_code


def test_more_passwords_than_the_threads_take_at_once_are_all_checked(listen):
    listener = listen()
    clients = [listener.connect() for _ in range(STEPS_MAX + 2)]
    for client in clients:
        handshake(client, "PLAIN")
    for client in clients:
        client.write(request_bytes(SaslAuthenticateRequest(auth_bytes=b"\0ann\0secret"), 1))

    listener.wait(0)

    assert {(listener.NAME, "PLAIN"): len(clients)} == listener.authenticator.reports.logins


def test_at_the_brokers_limit_the_oldest_unauthenticated_connection_makes_way(listen):
    listener = listen({"kbroker.max.unauthenticated.connections": "2"})
    clients = [listener.connect()]
    log_in(clients[0])

    clients += [listener.connect(f"10.0.1.{number}") for number in range(3)]

    assert [False, True, False, False] == [client.closed for client in clients]


@pytest.mark.slow
def test_closed_connections_leave_no_login_and_no_timer(listen):
    def logins():
        gc.collect()
        return sum(type(each) is Login for each in gc.get_objects())

    listener, before = listen({"connections.max.reauth.ms": "5000"}), logins()
    log_in(listener.connect())
    listener.connect()

    listener.connections.close_all()

    assert [] == listener.house.clock.timers
    assert logins() <= before
