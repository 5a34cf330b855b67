"""Fields of X.509 certificates: their validity, their URIs, and whether they may sign others. Knows no clock.

Python's ssl module shows the fields of the peer's certificate only, not of a keystore's or a truststore's: these are read
from their DER here.
"""

from __future__ import annotations

import os
import re
import ssl
from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from kbroker.config import TlsOptions
from kbroker.security.der import Element, certificate_fields, element_at, elements

DAY_SECONDS = 86_400
# Days before its end from which a certificate is reported.
SOON_DAYS = 30

_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", re.DOTALL)
# DER's tags: X.690, and RFC 5280 4.1 for where they stand.
_SEQUENCE, _UTC_TIME, _EXTENSIONS, _URI = 0x30, 0x17, 0xA3, 0x86
_BASIC_CONSTRAINTS, _KEY_USAGE = b"\x55\x1d\x13", b"\x55\x1d\x0f"
_ALTERNATIVE_NAMES = b"\x55\x1d\x11"
_NETSCAPE_TYPE = b"\x60\x86\x48\x01\x86\xf8\x42\x01\x01"
# Bits by which OpenSSL takes a certificate for an authority's that has no basicConstraints.
_SIGNS = {_KEY_USAGE: 0x04, _NETSCAPE_TYPE: 0x07}


def files_of_store(location: str) -> list[Path]:
    """Return the files of a PEM store: the named file, or the two in the folder of a Kubernetes TLS secret."""
    path = Path(location)
    # Path.is_dir raises for a path in a folder without permission.
    return [path / "tls.key", path / "tls.crt"] if os.path.isdir(path) else [path]


def read_store(location: str) -> bytes:
    """Return the content of a store's files. Raises OSError where one cannot be read."""
    return b"\n".join(plain_pem(path.read_bytes()) for path in files_of_store(location))


def plain_pem(content: bytes) -> bytes:
    """Return a file's content in UTF-8 if it is in UTF-16, as PowerShell's redirection writes it."""
    if content.startswith((BOM_UTF16_LE, BOM_UTF16_BE)):
        return content.decode("utf-16", "replace").encode()
    return content


class Validity(NamedTuple):
    """The time in which a certificate is valid, in seconds since 1970."""

    begins: float
    ends: float

    def fault(self, now: float) -> str | None:
        """Return what is wrong now or soon, as the rest of a sentence that begins with "the certificate"."""
        if now > self.ends:
            return f"has expired on {_day(self.ends)}"
        if now < self.begins:
            return f"is not valid before {_day(self.begins)}"
        if self.ends - now < SOON_DAYS * DAY_SECONDS:
            return f"expires on {_day(self.ends)}, in {self.days(now)} days"
        return None

    def days(self, now: float) -> int:
        """Return the number of whole days until the end."""
        return int((self.ends - now) // DAY_SECONDS)

    def holds(self, now: float) -> bool:
        """Return whether the certificate is valid at `now`."""
        return self.begins <= now <= self.ends


def validity_of(options: TlsOptions) -> Validity | None:
    """Return the validity of the certificate in the keystore; None if it cannot be read."""
    return validity(_own_pem(options))


def uris_of(options: TlsOptions) -> list[str] | None:
    """Return the URIs in subjectAltName of the certificate in the keystore; None if it cannot be read."""
    try:
        der = ssl.PEM_cert_to_DER_cert(_CERTIFICATE.findall(_own_pem(options))[0])
        names = dict(_extensions(der, certificate_fields(der))).get(_ALTERNATIVE_NAMES)
        if names is None:
            return []
        _, begin, end = element_at(names, 0)
        return [names[at:after].decode() for tag, at, after in elements(names, begin, end) if tag == _URI]
    except (ValueError, IndexError):
        return None  # building the context names the cause


def _own_pem(options: TlsOptions) -> str:
    if not options.keystore_location:
        return options.keystore_certificate_chain or ""
    try:
        return read_store(options.keystore_location).decode("ascii", "replace")
    except OSError:
        return ""  # building the context names the cause


def trusted_validities(options: TlsOptions) -> list[Validity]:
    """Return the validity of each certificate in the truststore that can be read."""
    text = options.truststore_certificates or ""
    if options.truststore_location:
        try:
            text = read_store(options.truststore_location).decode("ascii", "replace")
        except OSError:
            return []  # whoever loads it says why
    return [found for pem in _CERTIFICATE.findall(text) if (found := validity(pem)) is not None]


def validity(pem: str) -> Validity | None:
    """Return the validity of the first certificate in a PEM text; None if it cannot be read."""
    found = _CERTIFICATE.search(pem)
    if found is None:
        return None
    try:
        return _validity(ssl.PEM_cert_to_DER_cert(found[0]))
    except (ValueError, IndexError):
        return None  # whoever loads it says more about it


def signs_without_being_an_authority(pem: str) -> bool:
    """Return whether a certificate may sign others by its keyUsage, but is no authority by its basicConstraints.

    If such a certificate is trusted, OpenSSL accepts those that it has signed; Java does not.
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
        return False  # whoever loads it says more about it


def _validity(der: bytes) -> Validity:
    tag, at, _ = certificate_fields(der)[3]
    if tag != _SEQUENCE:
        raise ValueError("no validity where it should be")
    begins, at = _time(der, at)
    ends, _ = _time(der, at)
    return Validity(begins, ends)


def _extensions(der: bytes, fields: list[Element]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the name and the value of each extension."""
    for tag, begin, _ in fields:
        if tag == _EXTENSIONS:
            _, begin, end = element_at(der, begin)
            for _, inner, after in elements(der, begin, end):
                parts = list(elements(der, inner, after))  # the name, whether it is critical, the value
                yield der[parts[0][1] : parts[0][2]], der[parts[-1][1] : parts[-1][2]]


def _time(der: bytes, at: int) -> tuple[float, int]:
    tag, begin, end = element_at(der, at)
    text = der[begin:end].decode("ascii")
    if tag == _UTC_TIME:  # two digits of the year: from 1950 to 2049
        text = f"{'19' if text[:2] >= '50' else '20'}{text}"
    return datetime.strptime(text, "%Y%m%d%H%M%SZ").replace(tzinfo=UTC).timestamp(), end


def _day(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%d")
