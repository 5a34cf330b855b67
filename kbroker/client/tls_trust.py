"""Translates OpenSSL's verification error for a broker's certificate into a message and a `Cause`."""

from __future__ import annotations

import ssl

from kbroker.client.errors import Cause

# OpenSSL's X509_V_ERR codes for failed certificate verification.
_NOT_YET, _EXPIRED, _SELF_SIGNED, _REVOKED = 9, 10, (18, 19), 23
_UNKNOWN_ISSUER, _WRONG_NAME = (2, 20, 21), (62, 64)


def why_not_accepted(address: object, error: ssl.SSLCertVerificationError) -> tuple[str, Cause]:
    """Return the message and the `Cause` for a certificate at `address` that failed verification."""
    code, said = error.verify_code, error.verify_message.rstrip(".")
    if code == _EXPIRED:
        return (
            f"the certificate of {address}, or of a CA in its chain, has expired",
            Cause.BROKER_CERTIFICATE_EXPIRED,
        )
    if code == _NOT_YET:
        return f"the certificate of {address} is not valid yet", Cause.BROKER_CERTIFICATE_NOT_YET_VALID
    if code == _REVOKED:
        return (
            f"the certificate of {address}, or of a CA in its chain, is revoked",
            Cause.BROKER_CERTIFICATE_REVOKED,
        )
    if code in _SELF_SIGNED:
        return (
            f"the certificate of {address} is self-signed or signed by an unknown CA ({said})",
            Cause.BROKER_CERTIFICATE_UNTRUSTED,
        )
    if code in _UNKNOWN_ISSUER:
        return (
            f"the certificate of {address} does not chain to a trusted CA ({said})",
            Cause.BROKER_CERTIFICATE_UNTRUSTED,
        )
    if code in _WRONG_NAME:
        return (
            f"the certificate of {address} does not match the host name ({said})",
            Cause.BROKER_CERTIFICATE_FOR_OTHER_NAMES,
        )
    return (
        f"the certificate of {address} is not accepted ({said})",
        Cause.BROKER_CERTIFICATE_FAULTY,
    )
