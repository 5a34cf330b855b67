"""`Store`: the folder of an authority and of the certificates that it has issued.

ca.key              the authority's key
ca.pem              the truststore: the authority's certificate, and its revocation list once there is one
NAME.pem            a keystore: key and certificate of a broker or a client
issued/NAME/*.crt   every certificate of that name, so that a revocation covers those before a renewal too
"""

from __future__ import annotations

import fcntl
import os
import re
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization

from kbroker.cli.common import Failure
from kbroker.cli.output import did_you_mean, printable
from kbroker.cli.setup import files
from kbroker.cli.setup.layout import CERTS, DEFAULT_FOLDER
from kbroker.security.authority import Authority, Identity, Key, new_authority

AUTHORITY = "ca"

_CRL = re.compile(rb"-----BEGIN X509 CRL-----.*?-----END X509 CRL-----", re.DOTALL)


class Store:
    """An authority's folder, locked by `opened`."""

    def __init__(self, folder: Path, now: datetime) -> None:
        self._folder = folder
        self._now = now
        self.authority = _load_authority(folder)
        subject = self.authority.identity.certificate.subject
        lists = [each for each in revocation_lists(self.path(AUTHORITY)) if each.issuer == subject]
        self._revoked = {entry.serial_number: entry.revocation_date_utc for each in lists for entry in each}

    def path(self, name: str) -> Path:
        return self._folder / f"{name}.pem"

    def names(self) -> list[str]:
        """Return the names that certificates were issued for."""
        return sorted({path.parent.name for path in self._folder.glob("issued/*/*.crt")})

    def renewable(self) -> list[str]:
        """Return the names whose keystore is in the folder and is not revoked."""
        present = [name for name in self.names() if self.path(name).exists()]
        return [name for name in present if self.certificate(name).serial_number not in self._revoked]

    def certificate(self, name: str) -> x509.Certificate:
        """Return the current certificate of a name."""
        if name == AUTHORITY:
            return self.authority.identity.certificate
        self._check_known(name)
        return certificates(self.path(name))[0]

    def issuer(self) -> Authority:
        """Return the authority, if it can still issue."""
        if self.certificate(AUTHORITY).not_valid_after_utc <= self._now:
            raise Failure(
                f"the authority in {self._folder} has expired: renew it with `kbroker certs renew ca`"
            )
        return self.authority

    def add(self, name: str, identity: Identity, *, replace: bool = False) -> None:
        """Write a keystore, and record its certificate."""
        path = self.path(name)
        exists = os.path.lexists(path)
        if exists and not replace:
            raise Failure(f"{path} exists: `kbroker certs renew {name}` renews it, --force replaces it")
        record = self._folder / "issued" / name / f"{identity.certificate.serial_number:x}.crt"
        files.create(record, identity.certificate_pem(), files.PUBLIC)
        if exists:
            files.replace(path, identity.pem())
        else:
            files.create(path, identity.pem(), files.PRIVATE)

    def renew(self, name: str, days: int) -> None:
        """Replace the certificate of a name, or the authority's own."""
        old = self.certificate(name)
        if not issued_by(old, self.certificate(AUTHORITY)):
            raise Failure(
                f"{self.path(name)} is not signed by {self._folder / 'ca.key'}: ask its issuer to renew it"
            )
        if old.serial_number in self._revoked:
            raise Failure(f"{name} is revoked: to admit it again, issue a new certificate with --force")
        if name == AUTHORITY:
            self.authority = self.authority.prolonged(now=self._now, days=days)
            self._write_truststore()
        else:
            self.add(name, self.issuer().renew(old, now=self._now, days=days), replace=True)

    def revoke(self, name: str) -> int:
        """Revoke every certificate that was issued for a name. Return their number."""
        self._check_known(name)
        trusted = self.path(AUTHORITY)
        covered = {
            self.issuer().identity.certificate.subject,
            *(each.issuer for each in revocation_lists(trusted)),
        }
        if any(each.subject not in covered for each in certificates(trusted)):
            raise Failure(
                f"{trusted} also holds another authority, whose clients a revocation list would lock out: "
                "add that authority's revocation list to the file (kbroker certs crl), or remove its certificate"
            )
        records = list((self._folder / "issued" / name).glob("*.crt"))
        for record in records:
            self._revoked.setdefault(certificates(record)[0].serial_number, self._now)
        self._write_truststore()
        return len(records)

    def revocation_list(self) -> bytes:
        """Return the authority's revocation list in PEM. It may be empty."""
        return self.issuer().revocation_list(self._revoked, now=self._now)

    def _check_known(self, name: str) -> None:
        names = self.names()
        if name not in names:
            hint = did_you_mean(name, names, otherwise=", ".join(names))
            raise Failure(
                printable(f"the authority in {self._folder} has issued no certificate for {name}{hint}")
            )

    def _write_truststore(self) -> None:
        """Write ca.pem anew. Certificates and lists of other authorities in it stay."""
        path, subject = self.path(AUTHORITY), self.certificate(AUTHORITY).subject
        pem = serialization.Encoding.PEM
        blocks = [self.authority.pem()]
        blocks += [each.public_bytes(pem) for each in certificates(path) if each.subject != subject]
        blocks += [each.public_bytes(pem) for each in revocation_lists(path) if each.issuer != subject]
        if self._revoked or revocation_lists(path):
            blocks.append(self.revocation_list())
        files.replace(path, b"".join(blocks))


def create_authority(folder: Path, now: datetime, days: int) -> None:
    """Write a new authority. One that exists is never replaced: all that it has issued would be worthless."""
    for path in (folder / "ca.key", folder / "ca.pem"):
        if os.path.lexists(path):
            raise Failure(
                f"{path} exists: `kbroker certs renew ca` prolongs it, --dir makes another elsewhere"
            )
    authority = new_authority(now=now, days=days)
    files.create(folder / "ca.key", authority.identity.key_pem(), files.PRIVATE)
    files.create(folder / "ca.pem", authority.pem(), files.PUBLIC)


@contextmanager
def opened(folder: Path, now: datetime) -> Iterator[Store]:
    """Open an authority's folder for one command at a time: of two revocations at once, one would be lost."""
    try:
        key = (folder / "ca.key").open("rb")
    except OSError as error:
        raise Failure(
            f"{folder / 'ca.key'} cannot be read ({error.strerror}): {_cure_without_authority(folder)}"
        ) from None
    with key:
        fcntl.flock(key, fcntl.LOCK_EX)
        yield Store(folder, now)


def _cure_without_authority(folder: Path) -> str:
    """Name the authority that `kbroker init` has written nearby, if there is one."""
    for near in (folder / CERTS, Path(DEFAULT_FOLDER, CERTS)):
        if os.access(near / "ca.key", os.R_OK):
            return f"for the authority in {near}, say --dir {shlex.quote(str(near))}"
    return "name the authority's folder with --dir, or create one with `kbroker certs authority`"


def certificates(path: Path) -> list[x509.Certificate]:
    """Return the certificates of a file in PEM, or the one of a file in DER."""
    content = files.read(path)
    try:
        if b"-----BEGIN " in content:
            return x509.load_pem_x509_certificates(content)
        return [x509.load_der_x509_certificate(content)]
    except (ValueError, x509.InvalidVersion):
        raise Failure(
            printable(
                f"{path} holds no certificate in PEM or DER, or a damaged one: check it with `openssl x509`"
            )
        ) from None


def revocation_lists(path: Path) -> list[x509.CertificateRevocationList]:
    """Return the revocation lists of a file in PEM."""
    try:
        return [x509.load_pem_x509_crl(block) for block in _CRL.findall(files.read(path))]
    except ValueError:
        raise Failure(
            printable(f"{path} holds a damaged revocation list: check it with `openssl crl`")
        ) from None


def issued_by(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True


def _load_authority(folder: Path) -> Authority:
    path = folder / "ca.key"
    try:
        key = serialization.load_pem_private_key(files.read(path), password=None)
    except TypeError:
        raise Failure(f"{path} is encrypted: decrypt it with `openssl pkey`") from None
    except (ValueError, UnsupportedAlgorithm):
        raise Failure(f"{path} holds no private key in PEM: restore it from a backup") from None
    if not isinstance(key, Key):
        raise Failure(f"{path} is neither an ECDSA nor an RSA key: create an authority in another --dir")
    for certificate in certificates(folder / "ca.pem"):
        if certificate.public_key() == key.public_key():
            return Authority(Identity(key, certificate))
    raise Failure(f"{path} belongs to no certificate in {folder / 'ca.pem'}: restore both from one backup")
