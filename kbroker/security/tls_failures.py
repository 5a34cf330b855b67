"""Reason and cure of a TLS handshake that failed, for a broker's log. Pure."""

from __future__ import annotations

import ssl

_CRL_CURES = (
    (
        (3,),
        "ssl.truststore.* holds a revocation list, so it needs one of every authority that issues certificates",
    ),
    ((8, 11, 12), "put a current revocation list into ssl.truststore.*"),
)
# Cures after a TLS handshake that failed, by the ends of OpenSSL's reasons.
_ACCEPT_CURES = (
    (
        ("WRONG_VERSION_NUMBER", "HTTP_REQUEST"),
        "a plaintext client on a TLS port needs security.protocol=SSL, or SASL_SSL",
    ),
    (
        ("PEER_DID_NOT_RETURN_A_CERTIFICATE",),
        "the client needs a certificate (ssl.keystore.*), or set ssl.client.auth to requested or none",
    ),
    (
        ("ALERT_UNKNOWN_CA", "ALERT_CERTIFICATE_UNKNOWN"),
        "the client does not trust this broker's certificate: give it the CA (ssl.ca.location, ssl.truststore.*)",
    ),
    (
        ("ALERT_BAD_CERTIFICATE",),
        "the client does not accept this broker's certificate, most often for its names: the host that it connects to, or "
        "advertised.listeners, must be in subjectAltName",
    ),
    (
        ("ALERT_CERTIFICATE_EXPIRED",),
        "the client says that this broker's certificate has expired: renew ssl.keystore.location, or see to its clock",
    ),
)
# Cures where a client's certificate is not accepted, by OpenSSL's codes.
_CLIENT_CERTIFICATE_CURES = (
    (
        (10,),
        "renew the client's certificate, or its authority's, in ssl.truststore.* too, or set this machine's clock right",
    ),
    ((9,), "set the clocks of both machines right"),
    (
        (2, 18, 19, 20, 21),
        "put the client's certificate into ssl.truststore.*, or that of the authority that issued it, which lets in all "
        "whom it signs; or give the client one that an authority there has signed, with its chain",
    ),
    ((26,), "give the client a certificate that is for clients: extendedKeyUsage=clientAuth"),
    ((23,), "issue a new certificate for the client, if it should still have access"),
    *_CRL_CURES,
)
# Cures where the certificate of another broker is not accepted, by OpenSSL's codes.
_BROKER_CERTIFICATE_CURES = (
    (
        (10,),
        "renew that broker's certificate or its authority's (kbroker certs renew), or set this machine's clock right",
    ),
    ((9,), "set the clocks of both machines right"),
    ((2, 18, 19, 20, 21), "put the authority of that broker's certificate into ssl.truststore.* here"),
    (
        (23, 26),
        "give that broker a new certificate with extendedKeyUsage=serverAuth,clientAuth (kbroker certs broker)",
    ),
    *_CRL_CURES,
)
# Cures where another broker ends the handshake, by the ends of OpenSSL's reasons.
_CONNECT_CURES = (
    (
        ("WRONG_VERSION_NUMBER",),
        "that port speaks no TLS: name the port of that broker's inter-broker listener",
    ),
    (
        ("ALERT_UNKNOWN_CA",),
        "put the authority of this broker's certificate into ssl.truststore.* of that broker",
    ),
    (("ALERT_CERTIFICATE_EXPIRED",), "renew this broker's certificate (kbroker certs renew)"),
    (
        ("ALERT_CERTIFICATE_REVOKED", "ALERT_UNSUPPORTED_CERTIFICATE"),
        "give this broker a new certificate with extendedKeyUsage=serverAuth,clientAuth (kbroker certs broker)",
    ),
)


def explain_accept(error: ssl.SSLError) -> tuple[str, str]:
    """Return reason and cure for a client whose handshake with a listener failed. The cure may be empty."""
    if isinstance(error, ssl.SSLCertVerificationError):
        cures = (cure for codes, cure in _CLIENT_CERTIFICATE_CURES if error.verify_code in codes)
        why = f"the client's certificate is not accepted: {error.verify_message.rstrip('.')}"
        return why, next(cures, "see ssl.truststore.* and the client's ssl.keystore.*")
    reason = _reason(error)
    return reason, next((cure for ends, cure in _ACCEPT_CURES if reason.endswith(ends)), "")


def explain_connect(error: ssl.SSLError) -> tuple[str, str]:
    """Return reason and cure for a failed handshake of a link that this broker opened."""
    if isinstance(error, ssl.SSLCertVerificationError):
        cures = (cure for codes, cure in _BROKER_CERTIFICATE_CURES if error.verify_code in codes)
        why = f"its certificate is not accepted: {error.verify_message.rstrip('.')}"
        return why, next(cures, "see ssl.truststore.* here and ssl.keystore.* of that broker")
    reason = _reason(error)
    cures = (cure for ends, cure in _CONNECT_CURES if reason.endswith(ends))
    return f"the TLS handshake failed: {reason}", next(cures, "see that broker's log")


def _reason(error: ssl.SSLError) -> str:
    return str(getattr(error, "reason", None) or error)
