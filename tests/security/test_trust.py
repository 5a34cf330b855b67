"""Certificates in a truststore are trusted, and so are those that they have signed.

Kafka 4.3 on Java 17 behaves the same with the same files, unless a test says otherwise.
"""

from __future__ import annotations

import ssl
from dataclasses import replace

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from kbroker.errors import StartError
from kbroker.security.certificates import signs_without_being_an_authority
from kbroker.security.tls import build_client_context
from tests.support.tls import NOTHING_SET, build_server_context, handshake
from tests.support.trust import ROOT, SIGNS, client_that_sends, issue, options_of

ISSUING = issue("issuing", ROOT, ca=True, usages=SIGNS)
OTHER = issue("other issuing", ROOT, ca=True, usages=SIGNS)
CLIENT = issue("client", ISSUING)
SIBLING = issue("sibling", ISSUING)
COUSIN = issue("cousin", OTHER)
ALONE = issue("signed by itself", ca=False)
CHILD = issue("child of the client", CLIENT)
# keyUsage lets it sign, but it is no authority
SIGNING_CLIENT = issue("signing client", ISSUING, usages=SIGNS)
ITS_CHILD = issue("child of the signing client", SIGNING_CLIENT)
EXPIRED = issue("expired", ISSUING, ends_in_days=-1)

# With their chains, as clients send them.
SENT = {
    "the client": (CLIENT, ISSUING),
    "the client without its chain": (CLIENT,),
    "the client with the root": (CLIENT, ISSUING, ROOT),
    "a sibling": (SIBLING, ISSUING),
    "a cousin": (COUSIN, OTHER),
    "one signed by itself": (ALONE,),
    "one that the client signed": (CHILD, CLIENT, ISSUING),
    "one that a client signed who may": (ITS_CHILD, SIGNING_CLIENT, ISSUING),
    "an expired one": (EXPIRED, ISSUING),
}
FAMILY = {"the client", "the client without its chain", "the client with the root", "a sibling"}


def is_accepted(server, client):
    try:
        handshake(server, client)
    except ssl.SSLError:
        return False
    return True


def let_in(*trusted):
    """Return the clients that are accepted when these certificates are in the truststore."""
    server = build_server_context(options_of([CLIENT], trusted, client_auth="required"))
    return {name for name, chain in SENT.items() if is_accepted(server, client_that_sends(chain))}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("trusted", "expected"),
    [
        ([ROOT], {"the client", "the client with the root", "a sibling", "a cousin"}),
        ([ISSUING], FAMILY),
        ([ROOT, ISSUING], FAMILY | {"a cousin"}),
        ([CLIENT], FAMILY - {"a sibling"}),
        ([ALONE], {"one signed by itself"}),
        ([CLIENT, ALONE], FAMILY - {"a sibling"} | {"one signed by itself"}),
        ([OTHER], {"a cousin"}),
        ([SIGNING_CLIENT, ALONE], {"one signed by itself"}),
        ([EXPIRED, ALONE], {"one signed by itself"}),  # Java lets an expired one in that is trusted itself
    ],
    ids=lambda each: ", ".join(one.name for one in each) if isinstance(each, list) else "",
)
def test_a_broker_accepts_only_certificates_in_its_truststore_and_those_they_have_signed(trusted, expected):
    assert expected == let_in(*trusted)


@pytest.mark.parametrize("trusted", [ROOT, ISSUING, SIBLING], ids=lambda each: each.name)
def test_a_client_trusts_a_broker_by_its_own_certificate_or_by_that_of_its_issuer(trusted):
    client = build_client_context(options_of([CLIENT], [trusted]))

    assert is_accepted(build_server_context(options_of([SIBLING, ISSUING], [])), client)
    assert (trusted is ROOT) == is_accepted(build_server_context(options_of([COUSIN, OTHER], [])), client)


def test_a_client_without_a_truststore_trusts_the_systems_certificates_in_the_same_way(tmp_path, monkeypatch):
    path = tmp_path / "system.pem"
    path.write_text(ISSUING.pem)
    monkeypatch.setenv("SSL_CERT_FILE", str(path))

    broker = build_server_context(options_of([SIBLING, ISSUING], []))

    assert is_accepted(broker, build_client_context(NOTHING_SET))


def test_a_truststore_without_a_usable_certificate_is_refused_with_the_cure():
    with pytest.raises(StartError, match="Reissue CA certificates with basicConstraints=critical,CA:TRUE"):
        let_in(SIGNING_CLIENT)


def test_a_certificate_with_openssls_own_notes_of_trust_is_refused_with_the_cure():
    # as `openssl x509 -trustout` writes it: the certificate, and behind it what it is trusted for
    pem = ROOT.pem.replace("CERTIFICATE", "TRUSTED CERTIFICATE")
    options = replace(options_of([SIBLING, ISSUING], []), client_auth="required", truststore_certificates=pem)

    with pytest.raises(StartError, match="Convert it to a plain certificate with `openssl x509 -in FILE"):
        build_server_context(options)


@pytest.mark.parametrize(
    ("made", "expected"),
    [
        ({"usages": SIGNS}, True),
        ({"usages": SIGNS, "ca": True}, False),
        ({"usages": SIGNS, "ca": False}, False),
        ({"usages": ("digital_signature", "key_encipherment")}, False),
        ({}, False),
    ],
)
def test_certificates_that_may_sign_but_are_no_authoritys_are_recognized(made, expected):
    assert expected == signs_without_being_an_authority(issue("somebody", ROOT, **made).pem)
    assert not signs_without_being_an_authority(issue("root", **made).pem)  # OpenSSL has always trusted these


def test_a_damaged_certificate_raises_nothing():
    der = SIGNING_CLIENT.certificate.public_bytes(Encoding.DER)
    for at in range(len(der)):
        for wrong in (der[:at], der[:at] + bytes([der[at] ^ 0xFF]) + der[at + 1 :]):
            signs_without_being_an_authority(ssl.DER_cert_to_PEM_cert(wrong))
