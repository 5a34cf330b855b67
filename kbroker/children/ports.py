"""Ports that are chosen before a broker starts, and stay its own while it is down."""

from __future__ import annotations

import socket
import sys


def reserve_port() -> socket.socket:
    """Return a socket that keeps a free port from being given to others, until it is closed.

    The socket does not listen: a broker can listen on 127.0.0.1 beside it, and without one the port refuses connections.
    """
    sock = socket.socket()
    try:
        # Linux lets two sockets share an address while at most one listens. BSD lets a specific address share a port
        # with the wildcard.
        sock.bind(("127.0.0.1" if sys.platform == "linux" else "", 0))
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    except OSError:
        sock.close()
        raise
    return sock
