"""`ThreadedHandshake`: a client's TLS handshake in threads.

A handshake takes milliseconds, during which OpenSSL releases the GIL. If handshakes ran on the event loop, a thousand
clients that connect at once would stop all requests and the cluster's heartbeats for seconds. The first step waits in a
`StepQueue`. Later steps go straight to the threads, so a handshake that has begun does not wait behind a burst of new
clients.

The loop may close the connection during a step. The socket must stay open until that step has ended, because its
descriptor could become another client's. The loop does not wait, but lets the thread close the socket.

Invariant: only the holder of `_socket_lock` uses or closes the socket of an unfinished handshake. Nothing waits for that
lock, and it is not released after the close.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from functools import partial
from threading import Lock

from kbroker.net.connection import Connection
from kbroker.net.tls_stream import TlsStream
from kbroker.seams import Threads
from kbroker.security.certificates import PeerCertificate, peer_certificate_of
from kbroker.server.authentication.step_queue import StepQueue

# The default number of Kafka's network threads, in which Kafka runs its TLS handshakes.
HANDSHAKE_THREADS = 3


class ThreadedHandshake:
    """The TLS handshake of one connection.

    Each step runs only after bytes have arrived, so no thread waits for a client.
    """

    def __init__(
        self,
        connection: Connection,
        stream: TlsStream,
        on_established: Callable[[Connection, PeerCertificate | None], None],
        *,
        first_steps: StepQueue,
        threads: Threads,
    ) -> None:
        """Create a handshake that calls `on_established` before any request is read.

        The callback receives the client's verified certificate, or None if the client sent none.
        """
        self._connection = connection
        self._stream = stream
        self._on_established = on_established
        self._first_steps = first_steps
        self._threads = threads
        self._has_asked = False  # whether the first step has been added to `first_steps`
        self._socket_lock = Lock()
        self._abandoned = False

    def step(self, sock: ssl.SSLSocket) -> None:
        """Start the next handshake step, and pause reading from the connection until the step ends."""
        self._connection.pause()
        run = partial(self._threads.run, partial(self._work, sock))
        if self._has_asked:
            return run(self._ended)
        self._has_asked = True
        self._first_steps.add(self._connection, partial(run, self._first_ended))

    def is_queued(self) -> bool:
        """Return whether the first handshake step is still waiting in the queue."""
        return self._connection in self._first_steps

    def abandon(self) -> bool:
        """Stop the handshake, and return whether the caller may close the socket. If not, the running thread closes it."""
        self._first_steps.remove(self._connection)
        # Set the flag before trying the lock, because a thread that holds the lock checks the flag after releasing it.
        self._abandoned = True
        return self._socket_lock.acquire(blocking=False)

    def _work(self, sock: ssl.SSLSocket) -> PeerCertificate | None:
        if not self._socket_lock.acquire(blocking=False):
            return None
        try:
            sock.do_handshake()
            return peer_certificate_of(sock)
        finally:
            self._socket_lock.release()
            if self._abandoned and self._socket_lock.acquire(blocking=False):
                sock.close()

    def _first_ended(self, certificate: PeerCertificate | None, error: BaseException | None) -> None:
        self._first_steps.step_ended()
        self._ended(certificate, error)

    def _ended(self, certificate: PeerCertificate | None, error: BaseException | None) -> None:
        if self._abandoned:
            return
        try:
            self._stream.step_ended(error)
        except OSError as failure:
            return self._connection.close(failure)
        if error is None:
            self._on_established(self._connection, certificate)
        self._connection.resume()
