"""`Authenticator` determines the principal of each connection on a TLS or SASL listener."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any

from kbroker.config import Settings
from kbroker.errors import StartError
from kbroker.net.connection import Connection
from kbroker.observe import logs
from kbroker.seams import Clock, Random, Threads
from kbroker.security.principals import MappingRules, subject_of
from kbroker.server.authentication.handshake import HANDSHAKE_THREADS, ThreadedHandshake
from kbroker.server.authentication.pending import PendingConnections
from kbroker.server.authentication.reports import CERTIFICATE, LoginReports
from kbroker.server.authentication.revocations import Revocations
from kbroker.server.authentication.step_queue import StepQueue
from kbroker.server.connection_warnings import ConnectionWarnings

if TYPE_CHECKING:
    from kbroker.net.tls_stream import TlsStream
    from kbroker.security.certificates import PeerCertificate
    from kbroker.security.sasl.users import Credentials, StoredUsers
    from kbroker.server.authentication.login import Login
    from kbroker.server.authentication.mechanisms import Mechanisms

logger = logs.get_logger("security")

RULES = "ssl.principal.mapping.rules"
# The size of the cache of certificate subjects. Clients reconnect often with the same certificate.
SUBJECTS_KEPT = 256


class Authenticator:
    """The authentication of one broker's clients. The constructor raises StartError if an option is invalid."""

    def __init__(
        self, settings: Settings, stored: StoredUsers, *, clock: Clock, threads: Threads, random: Random
    ) -> None:
        self.listeners = [at.listener for at in settings.listeners if at.protocol != "PLAINTEXT"]
        self.reports = LoginReports(self.listeners, ConnectionWarnings(clock))
        self.pending = PendingConnections(settings, clock, self._expel)
        self._stored = stored
        self._new_handshake = partial(
            ThreadedHandshake,
            first_steps=StepQueue(self.pending.has_time),
            threads=threads.pool("handshakes", HANDSHAKE_THREADS),
        )
        # Without an authorizer, the user name grants no permissions, so a failed name mapping need not reject the client.
        self._names_matter = bool(settings.value("authorizer.class.name"))
        self._rules = {
            at.listener: self._parse_rules(settings.of_listener(at.listener, RULES))
            for at in settings.listeners
            if at.protocol == "SSL"
        }
        self._subject_of = lru_cache(SUBJECTS_KEPT)(subject_of)
        self._logins: dict[Any, Login] = {}  # by connection
        self.revocations = Revocations(clock, self._logins)
        self._mechanisms: Mechanisms | None = None
        if any(at.has_sasl for at in settings.listeners):
            from kbroker.server.authentication.login import Login, LoginContext
            from kbroker.server.authentication.mechanisms import Mechanisms

            self._mechanisms = Mechanisms(
                settings, stored, self.revocations.users_deleted, clock=clock, threads=threads, random=random
            )
            checks = StepQueue(self.pending.has_time)
            context = LoginContext(settings, clock, self._mechanisms, self.pending, self.reports, checks)
            self._new_login: Callable[[Connection], Login] = partial(Login, context)

    def _parse_rules(self, text: str) -> MappingRules:
        try:
            return MappingRules(text)
        except ValueError as error:
            cure = "use rules such as RULE:^CN=([^,]+).*$/$1/,DEFAULT"
            if self._names_matter:
                raise StartError(f"{RULES}: {error}: {cure}") from None
            logger.warning(f"{RULES} is not used", why=str(error), cure=cure)
            return MappingRules("DEFAULT")

    async def start(self) -> None:
        """Load the SASL options and the configured users. Raises StartError if they are invalid."""
        if self._mechanisms is None:
            return
        self._mechanisms.start()
        loaded: asyncio.Queue[BaseException | None] = asyncio.Queue()
        self._mechanisms.users.start(loaded.put_nowait)
        if error := await loaded.get():
            raise error
        for listener, options in self._mechanisms.options.items():
            if not (
                self.configured_users or self._stored.scram_users or options.oauth or options.plain_passwords
            ):
                cure = (
                    "add the first user to kbroker.sasl.users.file, or run `kbroker user create NAME` on "
                    "another listener"
                )
                logger.warning("a SASL listener has no user yet", listener=listener, cure=cure)

    def stop(self) -> None:
        """Stop polling the users file, the JAAS file and the JWKS sources. Idempotent."""
        if self._mechanisms is not None:
            self._mechanisms.stop()

    @property
    def configured_users(self) -> Credentials:
        """The credentials of the users that this broker's configuration names."""
        return {} if self._mechanisms is None else self._mechanisms.users.configured

    def stored_users_deleted(self, users: list[str]) -> None:
        """End the connections of users that were deleted from the cluster state."""
        if self._mechanisms is not None:
            self._mechanisms.users.stored_deleted(users)

    def begin(self, connection: Connection, stream: TlsStream | None) -> None:
        """Start authenticating a new connection on a TLS or SASL listener. Call this before reading from it."""
        self.pending.add(connection, connection.context.ip)
        if connection.context.listener not in self._rules:
            self._logins[connection] = self._new_login(connection)
        if stream is not None:
            stream.shake_hands_by(self._new_handshake(connection, stream, self._take_certificate))

    def _take_certificate(self, connection: Connection, certificate: PeerCertificate | None) -> None:
        """Set the principal of an SSL listener's client from its verified certificate. SASL connections are skipped."""
        if certificate is not None and not self.revocations.admit(connection, certificate):
            return
        if connection in self._logins:
            return
        self.pending.remove(connection)
        if certificate is None:
            return
        peer = connection.context
        try:
            subject = self._subject_of(certificate.der)
        except ValueError:
            subject = ""
        user = subject and self._rules[peer.listener].user_of(subject)
        if not user and self._names_matter:
            why = f"{RULES} produced no user name for the certificate's subject {subject!r:.300}"
            cure = (
                "add a rule for this subject, or add DEFAULT"
                if subject
                else "issue a certificate with a common name"
            )
            self.reports.failed(connection, "credentials", why, cure, mechanism=CERTIFICATE)
            connection.close(None)
            return
        peer.authenticated_as(f"User:{user or subject}")
        self.reports.succeeded(peer.listener, CERTIFICATE)

    def login_of(self, connection: object) -> Login | None:
        """Return the SASL state of a connection, or None if its listener does not use SASL."""
        return self._logins.get(connection)

    def _expel(self, connection: Connection, why: str, cure: str) -> None:
        self.reports.failed(connection, "limit", why, cure)
        connection.close(None)

    def on_close(self, connection: Connection) -> None:
        """Forget a connection that has closed."""
        self.pending.remove(connection)
        self.revocations.forget(connection)
        if (login := self._logins.pop(connection, None)) is not None:
            login.end()
