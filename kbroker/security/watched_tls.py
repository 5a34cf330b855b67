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
from kbroker.security.broker_uri import admits, uri_with_id
from kbroker.security.certificates import (
    Validity,
    files_of_store,
    trusted_validities,
    uris_of,
    validity_of,
)
from kbroker.security.tls import Context, build_client_context, build_server_context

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
        self._next_look = 0.0
        self._logged_failure = ""
        self.own: Validity | None = None
        self.trusted: list[Validity] = []  # empty where the peer's certificate is not verified
        self._load(settings.tls(listener))

    def context(self) -> Context:
        """Return the context for a new connection."""
        self.look()
        return self._context

    def reload(self) -> None:
        """Read the options and their files again. StartError if they cannot be used: the former context stays."""
        options = self._settings.tls(self._listener)
        self._check_replacement(options)
        self._check_node_id(options)
        self._load(options)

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

    def _load(self, options: TlsOptions) -> None:
        stamps = _stamps(options)  # before the files are read: one that changes meanwhile is read again
        self._context = self._build(options)
        self._loaded = (options, stamps)
        self._next_look = self._clock.monotonic() + LOOK_SECONDS
        self._logged_failure = ""
        self.own = validity_of(options)
        self.trusted = trusted_validities(options) if self._context.verify_mode != ssl.CERT_NONE else []

    def _build(self, options: TlsOptions) -> Context:
        if self._client:
            return build_client_context(options, check_host=False)
        return build_server_context(replace(options, client_auth="required") if self._mutual else options)

    def _check_replacement(self, options: TlsOptions) -> None:
        """Refuse files that would load and then lock clients out: half-written ones, and a certificate out of date."""
        for path in _files(options):
            try:
                content = path.read_bytes()
            except OSError:
                continue  # building the context names the cause
            if content.count(b"-----BEGIN ") != content.count(b"-----END "):
                raise StartError(f"{path} ends inside a PEM block; write the whole file.")
        now = self._clock.wall_ms() / 1000
        new = validity_of(options)
        if new is not None and not new.holds(now) and self.own is not None and self.own.holds(now):
            raise StartError(
                f"the new certificate {new.fault(now)}; supply a valid one, or set the clock right."
            )

    def _check_node_id(self, options: TlsOptions) -> None:
        """Refuse a certificate that the other brokers would refuse. Open links would hide that until they break."""
        settings, node_id = self._settings, self._settings.node_id
        if settings.cluster is None:
            return
        if self._listener not in (
            settings.inter_broker_listener,
            *map(str.upper, settings.kbroker_cluster_listeners),
        ):
            return
        uris = uris_of(options)
        if uris is None or admits(uris, node_id):
            return
        other = uri_with_id(uris)
        if other or not settings.kbroker_cluster_certificate_names:
            fault = f"is for {other:.64}" if other else "is not a broker's"
            raise StartError(
                f"the new certificate {fault}, and the other brokers would refuse it; "
                f"use one from `kbroker certs broker HOST --node-id {node_id}`."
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
