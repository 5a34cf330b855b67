"""Translates the TLS alerts with which a broker rejects a client certificate into a message and a `Cause`."""

from __future__ import annotations

from kbroker.client.errors import Cause

# Each entry has the suffix of an OpenSSL error reason, the message and the cause.
_ALERTS = (
    ("CERTIFICATE_REQUIRED", "it requires a client certificate", Cause.CLIENT_CERTIFICATE_MISSING),
    ("CERTIFICATE_EXPIRED", "the client certificate has expired", Cause.CLIENT_CERTIFICATE_EXPIRED),
    ("UNKNOWN_CA", "it does not trust the client certificate's CA", Cause.CLIENT_CERTIFICATE_UNTRUSTED),
    ("CERTIFICATE_REVOKED", "the client certificate has been revoked", Cause.CLIENT_CERTIFICATE_REVOKED),
    (
        "BAD_CERTIFICATE",
        "the client certificate was rejected or is missing",
        Cause.CLIENT_CERTIFICATE_MISSING,
    ),
    ("CERTIFICATE_UNKNOWN", "the client certificate was rejected", Cause.CLIENT_CERTIFICATE_REFUSED),
    (
        "ALERT_HANDSHAKE_FAILURE",
        "the handshake failed, possibly because the broker requires a client certificate",
        Cause.CLIENT_CERTIFICATE_MISSING,
    ),
)


def of(error: Exception) -> tuple[str, Cause] | None:
    """Return the message and the cause for a TLS alert about the client certificate, or None for any other error."""
    reason = getattr(error, "reason", None) or ""
    if "ALERT" not in reason:
        return None
    return next(((said, cause) for end, said, cause in _ALERTS if reason.endswith(end)), None)
