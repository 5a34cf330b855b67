"""`WatchedTls` rebuilds the TLS context of a listener or of inter-broker connections when its options or files change.

A connection keeps the context that it started with, so a reload does not drop any connection. The owner of the
connections can use `on_crls` to close those whose certificate was revoked.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from kbroker.config import Settings
from kbroker.config.tls import TlsOptions
from kbroker.errors import StartError
from kbroker.observe import logs
from kbroker.seams import Clock
from kbroker.security.certificates import Validity, validity
from kbroker.security.stores import Keystore, Truststore, files_of_store, read_keystore, read_truststore
from kbroker.security.tls import Context, client_context, server_context

if TYPE_CHECKING:
    from kbroker.security.revocation import RevocationLists

logger = logs.get_logger("server")

# The interval between checks for changed TLS files. A check is cheap, because it only calls stat on each file.
LOOK_SECONDS = 10


class WatchedTls:
    """A TLS context from a listener's `ssl.*` options.

    With `client`, the context is for outgoing connections to that listener on other brokers. Host names are not checked,
    because a URI in the certificate identifies a broker. With `mutual`, the context is for incoming connections from
    brokers, and requires a certificate regardless of ssl.client.auth.
    """

    def __init__(
        self, settings: Settings, listener: str, clock: Clock, *, client: bool = False, mutual: bool = False
    ) -> None:
        self._settings = settings
        self._listener = listener
        self._clock = clock
        self._client = client
        self._mutual = mutual
        self._fields = {"listener": listener}
        if client or mutual:
            self._fields["links"] = "to brokers" if client else "from brokers"
        self._next_look = clock.monotonic() + LOOK_SECONDS
        self._logged_failure = ""
        self._on_crls: Callable[[RevocationLists | None], None] = lambda lists: None
        options = settings.tls(listener)
        # The options and file metadata of the last load, or None if part of it was rejected and must be retried. The
        # metadata is read before the contents, so that a file that changes in between is read again.
        self._loaded: object = (options, _stamps(options))
        self._use(options, read_keystore(options), read_truststore(options))

    def on_crls(self, call: Callable[[RevocationLists | None], None]) -> None:
        """Call `call` with `revocation_lists` after each change of the options or files."""
        self._on_crls = call

    def context(self) -> Context:
        """Return the context for a new connection."""
        self.look()
        return self._context

    def reload(self) -> None:
        """Reload the options and their files. If some parts are unusable, apply the rest and then raise StartError."""
        options = self._settings.tls(self._listener)
        loaded, self._loaded = (options, _stamps(options)), None
        try:
            truststore, faults = self._next_truststore(options)
        except StartError as error:
            truststore, faults = self._truststore, [str(error)]
        try:
            keystore = self._next_keystore(options, truststore)
        except StartError as error:
            keystore, faults = self._keystore, [*faults, str(error)]
        if (options, keystore, truststore) != (self._options, self._keystore, self._truststore):
            self._use(options, keystore, truststore)
            self._on_crls(self.revocation_lists)
            self._warn_if_links_fail()
        if faults:
            raise StartError(" ".join(dict.fromkeys(faults)))
        self._loaded, self._logged_failure = loaded, ""

    def look(self) -> None:
        """Reload changed options and files, at most once in `LOOK_SECONDS`.

        A failed reload is retried at the next check.
        """
        if self._clock.monotonic() < self._next_look:
            return
        self._next_look = self._clock.monotonic() + LOOK_SECONDS
        options = self._settings.tls(self._listener)
        if (options, _stamps(options)) == self._loaded:
            return
        try:
            self.reload()
        except StartError as error:
            if str(error) != self._logged_failure:
                self._logged_failure = str(error)
                logger.warning(
                    "changed TLS files not taken, the certificates before stay",
                    **self._fields,
                    why=str(error),
                )
        else:
            logger.info("changed TLS files taken", **self._fields)

    def _next_truststore(self, options: TlsOptions) -> tuple[Truststore | None, list[str]]:
        new = read_truststore(options, whole=True)
        if new == self._truststore:
            return new, []
        self._build(options, self._keystore, new)
        if new is None or self._truststore is None:
            return new, []
        from kbroker.security.tls_trials import usable_truststore

        return usable_truststore(new, self._truststore, self._clock.wall_ms() / 1000)

    def _next_keystore(self, options: TlsOptions, truststore: Truststore | None) -> Keystore:
        new = read_keystore(options, whole=True)
        if new == self._keystore:
            return new
        now, dates = self._clock.wall_ms() / 1000, validity(new.chain[0])
        if dates is not None and not dates.holds(now) and self.own is not None and self.own.holds(now):
            raise StartError(
                f"{new.where}: the new certificate {dates.fault(now)}. Supply a valid certificate, or "
                "correct the clock."
            )
        from kbroker.security.tls_trials import KeystoreTrials

        KeystoreTrials(self._settings, self._listener, options, truststore).check(new, self._keystore)
        return new

    def _use(self, options: TlsOptions, keystore: Keystore, truststore: Truststore | None) -> None:
        self._context = self._build(options, keystore, truststore)
        self._prepare_revocations(truststore)
        self._options, self._keystore, self._truststore = options, keystore, truststore
        self.own = validity(keystore.chain[0])
        self.chain = list(filter(None, map(validity, keystore.chain[1:])))
        # The validity periods of the trusted certificates. Empty if the context does not verify peers.
        self.trusted: list[Validity] = []
        self.crls: dict[str, Validity] = {}  # the validity period of each CA's CRL
        self.issuers_without_crl: list[str] = []
        verifies = self._context.verify_mode != ssl.CERT_NONE or self._settings.links_brokers(self._listener)
        if truststore is None or not verifies:
            return
        self.trusted = list(filter(None, map(validity, truststore.certificates)))
        if truststore.crls:
            from kbroker.security.revocation import issuers_without_crl, latest_validities

            self.crls = latest_validities(truststore)
            self.issuers_without_crl = issuers_without_crl(truststore)

    def _prepare_revocations(self, truststore: Truststore | None) -> None:
        # The lists that new connections are checked against, or None if there are none.
        self.revocation_lists: RevocationLists | None = None
        if truststore is None:
            return
        from kbroker.security.revocation import ChainCheck, RevocationLists

        if truststore.all_crls:
            self.revocation_lists = RevocationLists(truststore)
        else:  # the context has no check yet, but a later CRL may revoke a CA of its peers
            classes = ChainCheck(truststore).connection_classes()
            self._context.sslsocket_class, self._context.sslobject_class = classes

    def _build(self, options: TlsOptions, keystore: Keystore, truststore: Truststore | None) -> Context:
        if self._client:
            return client_context(options, keystore, truststore, check_host=False)
        return server_context(
            replace(options, client_auth="required") if self._mutual else options, keystore, truststore
        )

    def _warn_if_links_fail(self) -> None:
        """Warn if this broker's own certificate is no longer trusted.

        Open inter-broker connections keep working, so the problem would otherwise appear only when they reconnect.
        """
        if self._client or self._mutual or not self._settings.links_brokers(self._listener):
            return
        from kbroker.security.tls_trials import KeystoreTrials

        trials = KeystoreTrials(self._settings, self._listener, self._options, self._truststore)
        if fault := trials.on_a_link(self._keystore):
            logger.warning(
                "new links between brokers will fail", **self._fields, why=f"the certificate {fault}"
            )


def _files(options: TlsOptions) -> list[Path]:
    locations = filter(None, (options.keystore_location, options.truststore_location))
    return [path for location in locations for path in files_of_store(location)]


def _stamps(options: TlsOptions) -> list[tuple[int, int, int] | None]:
    """Return the inode, ctime and size of each store file, following symbolic links, or None for a missing file."""
    stamps: list[tuple[int, int, int] | None] = []
    for path in _files(options):
        try:
            found = path.stat()
        except OSError:
            stamps.append(None)
        else:
            stamps.append((found.st_ino, found.st_ctime_ns, found.st_size))
    return stamps
