"""Detect port conflicts that `bind` misses on macOS and BSD, and list the commands that help diagnose `bind` errors."""

from __future__ import annotations

import errno
import os
import socket
import sys

LIST_PORTS = "ss -ltnp" if sys.platform == "linux" else "lsof -nP -iTCP -sTCP:LISTEN"
LIST_ADDRESSES = "ip address" if sys.platform == "linux" else "ifconfig"
# The timeout for probing a local port. The probe completes immediately unless a firewall drops it, in which case the
# port is assumed to be free.
PROBE_SECONDS_MAX = 0.25
_LOOPBACKS_OF_WILDCARD = {"": ["127.0.0.1"], "0.0.0.0": ["127.0.0.1"], "::": ["::1", "127.0.0.1"]}


def refuse_served_port(host: str, port: int) -> None:
    """Raise EADDRINUSE if another server already accepts connections at this address and port.

    Linux rejects such a `bind` itself. With SO_REUSEADDR, macOS and BSD let a specific address share a port with the
    wildcard address, and the more specific socket would then take the other server's clients.
    """
    is_needed = port != 0 and sys.platform != "linux"
    if is_needed and any(
        _accepts_connections(each, port) for each in _LOOPBACKS_OF_WILDCARD.get(host, [host])
    ):
        raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))


def _accepts_connections(host: str, port: int) -> bool:
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.settimeout(PROBE_SECONDS_MAX)
            probe.bind((host, 0))  # fails for a remote address, which must not be probed
            probe.connect((host, port))
            return bool(probe.getsockname() != probe.getpeername())  # TCP can connect a socket to itself
    except OSError:
        return False
