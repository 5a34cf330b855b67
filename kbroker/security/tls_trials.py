"""Test new keystores and truststores, with in-memory handshakes, before they replace working ones.

A new store is rejected only for a fault that the previous store does not have. This module is imported at the first
reload.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Any

from kbroker.config import Settings
from kbroker.config.tls import TlsOptions
from kbroker.errors import StartError
from kbroker.security.broker_uri import is_of_broker, uri_with_id, uris_of
from kbroker.security.certificates import der_of, names_of, validity
from kbroker.security.revocation import crl_of
from kbroker.security.stores import Keystore, Truststore, read_keystore, read_truststore
from kbroker.security.tls import client_context, server_context

# The number of `do_handshake` calls on each side. A handshake needs at most three.
HANDSHAKE_TURNS = 4


def check_options(settings: Settings, listener: str, options: TlsOptions) -> None:
    """Raise StartError unless the listener can switch from its current TLS options to `options`."""
    keystore, truststore = read_keystore(options), read_truststore(options)
    server_context(options, keystore, truststore)
    if truststore is None and settings.links_brokers(listener):
        raise StartError(
            "brokers connect to this listener with mutual TLS, so its ssl.truststore.location cannot be removed."
        )
    try:
        former = read_keystore(settings.tls(listener))
        server_context(options, former, truststore)
    except StartError:
        return
    KeystoreTrials(settings, listener, options, truststore).check(keystore, former)


class KeystoreTrials:
    """Trial handshakes that test a listener's keystore with clients, and at both ends of an inter-broker connection."""

    def __init__(
        self, settings: Settings, listener: str, options: TlsOptions, truststore: Truststore | None
    ) -> None:
        self._settings = settings
        self._listener = listener
        self._options = options
        self._truststore = truststore

    def check(self, new: Keystore, former: Keystore) -> None:
        """Raise StartError if the new keystore fails a trial that the former keystore passes."""
        if new == former:
            return
        trials = [self._as_server, self._for_advertised_host]
        if self._settings.links_brokers(self._listener):
            trials = [self._as_broker, *trials, self.on_a_link]
        for trial in trials:
            if (fault := trial(new)) and not trial(former):
                raise StartError(f"{new.where}: the new certificate {fault}.")

    def on_a_link(self, keystore: Keystore) -> str | None:
        """Return why another broker with the same truststore would refuse the keystore's certificate, or None."""
        try:
            self._shake_hands(keystore, self._truststore, mutual=True)
        except ssl.SSLError as error:
            return (
                f"would be refused by the other brokers ({_why(error)}). Use a certificate that "
                "ssl.truststore.* trusts"
            )
        return None

    def _as_server(self, keystore: Keystore) -> str | None:
        try:
            self._shake_hands(keystore, _trusting(keystore))
        except ssl.SSLError as error:
            return (
                f"would be refused by clients ({_why(error)}). Use a certificate with "
                "extendedKeyUsage=serverAuth, a valid chain, and a key type that is compatible with "
                "ssl.cipher.suites"
            )
        return None

    def _for_advertised_host(self, keystore: Keystore) -> str | None:
        host = next(at.host for at in self._settings.advertised_listeners if at.listener == self._listener)
        try:
            self._shake_hands(keystore, _trusting(keystore), host=host)
        except (ssl.SSLError, ValueError):
            return (
                f"is not valid for {host}, which clients connect to. Add that name to subjectAltName, or "
                "restart the broker to use the certificate anyway"
            )
        return None

    def _as_broker(self, keystore: Keystore) -> str | None:
        node_id = self._settings.node_id
        fix = f"Use a certificate from `kbroker certs broker HOST --node-id {node_id}`"
        try:
            certificate = self._shake_hands(keystore, _trusting(keystore), mutual=True)
        except ssl.SSLError as error:
            return (
                f"is not a broker certificate ({_why(error)}). Brokers need "
                f"extendedKeyUsage=serverAuth,clientAuth. {fix}"
            )
        if is_of_broker(certificate, node_id, self._settings.kbroker_cluster_certificate_names):
            return None
        other = uri_with_id(uris_of(certificate))
        fault = f"is for {other:.64}" if other else "is not a broker certificate"
        return f"{fault}, and the other brokers would refuse it. {fix}"

    def _shake_hands(
        self,
        keystore: Keystore,
        truststore: Truststore | None,
        *,
        mutual: bool = False,
        host: str | None = None,
    ) -> dict[str, Any]:
        """Run an in-memory handshake with these stores at both ends, and return the certificate that the client sees."""
        options = replace(self._options, client_auth="required" if mutual else "none")
        to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
        server = server_context(options, keystore, truststore).wrap_bio(
            to_server, to_client, server_side=True
        )
        context = client_context(
            options, keystore if mutual else None, truststore, check_host=host is not None
        )
        client = context.wrap_bio(to_client, to_server, server_hostname=host)
        for side in (client, server) * HANDSHAKE_TURNS:
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
        return client.getpeercert() or {}


def usable_truststore(new: Truststore, former: Truststore, now: float) -> tuple[Truststore, list[str]]:
    """Return the truststore to use, and an error message for each entry of `new` that would lock peers out.

    Such an entry is replaced with its version from `former`. All other changes take effect, so a removed CA stays
    removed, and a certificate that any new CRL revokes is rejected.
    """
    faults, certificates = [], []
    for pem in new.certificates:
        dates = validity(pem)
        if dates and not dates.holds(now) and (kept := list(_valid_versions(pem, former, now))):
            if not any(_valid_versions(pem, new, now)):
                faults.append(
                    f"{new.where}: a renewed certificate {dates.fault(now)}. Supply a valid certificate."
                )
                certificates += kept
        else:
            certificates.append(pem)
    unusable = {
        pem: fault for pem in new.crls if pem not in former.crls and (fault := _crl_fault(pem, new, now))
    }
    faults += [
        f"{new.where}: the revocation list of {crl_of(pem).issuer} {fault}. Supply a current list."
        for pem, fault in unusable.items()
    ]
    issuers = {crl_of(pem).issuer for pem in unusable}
    crls = [pem for pem in new.crls if pem not in unusable]
    crls += [pem for pem in former.crls if pem not in crls and crl_of(pem).issuer in issuers]
    if not former.crls and issuers - {crl_of(pem).issuer for pem in crls}:
        # Pass no CRL to OpenSSL, because once it has one CRL, it requires a usable CRL from every issuer.
        return Truststore(new.where, certificates, (), new.crls), faults
    return Truststore(new.where, certificates, tuple(crls), tuple(unusable)), faults


def _valid_versions(pem: str, truststore: Truststore, now: float) -> Iterator[str]:
    """Yield the valid certificates of a truststore that have the subject and the key of `pem`."""
    wanted = names_of(der_of(pem))
    for each in truststore.certificates:
        if (dates := validity(each)) and dates.holds(now):
            names = names_of(der_of(each))
            if (names.subject, names.public_key) == (wanted.subject, wanted.public_key):
                yield each


def _crl_fault(pem: str, truststore: Truststore, now: float) -> str | None:
    crl = crl_of(pem)
    if not crl.validity.holds(now):
        return crl.validity.fault(now)
    issuers = [der for der in map(der_of, truststore.certificates) if names_of(der).subject == crl.issuer]
    if issuers and not any(_may_have_signed(issuer, der_of(pem)) for issuer in issuers):
        return "is not signed by that CA"
    return None


def _may_have_signed(certificate: bytes, crl: bytes) -> bool:
    from cryptography import x509
    from cryptography.exceptions import UnsupportedAlgorithm

    try:
        key: Any = x509.load_der_x509_certificate(certificate).public_key()
        parsed = x509.load_der_x509_crl(crl)
        # Skip the check for SHA-1, because `cryptography` reports every SHA-1 signature as invalid.
        return getattr(parsed.signature_hash_algorithm, "name", "") == "sha1" or parsed.is_signature_valid(
            key
        )
    except (ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion):
        # OpenSSL was able to load the certificate and the CRL, so leave the signature check to OpenSSL.
        return True


def _trusting(keystore: Keystore) -> Truststore:
    """Return a truststore that trusts the keystore's chain, as a stand-in for the clients' unknown truststores."""
    return Truststore(keystore.where, keystore.chain)


def _why(error: ssl.SSLError) -> str:
    return str(getattr(error, "verify_message", None) or error.reason)
