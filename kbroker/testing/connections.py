"""Keeps the idle connections of a `Cluster` to its brokers.

Each method of a cluster needs a connection to every broker for a moment. In a secured cluster, the TLS handshake and the
SCRAM login of a new connection cost far more than the method's requests, so connections are borrowed and returned.

Awaited waits borrow connections in other threads, and a test may fork while one of them runs. The pool therefore has no
lock, which the child could inherit in its locked state, and relies on the atomic operations of lists and dicts.

Invariants
----------
- A connection has one borrower at a time.
- A connection that was idle or borrowed during `discard` is closed, and is never lent again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress

from kbroker.testing.contents import Address
from kbroker.testing.external import ExternalBroker, Wire


class ConnectionPool:
    """Lends connections, and calls `connect` if none is idle. It keeps at most as many as were borrowed at once."""

    def __init__(self, connect: Callable[[Address], Wire]) -> None:
        self._connect = connect
        self._idle: dict[Address, list[Wire]] = {}

    @contextmanager
    def borrowed(self, at: Address) -> Iterator[Wire]:
        """Provide a connection to an address for the duration of the block."""
        idle = self._idle.setdefault(at, [])
        wire = _take_open(idle) or self._connect(at)
        try:
            yield wire
        finally:
            if wire.has_expiring_login:
                wire.close()
            else:
                # Append before checking, so that either this thread or a concurrent `discard` closes the connection.
                idle.append(wire)
                if self._idle.get(at) is not idle:
                    _close_all(idle)

    def discard(self) -> None:
        """Close the idle connections now, and the borrowed connections when they are returned."""
        former, self._idle = self._idle, {}
        for idle in former.copy().values():
            _close_all(idle)


class PooledClient(ExternalBroker):
    """An `ExternalBroker` that borrows its connections from a pool, and returns them in `stop`."""

    def __init__(self, bootstrap_servers: str, pool: ConnectionPool) -> None:
        super().__init__(bootstrap_servers)
        self._pool, self._borrowed = pool, ExitStack()

    def stop(self) -> None:
        """Return the connections to the pool."""
        self._wires.clear()
        self._borrowed.close()

    def _connect(self, at: Address) -> Wire:
        return self._borrowed.enter_context(self._pool.borrowed(at))


def _take_open(idle: list[Wire]) -> Wire | None:
    with suppress(IndexError):
        while (wire := idle.pop()).ended():
            wire.close()
        return wire
    return None


def _close_all(idle: list[Wire]) -> None:
    with suppress(IndexError):
        while True:
            idle.pop().close()
