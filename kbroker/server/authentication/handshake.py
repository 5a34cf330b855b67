"""`ThreadedHandshake`: a client's TLS handshake in threads.

A handshake takes milliseconds, for which OpenSSL releases the GIL. On the event loop, a thousand clients that connect at
once would stop all requests and the cluster's heartbeats for seconds.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from functools import partial
from threading import Lock

from kbroker.net.connection import Connection
from kbroker.net.tls_stream import TlsStream
from kbroker.seams import Threads


class ThreadedHandshake:
    """The handshake of one connection. A step never waits for the client: it runs when bytes have arrived."""

    def __init__(
        self,
        connection: Connection,
        stream: TlsStream,
        threads: Threads,
        on_established: Callable[[Connection, bytes | None], None],
    ) -> None:
        """`on_established` gets the client's verified certificate (DER) or None, before any request is read."""
        self._connection = connection
        self._stream = stream
        self._threads = threads
        self._on_established = on_established
        self._using_socket = Lock()
        self._abandoned = False

    def step(self, sock: ssl.SSLSocket) -> None:
        """Begin the next step. The connection is not read from until it has ended."""
        self._connection.pause()
        self._threads.run(partial(self._work, sock), self._ended)

    def _work(self, sock: ssl.SSLSocket) -> bytes | None:
        with self._using_socket:
            if self._abandoned:
                return None
            sock.do_handshake()
            return sock.getpeercert(binary_form=True)

    def _ended(self, certificate: bytes | None, error: BaseException | None) -> None:
        if self._abandoned:
            return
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
