"""`Keystore` and `Truststore`: the keys, certificates and revocation lists that `ssl.*` options name, as PEM blocks.

The stores can be in PEM, JKS or PKCS12 format. Every error is a StartError that names the option, the file and the fix.
"""

from __future__ import annotations

import os
import re
from binascii import b2a_base64
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from kbroker.config.tls import TlsOptions
from kbroker.errors import StartError
from kbroker.security.certificates import leaf_first, plain_pem, signs_without_being_an_authority

# The limit leaves room for CRLs with a million entries. A larger file is assumed to be the wrong file, and is rejected.
STORE_BYTES_MAX = 64 << 20

# If a PEM block has no END line, these patterns match the rest of the text. Otherwise the search would rescan the text for
# each BEGIN line.
_KEY = re.compile(r"-----BEGIN ((?:[A-Z]+ )*PRIVATE KEY)-----(.*?)(-----END \1-----|\Z)", re.DOTALL)
_CERTIFICATE = re.compile(r"-----BEGIN ((?:[A-Z]+ )?CERTIFICATE)-----(.*?)(-----END \1-----|\Z)", re.DOTALL)
_CRL = re.compile(r"-----BEGIN (X509 CRL)-----(.*?)(-----END \1-----|\Z)", re.DOTALL)
_BASE64 = re.compile(r"[A-Za-z0-9+/=\s]*")


@dataclass(frozen=True, slots=True)
class Keystore:
    """A private key and its certificate chain, the key's own certificate first."""

    where: str  # the option and its file, for messages
    chain: list[str]
    key: str = field(repr=False)
    password: str | None = field(default=None, repr=False)
    # Whether `key` was decrypted from a Java store. Such a key must not be written to disk unencrypted.
    decrypted: bool = False


class Truststore(NamedTuple):
    """Trusted certificates and revocation lists."""

    where: str
    certificates: list[str]
    crls: tuple[str, ...] = ()
    # CRLs that are not passed to OpenSSL, because it would then reject valid peers. `ChainCheck` still rejects the
    # certificates that these CRLs revoke.
    unusable_crls: tuple[str, ...] = ()

    @property
    def all_crls(self) -> tuple[str, ...]:
        """The CRLs that revoke certificates, whether or not they are passed to OpenSSL."""
        return self.crls + self.unusable_crls


def read_keystore(options: TlsOptions, *, whole: bool = False) -> Keystore:
    """Read the keystore that `options` specify. With `whole`, reject a file that ends inside a PEM block."""
    if options.keystore_location:
        where = f"ssl.keystore.location={options.keystore_location}"
        content = _read(where, options.keystore_location, whole=whole)
        if not _is_pem(content, options.keystore_type):
            return _java_keystore(where, content, options)
        if options.keystore_password and not options.key_password:
            raise StartError(
                "ssl.keystore.password does not apply to PEM. Set ssl.key.password to the key's password instead."
            )
        key = chain = content.decode("ascii", "replace")
    elif options.keystore_key and options.keystore_certificate_chain:
        where = "ssl.keystore.key and ssl.keystore.certificate.chain"
        key, chain = options.keystore_key, options.keystore_certificate_chain
    else:
        raise StartError(
            "a listener uses TLS but has no certificate. Set ssl.keystore.location to a JKS or PKCS12 "
            "store, or, with ssl.keystore.type=PEM, to a file that contains the key and certificate chain."
        )
    _must_be_pem("keystore", options.keystore_type)
    keys, certificates = _blocks(_KEY, key), _blocks(_CERTIFICATE, chain)
    if not keys or not certificates:
        lacking = "private key" if not keys else "certificate"
        raise StartError(
            f"{where} contains no {lacking} in PEM format. The file needs the key and its certificate chain."
        )
    return Keystore(where, leaf_first(certificates), keys[0], options.key_password)


def read_truststore(options: TlsOptions, *, whole: bool = False) -> Truststore | None:
    """Read the truststore that `options` specify, or return None.

    With `whole`, reject a file that ends inside a PEM block.
    """
    if options.truststore_location:
        where = f"ssl.truststore.location={options.truststore_location}"
        content = _read(where, options.truststore_location, whole=whole)
        if not _is_pem(content, options.truststore_type):
            return _java_truststore(where, content, options)
        text = content.decode("ascii", "replace")
    elif options.truststore_certificates:
        where, text = "ssl.truststore.certificates", options.truststore_certificates
    else:
        return None
    _must_be_pem("truststore", options.truststore_type)
    crls = tuple(_blocks(_CRL, text))
    if len(crls) < text.count("-----BEGIN X509 CRL"):
        raise StartError(f"{where} contains a truncated revocation list. Provide the complete list.")
    return Truststore(where, _trusted(where, _blocks(_CERTIFICATE, text)), crls)


def files_of_store(location: str) -> list[Path]:
    """Return the files of a store: the file itself, or tls.key and tls.crt if it is a Kubernetes TLS secret's directory."""
    path = Path(location)
    # Use os.path.isdir, because Path.is_dir raises an error if a parent directory is not accessible.
    return [path / "tls.key", path / "tls.crt"] if os.path.isdir(path) else [path]


def _read(where: str, location: str, *, whole: bool) -> bytes:
    parts = []
    for path in files_of_store(location):
        try:
            with path.open("rb") as file:
                content = file.read(STORE_BYTES_MAX + 1)
        except OSError as error:
            missing = f": {path}" if path != Path(location) else ""
            raise StartError(
                f"{where} cannot be read: {error.strerror}{missing}. Check the path and its permissions."
            ) from None
        if len(content) > STORE_BYTES_MAX:
            raise StartError(f"{where} is larger than {STORE_BYTES_MAX >> 20} MiB. Is it the right file?")
        try:
            content = plain_pem(content)
        except ValueError as error:
            raise StartError(f"{where} is {error}.") from None
        if whole and content.count(b"-----BEGIN ") != content.count(b"-----END "):
            raise StartError(f"{path} ends inside a PEM block. Provide the complete file.")
        parts.append(content)
    return b"\n".join(parts)


def _is_pem(content: bytes, store_type: str) -> bool:
    return b"-----BEGIN " in content or (store_type.upper() == "PEM" and content.isascii())


def _java_keystore(where: str, content: bytes, options: TlsOptions) -> Keystore:
    from kbroker.security.java_stores import key_and_chain

    try:
        key, chain = key_and_chain(content, options.keystore_password, options.key_password)
    except ValueError as error:
        raise StartError(f"{where} {error}.") from None
    return Keystore(
        where, [_pem("CERTIFICATE", each) for each in chain], _pem("PRIVATE KEY", key), decrypted=True
    )


def _java_truststore(where: str, content: bytes, options: TlsOptions) -> Truststore:
    from kbroker.security.java_stores import trusted_certificates

    try:
        certificates = trusted_certificates(content, options.truststore_password)
    except ValueError as error:
        raise StartError(f"{where} {error}.") from None
    return Truststore(where, _trusted(where, [_pem("CERTIFICATE", each) for each in certificates]))


def _trusted(where: str, certificates: list[str]) -> list[str]:
    """Return the certificates, except those that OpenSSL would treat as a CA although Java does not."""
    if not certificates:
        raise StartError(f"{where} contains no certificate. Add the trusted certificates to it.")
    if any("BEGIN TRUSTED " in each for each in certificates):
        raise StartError(
            f"{where} contains a certificate in OpenSSL's own format (TRUSTED CERTIFICATE), which may "
            "include trust restrictions. Convert it to a plain certificate with `openssl x509 -in FILE "
            "-out FILE.pem`."
        )
    trusted = [each for each in certificates if not signs_without_being_an_authority(each)]
    if not trusted:
        raise StartError(
            f"{where} contains only certificates that allow certificate signing (keyUsage) but are not CA "
            "certificates. Reissue CA certificates with basicConstraints=critical,CA:TRUE, and other "
            "certificates without keyCertSign."
        )
    return trusted


def _must_be_pem(store: str, store_type: str) -> None:
    if store_type.upper() != "PEM":
        raise StartError(f"the {store} is PEM. Set ssl.{store}.type=PEM (it is {store_type}).")


def _blocks(pattern: re.Pattern[str], text: str) -> list[str]:
    """Return the PEM blocks of a text with their usual line breaks, which a properties file may have lost."""
    return [_block(label, body) for label, body, end in pattern.findall(text) if end]


def _block(label: str, body: str) -> str:
    if _BASE64.fullmatch(body):
        body = "\n".join(re.findall(".{1,64}", "".join(body.split())))
    return f"-----BEGIN {label}-----\n{body.strip()}\n-----END {label}-----\n"


def _pem(label: str, der: bytes) -> str:
    return _block(label, b2a_base64(der).decode())
