"""`Entrance`: tells brokers from clients on a listener that serves both, by the first bytes of a connection.

The limits for clients, their authentication and their dispatcher never see a broker's connection.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from kbroker.net.streams import AGAIN
from kbroker.peers.messages import PLAIN_PREAMBLE, PREAMBLE_SIZE, TLS_PREAMBLE
from kbroker.seams import Clock, Net, Timer

# A broker sends its preamble at once. A connection that is silent for longer counts as a client's.
SILENT_SECONDS = 2.0
# Silent connections at a time. Beyond them the oldest counts as a client's, where the limits on connections apply.
SILENT_MAX = 16
# A part of the preamble stays in the socket, which is then readable all the time: it is polled.
POLL_SECONDS = 0.02


@dataclass(slots=True)
class _Arrival:
    on_broker: Callable[[bool], None]
    on_client: Callable[[], None]
    deadline: float
    timer: Timer | None = None


class Entrance:
    """The accepted sockets whose first bytes have not arrived."""

    def __init__(self, *, net: Net, clock: Clock) -> None:
        self._net = net
        self._clock = clock
        self._waiting: dict[Any, _Arrival] = {}

    def sort(self, sock: Any, on_broker: Callable[[bool], None], on_client: Callable[[], None]) -> None:
        """Call `on_broker(speaks_tls)` with the preamble read, or `on_client()` with nothing read."""
        if len(self._waiting) >= SILENT_MAX:
            oldest = next(iter(self._waiting))
            self._waiting[oldest].deadline = 0.0
            self._look_again(oldest)
        self._look(sock, _Arrival(on_broker, on_client, self._clock.monotonic() + SILENT_SECONDS))

    def close(self) -> None:
        """Close the sockets that wait."""
        for sock in list(self._waiting):
            self._take(sock)
            sock.close()

    def _take(self, sock: Any) -> _Arrival:
        arrival = self._waiting.pop(sock)
        self._net.forget(sock)
        if arrival.timer is not None:
            arrival.timer.cancel()
        return arrival

    def _look_again(self, sock: Any) -> None:
        if sock in self._waiting:
            self._look(sock, self._take(sock))

    def _look(self, sock: Any, arrival: _Arrival) -> None:
        try:
            head = sock.recv(PREAMBLE_SIZE, socket.MSG_PEEK)
            ended = not head
            if head in (PLAIN_PREAMBLE, TLS_PREAMBLE):
                sock.recv(PREAMBLE_SIZE)
        except AGAIN:
            head, ended = b"", False
        except OSError:
            head, ended = b"", True
        if head in (PLAIN_PREAMBLE, TLS_PREAMBLE):
            return arrival.on_broker(head == TLS_PREAMBLE)
        now = self._clock.monotonic()
        undecided = PLAIN_PREAMBLE.startswith(head) or TLS_PREAMBLE.startswith(head)
        if ended or not undecided or now + POLL_SECONDS >= arrival.deadline:
            return arrival.on_client()
        again = partial(self._look_again, sock)
        self._net.watch(sock, None if head else again)
        self._waiting[sock] = arrival
        arrival.timer = self._clock.call_at(now + POLL_SECONDS if head else arrival.deadline, again)
        return None
