"""Stock clients with certificates, passwords and tokens, and the answers to failed logins; the same on Apache Kafka."""

from __future__ import annotations

import subprocess
from contextlib import ExitStack, closing
from dataclasses import replace
from types import SimpleNamespace

import pytest

from kbroker.errors import ErrorCode
from kbroker.protocol.messages import security as s
from kbroker.protocol.messages.metadata import MetadataRequest
from kbroker.security.sasl import scram
from tests.compat import registry
from tests.compat.driver import ClientFailed
from tests.compat.group import Member, record_ids, until
from tests.compat.scenario import assert_same, sample
from tests.compat.tools import Tools
from tests.support.fake_net import frame
from tests.support.identity_provider import CLIENT_SECRET, IdentityProvider, new_key, token_of
from tests.support.logins import authenticate, handshake, log_in
from tests.support.peers import Certificates, Identity, make_peer
from tests.support.raw_client import RawClient, address_of
from tests.support.waiting import eventually

CLIENTS = ("kcat", "kafka-python", "confluent", "aiokafka", "java")
MECHANISMS = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER")
# Debian's kcat is built without OIDC, and can send only tokens that it has made itself.
WAYS = [
    (client, way)
    for client in CLIENTS
    for way in ("mutual TLS", *MECHANISMS)
    if (client, way) != ("kcat", "OAUTHBEARER")
]
LISTENERS = {"MUTUAL": "SSL", "LOGIN": "SASL_SSL", "SHORT": "SASL_SSL", "RAW": "SASL_PLAINTEXT"}
SESSION_MS = 1500
JAVA = "org.apache.kafka.common.security"
OF_SASL_LISTENERS = {
    "plain.sasl.jaas.config": f'{JAVA}.plain.PlainLoginModule required user_ann="secret";',
    "scram-sha-256.sasl.jaas.config": f"{JAVA}.scram.ScramLoginModule required;",
    "scram-sha-512.sasl.jaas.config": f"{JAVA}.scram.ScramLoginModule required;",
    "oauthbearer.sasl.jaas.config": f"{JAVA}.oauthbearer.OAuthBearerLoginModule required;",
    "oauthbearer.sasl.server.callback.handler.class": f"{JAVA}.oauthbearer.OAuthBearerValidatorCallbackHandler",
}
INVALID = (
    "Authentication failed during authentication due to invalid credentials with SASL mechanism SCRAM-SHA-256"
)


@pytest.fixture(scope="module")
def secured(peer_kind, certificates, tmp_path_factory):
    """A peer with the LISTENERS and the user ann. `addresses` has those of each broker."""
    folder = tmp_path_factory.mktemp("secured")
    with ExitStack() as stack:
        provider = stack.enter_context(IdentityProvider())
        settings = {
            "sasl.enabled.mechanisms": ",".join(MECHANISMS),
            "offsets.topic.num.partitions": "3",
            "listener.name.mutual.ssl.client.auth": "required",
            "listener.name.short.scram-sha-256.connections.max.reauth.ms": str(SESSION_MS),
            **provider.options,
        }
        for name in ("login", "short", "raw"):
            settings |= {
                f"listener.name.{name}.{option}": value for option, value in OF_SASL_LISTENERS.items()
            }
        peer = stack.enter_context(closing(make_peer(peer_kind, folder, certificates, settings)))
        addresses = [
            {name: broker.add_listener(name, protocol) for name, protocol in LISTENERS.items()}
            for broker in getattr(peer, "brokers", [peer])
        ]
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv(
                "JAVA_TOOL_OPTIONS", f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={provider.url}/jwks"
            )
            peer.start()
        made = SimpleNamespace(peer=peer, provider=provider, addresses=addresses)
        for mechanism in scram.BY_NAME.values():
            assert [0] == [code for code, _ in alter(made, upsertions=[upsertion("ann", mechanism)])]
        eventually(lambda: logins(made, "ann", "secret"), equals={0})
        yield made


@pytest.fixture
def raw(secured):
    with RawClient(address_of(secured.addresses[0]["RAW"])) as client:
        yield client


def upsertion(user, of=scram.SHA_256, **changed):
    fields = {"mechanism": of.code, "iterations": 4096, "salt": b"salt"} | changed
    return s.ScramCredentialUpsertion(
        name=user, salted_password=of.salted_password("secret", b"salt", 4096), **fields
    )


def alter(secured, **fields):
    with RawClient(address_of(secured.peer.plain.servers)) as client:
        results = client.ask(s.AlterUserScramCredentialsRequest(**fields), 0).results
    return [(each.error_code, each.error_message) for each in results]


def logins(secured, user, password):
    """Return the error codes of a login at each broker."""
    codes = set()
    for addresses in secured.addresses:
        with RawClient(address_of(addresses["RAW"])) as client:
            try:
                codes.add(log_in(client, "SCRAM-SHA-512", user, password).error_code)
            except ValueError:  # Apache Kafka sends an unknown user no challenge
                codes.add(ErrorCode.SASL_AUTHENTICATION_FAILED)
    return codes


def endpoint(secured, listener, **identity):
    return replace(secured.peer.tls, servers=secured.addresses[0][listener], identity=Identity(**identity))


@pytest.mark.parametrize("client, way", WAYS, indirect=["client"])
def test_a_client_authenticates_produces_and_reads_in_a_group(
    client, way, secured, helper, topic, certificates, tmp_path
):
    if (client.name, secured.peer.name) == ("kcat", "kafka") and way in scram.BY_NAME:
        pytest.skip("Apache Kafka refuses the SCRAM nonce of the librdkafka in Debian's kcat")
    if way == "mutual TLS":
        at = endpoint(secured, "MUTUAL", keystore=str(certificates.keystore))
    elif way == "OAUTHBEARER":
        (tmp_path / "token").write_text(token_of(secured.provider.key))
        tokens = {"token_file": str(tmp_path / "token"), "token_url": f"{secured.provider.url}/token"}
        at = endpoint(secured, "LOGIN", mechanism=way, user="ann", password=CLIENT_SECRET, **tokens)
    else:
        at = endpoint(secured, "LOGIN", mechanism=way, user="ann", password="secret")
    partitions = len(secured.addresses)
    helper.create(secured.peer.plain, topic, partitions=partitions)

    for partition in range(partitions):
        client.produce(at, topic, sample(client, 5), partition=partition)

    member = Member(client, at, topic, topic)
    until("all is read", member.record_ids, record_ids(partitions, 0, 5), member)


@pytest.mark.parametrize("client", ["kafka-python", "confluent", "java"], indirect=True)
def test_a_producer_outlives_its_session(client, secured, helper, topic):
    at = endpoint(secured, "SHORT", mechanism="SCRAM-SHA-256", user="ann", password="secret")
    helper.create(secured.peer.plain, topic)
    records = sample(client, 25)

    client.produce(at, topic, records, idempotent=True, tiny=True, pause_ms=SESSION_MS // 20)

    assert_same(records, helper.consume(secured.peer.plain, topic, 0, len(records)), helper)


def test_java_reports_a_wrong_password(clients, secured):
    at = endpoint(secured, "LOGIN", mechanism="SCRAM-SHA-256", user="ann", password="wrong")

    with pytest.raises(ClientFailed, match=INVALID):
        clients.get("java").call("metadata", at, topics=None)


def test_java_reports_a_certificate_of_another_authority(clients, secured, tmp_path):
    at = endpoint(secured, "MUTUAL", keystore=str(Certificates.make(tmp_path).keystore))

    with pytest.raises(ClientFailed, match=r"(?i)ssl|certificate|handshake"):
        clients.get("java").call("metadata", at, topics=None)


def test_kcat_reports_that_its_unsigned_token_is_refused(secured):
    options = [
        "security.protocol=SASL_PLAINTEXT",
        "sasl.mechanism=OAUTHBEARER",
        "enable.sasl.oauthbearer.unsecure.jwt=true",
        "sasl.oauthbearer.config=principal=ann",
    ]
    argv = [*registry.CLIENTS["kcat"].argv(), "-L", "-m", "60", "-b", secured.addresses[0]["RAW"]]

    with subprocess.Popen(
        [*argv, *(f"-X{each}" for each in options)], stderr=subprocess.PIPE, text=True
    ) as kcat:
        refused = any("invalid_token" in line for line in kcat.stderr)
        kcat.kill()

    assert refused


def test_kafka_configs_manages_a_user_for_all_brokers(secured, tmp_path):
    def configs(*args):
        entity = ("--entity-type", "users", "--entity-name", "bob")
        done = tools(
            "org.apache.kafka.tools.ConfigCommand",
            "--bootstrap-server",
            secured.peer.plain.servers,
            *entity,
            *args,
        )
        assert 0 == done.code, done
        return done.out.strip()

    with closing(Tools([*registry.CLIENTS["java"].argv()[:-1], "Tools"], tmp_path / "tools.log")) as tools:
        configs("--alter", "--add-config", "SCRAM-SHA-512=[iterations=8192,password=grüß]")
        eventually(lambda: logins(secured, "bob", "grüß"), equals={0})
        assert (
            "SCRAM credential configs for user-principal 'bob' are SCRAM-SHA-512=iterations=8192"
            == configs("--describe")
        )

        configs("--alter", "--delete-config", "SCRAM-SHA-512")
        eventually(lambda: logins(secured, "bob", "grüß"), equals={ErrorCode.SASL_AUTHENTICATION_FAILED})


@pytest.mark.parametrize(
    "upsertions, code, message",
    [
        ([upsertion("")], ErrorCode.UNACCEPTABLE_CREDENTIAL, "Username must not be empty"),
        ([upsertion("x", iterations=4095)], ErrorCode.UNACCEPTABLE_CREDENTIAL, "Too few iterations"),
        ([upsertion("x", iterations=16385)], ErrorCode.UNACCEPTABLE_CREDENTIAL, "Too many iterations"),
        ([upsertion("x", mechanism=3)], ErrorCode.UNSUPPORTED_SASL_MECHANISM, "Unknown SCRAM mechanism"),
        (
            [upsertion("x")] * 2,
            ErrorCode.DUPLICATE_RESOURCE,
            "A user credential cannot be altered twice in the same request",
        ),
    ],
)
def test_a_wrong_credential_is_refused(secured, upsertions, code, message):
    assert [(code, message)] == alter(secured, upsertions=upsertions)


def test_a_credential_that_does_not_exist_cannot_be_deleted(secured):
    found = alter(secured, deletions=[s.ScramCredentialDeletion(name="x", mechanism=1)])

    assert [
        (ErrorCode.RESOURCE_NOT_FOUND, "Attempt to delete a user credential that does not exist")
    ] == found


def test_an_unknown_mechanism_is_answered_with_the_enabled_ones(raw):
    response = handshake(raw, "GSSAPI")

    assert (ErrorCode.UNSUPPORTED_SASL_MECHANISM, {*MECHANISMS}) == (
        response.error_code,
        {*response.mechanisms},
    )
    assert raw.closed()


@pytest.mark.parametrize("message", [MetadataRequest(topics=[]), s.SaslAuthenticateRequest()])
def test_a_request_before_the_handshake_closes_the_connection(raw, message):
    raw.send(message, 1)

    assert raw.closed()


@pytest.mark.parametrize(
    "mechanism, message, why",
    [
        ("PLAIN", b"\0ann\0wrong", "Authentication failed: Invalid username or password"),
        ("PLAIN", b"\0nobody\0secret", "Authentication failed: Invalid username or password"),
        ("PLAIN", b"\0ann\0", "Authentication failed: password not specified"),
        ("PLAIN", b"bob\0ann\0secret", "an authorization id that is different from username"),
        ("SCRAM-SHA-256", b"n,a=bob,n=ann,r=a", "an authorization id that is different from username"),
        ("SCRAM-SHA-256", b"p=tls-unique,,n=ann,r=a", INVALID),
        ("OAUTHBEARER", b"token", "invalid credentials with SASL mechanism OAUTHBEARER"),
    ],
)
def test_a_failed_login_is_answered_and_closed(raw, mechanism, message, why):
    handshake(raw, mechanism)

    response = authenticate(raw, message)

    assert ErrorCode.SASL_AUTHENTICATION_FAILED == response.error_code
    assert why in response.error_message
    assert raw.closed()


@pytest.mark.parametrize("claims", [{"aud": "other"}, {"iss": "other"}, {"exp": 1_000_000_000}, {}], ids=str)
def test_a_wrong_token_is_refused_in_two_steps(raw, secured, claims):
    token = token_of(secured.provider.key if claims else new_key("first"), **claims)

    first, second = log_in(raw, "OAUTHBEARER", secret=token), authenticate(raw, b"\x01")

    assert (0, b'{"status":"invalid_token"}') == (first.error_code, first.auth_bytes)
    assert (ErrorCode.SASL_AUTHENTICATION_FAILED, first.auth_bytes.decode()) == (
        second.error_code,
        second.error_message,
    )


def test_a_session_lasts_as_long_as_its_token_and_can_be_renewed(raw, secured):
    for _ in range(2):
        assert (
            0
            < log_in(raw, "OAUTHBEARER", secret=token_of(secured.provider.key)).session_lifetime_ms
            <= 3_600_000
        )


def test_a_session_without_an_end_takes_no_second_login(raw):
    assert 0 == log_in(raw).session_lifetime_ms

    assert ErrorCode.ILLEGAL_SASL_STATE == handshake(raw, "SCRAM-SHA-256").error_code
    assert ErrorCode.ILLEGAL_SASL_STATE == authenticate(raw, b"").error_code
    assert raw.ask(MetadataRequest(topics=[]), 9).brokers


@pytest.mark.parametrize("password, response", [(b"secret", b""), (b"wrong", None)])
def test_messages_are_bare_after_a_handshake_of_version_0(raw, password, response):
    handshake(raw, "PLAIN", 0)

    raw.send_bytes(frame(b"\0ann\0" + password))

    assert response == raw.receive_frame()
