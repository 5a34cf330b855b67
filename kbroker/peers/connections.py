"""`FurtherConnections`: the admitted connections between brokers that carry Kafka's frames, beside the links."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from kbroker.cluster.peers import OnClose, OnFrame
from kbroker.net.buffers import Budget, Buffers
from kbroker.net.connection import Connection
from kbroker.peers.wire import Wire
from kbroker.seams import Net, Threads
from kbroker.turn import Turn

# A fetch between brokers must carry every batch that a producer could send, whatever the limits were at that time.
FRAME_BYTES_MAX = 2**31 - 1
# A connection that carries nothing for so many calls of `check` has lost its other end unnoticed.
IDLE_CHECKS_MAX = 40


class FurtherConnections:
    """The further connections of one broker. Their memory is apart from the clients' budget."""

    def __init__(self, *, net: Net, turn: Turn, threads: Threads) -> None:
        self._threads = threads
        self._new = partial(Connection, net=net, turn=turn, threads=threads, frame_size_max=FRAME_BYTES_MAX)
        self._buffers: Buffers | None = None
        self._open: dict[Connection, OnClose] = {}

    def add(self, wire: Wire, peer: int, on_frame: OnFrame, on_close: OnClose) -> Connection:
        """Make a `Connection` of an admitted wire."""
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
        return connection

    def check(self) -> None:
        """Close connections that are dead, and give unused memory back."""
        self._close(lambda connection: connection.check_idle() >= IDLE_CHECKS_MAX)
        if self._buffers is not None:
            self._buffers.trim()

    def close_those_of(self, peer: int) -> None:
        """Close the connections to and from a broker."""
        self._close(lambda connection: connection.context == peer)

    def close(self) -> None:
        """Close all connections."""
        self._close(lambda _: True)

    def _close(self, chosen: Callable[[Connection], bool]) -> None:
        for connection in filter(chosen, list(self._open)):
            connection.close()

    def _closed(self, connection: Connection, error: BaseException | None) -> None:
        self._open.pop(connection)(connection, error)
