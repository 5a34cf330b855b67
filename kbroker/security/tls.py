"""Build TLS contexts for listeners and clients from Kafka's `ssl.*` options. The broker builds them only here.

Every error is a StartError that names the option, the file and the fix.
"""

from __future__ import annotations

import os
import re
import ssl
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from kbroker.config.tls import OLD_PROTOCOLS, TlsOptions
from kbroker.errors import StartError
from kbroker.security.stores import Keystore, Truststore, read_keystore, read_truststore

Context = ssl.SSLContext

_VERSIONS = {"TLSv1.2": ssl.TLSVersion.TLSv1_2, "TLSv1.3": ssl.TLSVersion.TLSv1_3}
_CLIENT_AUTH = {"none": ssl.CERT_NONE, "requested": ssl.CERT_OPTIONAL, "required": ssl.CERT_REQUIRED}
# OpenSSL's TLS 1.3 cipher suites. Python can select among them only if it has SSLContext.set_ciphersuites.
_SUITES_13 = ("TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256", "TLS_AES_128_GCM_SHA256")


def build_client_context(options: TlsOptions, *, check_host: bool = True) -> ssl.SSLContext:
    """Return the context of a client. Without a truststore it trusts the system's authorities."""
    keystore = read_keystore(options) if options.has_keystore else None
    return client_context(options, keystore, read_truststore(options), check_host=check_host)


def server_context(options: TlsOptions, keystore: Keystore, truststore: Truststore | None) -> ssl.SSLContext:
    """Return the context of a listener whose stores have been read."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_COMPRESSION
    context.num_tickets = 1  # only one, because OpenSSL reparses the client's certificate per ticket
    _choose_versions(context, options.enabled_protocols)
    _choose_suites(context, options.cipher_suites)
    _load_keystore(context, keystore)
    _load_trust(context, options, truststore)
    return context


def client_context(
    options: TlsOptions, keystore: Keystore | None, truststore: Truststore | None, *, check_host: bool
) -> ssl.SSLContext:
    """Return the context of a client whose stores have been read."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = check_host
    _choose_versions(context, options.enabled_protocols)
    _choose_suites(context, options.cipher_suites)
    if keystore is not None:
        _load_keystore(context, keystore)
    if truststore is not None:
        _load_certificates(context, truststore)
    else:
        context.load_default_certs()
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


def _choose_versions(context: ssl.SSLContext, names: tuple[str, ...]) -> None:
    unknown = [name for name in names if name not in _VERSIONS and name not in OLD_PROTOCOLS]
    versions = sorted(_VERSIONS[name] for name in names if name in _VERSIONS)
    if unknown or not versions:
        raise StartError(
            f"ssl.enabled.protocols={','.join(names)}: kbroker supports only TLSv1.2 and TLSv1.3. Specify one or both."
        )
    context.minimum_version, context.maximum_version = versions[0], versions[-1]


def _choose_suites(context: ssl.SSLContext, names: tuple[str, ...]) -> None:
    """Allow only the listed cipher suites. As in Java, a TLS version is disabled if the list has no suite for it."""
    if not names:
        return
    newer = [name for name in names if name in _SUITES_13]
    older = [openssl_suite(name) for name in names if name not in _SUITES_13]
    if not newer:
        _narrow(context, names, ssl.TLSVersion.TLSv1_2)
    elif not older:
        _narrow(context, names, ssl.TLSVersion.TLSv1_3)
    if newer and len(newer) < len(_SUITES_13):
        choose = getattr(context, "set_ciphersuites", None)
        if choose is None:
            raise StartError(
                "ssl.cipher.suites: this Python version cannot select individual TLS 1.3 suites. Specify "
                f"all of them ({', '.join(_SUITES_13)}) or none."
            )
        choose(":".join(newer))
    if older:
        _choose_older(context, older)


def _choose_older(context: ssl.SSLContext, suites: list[str]) -> None:
    try:
        context.set_ciphers(":".join(suites))
    except ssl.SSLError:
        missing = suites
    else:
        chosen = {cipher["name"] for cipher in context.get_ciphers()}
        missing = [suite for suite in suites if suite not in chosen]
    if missing:
        raise StartError(
            f"ssl.cipher.suites: this OpenSSL build does not offer {', '.join(missing)}. List the available "
            "suites with `openssl ciphers -s -stdname`."
        )


def _narrow(context: ssl.SSLContext, names: tuple[str, ...], version: ssl.TLSVersion) -> None:
    if not context.minimum_version <= version <= context.maximum_version:
        raise StartError(
            f"ssl.cipher.suites={','.join(names)}: none of these suites works with a version in "
            "ssl.enabled.protocols. Add a suite that does."
        )
    context.minimum_version = context.maximum_version = version


def openssl_suite(name: str) -> str:
    """Return OpenSSL's name of a TLS 1.2 suite, from that name or from IANA's.

    TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 is ECDHE-RSA-AES128-GCM-SHA256.
    """
    exchange, with_, cipher = name.removeprefix("TLS_").partition("_WITH_")
    if not with_:
        return name
    exchange = "" if exchange == "RSA" else exchange.replace("_", "-") + "-"
    cipher = re.sub(r"AES_(128|256)", r"AES\1", cipher).replace("_CBC", "").replace("_", "-")
    if cipher.startswith("CHACHA20"):
        cipher = "CHACHA20-POLY1305"
    return exchange + cipher


def _load_keystore(context: ssl.SSLContext, keystore: Keystore) -> None:
    where, key, password = keystore.where, keystore.key, keystore.password
    encrypted = "ENCRYPTED" in key  # appears in the PEM label or, in older formats, in a header
    if encrypted and not password:
        raise StartError(f"the private key of {where} is encrypted. Set ssl.key.password.")
    try:
        if keystore.decrypted and not _has_memory_files():
            from kbroker.security.java_stores import encrypt_key

            password = os.urandom(32).hex()
            key = encrypt_key(key, password)
        with _private_file(key + "".join(keystore.chain)) as path:
            # Always pass a password callback, or OpenSSL could prompt for the password on the terminal.
            context.load_cert_chain(path, password=lambda: password or "")
    except (ssl.SSLError, ValueError) as error:
        reason = getattr(error, "reason", None) or str(error)
        if "MISMATCH" in reason:
            sentence = (
                f"the private key of {where} does not match its first certificate. Put the broker's own "
                "certificate first."
            )
        elif encrypted:
            sentence = f"the private key of {where} cannot be decrypted ({reason}). Check ssl.key.password."
        else:
            sentence = (
                f"{where} cannot be loaded ({reason}). Check it with `openssl x509 -noout -text -in FILE` "
                "and `openssl pkey -noout -check -in FILE`."
            )
        raise StartError(sentence) from None
    except OSError as error:
        raise StartError(
            f"the private key of {where} cannot be passed to OpenSSL in a temporary file "
            f"({error.strerror}). Set TMPDIR to a writable directory with free space."
        ) from None


def _load_trust(context: ssl.SSLContext, options: TlsOptions, truststore: Truststore | None) -> None:
    mode = _CLIENT_AUTH.get(options.client_auth.lower())
    if mode is None:
        raise StartError(f"ssl.client.auth={options.client_auth}: choose none, requested or required.")
    if truststore is None:
        if mode is ssl.CERT_NONE:
            return
        # Fail instead of falling back to the public CAs as Java does, which would admit anyone who has a certificate from
        # one of them.
        raise StartError(
            f"ssl.client.auth={options.client_auth} requires a truststore. Set ssl.truststore.location, and "
            "ssl.truststore.type=PEM for a PEM file."
        )
    _load_certificates(context, truststore)
    context.verify_mode = mode


def _load_certificates(context: ssl.SSLContext, truststore: Truststore) -> None:
    """Trust each certificate of the truststore, and those that it has signed, as Java does.

    By default, OpenSSL trusts only root certificates. A truststore that holds only an intermediate CA or a client's own
    certificate would then accept no client.
    """
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    try:
        context.load_verify_locations(cadata="".join(truststore.certificates))
    except (ssl.SSLError, TypeError) as error:  # a PEM block that is not ASCII raises TypeError
        reason = getattr(error, "reason", None) or "a damaged certificate"
        raise StartError(
            f"{truststore.where} cannot be loaded ({reason}). Check it with `openssl x509 -noout -text -in FILE`."
        ) from None
    if truststore.all_crls:
        _load_revocations(context, truststore)


def _load_revocations(context: ssl.SSLContext, truststore: Truststore) -> None:
    """Make the context reject revoked peers. Once any CRL is loaded, OpenSSL requires a CRL from every peer's issuer."""
    from kbroker.security.revocation import ChainCheck

    try:
        if truststore.crls:
            with _private_file("".join(truststore.crls)) as path:
                context.load_verify_locations(cafile=path)
            context.verify_flags |= ssl.VERIFY_CRL_CHECK_LEAF
        check = ChainCheck(truststore)
    except (OSError, ValueError) as error:
        raise StartError(
            f"the revocation list in {truststore.where} cannot be loaded ({error}). Check it with "
            "`openssl crl -noout -text -in FILE`."
        ) from None
    context.sslsocket_class, context.sslobject_class = check.connection_classes()


def _has_memory_files() -> bool:
    return hasattr(os, "memfd_create") and os.path.isdir("/proc/self/fd")


@contextmanager
def _private_file(text: str) -> Iterator[str]:
    """Yield the path of a temporary file with `text`, because OpenSSL loads keys only from files.

    On Linux it is in memory.
    """
    if sys.platform == "linux" and _has_memory_files():
        with os.fdopen(os.memfd_create("kbroker"), "w", encoding="ascii") as file:
            file.write(text)
            file.flush()
            yield f"/proc/self/fd/{file.fileno()}"
        return
    import tempfile

    handle, path = tempfile.mkstemp(prefix="kbroker-", suffix=".pem")
    try:
        with os.fdopen(handle, "w", encoding="ascii") as file:
            file.write(text)
        yield path
    finally:
        os.unlink(path)
