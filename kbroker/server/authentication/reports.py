"""`LoginReports`: counts logins for the metrics, and logs those that fail."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from kbroker.net.connection import Connection
from kbroker.server.connection_warnings import ConnectionWarnings

# Stands in the place of a mechanism where a client shows a certificate.
CERTIFICATE = "SSL"
REASONS = ("credentials", "token", "mechanism", "protocol", "limit", "expired")
USER_SHOWN_MAX = 200


class LoginReports:
    """The logins of one broker since its start."""

    def __init__(self, listeners: list[str], warnings: ConnectionWarnings) -> None:
        self._warnings = warnings
        self._audit: Callable[..., None] | None = None
        self.logins: Counter[tuple[str, ...]] = Counter()  # by listener and mechanism
        self.renewals: Counter[tuple[str, ...]] = Counter()  # by listener and mechanism
        self.failures: dict[tuple[str, ...], int] = {(name, why): 0 for name in listeners for why in REASONS}

    def audit_with(self, record: Callable[..., None]) -> None:
        """Give failures to `AuditLog.record_refusal` too."""
        self._audit = record

    def succeeded(self, listener: str, mechanism: str, *, renewal: bool = False) -> None:
        """Count a login or a re-authentication."""
        (self.renewals if renewal else self.logins)[listener, mechanism] += 1

    def failed(
        self, connection: Connection, reason: str, why: str, cure: str, *, mechanism: str = "", user: str = ""
    ) -> None:
        """Count and log a failure."""
        listener = connection.context.listener
        self.failures[listener, reason] += 1
        known = {"listener": listener, "mechanism": mechanism, "user": user[:USER_SHOWN_MAX]}
        fields = {name: value for name, value in known.items() if value}
        if reason == "expired":  # no login was tried: kafka-go and aiokafka end every session this way
            self._warnings.log("connection closed: session ended", connection.peer, why, cure, **fields)
            return
        self._warnings.log("authentication failed", connection.peer, why, cure, **fields)
        if self._audit is not None:
            self._audit(
                "login failed",
                connection.context,
                mechanism=mechanism,
                user=known["user"],
                reason=reason,
                allowed=False,
            )
