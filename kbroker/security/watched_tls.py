"""`WatchedTls`: the TLS context of a listener, or of links to other brokers, kept equal to its options and files.

Knows no sockets. A connection keeps the context that it began with, so a reload drops none.
"""

from __future__ import annotations

import ssl
from dataclasses import replace
from pathlib import Path

from kbroker.config import Settings, TlsOptions
from kbroker.errors import StartError
from kbroker.observe import logs
from kbroker.seams import Clock
from kbroker.security.certificates import Validity, validity
from kbroker.security.stores import Keystore, Truststore, files_of_store, read_keystore, read_truststore
from kbroker.security.tls import Context, client_context, server_context

logger = logs.get_logger("server")

# A renewed certificate is used after this time at the latest. Two calls of stat in ten seconds cost nothing.
LOOK_SECONDS = 10


class WatchedTls:
    """A TLS context from a listener's `ssl.*` options.

    `client`: for links to that listener of other brokers, which are known by a URI in their certificate, not by host name.
    `mutual`: for links from them, which need a certificate whatever ssl.client.auth says.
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
        options = settings.tls(listener)
        # None: a part was held back, and is tried again. Stamps come first: a file that changes meanwhile is read again.
        self._loaded: object = (options, _stamps(options))
        self._use(options, read_keystore(options), read_truststore(options))

    def context(self) -> Context:
        """Return the context for a new connection."""
        self.look()
        return self._context

    def reload(self) -> None:
        """Read the options and their files again. StartError names the parts that are held back; the others are taken."""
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
            self._warn_if_links_fail()
        if faults:
            raise StartError(" ".join(dict.fromkeys(faults)))
        self._loaded, self._logged_failure = loaded, ""

    def look(self) -> None:
        """Take changed options and replaced files, if a look is due. Unusable ones are tried again at the next look."""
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
        self._options, self._keystore, self._truststore = options, keystore, truststore
        self.own = validity(keystore.chain[0])
        self.chain = list(filter(None, map(validity, keystore.chain[1:])))
        self.trusted: list[Validity] = []  # empty where no peer's certificate is verified
        self.crls: dict[str, Validity] = {}  # by CA
        self.issuers_without_crl: list[str] = []
        verifies = self._context.verify_mode != ssl.CERT_NONE or self._settings.links_brokers(self._listener)
        if truststore is None or not verifies:
            return
        self.trusted = list(filter(None, map(validity, truststore.certificates)))
        if truststore.crls:
            from kbroker.security.revocation import issuers_without_crl, latest_validities

            self.crls = latest_validities(truststore)
            self.issuers_without_crl = issuers_without_crl(truststore)

    def _build(self, options: TlsOptions, keystore: Keystore, truststore: Truststore | None) -> Context:
        if self._client:
            return client_context(options, keystore, truststore, check_host=False)
        return server_context(
            replace(options, client_auth="required") if self._mutual else options, keystore, truststore
        )

    def _warn_if_links_fail(self) -> None:
        """Warn if this broker's own certificate is no longer trusted. Open links would hide that until they break."""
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
    """Return what changes when a store's file is written or replaced, also behind a symbolic link; None if missing."""
    stamps: list[tuple[int, int, int] | None] = []
    for path in _files(options):
        try:
            found = path.stat()
        except OSError:
            stamps.append(None)
        else:
            stamps.append((found.st_ino, found.st_ctime_ns, found.st_size))
    return stamps
