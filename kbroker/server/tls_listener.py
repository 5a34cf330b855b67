"""`TlsListener`: wraps the sockets that a listener accepts in TLS, and warns of certificates that expire.

`security.watched_tls` keeps the TLS context, `net.tls_stream` reads and writes.
"""

from __future__ import annotations

from typing import Any

from kbroker.config import Settings
from kbroker.net.tls_stream import TlsStream
from kbroker.observe import logs
from kbroker.seams import Clock, Timer
from kbroker.security.watched_tls import WatchedTls

logger = logs.get_logger("server")

# A broken file or a near expiry is logged after this time, even if no client connects.
WATCH_SECONDS = 11


class TlsListener:
    """Wraps the sockets of one listener in TLS: a `connections.Secure`."""

    __slots__ = ("_clock", "_listener", "_timer", "_tls", "_warned", "_warned_of_trusted")

    def __init__(self, settings: Settings, listener: str, clock: Clock) -> None:
        self._listener = listener
        self._clock = clock
        self._tls = WatchedTls(settings, listener, clock)
        self._timer: Timer | None = None
        self._warned: str | None = None
        self._warned_of_trusted: list[str] = []
        self._warn()

    def watch(self) -> None:
        """Check files and dates until `close`, also while no client connects."""
        self.close()
        self._timer = self._clock.call_at(self._clock.monotonic() + WATCH_SECONDS, self.watch)
        self._tls.look()
        self._warn()

    def close(self) -> None:
        """Stop watching. Idempotent."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def reload(self) -> None:
        """Read the options and their files again. StartError if they cannot be used: the former certificate stays."""
        self._tls.reload()
        self._warn()

    def expiries(self) -> dict[str, float]:
        """Return when the certificates end that a new connection would meet, in seconds since 1970, by store."""
        tls = self._tls
        tls.look()
        found = {} if tls.own is None else {"keystore": tls.own.ends}
        if tls.trusted:
            found["truststore"] = min(each.ends for each in tls.trusted)
        return found

    def __call__(self, sock: Any) -> tuple[Any, TlsStream]:
        """Return the socket to watch, and the stream that reads and writes it."""
        wrapped = self._tls.context().wrap_socket(sock, server_side=True, do_handshake_on_connect=False)
        return wrapped, TlsStream(wrapped)

    def _warn(self) -> None:
        """Warn of certificates that expire soon, once a day, and once when they have expired."""
        now = self._clock.wall_ms() / 1000
        fault = self._tls.own.fault(now) if self._tls.own is not None else None
        if fault is not None and fault != self._warned:
            logger.warning(
                f"this broker's certificate {fault}",
                listener=self._listener,
                cure="put a new one into ssl.keystore.location (kbroker certs renew); clients refuse an expired one",
            )
        self._warned = fault

        trusted = sorted(set(self._tls.trusted), key=lambda each: each.ends)
        faults = [fault for each in trusted if (fault := each.fault(now)) is not None]
        if faults and faults != self._warned_of_trusted:
            logger.warning(
                f"a certificate in ssl.truststore.* {faults[0]}",
                listener=self._listener,
                **({"others": len(faults) - 1} if len(faults) > 1 else {}),
                cure="put the renewed one there: clients whose certificates lead to an expired one are refused",
            )
        self._warned_of_trusted = faults
