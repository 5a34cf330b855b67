"""`StepQueue`: decides which client gets the next costly step of a login, when more ask than the threads can serve.

The first step of a TLS handshake and the check of a PLAIN password take milliseconds of CPU. After a restart, thousands
of clients ask for one at once. The threads get only a few steps at a time. The others wait here, where a closed
connection costs nothing, and where they do not delay the second steps of handshakes that have begun.

The newest client goes first. The oldest is the next to time out, to give up, or to make way at the limit of pending
connections. In the order of arrival, an overloaded broker would work only for such clients, and admit none.

Invariants
----------
- A step begins only for an open connection that has the time to finish its login.
- Only the end of a step frees its place. So closing connections, one or all, begins no step.
"""

from __future__ import annotations

from collections.abc import Callable

from kbroker.net.connection import Connection

# Steps that the threads have or are about to get. Enough to keep them busy while the loop serves other clients.
STEPS_MAX = 16


class StepQueue:
    """The steps of one kind that wait to begin. A connection has one at most."""

    def __init__(self, has_time: Callable[[Connection], bool]) -> None:
        """A connection for which `has_time` is false loses its step. Closing it is left to its time limit."""
        self._has_time = has_time
        self._waiting: dict[Connection, Callable[[], None]] = {}  # oldest first
        self._begun = 0

    def __contains__(self, connection: Connection) -> bool:
        return connection in self._waiting

    def add(self, connection: Connection, begin: Callable[[], None]) -> None:
        """Call `begin` when it is the connection's turn. `step_ended` must follow it, also after a close."""
        self._waiting[connection] = begin
        self._begin_next()

    def step_ended(self) -> None:
        """Give the place of a step to the next one."""
        self._begun -= 1
        self._begin_next()

    def remove(self, connection: Connection) -> None:
        """Drop the waiting step of a connection that closes. Idempotent."""
        self._waiting.pop(connection, None)

    def _begin_next(self) -> None:
        while self._waiting and self._begun < STEPS_MAX:
            connection, begin = self._waiting.popitem()
            if self._has_time(connection):
                self._begun += 1
                begin()
