"""The open connections of a broker, and the limits on them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from kbroker.config import Settings
from kbroker.config.addresses import per_ip
from kbroker.model import host_port
from kbroker.net.buffers import Buffers
from kbroker.net.connection import Connection
from kbroker.net.split_frame import FRAME_BYTES_PER_SECOND_MIN, FRAME_CHECK_SECONDS, FRAME_SECONDS_MAX
from kbroker.seams import Clock, Net, Threads, Timer
from kbroker.server.connection_counts import ConnectionCounts, Refusal
from kbroker.server.connection_warnings import ConnectionWarnings
from kbroker.server.dispatch import FrameHandler, Peer
from kbroker.turn import Turn

if TYPE_CHECKING:
    from kbroker.security.revocation import RevocationLists
    from kbroker.server.authentication.authenticator import Authenticator

# The number of idle checks per connections.max.idle.ms. An idle connection is closed at most one check interval late.
IDLE_CHECKS = 4
# The maximum number of sockets whose close is delayed. Further sockets are closed immediately. The close is delayed for
# a client above its connection rate quota, which would otherwise reconnect at once, and for a client that has yet to
# read a TLS alert.
HELD_MAX = 256
# After a failed TLS handshake, the socket stays open this long so that the client can read the TLS alert.
ALERT_SECONDS = 2.0

# File descriptors that are reserved for uses other than clients and data files: listeners, the event loop, the journal,
# files that are read at startup or renamed, and one to accept and refuse a client at the limit.
DESCRIPTORS_RESERVED = 64

# A function that wraps an accepted socket in TLS. It returns the socket to poll, and the stream for reading and writing.
Secure = Callable[[Any], tuple[Any, Any]]

ANONYMOUS = "User:ANONYMOUS"


class ConnectionLimits:
    """Limits on the number, the request size and the idle time of connections.

    The options are read on every access, because most of them can change while the broker runs.
    """

    __slots__ = ("_settings", "sockets_max")

    def __init__(self, settings: Settings, *, sockets_max: int | None = None) -> None:
        self._settings = settings
        self.sockets_max = sockets_max  # the most sockets that the file descriptor limit allows, or None

    @property
    def connections_max(self) -> int:
        """The maximum number of connections to this broker."""
        return self._settings.max_connections

    @property
    def per_ip_max(self) -> int:
        """The maximum number of connections from an IP address that has no override."""
        return self._settings.max_connections_per_ip

    @property
    def per_ip_overrides(self) -> Mapping[str, int]:
        """The maximum number of connections from each IP address that has an override."""
        return per_ip(self._settings.max_connections_per_ip_overrides)

    @property
    def frame_size_max(self) -> int:
        """The maximum request size in bytes."""
        return self._settings.socket_request_max_bytes

    @property
    def idle_seconds(self) -> float:
        """The time after which a connection with no pending response is closed as idle. Zero or less means no limit."""
        return self._settings.connections_max_idle_ms * 0.001


def sockets_of(descriptors: int, open_files: int) -> int:
    """Return how many connections fit in the file descriptor limit, after subtracting `open_files` and a reserve."""
    return max(1, descriptors - open_files - DESCRIPTORS_RESERVED)


def _no_delay(_: str) -> float:
    return 0.0


class Connections:
    """The client connections of this broker, of all its listeners."""

    def __init__(
        self,
        limits: ConnectionLimits,
        *,
        net: Net,
        turn: Turn,
        threads: Threads,
        buffers: Buffers,
        clock: Clock,
        refusal_delay: Callable[[str], float] = _no_delay,
    ) -> None:
        """The callback `refusal_delay(ip)` returns 0 to accept a connection, or the seconds after which to close it."""
        self.limits = limits
        self.counts = ConnectionCounts()
        self._net = net
        self._turn = turn
        self._threads = threads
        self._buffers = buffers
        self._clock = clock
        self._open: dict[Connection, None] = {}  # in the order of their arrival
        self._holds_requests = False
        self._per_ip: Counter[str] = Counter()
        self._warnings = ConnectionWarnings(clock)
        self._refusal_delay = refusal_delay
        self._held: dict[Any, Timer] = {}  # sockets whose close is delayed, with their timers
        self._idle_timer: Timer | None = None
        self._frame_timer: Timer | None = None
        self._minute_timer: Timer | None = None
        self._authenticators: dict[str, Authenticator] = {}
        # All connections share these bound methods, because each new bound method object takes 64 bytes.
        self._on_close = self._closed
        self._on_frame: dict[Any, Any] = {}

    def __len__(self) -> int:
        return len(self._open)

    def __iter__(self) -> Iterator[Connection]:
        return iter(self._open)

    def authenticate_with(self, authenticator: Authenticator) -> None:
        """Let `authenticator` authenticate the connections of its listeners, until `close_all` stops it."""
        self._authenticators = dict.fromkeys(authenticator.listeners, authenticator)

    def close_revoked(self, listener: str, lists: RevocationLists | None) -> None:
        """Close a listener's connections whose client certificate, or a CA above it, is in these revocation lists."""
        if authenticator := self._authenticators.get(listener):
            authenticator.revocations.crls_changed(listener, lists)

    def add(
        self, sock: Any, address: Any, listener: str, dispatcher: FrameHandler, secure: Secure | None
    ) -> None:
        """Serve an accepted socket, or close it if it exceeds a connection limit or quota."""
        ip = str(address[0])
        peer = host_port(ip, address[1])
        limits = self.limits
        if (seconds := self._refusal_delay(ip)) > 0.0:
            self.counts.count_refused("quota")
            return self._hold(sock, seconds)
        if refusal := self._refusal(ip, listener):
            reason, why, cure = refusal
            self.counts.count_refused(reason)
            self._warnings.log("connection refused", peer, why, cure)
            return sock.close()  # type: ignore[no-any-return]  # sockets of simulations are Any
        stream = None
        if secure is not None:
            try:
                sock, stream = secure(sock)
                stream.close_by(self._hold_for_alert)
            except (OSError, ValueError) as error:
                # The client disconnected before the TLS wrapper could get its address.
                self._warnings.log("connection closed: TLS", peer, str(error))
                return sock.close()  # type: ignore[no-any-return]
        try:
            connection = Connection(
                sock,
                peer,
                net=self._net,
                turn=self._turn,
                threads=self._threads,
                buffers=self._buffers,
                frame_size_max=limits.frame_size_max,
                on_frame=self._on_frame.setdefault(dispatcher.on_frame, dispatcher.on_frame),
                on_close=self._on_close,
                stream=stream,
                context=Peer(listener, ANONYMOUS, ip=ip, dispatcher=dispatcher),
            )
        except OSError as error:  # the operating system cannot poll any more sockets
            self.counts.count_refused("file_descriptors")
            self._warnings.log("connection refused", peer, str(error))
            return sock.close()  # type: ignore[no-any-return]
        self._per_ip[ip] += 1
        self._open[connection] = None
        if self._holds_requests:
            connection.pause()
        self.counts.count_accepted(listener)
        if authenticator := self._authenticators.get(listener):
            authenticator.begin(connection, stream)
        if self._idle_timer is None and limits.idle_seconds > 0:
            self._schedule_idle_check()
        if self._frame_timer is None:
            self._schedule_frame_check()
        if self._minute_timer is None:
            self._schedule_minute()

    def _refusal(self, ip: str, listener: str) -> tuple[Refusal, str, str] | None:
        """Return the reason, log message and suggested fix if a new connection would exceed a limit, otherwise None."""
        limits = self.limits
        if len(self._open) >= limits.connections_max:
            return "max_connections", f"max.connections={limits.connections_max} are open", ""
        if limits.sockets_max is not None and len(self._open) + len(self._held) >= limits.sockets_max:
            return (
                "file_descriptors",
                f"{limits.sockets_max} connections are open, which is the most that the file descriptor limit allows",
                "raise the open file limit with `ulimit -n`, or with LimitNOFILE= in the systemd unit",
            )
        allowed = limits.per_ip_overrides.get(ip, limits.per_ip_max)
        if self._per_ip[ip] >= allowed:
            return "max_connections_per_ip", f"max.connections.per.ip={allowed} are open", ""
        authenticator = self._authenticators.get(listener)
        if authenticator is not None and (limit := authenticator.pending.make_room(ip)):
            return (
                "unauthenticated",
                f"{limit} are open",
                "raise the limit if the connections come from legitimate clients",
            )
        return None

    def _hold_for_alert(self, sock: Any) -> None:
        self._hold(sock, ALERT_SECONDS)

    def _hold(self, sock: Any, seconds: float) -> None:
        """Close a socket after `seconds` without reading from it, or immediately if `HELD_MAX` sockets already wait."""
        if len(self._held) >= HELD_MAX:
            return sock.close()  # type: ignore[no-any-return]

        def over() -> None:
            del self._held[sock]
            sock.close()

        self._held[sock] = self._clock.call_at(self._clock.monotonic() + seconds, over)

    def _closed(self, connection: Connection, error: BaseException | None) -> None:
        peer: Peer = connection.context
        self._open.pop(connection, None)
        self.counts.count_closed(peer.listener, error)
        self._per_ip[peer.ip] -= 1
        if not self._per_ip[peer.ip]:
            del self._per_ip[peer.ip]
        if authenticator := self._authenticators.get(peer.listener):
            authenticator.on_close(connection)
        if peer.dispatcher is not None:
            peer.dispatcher.on_close(connection)
        if error is not None:
            self._warnings.log_error(connection.peer, error)

    def _schedule_idle_check(self) -> None:
        self._idle_timer = self._clock.call_at(
            self._clock.monotonic() + self.limits.idle_seconds / IDLE_CHECKS, self._close_idle
        )

    def _close_idle(self) -> None:
        """Close the connections that IDLE_CHECKS checks in a row have found idle."""
        self._idle_timer = None
        for connection in list(self._open):
            if connection.check_idle() >= IDLE_CHECKS:
                connection.close(None)
        if self._open:
            self._schedule_idle_check()

    def _schedule_frame_check(self) -> None:
        self._frame_timer = self._clock.call_at(
            self._clock.monotonic() + FRAME_CHECK_SECONDS, self._close_slow_frames
        )

    def _close_slow_frames(self) -> None:
        """Close the connections whose incomplete request arrives too slowly, and free unused buffers."""
        self._frame_timer = None
        for connection in list(self._open):
            if connection.is_too_slow():
                why = (
                    f"an incomplete request has been arriving at less than {FRAME_BYTES_PER_SECOND_MIN} "
                    f"bytes/s for {FRAME_SECONDS_MAX} s"
                )
                self._warnings.log("connection closed: request too slow", connection.peer, why)
                self.counts.count_failed("slow_request")
                connection.close(None)
        if self._buffers.trim() or self._open:
            self._schedule_frame_check()

    def _schedule_minute(self) -> None:
        self._minute_timer = self._clock.call_at(self._clock.monotonic() + 60, self._pass_minute)

    def _pass_minute(self) -> None:
        """Age each connection's record of recently used topics and groups by one minute."""
        self._minute_timer = None
        for connection in self._open:
            connection.context.pass_minute()
        if self._open:
            self._schedule_minute()

    def of_consumers(self) -> list[Connection]:
        """Return the connections that have recently read a topic or taken part in a group."""
        return [each for each in self._open if (uses := each.context.uses) and uses.has_consumed()]

    def of_unnamed_clients(self) -> list[Connection]:
        """Return the connections whose client has sent no software name in an ApiVersions request."""
        return [each for each in self._open if not each.context.software[0]]

    def disconnect_acks_0_producers(self) -> None:
        """Close the connections that have produced with acks=0."""
        for connection in list(self._open):
            if connection.context.has_used_acks_0:
                connection.close(None)

    def hold_requests(self) -> None:
        """Read no requests until `release_requests`, including those of new connections. Responses are still sent."""
        self._holds_requests = True
        for connection in list(self._open):
            connection.pause()

    def release_requests(self) -> None:
        """Read requests again after `hold_requests`."""
        self._holds_requests = False
        for connection in list(self._open):
            connection.resume()

    def pause_all(self) -> None:
        """Stop reading requests, for shutdown. Responses are still sent."""
        for authenticator in self._authenticators.values():
            authenticator.pending.give_up()
        for connection in list(self._open):
            connection.pause()

    def close_all(self) -> None:
        """Close every connection now."""
        for timer in (self._idle_timer, self._frame_timer, self._minute_timer):
            if timer is not None:
                timer.cancel()
        self._idle_timer = self._frame_timer = self._minute_timer = None
        for sock, timer in self._held.items():
            timer.cancel()
            sock.close()
        self._held.clear()
        for authenticator in self._authenticators.values():
            authenticator.stop()
        self.disconnect_all()

    def disconnect_all(self) -> None:
        """Close the open connections. New ones may be added afterwards."""
        for connection in list(self._open):
            connection.close(None)
