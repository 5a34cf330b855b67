"""`TlsListener`: wraps the sockets that a listener accepts in TLS, and warns of certificates that expire.

`security.watched_tls` maintains the TLS context, and `net.tls_stream` does the reading and writing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from kbroker.config import Settings
from kbroker.cooperative import JobGroup
from kbroker.net.tls_stream import TlsStream
from kbroker.observe import logs
from kbroker.seams import Clock
from kbroker.security.watched_tls import WatchedTls

if TYPE_CHECKING:
    from kbroker.security.revocation import RevocationLists

logger = logs.get_logger("server")

# The interval of the check that logs broken TLS files and expiring certificates even if no client connects.
WATCH_SECONDS = 11
# CRLs are often valid for only days, so the expiry warning starts in the last quarter of a CRL's validity period, but at
# least this long before it expires.
CRL_WARNING_SECONDS_MIN = 6 * 3600


class TlsListener:
    """A callable that wraps one listener's sockets in TLS. Implements `connections.Secure`."""

    __slots__ = ("_clock", "_listener", "_tls", "_warned")

    def __init__(self, settings: Settings, listener: str, clock: Clock) -> None:
        self._listener = listener
        self._clock = clock
        self._tls = WatchedTls(settings, listener, clock)
        self._warned: list[tuple[str, dict[str, Any]]] = []
        self._warn()

    def watch(self, jobs: JobGroup) -> None:
        """Check the TLS files and expiry dates periodically until `jobs` is cancelled, even if no client connects."""
        jobs.every(WATCH_SECONDS, self._check).wake()

    def on_crls(self, call: Callable[[RevocationLists | None], None]) -> None:
        """Call `call` with the revocation lists, or None, whenever the TLS options or files have changed."""
        self._tls.on_crls(call)

    def _check(self) -> None:
        self._tls.look()
        self._warn()

    def reload(self) -> None:
        """Reload the TLS options and files. Raises StartError if a part is unusable, and keeps its previous version."""
        self._tls.reload()
        self._warn()

    def expiries(self) -> dict[str, float]:
        """Return the earliest expiry time of each kind of certificate and of the CRLs, in seconds since 1970."""
        tls = self._tls
        tls.look()
        kinds = {
            "keystore": [tls.own] if tls.own else [],
            "chain": tls.chain,
            "truststore": tls.trusted,
            "crl": list(tls.crls.values()),
        }
        return {kind: min(each.ends for each in found) for kind, found in kinds.items() if found}

    def __call__(self, sock: Any) -> tuple[Any, TlsStream]:
        """Wrap `sock` in TLS. Return the socket to poll, and the stream that reads and writes it."""
        wrapped = self._tls.context().wrap_socket(sock, server_side=True, do_handshake_on_connect=False)
        return wrapped, TlsStream(wrapped)

    def _warn(self) -> None:
        """Log a daily warning for each certificate or revocation list that expires soon, and one when it has expired."""
        warnings = list(self._warnings(self._clock.wall_ms() / 1000))
        for event, fields in warnings:
            if (event, fields) not in self._warned:
                logger.warning(event, listener=self._listener, **fields)
        self._warned = warnings

    def _warnings(self, now: float) -> Iterator[tuple[str, dict[str, Any]]]:
        tls = self._tls
        if tls.own is not None and (fault := tls.own.fault(now)):
            cure = (
                "replace the certificate in ssl.keystore.location, because clients reject an expired "
                "certificate. To renew it, run `kbroker certs renew`"
            )
            yield f"this broker's certificate {fault}", {"cure": cure}
        for where, found in (("the chain of ssl.keystore.*", tls.chain), ("ssl.truststore.*", tls.trusted)):
            by_end = sorted(set(found), key=lambda each: each.ends)
            if faults := [fault for each in by_end if (fault := each.fault(now))]:
                others = {"others": len(faults) - 1} if len(faults) > 1 else {}
                cure = (
                    "replace the certificate with a renewed one. Chains that contain an expired certificate "
                    "are rejected"
                )
                yield f"a certificate in {where} {faults[0]}", {**others, "cure": cure}
        for issuer, dates in tls.crls.items():
            is_near = dates.ends - now < max((dates.ends - dates.begins) / 4, CRL_WARNING_SECONDS_MIN)
            if (is_near or now < dates.begins) and (fault := dates.fault(now)):
                cure = (
                    "replace it with a current revocation list. Otherwise, all certificates issued by this "
                    "CA are rejected"
                )
                yield f"a revocation list in ssl.truststore.* {fault}", {"ca": issuer, "cure": cure}
        if missing := tls.issuers_without_crl:
            cure = (
                "add the CA's revocation list. Otherwise, clients with certificates from this CA are "
                "rejected, and its subordinate CAs are not checked"
            )
            yield (
                "ssl.truststore.* has no revocation list of a CA",
                {"ca": "; ".join(missing)[:500], "cure": cure},
            )
