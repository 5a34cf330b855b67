"""`AdminPort`: accepts and serves the admin port's connections, with limits on their number and duration."""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable
from http import HTTPStatus
from typing import Any

from kbroker.admin import http
from kbroker.cooperative import Job, Queue, Resume, Steps
from kbroker.errors import StartError
from kbroker.model import host_port
from kbroker.net.taken_ports import LIST_ADDRESSES, LIST_PORTS
from kbroker.observe import logs
from kbroker.seams import Clock, Net, Timer

logger = logs.get_logger("admin")

# The maximum number of open connections. Prometheus and the kubelet use one or two each. At the limit, the oldest
# connection that is not a scrape is closed, so that idle connections cannot block a health check.
CONNECTIONS_MAX = 32
# The maximum number of concurrent scrapes, each of which holds all partitions' values in memory. Further scrapes get a
# 503.
SCRAPES_MAX = 4
# The timeouts for receiving the request and for sending the response. Prometheus gives up after 10 s by default.
REQUEST_SECONDS_MAX = 5.0
EXCHANGE_SECONDS_MAX = 30.0
# How long to wait for the client to close after the response. Closing a socket with unread input resets the connection,
# and the client could then lose the response.
GOODBYE_SECONDS_MAX = 1.0
READ_BYTES = 4096
# Sending this many bytes, about one time series, counts as one item of work for the scheduler.
BYTES_PER_ITEM = 64

Respond = Callable[[http.Request, str], http.Response]


class AdminPort:
    """The admin port's HTTP server. `respond` is called with each request and the client's IP address."""

    def __init__(
        self, host: str, port: int, respond: Respond, *, net: Net, clock: Clock, queue: Queue
    ) -> None:
        # If the port is 0, `open` replaces it with the port that was bound.
        self.port = port
        self._host = host
        self._respond = respond
        self._net = net
        self._clock = clock
        self._queue = queue
        self._sockets: list[Any] = []
        self._exchanges: dict[_Exchange, None] = {}  # the open connections, oldest first

    def open(self) -> None:
        """Bind the port, and serve requests until `close`. Raises StartError if binding fails."""
        try:
            self._sockets = self._net.listen(self._host, self.port)
        except OSError as error:
            raise StartError(self._why_not(error)) from None
        self.port = self._sockets[0].getsockname()[1]
        for sock in self._sockets:
            self._net.accept(sock, self._accepted)
        logger.info("admin port open", address=host_port(self._host or "0.0.0.0", self.port))

    def _why_not(self, error: OSError) -> str:
        if error.errno == errno.EADDRINUSE:
            return (
                f"port {self.port} (kbroker.admin.port) is already in use. Choose another port, or stop "
                "the other process. A broker that is stopping keeps its ports for several seconds. "
                f"To find the process, run `{LIST_PORTS}`"
            )
        if error.errno == errno.EACCES:
            return f"kbroker.admin.port={self.port} requires permission to use ports below 1024. Choose a higher port"
        return (
            f"kbroker.admin.host={self._host} is not an address of this machine ({error.strerror}). Use "
            f"localhost, 0.0.0.0, or an address listed by `{LIST_ADDRESSES}`"
        )

    def close(self) -> None:
        """Stop listening, and close all connections. Idempotent."""
        for sock in self._sockets:
            self._net.forget(sock)
            sock.close()
        self._sockets.clear()
        for exchange in list(self._exchanges):
            exchange.close()

    def _accepted(self, sock: Any, address: Any) -> None:
        if len(self._exchanges) >= CONNECTIONS_MAX:
            next(each for each in self._exchanges if not each.is_scrape).close()
        exchange = _Exchange(
            sock,
            lambda request: self._respond_within_limit(request, str(address[0])),
            self._exchanges.pop,
            net=self._net,
            clock=self._clock,
            queue=self._queue,
        )
        self._exchanges[exchange] = None

    def _respond_within_limit(self, request: http.Request, client: str) -> http.Response:
        response = self._respond(request, client)
        if isinstance(response.content, str) or sum(each.is_scrape for each in self._exchanges) < SCRAPES_MAX:
            return response
        return http.Response(
            HTTPStatus.SERVICE_UNAVAILABLE,
            f"{SCRAPES_MAX} scrapes are already in progress. Try again later\n",
        )


class _Exchange:
    """One admin connection, which reads a request, sends the response, and closes."""

    def __init__(
        self,
        sock: Any,
        respond: Callable[[http.Request], http.Response],
        on_closed: Callable[[_Exchange], object],
        *,
        net: Net,
        clock: Clock,
        queue: Queue,
    ) -> None:
        self.is_scrape = False  # true while a streamed response (/metrics) is being sent
        self._sock = sock
        self._respond = respond
        self._on_closed = on_closed
        self._net = net
        self._clock = clock
        self._queue = queue
        self._conversation = http.Conversation()
        self._sending: Job[None] | None = None
        self._timer: Timer | None = None
        self._end_in(REQUEST_SECONDS_MAX, self._too_slow)
        net.watch(sock, self._read)

    def _end_in(self, seconds: float, call: Callable[[], None]) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._clock.call_at(self._clock.monotonic() + seconds, call)

    def _read(self) -> None:
        try:
            received = self._sock.recv(READ_BYTES)
        except (BlockingIOError, InterruptedError):
            return
        except OSError:
            received = b""
        if not received:
            return self.close()
        try:
            request = self._conversation.receive(received)
        except http.BadRequest as refusal:
            return self._refuse(refusal)
        if request is not None:
            self._send(self._respond(request))

    def _too_slow(self) -> None:
        why = f"the request did not arrive within {REQUEST_SECONDS_MAX:.0f} s"
        self._refuse(http.BadRequest(HTTPStatus.REQUEST_TIMEOUT, why))

    def _refuse(self, refusal: http.BadRequest) -> None:
        self._send(http.Response(refusal.status, f"{refusal}\n"))

    def _send(self, response: http.Response) -> None:
        self.is_scrape = not isinstance(response.content, str)
        self._end_in(EXCHANGE_SECONDS_MAX, self.close)
        self._net.watch(self._sock, None)
        writing = self._write(self._conversation.send(response))
        self._sending = Job(writing, self._queue, self._sent, expected=(Exception,))
        self._sending.start()

    def _write(self, parts: http.Parts) -> Steps[None]:
        """Generate and send the response one chunk at a time. Close the connection if the client has disconnected."""
        for part in parts:
            if isinstance(part, int):
                yield part
                continue
            unsent = memoryview(part)
            while unsent:
                try:
                    unsent = unsent[self._sock.send(unsent) :]
                except (BlockingIOError, InterruptedError):
                    yield self._until_writable
                except OSError:
                    return self.close()
            yield 1 + len(part) // BYTES_PER_ITEM
        return None

    def _until_writable(self, resume: Resume) -> None:
        def writable() -> None:
            self._net.watch(self._sock, None)
            resume(None, None)

        self._net.watch(self._sock, None, writable)

    def _sent(self, error: BaseException | None) -> None:
        if error is None:
            return self._say_goodbye()
        # Close without sending the final HTTP chunk, so that the client can tell that the response is incomplete.
        logger.exception("scrape failed", error)
        return self.close()

    def _say_goodbye(self) -> None:
        """Half-close the connection, and discard input until the client closes or GOODBYE_SECONDS_MAX has passed."""
        self.is_scrape = False
        try:
            self._sock.shutdown(socket.SHUT_WR)
        except OSError:
            return self.close()
        self._end_in(GOODBYE_SECONDS_MAX, self.close)
        self._net.watch(self._sock, self._read_end)

    def _read_end(self) -> None:
        try:
            if self._sock.recv(READ_BYTES):
                return
        except (BlockingIOError, InterruptedError):
            return
        except OSError:
            pass
        self.close()

    def close(self) -> None:
        """Close the connection immediately, and cancel any response in progress. Idempotent."""
        if self._sending is not None:
            self._sending.cancel()
        if self._timer is None:
            return
        self._timer.cancel()
        self._timer = None
        self._net.forget(self._sock)
        self._sock.close()
        self._on_closed(self)
