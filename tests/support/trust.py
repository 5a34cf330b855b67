"""Certificates with chosen extensions and issuers, and the TLS options that present or trust them."""

from __future__ import annotations

import datetime
import ssl
from dataclasses import replace
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kbroker.security.tls import build_client_context
from tests.support.tls import NOTHING_SET

USAGES = (
    "digital_signature",
    "content_commitment",
    "key_encipherment",
    "data_encipherment",
    "key_agreement",
    "key_cert_sign",
    "crl_sign",
    "encipher_only",
    "decipher_only",
)
SIGNS = ("digital_signature", "key_cert_sign")
PURPOSES = (ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH)


class Identity(NamedTuple):
    name: str
    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    @property
    def pem(self) -> str:
        return self.certificate.public_bytes(Encoding.PEM).decode()

    @property
    def key_pem(self) -> str:
        return self.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()


def issue(
    name, issuer=None, *, ca=None, usages=(), ends_in_days=100, purposes=PURPOSES, host="localhost", key=None
):
    """Issue a certificate for clients and for localhost, signed by `issuer` or itself. `ca` None: no basicConstraints."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    now = datetime.datetime.now(datetime.UTC)
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer.certificate.subject if issuer else subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(days=10))
        .not_valid_after(now + datetime.timedelta(days=ends_in_days))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=False)
    )
    if ca is not None:
        builder = builder.add_extension(x509.BasicConstraints(ca=ca, path_length=None), critical=True)
    if usages:
        usage = x509.KeyUsage(**{each: each in usages for each in USAGES})
        builder = builder.add_extension(usage, critical=True)
    if not ca:
        builder = builder.add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
    return Identity(name, builder.sign(issuer.key if issuer else key, hashes.SHA256()), key)


ROOT = issue("root", ca=True, usages=SIGNS)


def options_of(chain, trusted, **options):
    """Return options with a keystore, for an identity and its chain, and with a truststore."""
    return replace(
        NOTHING_SET,
        keystore_type="PEM",
        keystore_key=chain[0].key_pem,
        keystore_certificate_chain="".join(each.pem for each in chain),
        truststore_type="PEM",
        truststore_certificates="".join(each.pem for each in trusted),
        **options,
    )


def client_that_sends(chain):
    """Return the context of a client that trusts every broker."""
    context = build_client_context(options_of(chain, [ROOT]), check_host=False)
    context.verify_mode = ssl.CERT_NONE
    return context
