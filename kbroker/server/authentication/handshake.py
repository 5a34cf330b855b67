"""`ThreadedHandshake`: a client's TLS handshake in threads.

A handshake takes milliseconds, for which OpenSSL releases the GIL. On the event loop, a thousand clients that connect at
once would stop all requests and the cluster's heartbeats for seconds.
"""

from __future__ import annotations

import ssl
from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from threading import Lock

from kbroker.net.connection import Connection
from kbroker.net.tls_stream import TlsStream
from kbroker.seams import Threads

# As many as Kafka has network threads, in which it makes its handshakes.
HANDSHAKE_THREADS = 3
# First steps that the threads have or are about to get. A begun handshake waits behind no more than these.
FIRST_STEPS_MAX = 16


class Handshakes:
    """The threads of all handshakes, and the handshakes that wait to begin.

    In one queue, each second step of a storm would wait for all first ones, and all clients would time out together.
    """

    def __init__(self, threads: Threads) -> None:
        self.threads = threads.pool("handshakes", HANDSHAKE_THREADS)
        self._waiting: OrderedDict[object, Callable[[], None]] = OrderedDict()
        self._beginning: set[object] = set()

    def enter(self, handshake: object, first_step: Callable[[], None]) -> None:
        """Call `first_step` when it is this handshake's turn."""
        self._waiting[handshake] = first_step
        self._begin_next()

    def leave(self, handshake: object) -> None:
        """Give up a handshake's place, after its first step or in place of it. Idempotent."""
        self._waiting.pop(handshake, None)
        self._beginning.discard(handshake)
        self._begin_next()

    def _begin_next(self) -> None:
        if self._waiting and len(self._beginning) < FIRST_STEPS_MAX:
            handshake, first_step = self._waiting.popitem(last=False)
            self._beginning.add(handshake)
            first_step()


class ThreadedHandshake:
    """The handshake of one connection. A step never waits for the client: it runs when bytes have arrived."""

    def __init__(
        self,
        connection: Connection,
        stream: TlsStream,
        handshakes: Handshakes,
        on_established: Callable[[Connection, bytes | None], None],
    ) -> None:
        """`on_established` gets the client's verified certificate (DER) or None, before any request is read."""
        self._connection = connection
        self._stream = stream
        self._handshakes = handshakes
        self._has_entered = False
        self._on_established = on_established
        self._using_socket = Lock()
        self._abandoned = False

    def step(self, sock: ssl.SSLSocket) -> None:
        """Begin the next step. The connection is not read from until it has ended."""
        self._connection.pause()
        run = partial(self._handshakes.threads.run, partial(self._work, sock), self._ended)
        if self._has_entered:
            return run()
        self._has_entered = True
        self._handshakes.enter(self, run)

    def _work(self, sock: ssl.SSLSocket) -> bytes | None:
        with self._using_socket:
            if self._abandoned:
                return None
            sock.do_handshake()
            return sock.getpeercert(binary_form=True)

    def _ended(self, certificate: bytes | None, error: BaseException | None) -> None:
        if self._abandoned:
            return
        self._handshakes.leave(self)
        try:
            self._stream.step_ended(error)
        except OSError as failure:
            return self._connection.close(failure)
        if error is None:
            self._on_established(self._connection, certificate)
        self._connection.resume()

    def abandon(self) -> None:
        """Wait for a step that is running: once the socket is closed, its descriptor may be another client's."""
        with self._using_socket:
            self._abandoned = True
        self._handshakes.leave(self)
