"""`LinkTls`: mutual TLS between brokers, with the keystores and truststores of the listeners that accept them."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from kbroker.config import Settings
from kbroker.errors import StartError
from kbroker.peers.admission import Kind
from kbroker.peers.messages import Refusal
from kbroker.seams import Clock

if TYPE_CHECKING:
    from kbroker.security.certificates import PeerCertificate
    from kbroker.security.watched_tls import WatchedTls


class LinkTls:
    """The listeners that accept brokers, and their TLS contexts.

    Raises StartError if a listener is unsuitable for brokers.
    """

    def __init__(self, settings: Settings, clock: Clock) -> None:
        protocols = {endpoint.listener: endpoint.protocol for endpoint in settings.listeners}
        further = (name.upper() for name in settings.kbroker_cluster_listeners)
        self.listeners = tuple(dict.fromkeys((settings.inter_broker_listener, *further)))
        self._accepting: dict[str, WatchedTls] = {}
        self._opening: WatchedTls | None = None
        for name in self.listeners:
            _check(settings, name, protocols)
            if protocols[name] == "PLAINTEXT":
                continue
            from kbroker.security.watched_tls import WatchedTls

            self._accepting[name] = WatchedTls(settings, name, clock, mutual=True)
            if name == settings.inter_broker_listener:
                self._opening = WatchedTls(settings, name, clock, client=True)
        if self._accepting:
            settings.on_change(self._reload)

    @property
    def opens_with_tls(self) -> bool:
        """Whether the connections that this broker opens have TLS."""
        return self._opening is not None

    def accepts_with_tls(self, listener: str) -> bool:
        """Return whether brokers must speak TLS on a listener."""
        return listener in self._accepting

    def wrap_opened(self, sock: Any) -> Any:
        """Wrap an outgoing socket in TLS if the inter-broker listener uses it, or else return the socket unchanged."""
        if self._opening is None:
            return sock
        return self._opening.context().wrap_socket(sock, do_handshake_on_connect=False)

    def wrap_accepted(self, sock: Any, listener: str) -> Any:
        """Wrap an accepted socket in TLS if `listener` uses it, or else return the socket unchanged."""
        if listener not in self._accepting:
            return sock
        context = self._accepting[listener].context()
        return context.wrap_socket(sock, server_side=True, do_handshake_on_connect=False)

    def look(self) -> None:
        """Check the TLS files for changes, even if no connection is being opened.

        Otherwise a certificate revocation would be missed if its file became unusable before the next connection.
        """
        for watched in self._all():
            watched.look()

    def on_change(self, call: Callable[[], None]) -> None:
        """Call `call` whenever `check_revocation` may have a new result."""
        for watched in self._all():
            watched.on_crls(lambda _: call())

    def check_revocation(self, chain: PeerCertificate | None) -> Refusal | None:
        """Return a refusal if the current revocation lists name a peer's certificate, or a CA above it."""
        for lists in filter(None, (watched.revocation_lists for watched in self._all())):
            if chain is not None and (subject := lists.revoked_subject(chain)) is not None:
                # An open connection keeps the certificate of its handshake, which the peer may have replaced since.
                cure = (
                    "if the broker already has a new certificate, it reconnects automatically. Otherwise, "
                    "install a new certificate in ssl.keystore.location of the revoked broker"
                )
                return Refusal(Kind.CERTIFICATE, f"certificate revoked: {subject:.200}", cure)
        return None

    def _all(self) -> list[WatchedTls]:
        return list(filter(None, (*self._accepting.values(), self._opening)))

    def _reload(self) -> None:
        for watched in self._all():
            with suppress(StartError):  # the listener logs the error, and the previous context stays in use
                watched.reload()


def _check(settings: Settings, name: str, protocols: dict[str, str]) -> None:
    if name not in protocols:
        raise StartError(
            f"kbroker.cluster.listeners contains {name}, which is not a configured listener. Use one of "
            f"{', '.join(protocols)}"
        )
    if protocols[name] == "SASL_PLAINTEXT":
        raise StartError(
            f"listener {name} is SASL_PLAINTEXT, but brokers authenticate each other only with "
            "certificates. Set inter.broker.listener.name to a listener with SSL or SASL_SSL"
        )
    if protocols[name] != "PLAINTEXT":
        options = settings.tls(name)
        if not (options.truststore_location or options.truststore_certificates):
            raise StartError(
                f"listener {name} connects the brokers with mutual TLS but has no truststore. Set "
                "ssl.truststore.location, and ssl.truststore.type=PEM for a PEM file"
            )
