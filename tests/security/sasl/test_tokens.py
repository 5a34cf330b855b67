"""OAUTHBEARER: the checks of a token, and the reading of the provider's keys."""

import json
import ssl
from base64 import b64decode, b64encode, urlsafe_b64encode
from types import SimpleNamespace

import pytest
import trustme
from joserfc import jwt
from joserfc.jwk import ECKey, OctKey, OKPKey, RSAKey

from kbroker.config import Settings
from kbroker.config.sasl import KeySource, sasl_options
from kbroker.config.tls import TlsOptions
from kbroker.errors import StartError
from kbroker.security.sasl.exchange import Accepted, Deferred
from kbroker.security.sasl.jwks import KeySet, parse_keys, read_keys
from kbroker.security.sasl.oauth import OAuthServer
from tests.security.sasl.tokens import KEY, NOW, OPTIONS, outcome, part
from tests.support.identity_provider import AUDIENCE, ISSUER, IdentityProvider, jwks_of, new_key, token_of
from tests.support.java_stores import STORE_PASSWORD, STORES, store_options
from tests.support.logins import bearer
from tests.support.storage import ManualClock, ManualThreads
from tests.support.tls import build_server_context


def signed(key=KEY, **claims):
    return bearer(token_of(key, now=NOW, **claims))


@pytest.mark.parametrize(
    "kind, size, algorithm",
    [
        (RSAKey, 2048, "RS256"),
        (RSAKey, 2048, "PS384"),
        (ECKey, "P-384", "ES384"),
        (OKPKey, "Ed25519", "Ed25519"),
    ],
)
def test_a_token_is_accepted_by_its_own_key_alone(kind, size, algorithm):
    key = kind.generate_key(size, {"kid": "k", "alg": algorithm})

    assert Accepted("ann", expires_ms=(NOW + 3600) * 1000) == outcome(signed(key), key)
    assert "signature" in outcome(signed(key)).why
    assert "signature" in outcome(signed(), key).why


def test_the_message_may_have_the_form_of_rfc_7628():
    token = token_of(KEY, "user@example.com", now=NOW)
    message = f"n,a=user@example.com,\x01host=server.example.com\x01port=143\x01auth=Bearer {token}\x01\x01"

    assert Accepted("user@example.com", expires_ms=(NOW + 3600) * 1000) == outcome(message.encode())
    assert "another user" in outcome(bearer(token, "a=admin")).why


@pytest.mark.parametrize(
    "claims", [{"aud": ["other", AUDIENCE]}, {"exp": NOW - 29}, {"nbf": NOW + 30}, {"exp": NOW + 0.5}]
)
def test_usual_forms_of_claims_and_a_small_clock_skew_are_accepted(claims):
    assert outcome(signed(**claims)).expires_ms > NOW * 1000


@pytest.mark.parametrize(
    "claims, why",
    [
        ({"aud": "kafka2"}, "audience is 'kafka2'"),
        ({"aud": None}, "audience"),
        ({"iss": "other"}, "issuer is 'other'"),
        ({"iss": None}, "issuer"),
        *(
            ({"iss": each}, "issuer")
            for each in ("", ISSUER[:-1], f"{ISSUER}/other", ISSUER.upper(), [ISSUER])
        ),
        *(({"aud": each}, "audience") for each in ("", [], AUDIENCE[:-1], AUDIENCE.upper(), ["a", "b"])),
        ({"exp": NOW - 30}, "expired 30 s ago"),
        ({"exp": None}, "no valid exp"),
        ({"exp": NOW * 1000}, "no valid exp"),
        ({"nbf": NOW + 31}, "not valid for another 31 s"),
        ({"nbf": NOW - 60, "exp": NOW - 30}, "expired 30 s ago"),
        *(({"nbf": each}, "no valid exp or nbf") for each in (-1, True, str(NOW + 60))),
        *(({"sub": each}, "no claim 'sub'") for each in (" ", "\xa0", 1, ["ann"])),
    ],
)
def test_a_token_with_a_wrong_claim_is_refused(claims, why):
    assert why in outcome(signed(**claims)).why


@pytest.mark.parametrize("unchecked", ["issuer", "audiences"])
def test_an_option_that_is_not_verified_leaves_the_other_checks(unchecked):
    other = {"aud": "other"} if unchecked == "issuer" else {"iss": "other"}

    for claims in (other, {"exp": NOW - 30}, {"nbf": NOW + 31}):
        assert "token" == outcome(signed(**claims), **{unchecked: None}).reason
    assert "another user" in outcome(bearer(token_of(KEY, now=NOW), "a=admin"), **{unchecked: None}).why


def test_the_clock_skew_extends_only_the_session_of_a_token_that_has_expired():
    assert [(NOW + 1) * 1000, (NOW + 20) * 1000] == [
        outcome(signed(exp=NOW + seconds)).expires_ms for seconds in (1, -10)
    ]


def test_a_token_with_a_critical_extension_is_refused():
    header = part({"alg": "ES256", "kid": "k", "crit": ["other"], "other": 1})

    assert "not a signed JWT" in outcome(bearer(f"{header}.e30.")).why


def test_a_broker_without_an_audience_accepts_no_token_that_has_one():
    assert "audience" in outcome(signed(), audiences=()).why
    assert isinstance(outcome(signed(aud=None), audiences=()), Accepted)


def test_an_audience_that_is_not_verified_may_be_any_or_none_and_the_issuer_still_counts():
    assert isinstance(outcome(signed(aud="other"), audiences=None), Accepted)
    assert isinstance(outcome(signed(aud=None), audiences=None), Accepted)
    assert "issuer" in outcome(signed(iss="other"), audiences=None).why


def test_the_user_may_be_in_another_claim():
    assert "app" == outcome(signed(azp="app"), subject_claim="azp").user
    assert "no claim 'azp'" in outcome(signed(), subject_claim="azp").why


def test_unsigned_hmac_and_altered_tokens_are_refused():
    header, claims, signature = token_of(KEY, now=NOW).split(".")
    admin = token_of(KEY, "admin", now=NOW).split(".")[1]

    assert "algorithm is 'none'" in outcome(bearer(f"{part({'alg': 'none'})}.{claims}.")).why
    assert (
        "algorithm is 'HS256'"
        in outcome(signed(OctKey.import_key(jwks_of(KEY), {"alg": "HS256", "kid": "k"}))).why
    )
    assert "signature" in outcome(bearer(f"{header}.{claims}.")).why
    assert "signature" in outcome(bearer(f"{header}.{admin}.{signature}")).why


@pytest.mark.parametrize(
    "message, reason",
    [(b"", "protocol"), (b"n,,\x01host=a\x01\x01", "protocol"), (bearer("opaque"), "token")],
)
def test_a_message_without_a_jwt_is_refused(message, reason):
    assert reason == outcome(message).reason


def test_a_deeply_nested_header_is_refused():
    header = urlsafe_b64encode(b'{"x":' + b"[" * 12_001).decode()

    assert "not a signed JWT" in outcome(bearer(f"{header}.e30.")).why


@pytest.mark.parametrize(("levels", "is_accepted"), [(700, True), (801, False)])
def test_the_nesting_of_claims_has_the_same_limit_on_every_python(levels, is_accepted):
    claim = json.loads("[" * levels + "]" * levels)

    assert is_accepted == isinstance(outcome(signed(other=claim)), Accepted)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_keys_that_cannot_sign_are_left_out(encoding):
    good = KEY.as_dict(private=False)
    others = [
        good | {"use": "enc"},
        {"kty": "oct", "k": "AA"},
        {"kty": "RSA", "n": "AQAB", "e": "Aw"},
        {"kty": "EC"},
        1,
    ]

    assert ["k"] == [key.kid for key in parse_keys(json.dumps({"keys": [*others, good]}).encode(encoding))]


@pytest.mark.parametrize(
    "data", [b"<html>", b'{"jwks_uri": "x"}', b'{"keys": [{}]}', b" " * (2 << 20)], ids=len
)
def test_a_file_that_is_no_key_set_stops_the_start(tmp_path, data):
    (tmp_path / "a b").write_bytes(data)

    with pytest.raises(StartError, match="Specify the provider's jwks_uri"):
        KeySet(KeySource((tmp_path / "a b").as_uri(), 1, 1, 1), clock=None, threads=None)


class Following:
    """A key set that follows a provider."""

    def __init__(self, provider):
        self.provider, self.clock, self.threads = provider, ManualClock(), ManualThreads()
        self.keys = KeySet(KeySource(provider.url, 60_000, 100, 1000), clock=self.clock, threads=self.threads)

    def wait(self, ms):
        self.clock.advance(ms)
        self.threads.step()

    def accepts(self, key):
        outcomes = [OAuthServer(OPTIONS, self.keys, self.clock.wall_ms).step(signed(key))]
        if isinstance(outcomes[0], Deferred):
            outcomes.pop().start(outcomes.append)
            self.threads.step()
        return isinstance(outcomes[0], Accepted)


@pytest.fixture
def following():
    with IdentityProvider() as provider:
        yield Following(provider)


def test_a_new_key_is_fetched_for_its_first_token_but_unknown_keys_flood_nobody(following):
    following.wait(0)
    old, following.provider.key = following.provider.key, KEY

    assert following.accepts(KEY)
    assert not any(following.accepts(old) for _ in range(5))
    assert 2 == following.provider.key_requests


@pytest.mark.parametrize(
    "message",
    [
        signed(exp=NOW - 3600),
        signed(aud="other"),
        signed(new_key("k")),
        bearer(token_of(KEY, now=NOW), "a=admin"),
    ],
    ids=["expired", "audience", "signature", "another user"],
)
def test_a_token_whose_key_has_to_be_fetched_gets_every_check(message):
    known, outcomes = [], []
    keys = SimpleNamespace(find=lambda key_id: known, refresh=lambda done: done())
    deferred = OAuthServer(OPTIONS, keys, lambda: NOW * 1000).step(message)
    known += parse_keys(jwks_of(KEY))

    deferred.start(outcomes.append)

    assert [outcome(message).why] == [each.why for each in outcomes]


def test_a_withdrawn_key_ends_with_the_next_refresh(following):
    following.wait(0)
    old, following.provider.key = following.provider.key, KEY

    following.wait(60_001)

    assert not following.accepts(old)


def test_a_key_that_is_replaced_under_its_id_signs_no_more_tokens(following):
    following.wait(0)
    old = following.provider.key
    following.provider.key = new_key(old.kid)

    following.wait(60_001)

    assert (False, True) == (following.accepts(old), following.accepts(following.provider.key))


@pytest.mark.parametrize("status", [302, 503])
def test_keys_stay_while_the_provider_fails_and_are_asked_for_again(following, status, caplog):
    following.wait(0)
    following.provider.status = status

    for ms in (60_001, 101, 101, 101):
        following.wait(ms)

    assert following.accepts(following.provider.key)
    assert (4, 1) == (following.provider.key_requests, caplog.text.count(f"HTTP status {status}"))


def test_the_certificate_of_the_provider_is_checked(tmp_path):
    authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")

    trusted = TlsOptions.of_client({"ssl.truststore.location": str(tmp_path / "ca.pem")}, store_type="PEM")

    with IdentityProvider(context) as provider:
        assert 1 == len(read_keys(KeySource(provider.url, 1, 1, 1, trusted)))
        with pytest.raises(StartError, match="certificate verify failed"):
            read_keys(KeySource(provider.url, 1, 1, 1))


def test_keys_are_read_from_a_provider_like_kubernetes_with_a_java_truststore(tmp_path):
    (tmp_path / "token").write_text("of-the-service-account\n")
    jaas = (
        f'OAuthBearerLoginModule required ssl.truststore.location="{STORES}/trust.p12" '
        f'ssl.truststore.password="{STORE_PASSWORD}" oauth.server.bearer.token.location="{tmp_path}/token";'
    )

    with IdentityProvider(build_server_context(TlsOptions.of_client(store_options()))) as provider:
        settings = Settings(
            provider.options | {"sasl.enabled.mechanisms": "OAUTHBEARER", "sasl.jaas.config": jaas}
        )
        assert 1 == len(read_keys(sasl_options(settings, "APPS").oauth.keys))

    assert "application/jwk-set+json" in provider.last_headers["Accept"]
    assert "Bearer of-the-service-account" == provider.last_headers["Authorization"]


def test_keys_in_the_loose_forms_that_kafka_takes_verify_tokens():
    key = RSAKey.generate_key(2048, {"kid": "k", "alg": "RS256"})
    entry = key.as_dict(private=False)
    modulus = b64decode(entry["n"] + "==", altchars=b"-_")
    for change in (
        {"n": b64encode(modulus).decode()},
        {"n": urlsafe_b64encode(b"\0" + modulus).decode()},
        {"use": None, "alg": None, "x5c": None},
        {"x5u": ""},
        {"use": "sig", "key_ops": ["verify", "encrypt", "other"]},
    ):
        [parsed] = parse_keys(json.dumps({"keys": [entry | change]}).encode())

        assert isinstance(outcome(signed(key), parsed), Accepted), change


def test_each_key_that_is_left_out_is_logged_once_with_the_reason(tmp_path, caplog):
    caplog.set_level("INFO", "kbroker")
    good = KEY.as_dict(private=False)
    padded = {"kid": "short", "kty": "RSA", "n": "A" * 340 + "AQAB", "e": "AQAB"}
    (tmp_path / "keys").write_text(
        json.dumps({"keys": [good, padded, good | {"kid": "wraps", "key_ops": ["wrapKey"]}]})
    )
    following = Following(SimpleNamespace(url=f"file:{tmp_path}/keys"))

    following.wait(0)

    assert ["k"] == [key.kid for key in following.keys.find(None)]
    assert 1 == caplog.text.count(
        "key 'short': it has fewer than 2048 bits; key 'wraps': it is not a signing key"
    )


def test_a_null_claim_counts_as_missing_and_the_user_is_trimmed_as_in_kafka():
    claims = {"sub": " ann\t", "iss": ISSUER, "aud": None, "nbf": None, "exp": NOW + 1}
    message = bearer(jwt.encode({"alg": "ES256", "kid": "k"}, claims, KEY))

    assert Accepted("ann", expires_ms=(NOW + 1) * 1000) == outcome(message, audiences=())
    assert "audience" in outcome(message).why
