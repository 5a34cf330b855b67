"""`FurtherConnections`: the inter-broker connections for replication and remote calls, apart from the control links."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from kbroker.cluster.peers import OnClose, OnFrame
from kbroker.net.buffers import Budget, Buffers
from kbroker.net.connection import Connection
from kbroker.peers.wire import Wire
from kbroker.seams import Net, Threads
from kbroker.turn import Turn

if TYPE_CHECKING:
    from kbroker.security.certificates import PeerCertificate

# Inter-broker frames have no practical size limit, because a follower must be able to fetch any stored batch, even one that
# was accepted under a higher size limit.
FRAME_BYTES_MAX = 2**31 - 1
# A connection that is idle for this many consecutive calls of `check` is assumed to be dead, and is closed.
IDLE_CHECKS_MAX = 40


class FurtherConnections:
    """One broker's connections for replication and remote calls. They do not count against the clients' memory budget."""

    def __init__(self, *, net: Net, turn: Turn, threads: Threads) -> None:
        self._threads = threads
        self._new = partial(Connection, net=net, turn=turn, threads=threads, frame_size_max=FRAME_BYTES_MAX)
        self._buffers: Buffers | None = None
        self._open: dict[Connection, OnClose] = {}
        self._chains: dict[Connection, PeerCertificate | None] = {}

    def add(self, wire: Wire, peer: int, on_frame: OnFrame, on_close: OnClose) -> Connection:
        """Take over the socket of a `Wire` that has completed its handshake, and return it as a `Connection`."""
        if self._buffers is None:
            self._buffers = Buffers(Budget(-1), self._threads)
        sock, stream = wire.detach()
        connection = self._new(
            sock,
            f"broker {peer}",
            buffers=self._buffers,
            on_frame=on_frame,
            on_close=self._closed,
            stream=stream,
            context=peer,
        )
        self._open[connection] = on_close
        self._chains[connection] = wire.chain
        return connection

    def check(self) -> None:
        """Close the connections that have been idle for too long, and free unused buffers."""
        self._close(lambda connection: connection.check_idle() >= IDLE_CHECKS_MAX)
        if self._buffers is not None:
            self._buffers.trim()

    def close_those_of(self, peer: int) -> None:
        """Close the connections to and from a broker."""
        self._close(lambda connection: connection.context == peer)

    def close_revoked(self, is_revoked: Callable[[PeerCertificate | None], bool]) -> None:
        """Close the connections that were opened with a certificate that is now revoked."""
        self._close(lambda connection: is_revoked(self._chains.get(connection)))

    def close(self) -> None:
        """Close all connections."""
        self._close(lambda _: True)

    def _close(self, chosen: Callable[[Connection], bool]) -> None:
        for connection in filter(chosen, list(self._open)):
            connection.close()

    def _closed(self, connection: Connection, error: BaseException | None) -> None:
        del self._chains[connection]
        self._open.pop(connection)(connection, error)
