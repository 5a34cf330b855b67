"""TLS options, and handshakes of two contexts in memory."""

from __future__ import annotations

import ssl
from dataclasses import replace

import pytest

from kbroker.config.tls import TlsOptions
from kbroker.errors import StartError
from kbroker.security.stores import read_keystore, read_truststore
from kbroker.security.tls import server_context

NOTHING_SET = TlsOptions(
    client_auth="none",
    enabled_protocols=("TLSv1.2", "TLSv1.3"),
    cipher_suites=(),
    keystore_type="JKS",
    keystore_location=None,
    truststore_type="JKS",
    truststore_location=None,
    truststore_certificates=None,
    keystore_password=None,
    keystore_key=None,
    keystore_certificate_chain=None,
    key_password=None,
    truststore_password=None,
)


def build_server_context(options: TlsOptions) -> ssl.SSLContext:
    """Return the TLS context for a listener. Raises StartError if an option is invalid."""
    return server_context(options, read_keystore(options), read_truststore(options))


def pem(keystore, **options):
    return replace(
        NOTHING_SET, keystore_type="PEM", keystore_location=keystore, truststore_type="PEM", **options
    )


def shaken(side):
    try:
        side.do_handshake()
    except ssl.SSLWantReadError:
        return False
    return True


def handshake(server, client):
    """Return the client's session, after the server has seen everything that the client sent."""
    return _both_sides(server, client)[0]


def _both_sides(server, client):
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    server_side = server.wrap_bio(to_server, to_client, server_side=True)
    client_side = client.wrap_bio(to_client, to_server, server_hostname="localhost")
    for _ in range(10):
        if shaken(server_side) & shaken(client_side):
            return client_side, server_side
    raise AssertionError("no handshake after 10 rounds")


def refusal(options):
    with pytest.raises(StartError) as caught:
        build_server_context(options)
    return str(caught.value)


def strict(context):
    """As `ssl.create_default_context` makes it from Python 3.13 on."""
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    return context


def shake_hands(server, client):
    """The names of the server's and the client's certificate, as the other side sees them; SSLError where one refuses."""
    return tuple(name_of(side.getpeercert()) for side in _both_sides(server, client))


def name_of(certificate):
    return (
        dict(part for parts in certificate["subject"] for part in parts)["commonName"]
        if certificate
        else None
    )
