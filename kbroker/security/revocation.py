"""Parse certificate revocation lists (CRLs, RFC 5280 5), and check a peer's entire chain against them.

OpenSSL is told to check only the peer's own certificate, because its chain check would reject every peer under a CA that
has no CRL. This module is imported only when it is needed.

A CA can also be revoked while connections below it are open. The CA's certificate may be neither in the truststore nor
in a resumed TLS session, so `ChainCheck` notes the CAs of each peer at its handshake, even before there is any CRL.
"""

from __future__ import annotations

import ssl
from collections import defaultdict
from functools import lru_cache
from hashlib import sha256
from math import inf
from typing import NamedTuple

from kbroker.security.certificates import (
    Names,
    PeerCertificate,
    Validity,
    comparable_name,
    der_of,
    names_of,
    time_at,
)
from kbroker.security.der import element_at, elements, integer_at
from kbroker.security.stores import Truststore

# Parsed CRLs are cached, because listeners, inter-broker connections and reload checks all read the same CRLs.
CRLS_CACHED = 16
# The number of peers whose CAs a context without CRLs remembers. At this limit, it forgets them all. If one of these peers
# then resumes its TLS session, only those of its CAs are known that the truststore contains.
PEERS_REMEMBERED = 50_000

_INTEGER, _SEQUENCE, _TIMES = 0x02, 0x30, (0x17, 0x18)  # DER's tags
_CERTIFICATE_REVOKED = 23  # OpenSSL's code


class Crl(NamedTuple):
    """One revocation list."""

    issuer: str
    validity: Validity
    serials: frozenset[int]


@lru_cache(CRLS_CACHED)
def crl_of(pem: str) -> Crl:
    """Parse a CRL in PEM. Raises ValueError if it is malformed."""
    return parse_crl(der_of(pem))


def parse_crl(der: bytes) -> Crl:
    """Parse a CRL in DER. Raises ValueError if it is malformed."""
    try:
        fields = list(elements(der, *element_at(der, element_at(der, 0)[1])[1:]))
        _, issuer, _, *optional = fields[1:] if fields[0][0] == _INTEGER else fields
        begins, at = time_at(der, issuer[2])
        ends = time_at(der, at)[0] if optional and optional[0][0] in _TIMES else inf
        serials = frozenset(
            integer_at(der, element_at(der, entry))
            for tag, begin, end in optional
            if tag == _SEQUENCE
            for _, entry, _ in elements(der, begin, end)
        )
        return Crl(comparable_name(der, issuer), Validity(begins, ends), serials)
    except IndexError:
        raise ValueError("the revocation list is truncated") from None


def latest_validities(truststore: Truststore) -> dict[str, Validity]:
    """Return the validity period of each CA's last-expiring CRL. A CA with a CRL that never expires is omitted."""
    crls = sorted(map(crl_of, truststore.crls), key=lambda each: each.validity.ends)
    latest = {each.issuer: each.validity for each in crls}
    return {issuer: validity for issuer, validity in latest.items() if validity.ends < inf}


def issuers_without_crl(truststore: Truststore) -> list[str]:
    """Return the subjects and issuers of the trusted certificates for which the truststore has no CRL."""
    trusted = [names_of(der_of(pem)) for pem in truststore.certificates]
    names = {name for each in trusted for name in (each.subject, each.issuer)}
    return sorted(names - {crl_of(pem).issuer for pem in truststore.crls})


class RevocationLists:
    """The CRLs of one truststore. The constructor raises ValueError if it has CRLs and an entry is malformed."""

    def __init__(self, truststore: Truststore) -> None:
        self._crls = [crl_of(pem) for pem in truststore.all_crls]
        self._trusted: dict[str, list[Names]] = defaultdict(list)  # by subject
        for pem in truststore.certificates:
            try:
                names = names_of(der_of(pem))
            except ValueError:  # OpenSSL also accepts certificates that are not strictly DER
                if self._crls:
                    raise
            else:
                self._trusted[names.subject].append(names)

    def revoked_subject(self, peer: PeerCertificate) -> str | None:
        """Return the subject of the first revoked certificate in the chain of a peer, or None."""
        try:
            chain = self.with_higher_cas([names_of(peer.der), *peer.issuers])
        except ValueError:
            return None
        return next((names.subject for names in chain if self._is_revoked(names)), None)

    def with_higher_cas(self, chain: list[Names]) -> list[Names]:
        """Extend a chain with its issuers from the truststore, because OpenSSL stops at the first trusted certificate."""
        while issuers := self._trusted.get(chain[-1].issuer):
            # Prefer a certificate that is not revoked, because a CA may have both a revoked and a new one.
            issuer = min(issuers, key=self._is_revoked)
            if issuer in chain:
                break
            chain = [*chain, issuer]
        return chain

    def _is_revoked(self, names: Names) -> bool:
        return any(crl.issuer == names.issuer and names.serial in crl.serials for crl in self._crls)


class ChainCheck:
    """A check that finds a peer's CAs, and rejects the peer if a certificate in its chain is revoked.

    Each TLS context has its own check. Without CRLs, the check rejects nobody.
    """

    def __init__(self, truststore: Truststore) -> None:
        self._lists = RevocationLists(truststore)
        self._has_crls = bool(truststore.all_crls)
        # The CAs of the certificates that passed the check, by the certificate's digest. With CRLs, only these certificates
        # may resume a TLS session, because a resumed session has no chain to check, and even a rejected peer has received
        # a session ticket.
        self._accepted: dict[bytes, tuple[Names, ...]] = {}
        self._shared: dict[tuple[Names, ...], tuple[Names, ...]] = {}  # one copy of each sequence of CAs

    def connection_classes(self) -> tuple[type[ssl.SSLSocket], type[ssl.SSLObject]]:
        """Return subclasses that run the check after the handshake. A socket keeps the CAs for `peer_certificate_of`."""
        check = self._check

        class CheckedSocket(ssl.SSLSocket):
            def do_handshake(self, block: bool = False) -> None:
                super().do_handshake(block)
                self.issuers = check(self)

        class CheckedObject(ssl.SSLObject):
            def do_handshake(self) -> None:
                super().do_handshake()
                check(self)

        return CheckedSocket, CheckedObject

    def _check(self, connection: ssl.SSLSocket | ssl.SSLObject) -> tuple[Names, ...]:
        if (certificate := connection.getpeercert(binary_form=True)) is None:
            return ()
        digest = sha256(certificate).digest()
        if (issuers := self._accepted.get(digest)) is not None:
            return issuers
        try:
            issuers = tuple(self._lists.with_higher_cas(_verified_chain(connection))[1:])
        except ValueError as error:
            if self._has_crls:
                raise _refusal(str(error)) from None
            return ()
        if (subject := self._lists.revoked_subject(PeerCertificate(certificate, issuers))) is not None:
            raise _refusal(f"certificate revoked: {subject:.200}")
        if not self._has_crls and len(self._accepted) >= PEERS_REMEMBERED:
            self._accepted, self._shared = {}, {}
        issuers = self._accepted[digest] = self._shared.setdefault(issuers, issuers)
        return issuers


def _verified_chain(connection: ssl.SSLSocket | ssl.SSLObject) -> list[Names]:
    """Return the chain that OpenSSL has verified, beginning with the peer's certificate. Raises ValueError without one."""
    # The private attribute is needed because `get_verified_chain` is public only from Python 3.13.
    verified = connection._sslobj.get_verified_chain()  # type: ignore[union-attr]
    if not verified:
        raise ValueError("the certificate of a resumed TLS session cannot be checked for revocation")
    try:
        return [names_of(der_of(each.public_bytes())) for each in verified]
    except ValueError:
        raise ValueError("a certificate in the chain is not valid DER") from None


def _refusal(why: str) -> ssl.SSLCertVerificationError:
    error = ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, why)
    error.reason, error.verify_code, error.verify_message = (
        "CERTIFICATE_VERIFY_FAILED",
        _CERTIFICATE_REVOKED,
        why,
    )
    return error
