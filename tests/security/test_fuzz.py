"""Mutated input for the parsers that run before authentication. Seeded; `make fuzz` runs many rounds from a new seed."""

import random
from contextlib import suppress

import pytest

from kbroker.config import jaas
from kbroker.protocol.messages.api_versions import ApiVersionsRequest
from kbroker.protocol.messages.security import (
    DescribeUserScramCredentialsRequest,
    SaslAuthenticateRequest,
    SaslHandshakeRequest,
)
from kbroker.security import jks
from kbroker.security.certificates import der_of, names_of
from kbroker.security.java_stores import key_and_chain
from kbroker.security.principals import MappingRules, subject_of
from kbroker.security.revocation import parse_crl
from kbroker.security.sasl.exchange import Accepted, Challenge, Refused
from kbroker.security.sasl.jwks import parse_keys
from tests.security.sasl import passwords, tokens
from tests.security.subjects import MAPPED, SUBJECTS, certificate_of
from tests.support import reloads
from tests.support.fake_net import frame
from tests.support.fuzzing import ROUNDS, SEED, mutated
from tests.support.identity_provider import jwks_of, token_of
from tests.support.java_stores import KEY_PASSWORD, STORE_PASSWORD, STORES
from tests.support.logins import SaslListener, bearer, request_bytes

VALUES = [
    None,
    True,
    -1,
    1e308,
    1 << 80,
    "",
    "none",
    "ES256",
    "RS256",
    "EdDSA",
    "k",
    "\ud800",
    [],
    [[]],
    ["a"],
    {"a": 1},
]


@pytest.fixture
def chance():
    return random.Random(SEED)


def test_scram_accepts_only_the_unchanged_messages(chance):
    right = [passwords.CLIENT_FIRST, passwords.CLIENT_FINAL]
    for _ in range(ROUNDS):
        first, final = sent = [mutated(chance, message) for message in right]
        server = passwords.scram_server()
        if isinstance(outcome := server.step(first), Challenge):
            outcome = server.step(final)
        if sent == right:
            assert isinstance(outcome, Accepted)
        elif (first, final[:-2]) != (right[0], right[1][:-2]):  # the last letter of base64 has unused bits
            assert isinstance(outcome, Refused), sent


def test_plain_accepts_only_the_unchanged_message(chance):
    right = b"\0tim\0tanstaaftanstaaf"
    for _ in range(ROUNDS):
        sent = mutated(chance, right)
        assert isinstance(passwords.plain_server().step(sent), Accepted if sent == right else Refused), sent


def test_oauthbearer_accepts_only_the_signed_header_and_claims(chance):
    token = token_of(tokens.KEY, now=tokens.NOW)
    for _ in range(ROUNDS):
        header = {"alg": "ES256", chance.choice(["alg", "kid", "crit", "jwk", "b64"]): chance.choice(VALUES)}
        other = f"{tokens.part(header)}.{token.partition('.')[2]}"
        sent = mutated(chance, bearer(chance.choice([token, other])))
        assert isinstance(tokens.outcome(sent), Refused) or token[:-1].encode() in sent, sent


@pytest.mark.parametrize(
    "parse, sample",
    [
        (subject_of, certificate_of(",".join(subject for subject, _ in SUBJECTS))),
        (parse_keys, jwks_of(tokens.KEY)),
        (lambda data: MappingRules(data.decode()).user_of("CN=Ann,OU=a/b"), MAPPED[3][0].encode()),
        (lambda data: jaas.parse_file(data.decode()), rb'KafkaServer { a.B required /* c */ d="e\"" f=g; };'),
        (lambda data: key_and_chain(data, None, KEY_PASSWORD), (STORES / "broker.jks").read_bytes()),
        (parse_crl, der_of(reloads.crl(reloads.ROOT, reloads.BOB))),
        (names_of, certificate_of("CN=ann")),
    ],
    ids=["certificate", "jwks", "rules", "jaas", "jks", "crl", "names"],
)
def test_a_parser_raises_nothing_but_value_error(chance, parse, sample):
    assert parse(sample)
    for _ in range(ROUNDS):
        with suppress(ValueError):
            parse(mutated(chance, sample))


def test_a_jks_store_with_its_password_is_read_only_unchanged(chance):
    right = (STORES / "ec.jks").read_bytes()
    assert jks.parse(right, STORE_PASSWORD)
    for _ in range(ROUNDS):
        if not (data := mutated(chance, right)).startswith(right):
            with pytest.raises(ValueError):
                jks.parse(data, STORE_PASSWORD)


def test_no_sequence_of_frames_is_served_without_the_password_or_leaves_anything_behind(chance, caplog):
    listener = SaslListener({"sasl.jaas.config": "PlainLoginModule required user_ann=secret;"})
    messages = [b"\0ann\0guess", b"n,,n=ann,r=a", passwords.CLIENT_FINAL]
    steps = [
        [request_bytes(ApiVersionsRequest(), version) for version in (0, 3)],
        [
            request_bytes(SaslHandshakeRequest(mechanism=name), v)
            for name in ("PLAIN", "SCRAM-SHA-256")
            for v in (0, 1)
        ],
        *[
            [
                *map(frame, messages),
                *(request_bytes(SaslAuthenticateRequest(auth_bytes=m), 2) for m in messages),
            ]
        ]
        * 2,
        [request_bytes(DescribeUserScramCredentialsRequest(users=None), 0)],
    ]
    for _ in range(ROUNDS):
        client = listener.connect()
        for usual in steps:
            data = chance.choice(usual if chance.random() < 0.9 else chance.choice(steps))
            data = chance.choice([data, data, data, mutated(chance, data), frame(mutated(chance, data[4:]))])
            cut = chance.randrange(len(data) + 1)
            client.write(*filter(None, (data[:cut], data[cut:])))
            listener.wait(chance.choice([0, 101]))
        listener.wait(101)
        listener.wait(30_001)

        assert b"\x04bob" not in client.sent
        assert (True, 0) == (client.closed, len(listener.authenticator.pending))
        expected = ("authentication failed", "not the Kafka protocol", "users loaded")
        assert [] == [line for line in caplog.messages if not any(each in line for each in expected)]
        caplog.clear()
    assert not listener.authenticator.reports.logins
    assert {"credentials", "mechanism", "protocol", "limit"} == set(listener.failures)
