"""Describes the certificates of a file for `kbroker certs show`."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.x509.oid import ExtendedKeyUsageOID

from kbroker.cli.common import Failure
from kbroker.cli.setup.store import certificates
from kbroker.cli.terminal.output import printable
from kbroker.security.broker_uri import BROKER_URI
from kbroker.security.certificates import SOON_DAYS

USABLE = ("valid", "expires soon")


class Description(NamedTuple):
    """The description of one certificate. The field names are the keys in `--output json`."""

    file: str
    kind: str  # authority | broker | server | client
    subject: str
    hosts: list[str]
    issuer: str
    not_before: str
    not_after: str
    days_left: int
    status: str
    serial: str
    sha256: str


def describe(path: Path, lists: Sequence[x509.CertificateRevocationList], now: datetime) -> list[Description]:
    """Describe each certificate in a file. `lists` are the revocation lists to check the certificates against."""
    try:
        return [_description(path, each, lists, now) for each in certificates(path)]
    except (ValueError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType) as error:
        raise Failure(printable(f"{path} contains a malformed certificate: {error}")) from None


def _description(
    path: Path, certificate: x509.Certificate, lists: Sequence[x509.CertificateRevocationList], now: datetime
) -> Description:
    names = _alternative_names(certificate)
    return Description(
        file=str(path),
        kind=_kind(certificate),
        subject=certificate.subject.rfc4514_string(),
        hosts=[str(name.value) for name in names if isinstance(name, x509.DNSName | x509.IPAddress)],
        issuer=certificate.issuer.rfc4514_string(),
        not_before=certificate.not_valid_before_utc.isoformat(),
        not_after=certificate.not_valid_after_utc.isoformat(),
        days_left=(certificate.not_valid_after_utc - now).days,
        status=_status(certificate, lists, now),
        serial=f"{certificate.serial_number:x}",
        sha256=certificate.fingerprint(hashes.SHA256()).hex(),
    )


def _alternative_names(certificate: x509.Certificate) -> list[x509.GeneralName]:
    values = [each.value for each in certificate.extensions]
    return [name for value in values if isinstance(value, x509.SubjectAlternativeName) for name in value]


def _kind(certificate: x509.Certificate) -> str:
    uris = [
        name.value
        for name in _alternative_names(certificate)
        if isinstance(name, x509.UniformResourceIdentifier)
    ]
    if any(f"{uri}:".startswith(f"{BROKER_URI}:") for uri in uris):
        return "broker"
    values = [each.value for each in certificate.extensions]
    if any(isinstance(value, x509.BasicConstraints) and value.ca for value in values):
        return "authority"
    usages = [value for value in values if isinstance(value, x509.ExtendedKeyUsage)]
    return "client" if usages and ExtendedKeyUsageOID.SERVER_AUTH not in usages[0] else "server"


def _status(
    certificate: x509.Certificate, lists: Sequence[x509.CertificateRevocationList], now: datetime
) -> str:
    own = [each for each in lists if each.issuer == certificate.issuer]
    if any(entry.serial_number == certificate.serial_number for each in own for entry in each):
        return "revoked"
    if now > certificate.not_valid_after_utc:
        return "expired"
    if now < certificate.not_valid_before_utc:
        return "not yet valid"
    return "expires soon" if (certificate.not_valid_after_utc - now).days < SOON_DAYS else "valid"
