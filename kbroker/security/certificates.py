"""Read the validity period, the names and the signing permissions of X.509 certificates.

The fields are parsed from DER here, because Python's ssl module exposes them only for the peer's certificate, and not
for the certificates in a keystore or truststore.
"""

from __future__ import annotations

import re
import ssl
from binascii import a2b_base64
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import NamedTuple

from kbroker.config.text import MIXED_ENCODINGS, decode_text
from kbroker.security.der import Element, certificate_fields, element_at, elements, integer_at
from kbroker.security.principals import name_at

DAY_SECONDS = 86_400
# A certificate is reported as expiring soon when it has fewer than this many days left.
SOON_DAYS = 30

_CERTIFICATE = re.compile(
    r"-----BEGIN CERTIFICATE-----(?:(?!-----BEGIN ).)*?-----END CERTIFICATE-----", re.DOTALL
)
# DER tags (X.690). RFC 5280 4.1 defines where they occur in a certificate.
_SEQUENCE, _UTC_TIME, _EXTENSIONS = 0x30, 0x17, 0xA3
_BASIC_CONSTRAINTS, _KEY_USAGE = b"\x55\x1d\x13", b"\x55\x1d\x0f"
_NETSCAPE_TYPE = b"\x60\x86\x48\x01\x86\xf8\x42\x01\x01"
# OpenSSL treats a certificate without basicConstraints as a CA if one of these extensions has one of these bits.
_SIGNS = {_KEY_USAGE: 0x04, _NETSCAPE_TYPE: 0x07}


def plain_pem(content: bytes) -> bytes:
    """Convert PEM in UTF-16 or UTF-32 to UTF-8. Return other content unchanged, such as a Java store.

    Raises a ValueError that completes the sentence "FILE is ..." if a block would be lost. For example, PowerShell's >>
    appends a revocation list in UTF-16 to a file of any encoding.
    """
    blocks = content.replace(b"\0", b"").count(b"-----BEGIN ")
    if content.count(b"-----BEGIN ") == blocks:
        return content
    plain = decode_text(content, errors="replace").encode(errors="replace")
    if plain.count(b"-----BEGIN ") != blocks:
        raise ValueError(MIXED_ENCODINGS)
    return plain


class Validity(NamedTuple):
    """The time in which a certificate is valid, in seconds since 1970."""

    begins: float
    ends: float

    def fault(self, now: float) -> str | None:
        """Return a phrase such as "has expired on ..." if the certificate is invalid or expires soon, otherwise None."""
        if now > self.ends:
            return f"has expired on {_day(self.ends)}"
        if now < self.begins:
            return f"is not valid before {_day(self.begins)}"
        if self.ends - now < SOON_DAYS * DAY_SECONDS:
            return f"expires on {_day(self.ends)}, in {self.days(now)} days"
        return None

    def days(self, now: float) -> int:
        """Return the number of full days until the certificate expires."""
        return int((self.ends - now) // DAY_SECONDS)

    def holds(self, now: float) -> bool:
        """Return whether the certificate is valid at `now`."""
        return self.begins <= now <= self.ends


class Names(NamedTuple):
    """The fields by which certificates and revocation lists refer to a certificate. Names are in lower case."""

    serial: int
    issuer: str
    subject: str
    public_key: bytes


class PeerCertificate(NamedTuple):
    """The verified certificate of a connection's peer, in DER, and the CA certificates above it."""

    der: bytes
    issuers: tuple[Names, ...]


def peer_certificate_of(sock: ssl.SSLSocket) -> PeerCertificate | None:
    """Return the peer's certificate after a handshake, or None. The issuers are known if the context has a `ChainCheck`."""
    der = sock.getpeercert(binary_form=True)
    return None if der is None else PeerCertificate(der, getattr(sock, "issuers", ()))


def names_of(der: bytes) -> Names:
    """Return the identifying fields of a certificate. Raises ValueError if it cannot be parsed."""
    try:
        serial, _, issuer, _, subject, key, *_ = certificate_fields(der)
        return Names(
            integer_at(der, serial),
            comparable_name(der, issuer),
            comparable_name(der, subject),
            der[key[1] : key[2]],
        )
    except IndexError:
        raise ValueError("the certificate is truncated") from None


def comparable_name(der: bytes, name: Element) -> str:
    """Return a distinguished name in a form that does not depend on its case, spaces and string types (RFC 5280 7.1)."""
    try:
        return " ".join(name_at(der, name).lower().split())
    except UnicodeDecodeError:
        return der[name[1] : name[2]].hex()


def der_of(pem: str) -> bytes:
    """Return the content of one PEM block."""
    return a2b_base64(pem.split("-----")[2])


def leaf_first(chain: list[str]) -> list[str]:
    """Move the leaf, the first certificate that issued no other one in `chain`, to the front.

    A keystore that was converted from another format may begin with a CA certificate.
    """
    try:
        names = {pem: names_of(der_of(pem)) for pem in chain}
    except ValueError:
        return chain  # the error is reported when OpenSSL loads the chain
    issuers = {each.issuer for each in names.values() if each.issuer != each.subject}
    leaf = next((pem for pem in names if names[pem].subject not in issuers), chain[0])
    return [leaf, *(pem for pem in names if pem != leaf)]


def validity(pem: str) -> Validity | None:
    """Return the validity period of the first certificate in `pem`, or None if it cannot be parsed."""
    found = _CERTIFICATE.search(pem)
    if found is None:
        return None
    try:
        return _validity(ssl.PEM_cert_to_DER_cert(found[0]))
    except (ValueError, IndexError):
        return None  # the error is reported when OpenSSL loads the certificate


def signs_without_being_an_authority(pem: str) -> bool:
    """Return whether a certificate's keyUsage allows it to sign others although it has no basicConstraints.

    If such a certificate is trusted, OpenSSL accepts the certificates that it has signed, but Java does not. The result
    is False for a self-issued certificate.
    """
    try:
        der = ssl.PEM_cert_to_DER_cert(pem)
        fields = certificate_fields(der)
        _, _, issuer, _, subject, *_ = fields
        if der[issuer[1] : issuer[2]] == der[subject[1] : subject[2]]:
            return False
        found = dict(_extensions(der, fields))
        return _BASIC_CONSTRAINTS not in found and any(
            len(value := found.get(name, b"")) > 3 and value[3] & bits for name, bits in _SIGNS.items()
        )
    except (ValueError, IndexError):
        return False  # the error is reported when OpenSSL loads the certificate


def _validity(der: bytes) -> Validity:
    tag, at, _ = certificate_fields(der)[3]
    if tag != _SEQUENCE:
        raise ValueError("the validity period is missing")
    begins, at = time_at(der, at)
    ends, _ = time_at(der, at)
    return Validity(begins, ends)


def _extensions(der: bytes, fields: list[Element]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the OID and the value of each extension."""
    for tag, begin, _ in fields:
        if tag == _EXTENSIONS:
            _, begin, end = element_at(der, begin)
            for _, inner, after in elements(der, begin, end):
                parts = list(elements(der, inner, after))  # the OID, an optional critical flag, and the value
                yield der[parts[0][1] : parts[0][2]], der[parts[-1][1] : parts[-1][2]]


def time_at(der: bytes, at: int) -> tuple[float, int]:
    """Return the time at position `at`, in seconds since 1970, and the position of the next element."""
    tag, begin, end = element_at(der, at)
    text = der[begin:end].decode("ascii")
    if tag == _UTC_TIME:  # a UTCTime has a two-digit year, which means 1950 to 2049
        text = f"{'19' if text[:2] >= '50' else '20'}{text}"
    return datetime.strptime(text, "%Y%m%d%H%M%SZ").replace(tzinfo=UTC).timestamp(), end


def _day(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%d")
