"""`Listeners`: binds the sockets of a broker's listeners and accepts connections, with TLS where the protocol has it.

An accepted socket is handed to `Connections`.

All ports are bound first, so that a port in use aborts startup before log recovery. Inter-broker listeners open
immediately, because other brokers must connect during startup. As in Kafka, the other listeners refuse connections until
`open_to_clients`, because scripts wait for an open port, and some clients give up if their first connection is closed.

A stopping broker closes its clients' listeners early with `stop_listening`, and the remaining ones with `close`.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

from kbroker.config import Settings
from kbroker.cooperative import JobGroup, Queue
from kbroker.errors import StartError, StartOption
from kbroker.model import Endpoint, host_port
from kbroker.net.listening import CAN_LISTEN_LATER, LISTEN_BACKLOG
from kbroker.net.taken_ports import LIST_ADDRESSES, LIST_PORTS
from kbroker.observe import logs
from kbroker.seams import Clock, Net, SocketBuffers
from kbroker.server.connections import Connections
from kbroker.server.dispatch import FrameHandler

if TYPE_CHECKING:
    from kbroker.peers.links import Links
    from kbroker.server.tls_listener import TlsListener

logger = logs.get_logger("server")

# While the broker is joining its cluster, up to `EARLY_MAX` clients may wait for up to `EARLY_SECONDS` before they are
# disconnected.
EARLY_MAX = 16
EARLY_SECONDS = 1.0


class Listeners:
    """The listeners of one broker. Call `bind`, `open_to_clients`, `serve` and `close`, in that order."""

    def __init__(self, settings: Settings, *, net: Net, clock: Clock, queue: Queue) -> None:
        self.bound: tuple[Endpoint, ...] = ()  # the endpoints with their actual ports, set by `bind`
        self.bound_at = 0.0  # the monotonic time of `bind`
        self._settings = settings
        self._net = net
        self._clock = clock
        self._jobs = JobGroup(queue)
        self._sockets: list[tuple[Endpoint, Any]] = []
        self._accepting: list[Any] = []  # the sockets on which `net` accepts connections
        self._clients: Callable[..., None] | None = None  # the callback that serves a client's socket
        self._early: list[tuple[str, Any, Any]] = []  # clients that came before `serve`
        self._links: Links | None = None
        self._tls: dict[str, TlsListener] = {}  # by name, for the listeners that use TLS

    def bind(self) -> None:
        """Bind the sockets of all listeners. If one cannot be bound, close the others and raise StartError."""
        settings = self._settings
        for endpoint in settings.listeners:
            if endpoint.has_tls:
                from kbroker.server.tls_listener import (
                    TlsListener,  # imports more of ssl than plain listeners need
                )

                self._tls[endpoint.listener] = TlsListener(settings, endpoint.listener, self._clock)
        if self._tls:
            settings.on_change(self._reload_tls)
        buffers = SocketBuffers(settings.socket_send_buffer_bytes, settings.socket_receive_buffer_bytes)
        bound = []
        try:
            for endpoint in settings.listeners:
                later = self._opens_later(endpoint)
                with _as_start_error(endpoint):
                    sockets = self._net.listen(endpoint.host, endpoint.port, buffers, later=later)
                self._sockets += ((endpoint, sock) for sock in sockets)
                port = sockets[0].getsockname()[1]
                bound.append(Endpoint(endpoint.listener, endpoint.host, port, endpoint.protocol))
        except BaseException:
            self.close()
            raise
        self.bound, self.bound_at = tuple(bound), self._clock.monotonic()

    def _opens_later(self, endpoint: Endpoint) -> bool:
        return CAN_LISTEN_LATER and not self._settings.links_brokers(endpoint.listener)

    def open_to_clients(self) -> None:
        """Listen on all sockets. Raises StartError if another process has started listening on a port since `bind`."""
        for endpoint, sock in self._sockets:
            with _as_start_error(endpoint):
                sock.listen(LISTEN_BACKLOG)

    def serve(self, connections: Connections, dispatcher: FrameHandler) -> None:
        """Accept clients."""
        self._clients = partial(connections.add, dispatcher=dispatcher)
        for listener, tls in self._tls.items():
            tls.on_crls(partial(connections.close_revoked, listener))
        self._accept(self._sockets)
        self._release_early()

    def turn_clients_away(self) -> None:
        """Stop serving new clients until `serve` is called again. They wait briefly and are then disconnected."""
        self._clients = None

    def serve_peers(self, links: Links) -> None:
        """Accept other brokers. Until `serve`, clients on an open port wait for a moment and are then disconnected."""
        self._links = links
        self._accept([(at, sock) for at, sock in self._sockets if not self._opens_later(at)])

    def _accept(self, sockets: list[tuple[Endpoint, Any]]) -> None:
        if not self._accepting:
            for tls in self._tls.values():
                tls.watch(self._jobs)
        for endpoint, sock in sockets:
            if sock not in self._accepting:
                self._accepting.append(sock)
                self._net.accept(sock, partial(self._on_socket, endpoint.listener))

    def _on_socket(self, listener: str, sock: Any, address: Any) -> None:
        if self._links is not None and listener in self._links.listeners:
            self._links.accept(sock, address, listener, partial(self._on_client, listener, sock, address))
        else:
            self._on_client(listener, sock, address)

    def _on_client(self, listener: str, sock: Any, address: Any) -> None:
        # The listener may have closed while the broker waited for the client's first bytes.
        if all(at.listener != listener for at, _ in self._sockets):
            sock.close()
        elif self._clients is None:
            self._hold_early(listener, sock, address)
        else:
            self._clients(sock, address, listener=listener, secure=self._tls.get(listener))

    def _hold_early(self, listener: str, sock: Any, address: Any) -> None:
        if len(self._early) >= EARLY_MAX:
            sock.close()
            return
        if not self._early:
            self._clock.call_at(self._clock.monotonic() + EARLY_SECONDS, self._release_early)
        self._early.append((listener, sock, address))

    def _release_early(self) -> None:
        early, self._early = self._early, []
        for listener, sock, address in early:
            if self._clients is None:
                sock.close()
            else:
                self._on_client(listener, sock, address)

    def certificate_expiries(self) -> dict[tuple[str, ...], float]:
        """Return the certificates' expiry times, in seconds since 1970, by listener and store."""
        return {
            (name, store): ends for name, tls in self._tls.items() for store, ends in tls.expiries().items()
        }

    def _reload_tls(self) -> None:
        """Reload each listener's TLS options and files.

        Unusable parts are logged, and their previous values stay in use.
        """
        for listener, tls in self._tls.items():
            try:
                tls.reload()
            except StartError as error:
                logger.warning(
                    "TLS options not taken, the ones before stay", listener=listener, why=str(error)
                )

    def stop_listening(self, listeners: Collection[str]) -> None:
        """Close the ports of these listeners, so that new connections are refused. Open connections are not affected."""
        for sock in (sock for at, sock in self._sockets if at.listener in listeners):
            if sock in self._accepting:
                self._accepting.remove(sock)
                self._net.forget(sock)
            sock.close()
        self._sockets = [(at, sock) for at, sock in self._sockets if at.listener not in listeners]

    def close(self) -> None:
        """Stop listening. Idempotent."""
        self._jobs.cancel()
        self.stop_listening({at.listener for at, _ in self._sockets})
        self._clients = None
        self._release_early()


@contextmanager
def _as_start_error(endpoint: Endpoint) -> Iterator[None]:
    """Turn an error of a listener's socket into a StartError that names the fix."""
    try:
        yield
    except OSError as error:
        raise _start_error(endpoint, error) from None


def _start_error(endpoint: Endpoint, error: OSError) -> StartError:
    where = f"{endpoint.listener}://{host_port(endpoint.host, endpoint.port)}"
    if isinstance(error, socket.gaierror):
        return StartError(
            f"listeners: the host {endpoint.host} cannot be resolved ({error.strerror}). Use a host name "
            "that resolves on this machine"
        )
    if error.errno == errno.EADDRINUSE:
        return StartError(
            f"port {endpoint.port} of {where} is already in use. Stop the other process, or choose another "
            "port",
            StartOption.PORT,
            "A broker that is stopping keeps its port and its data directory for several seconds. "
            f"To find the process, run `{LIST_PORTS}`",
        )
    if error.errno == errno.EADDRNOTAVAIL:
        return StartError(
            f"listener {where} uses an address that this machine does not have. Use localhost, or an "
            f"address listed by `{LIST_ADDRESSES}`"
        )
    if error.errno == errno.EACCES:
        return StartError(
            f"listener {where} needs a port above 1023, or permission to bind to privileged ports"
        )
    return StartError(f"listener {where} cannot be opened: {error.strerror}")
