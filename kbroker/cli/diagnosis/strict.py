"""Whether a certificate that we accept is accepted by clients that ask for more, with the same trusted certificates.

Python's own clients look strictly since 3.13, as RFC 5280 wants it: an authority made with `openssl req -x509` alone lacks
what that asks for. librdkafka's want to see a root, where we and Java trust whatever is given. Blocking, for a thread.
"""

from __future__ import annotations

import socket
import ssl

from kbroker.cli.diagnosis import probe
from kbroker.cli.diagnosis.findings import Finding, warning
from kbroker.client.connection import Address

# What helps, by OpenSSL's codes.
_CA_WITHOUT_KEY_USAGE = 92
_CURES = (
    (
        (_CA_WITHOUT_KEY_USAGE, 81),
        "reissue the CA certificate with keyUsage=critical,keyCertSign,cRLSign (openssl req -addext)",
    ),
    (
        (89,),
        "reissue the CA certificate with basicConstraints=critical,CA:TRUE (openssl req -addext)",
    ),
    ((85,), "reissue the certificate with authorityKeyIdentifier=keyid"),
    ((86,), "reissue the CA certificate with subjectKeyIdentifier=hash"),
)
_OTHERWISE = "reissue the certificates so that they comply with RFC 5280, or clear ssl.VERIFY_X509_STRICT in these clients"


def check_strictly(address: Address, context: ssl.SSLContext, via: Address) -> Finding | None:
    """A warning where a strict look refuses the certificate that was accepted; `context` is nobody else's."""
    context.verify_flags |= ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    refused = _refusal(address, context, via)
    if refused is None:
        return None
    cures = (cure for codes, cure in _CURES if refused.verify_code in codes)
    return warning(
        "bootstrap: strict TLS",
        f"clients on Python 3.13 and newer do not accept the certificate of {address} "
        f"({refused.verify_message.rstrip('.')})",
        next(cures, _OTHERWISE),
    )


def check_root(address: Address, context: ssl.SSLContext, via: Address) -> Finding | None:
    """A warning where the trusted certificates lack the root; `context` is nobody else's."""
    context.verify_flags &= ~ssl.VERIFY_X509_PARTIAL_CHAIN
    refused = _refusal(address, context, via)
    if refused is None:
        return None
    return warning(
        "bootstrap: TLS from the root",
        f"kcat and other librdkafka clients do not accept the certificate of {address} with the same trusted "
        f"certificates ({refused.verify_message.rstrip('.')})",
        "add the root CA certificate to these clients' trusted certificates (ssl.ca.location)",
    )


def _refusal(address: Address, context: ssl.SSLContext, via: Address) -> ssl.SSLCertVerificationError | None:
    """Why the certificate is not accepted."""
    try:
        _shake_hands(address, context, via)
    except ssl.SSLCertVerificationError as error:
        return error
    except (OSError, ValueError):
        pass  # it was accepted a moment ago: what is wrong now the next step tells
    return None


def _shake_hands(address: Address, context: ssl.SSLContext, via: Address) -> None:
    """Up to the verdict on the certificate. Nothing of it is told to the broker, whose log would take it for a failure."""
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = context.wrap_bio(incoming, outgoing, server_hostname=address.host)
    with socket.create_connection(via, timeout=probe.STEP_SECONDS_MAX) as sock:
        while True:
            try:
                return tls.do_handshake()
            except ssl.SSLWantReadError:
                sock.sendall(outgoing.read())
                received = sock.recv(1 << 16)
                if not received:
                    return
                incoming.write(received)
