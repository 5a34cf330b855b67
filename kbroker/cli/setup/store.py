"""`Store`: the directory of a certificate authority (CA) and the certificates that it has issued.

ca.key              the authority's key
ca.pem              the truststore: the authority's certificate, and its revocation list once there is one
NAME.pem            a keystore: key and certificate of a broker or a client
issued/NAME/*.crt   every certificate ever issued for NAME, so that revoking NAME also covers its older certificates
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
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from kbroker.cli.advice.proposals import command_line
from kbroker.cli.common import Failure
from kbroker.cli.setup import files
from kbroker.cli.setup.layout import DEFAULT_FOLDER
from kbroker.cli.terminal.output import did_you_mean, printable
from kbroker.security.authority import Authority, Identity, Key, new_authority
from kbroker.security.preset import CERTS

AUTHORITY = "ca"

_CRL = re.compile(rb"-----BEGIN X509 CRL-----(?:(?!-----BEGIN ).)*?-----END X509 CRL-----\s*", re.DOTALL)
_CERTIFICATE = re.compile(
    rb"-----BEGIN (X509 )?CERTIFICATE-----(?:(?!-----BEGIN ).)*?CERTIFICATE-----\s*", re.DOTALL
)


class Store:
    """A CA's directory. Obtain it from `opened`, which locks out other commands."""

    def __init__(self, folder: Path, now: datetime) -> None:
        self.folder = folder
        self._now = now
        self.authority = _load_authority(folder)
        lists = filter(self._is_own, revocation_lists(self.path(AUTHORITY)))
        self._revoked = {entry.serial_number: entry.revocation_date_utc for each in lists for entry in each}

    def path(self, name: str) -> Path:
        return self.folder / f"{name}.pem"

    def names(self) -> list[str]:
        """Return the names that certificates were issued for."""
        return sorted({path.parent.name for path in self.folder.glob("issued/*/*.crt")})

    def renewable(self) -> list[str]:
        """Return the names whose keystore is in the folder and is not revoked."""
        present = [name for name in self.names() if self.path(name).exists()]
        return [name for name in present if self.certificate(name).serial_number not in self._revoked]

    def certificate(self, name: str) -> x509.Certificate:
        """Return the current certificate of a broker or client, or the CA's own certificate if `name` is "ca"."""
        if name == AUTHORITY:
            return self.authority.identity.certificate
        self.check_known(name)
        return certificates(self.path(name))[0]

    def issuer(self) -> Authority:
        """Return the CA for signing. Raises Failure if the CA's certificate has expired."""
        if self.certificate(AUTHORITY).not_valid_after_utc <= self._now:
            raise Failure(
                f"the authority in {self.folder} has expired. Renew it with "
                f"`{certs_command(self.folder, 'renew', AUTHORITY)}`"
            )
        return self.authority

    def add(self, name: str, identity: Identity, *, replace: bool = False, chain: bytes = b"") -> None:
        """Write the keystore NAME.pem, and save a copy of its certificate under issued/ for later revocation."""
        path = self.path(name)
        exists = os.path.lexists(path)
        if exists and not replace:
            raise Failure(
                f"{path} already exists. Replace it with --force, or renew it with "
                f"`{certs_command(self.folder, 'renew', name)}`"
            )
        record = self.folder / "issued" / name / f"{identity.certificate.serial_number:x}.crt"
        files.create(record, identity.certificate_pem(), files.PUBLIC)
        if exists:
            files.replace(path, identity.pem() + chain)
        else:
            files.create(path, identity.pem() + chain, files.PRIVATE)

    def renew(self, name: str, days: int) -> None:
        """Renew the certificate of a broker or client, or the CA's own certificate if `name` is "ca"."""
        old = self.certificate(name)
        if not issued_by(old, self.certificate(AUTHORITY)):
            raise Failure(
                f"{self.path(name)} is not signed by {self.folder / 'ca.key'}. Ask its issuer to renew it"
            )
        if old.serial_number in self._revoked:
            raise Failure(
                f"{name} is revoked. To issue a new certificate, run `{self._command_to_reissue(name, old)}`"
            )
        if name == AUTHORITY:
            try:
                self.authority = self.authority.prolonged(now=self._now, days=days)
            except (ValueError, NotImplementedError) as error:
                raise Failure(
                    f"{self.path(name)} cannot be renewed, because kbroker cannot copy all of its fields "
                    f"({error}). Renew it with the tool that "
                    "created it"
                ) from None
            self._write_truststore(old)
        else:
            self.add(
                name,
                self.issuer().renew(old, now=self._now, days=days),
                replace=True,
                chain=self._chain(name),
            )

    def revoke(self, name: str) -> int:
        """Revoke every certificate that was issued for a broker or client name, and return how many there were."""
        self.check_known(name)
        trusted = self.path(AUTHORITY)
        covered = {
            self.issuer().identity.certificate.subject,
            *(each.issuer for each in revocation_lists(trusted)),
        }
        if any(each.subject not in covered for each in certificates(trusted)):
            raise Failure(
                f"{trusted} also contains another CA, which has no revocation list. Revoking a certificate "
                "would lock out all clients of that CA. "
                "Remove that CA's certificate from the file, or add its revocation list, which you "
                "can print with `kbroker certs crl --dir OTHER_CA_DIR`"
            )
        records = list((self.folder / "issued" / name).glob("*.crt"))
        for record in records:
            self._revoked.setdefault(certificates(record)[0].serial_number, self._now)
        self._write_truststore(self.certificate(AUTHORITY))
        return len(records)

    def revocation_list(self) -> bytes:
        """Return the authority's revocation list in PEM. It may be empty."""
        if not self.authority.may_revoke():
            raise Failure(
                f"the keyUsage of {self.path(AUTHORITY)} does not include cRLSign, so its revocation list "
                "would lock out every client. Switch to another CA, or deny the principal with `kbroker "
                "acl deny USER all --cluster --topic '*' --group '*' --transactional-id '*'`"
            )
        return self.issuer().revocation_list(self._revoked, now=self._now)

    def check_known(self, name: str) -> None:
        """Fail unless a certificate was issued for the name."""
        names = self.names()
        if name not in names:
            hint = did_you_mean(name, names, otherwise=", ".join(names))
            raise Failure(
                printable(f"the authority in {self.folder} has issued no certificate for {name}{hint}")
            )

    def _command_to_reissue(self, name: str, old: x509.Certificate) -> str:
        if (broker := re.fullmatch(r"broker(?:-(\d+))?", name)) is None:
            return certs_command(self.folder, "client", name, "--force")
        names = old.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        hosts = [str(each.value) for each in names if isinstance(each, x509.DNSName | x509.IPAddress)]
        node = ["--node-id", broker[1]] if broker[1] else []
        return certs_command(self.folder, "broker", *hosts, *node, "--force")

    def _chain(self, name: str) -> bytes:
        """Return the certificates after the leaf in a keystore, with this CA's certificate brought up to date."""
        own = self.certificate(AUTHORITY)
        chain = [
            own if (each.issuer, each.public_key()) == (own.issuer, own.public_key()) else each
            for each in certificates(self.path(name))[1:]
        ]
        return b"".join(each.public_bytes(serialization.Encoding.PEM) for each in chain)

    def _is_own(self, crl: x509.CertificateRevocationList) -> bool:
        """Return whether a revocation list belongs to this CA, and not to another CA in ca.pem with the same subject.

        The list is accepted unless another CA's key verifies it. Requiring this CA's signature would lose the
        entries of lists that `cryptography` cannot verify, such as those signed with SHA-1.
        """
        own = self.certificate(AUTHORITY)
        keys = (each.public_key() for each in certificates(self.path(AUTHORITY)))
        others = (
            key
            for key in keys
            if key != own.public_key() and isinstance(key, ec.EllipticCurvePublicKey | rsa.RSAPublicKey)
        )
        return crl.issuer == own.subject and not any(map(crl.is_signature_valid, others))

    def _write_truststore(self, old: x509.Certificate) -> None:
        """Replace the CA's certificate `old` and its revocation list in ca.pem. Everything else in the file stays."""
        path, new = self.path(AUTHORITY), self.authority.pem()
        content, count = _CERTIFICATE.subn(
            lambda block: new if x509.load_pem_x509_certificate(block[0]) == old else block[0],
            files.read(path),
        )
        if not count:  # no PEM block matched, so ca.pem was in DER format
            content = new
        if self._revoked or (revocation_lists(path) and self.authority.may_revoke()):
            content = _CRL.sub(
                lambda block: b"" if self._is_own(x509.load_pem_x509_crl(block[0])) else block[0], content
            )
            content = content.rstrip() + b"\n" + self.revocation_list()
        files.replace(path, content)


def certs_command(folder: Path, *words: str) -> str:
    """Return a `kbroker certs` command line for the CA in `folder`, with --dir unless that is the default directory."""
    return command_line("certs", *words, *([] if folder == Path(CERTS) else ["--dir", str(folder)]))


def create_authority(folder: Path, now: datetime, days: int) -> None:
    """Create a CA in `folder`. An existing CA is never replaced, because that would invalidate all its certificates."""
    for path in (folder / "ca.key", folder / "ca.pem"):
        if os.path.lexists(path):
            raise Failure(
                f"{path} already exists. Create another CA elsewhere with --dir, or extend this CA with "
                f"`{certs_command(folder, 'renew', AUTHORITY)}`"
            )
    authority = new_authority(now=now, days=days)
    files.create(folder / "ca.key", authority.identity.key_pem(), files.PRIVATE)
    files.create(folder / "ca.pem", authority.pem(), files.PUBLIC)


@contextmanager
def opened(folder: Path, now: datetime) -> Iterator[Store]:
    """Open a CA's directory under an exclusive lock. Without the lock, one of two concurrent revocations could be lost."""
    try:
        key = (folder / "ca.key").open("rb")
    except OSError as error:
        raise Failure(
            f"{folder / 'ca.key'} cannot be read ({error.strerror}). {_cure_without_authority(folder)}"
        ) from None
    with key:
        fcntl.flock(key, fcntl.LOCK_EX)
        yield Store(folder, now)


def _cure_without_authority(folder: Path) -> str:
    """Return advice for a missing CA key. It suggests a nearby CA created by `kbroker init`, if one exists."""
    for near in (folder / CERTS, Path(DEFAULT_FOLDER, CERTS)):
        if os.access(near / "ca.key", os.R_OK):
            return f"To use the CA in {near}, pass --dir {shlex.quote(str(near))}"
    return "Specify the CA's directory with --dir, or create a CA with `kbroker certs authority`"


def certificates(path: Path) -> list[x509.Certificate]:
    """Return all certificates in a PEM file, or the single certificate in a DER file."""
    content = files.read(path)
    try:
        if b"-----BEGIN " in content:
            return x509.load_pem_x509_certificates(content)
        return [x509.load_der_x509_certificate(content)]
    except (ValueError, x509.InvalidVersion):
        raise Failure(
            printable(
                f"{path} does not contain a valid PEM or DER certificate. Check the file with "
                f"`openssl x509 -noout -text -in {shlex.quote(str(path))}`"
            )
        ) from None


def revocation_lists(path: Path) -> list[x509.CertificateRevocationList]:
    """Return the certificate revocation lists in a PEM file."""
    try:
        return [x509.load_pem_x509_crl(block) for block in _CRL.findall(files.read(path))]
    except ValueError:
        raise Failure(
            printable(
                f"{path} contains a damaged revocation list. Check it with "
                f"`openssl crl -noout -text -in {shlex.quote(str(path))}`"
            )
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
        raise Failure(
            f"{path} is encrypted. Decrypt it with `openssl pkey -in {shlex.quote(str(path))} -out NEW_FILE`, "
            "and replace it with the new file"
        ) from None
    except (ValueError, UnsupportedAlgorithm):
        raise Failure(f"{path} does not contain a PEM private key. Restore the file from a backup") from None
    if not isinstance(key, Key):
        raise Failure(
            f"{path} is neither an ECDSA nor an RSA key. Create a CA in another directory with --dir"
        )
    for certificate in certificates(folder / "ca.pem"):
        if certificate.public_key() == key.public_key():
            return Authority(Identity(key, certificate))
    raise Failure(
        f"{path} does not match any certificate in {folder / 'ca.pem'}. If you changed the CA, specify its "
        "new directory with --dir. Otherwise, restore both files from the same backup"
    )
