"""Ports that are chosen before a broker starts, and stay its own while it is down."""

from __future__ import annotations

import socket
import sys
from contextlib import ExitStack

CONNECT_SECONDS_MAX = 60.0


def reserve_port() -> socket.socket:
    """Return a socket that keeps a free port from being given to others, until it is closed.

    The socket does not listen: a broker can listen on 127.0.0.1 beside it, and without one the port refuses connections.
    """
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        # Linux lets two sockets share an address while at most one listens.
        return sock.dup() if sys.platform == "linux" else _AcceptedEnd(sock)


class _AcceptedEnd(socket.socket):
    """The accepted end of a connection to a bound socket. Closing it closes both ends.

    macOS leaves a connect to a merely bound socket unanswered, but peers and clients recognize an ended broker
    by a refusal. A connection holds the port too, and gets no packets of others.
    """

    def __init__(self, bound: socket.socket) -> None:
        bound.settimeout(CONNECT_SECONDS_MAX)
        bound.listen()
        with ExitStack() as stack:
            stack.enter_context(socket.create_connection(bound.getsockname(), CONNECT_SECONDS_MAX))
            super().__init__(fileno=bound.accept()[0].detach())
            self._other_end = stack.pop_all()

    def close(self) -> None:
        self._other_end.close()  # first, so that TIME_WAIT is not left on the reserved port
        super().close()
