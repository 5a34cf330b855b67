"""TLS alerts by which a broker rejects the client's certificate, each as a sentence and a cause."""

from __future__ import annotations

from kbroker.client.errors import Cause

# By the end of OpenSSL's reasons.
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
    """The sentence and the cause; None: the error is no alert about a certificate of ours."""
    reason = getattr(error, "reason", None) or ""
    if "ALERT" not in reason:
        return None
    return next(((said, cause) for end, said, cause in _ALERTS if reason.endswith(end)), None)
