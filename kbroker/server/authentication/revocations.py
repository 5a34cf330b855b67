"""`Revocations`: closes the connections of deleted users and of revoked client certificates.

Credentials are checked only at a login, and an active connection never has to log in again. Without this module, a
client would therefore keep its access for as long as it stays connected.

Users
-----
A user is deleted when it has no credential left, either in the cluster state or in the configuration. A JAAS user is
deleted, on one listener, when that listener's JAAS configuration no longer lists it. The connections that a user has at
that moment are closed DELETED_USER_SECONDS later, after the users file or JAAS file has been read once more. A
connection stays open if the user exists again by then with the password with which that connection logged in. A changed
password alone closes nothing, so that a rotation causes no outage.

Certificates
------------
A connection is closed as soon as a reloaded revocation list names the client's certificate, or a CA in its chain. An
expired list or a removed CA closes nothing, because such a mistake would disconnect every client at once.

Both rules also cover a login or a TLS handshake that began before the change and ends after it.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache, partial
from typing import TYPE_CHECKING

from kbroker.net.connection import Connection
from kbroker.observe import logs
from kbroker.seams import Clock

if TYPE_CHECKING:
    from kbroker.security.certificates import PeerCertificate
    from kbroker.security.revocation import RevocationLists
    from kbroker.security.sasl.users import PasswordId, PasswordSource
    from kbroker.server.authentication.login import Login

logger = logs.get_logger("security")

# The time for which a deleted user keeps its connections. Java and kafka-python consumers fail if a login is refused, so
# a user that is only briefly absent must be back before its clients reconnect.
DELETED_USER_SECONDS = 10.0
# The longest wait for the users file or JAAS file after that time, so that a read which hangs cannot prevent a revocation.
RELOAD_SECONDS_MAX = 5.0
# The number of recent certificates whose bytes are shared by all connections that present them.
CERTIFICATES_SHARED = 256


class Revocations:
    """The revocations of one broker. `logins` is a live view of the SASL state of its open connections."""

    def __init__(self, clock: Clock, logins: Mapping[Connection, Login]) -> None:
        self._clock = clock
        self._logins = logins
        self._close_at: dict[Connection, float] = {}  # when the delay of each deleted user's connection ends
        self._certificates: dict[Connection, PeerCertificate] = {}
        self._shared = lru_cache(CERTIFICATES_SHARED)(lambda certificate: certificate)
        self._lists: dict[str, RevocationLists | None] = {}  # the lists of each listener's last reload

    def users_deleted(self, users: PasswordSource, deleted: Mapping[str, PasswordId]) -> None:
        """Schedule the close of the connections that these users have now. `deleted` has their last passwords."""
        when, found = self._clock.monotonic() + DELETED_USER_SECONDS, []
        for connection, login in self._logins.items():
            if login.password_source is not users or login.password_user not in deleted:
                continue
            # A user that is deleted again gets a new delay, but only for the password with which it had come back.
            if connection not in self._close_at or login.password_id == deleted[login.password_user]:
                self._close_at[connection] = when
                found.append(connection)
        if found:
            close = partial(self._close_unless_back, users, found, when)
            self._clock.call_at(when, partial(users.reload, close))
            self._clock.call_at(when + RELOAD_SECONDS_MAX, close)

    def _close_unless_back(self, users: PasswordSource, connections: list[Connection], when: float) -> None:
        by_user: dict[str, list[Connection]] = {}
        for connection in connections:
            if self._close_at.get(connection) == when:
                del self._close_at[connection]
                login = self._logins[connection]
                if login.password_id is None or login.password_id != users.password_id(login.password_user):
                    by_user.setdefault(login.password_user, []).append(connection)
        for user, found in by_user.items():
            _close(found, "the user was deleted", user=user)

    def crls_changed(self, listener: str, lists: RevocationLists | None) -> None:
        """Close a listener's connections whose certificate, or a CA above it, is in these revocation lists."""
        self._lists[listener] = lists
        connections: dict[PeerCertificate, list[Connection]] = {}
        for connection, certificate in self._certificates.items():
            if connection.context.listener == listener:
                connections.setdefault(certificate, []).append(connection)
        for certificate, found in connections.items():
            self._close_if_revoked(found, listener, certificate)

    def admit(self, connection: Connection, certificate: PeerCertificate) -> bool:
        """Record a client's verified certificate. Close the connection and return False if it was revoked meanwhile."""
        self._certificates[connection] = self._shared(certificate)
        return not self._close_if_revoked([connection], connection.context.listener, certificate)

    def forget(self, connection: Connection) -> None:
        """Forget a connection that has closed."""
        self._certificates.pop(connection, None)
        self._close_at.pop(connection, None)

    def _close_if_revoked(
        self, connections: list[Connection], listener: str, certificate: PeerCertificate
    ) -> bool:
        lists = self._lists.get(listener)
        subject = None if lists is None else lists.revoked_subject(certificate)
        if subject is not None:
            _close(connections, "the certificate was revoked", listener=listener, subject=subject[:200])
        return subject is not None


def _close(connections: list[Connection], why: str, **fields: str) -> None:
    if still_open := [each for each in connections if each.open]:
        logger.info("connections closed", why=why, **fields, connections=len(still_open))
        for connection in still_open:
            connection.close(None)
