"""TLS alerts by which a broker rejects the client's certificate, each as a sentence and a cause."""

from __future__ import annotations

from kbroker.client.errors import Cause

# By the end of OpenSSL's reasons.
_ALERTS = (
    ("CERTIFICATE_REQUIRED", "it asks for a client certificate", Cause.CLIENT_CERTIFICATE_MISSING),
    ("CERTIFICATE_EXPIRED", "our certificate has expired, it says", Cause.CLIENT_CERTIFICATE_EXPIRED),
    ("UNKNOWN_CA", "it does not trust the authority of our certificate", Cause.CLIENT_CERTIFICATE_UNTRUSTED),
    ("CERTIFICATE_REVOKED", "our certificate is revoked, it says", Cause.CLIENT_CERTIFICATE_REVOKED),
    (
        "BAD_CERTIFICATE",
        "it does not accept our certificate, or there is none",
        Cause.CLIENT_CERTIFICATE_MISSING,
    ),
    ("CERTIFICATE_UNKNOWN", "it does not accept our certificate", Cause.CLIENT_CERTIFICATE_REFUSED),
    (
        "ALERT_HANDSHAKE_FAILURE",
        "it ends the handshake; it may ask for a client certificate",
        Cause.CLIENT_CERTIFICATE_MISSING,
    ),
)


def of(error: Exception) -> tuple[str, Cause] | None:
    """The sentence and the cause; None: the error is no alert about a certificate of ours."""
    reason = getattr(error, "reason", None) or ""
    if "ALERT" not in reason:
        return None
    return next(((said, cause) for end, said, cause in _ALERTS if reason.endswith(end)), None)
