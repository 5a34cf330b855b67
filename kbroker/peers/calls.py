"""`PeerCalls`: remote calls with opaque payloads between any two brokers, on a connection that the caller opens.

Calls do not use the control connections (links), because those reach only voters, and calls must not delay Raft
messages.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from struct import Struct

from kbroker.cluster.peers import PeerConnections, Purpose
from kbroker.errors import ProtocolError
from kbroker.model import BrokerId
from kbroker.net.connection import Connection
from kbroker.observe import logs
from kbroker.seams import Clock, Timer

logger = logs.get_logger("cluster")

# The header of a call: the frame size, the caller's session id, the call's sequence number and the method.
_CALL = Struct(">i16sqh")
# The header of a response: the frame size and the sequence number of the call.
_RESPONSE_HEADER = Struct(">iq")
_SIZE_BYTES = 4

# The call timeout, which is longer than any method needs. On a timeout, the connection and all its calls fail.
RESPONSE_SECONDS = 10.0
# After a failure to connect to a broker, calls to that broker fail immediately for this long.
PAUSE_SECONDS = 0.1
# The maximum number of calling processes (sessions) whose latest call number is remembered. Above this, the oldest session
# is forgotten.
SESSIONS_MAX = 10_000

OnResponse = Callable[[bytes | None], None]
Handle = Callable[[int, bytes, Callable[[bytes], None]], None]


class PeerCalls:
    """Sends this broker's remote calls to other brokers, and receives their calls."""

    def __init__(self, connections: PeerConnections, *, session: bytes, clock: Clock) -> None:
        self._connections = connections
        self._session = session  # a unique 16-byte id of this process
        self._clock = clock
        self._lines: dict[BrokerId, _Line] = {}
        self._number = 0
        self._newest: dict[bytes, int] = {}  # the number of each session's last executed call
        self._closed = False

    def call(self, to: BrokerId, method: int, request: bytes, done: OnResponse) -> None:
        """Send a call. `done` receives the response, or None if the connection fails."""
        line = self._lines.get(to)
        if line is None or (line.replace_at is not None and self._clock.monotonic() >= line.replace_at):
            line = self._lines[to] = _Line(to, self._clock)
            if not self._closed:
                self._connections.open_connection(
                    to, line.on_open, line.on_frame, line.on_close, Purpose.CALLS
                )
        if self._closed or line.replace_at is not None:
            return done(None)
        self._number += 1
        head = _CALL.pack(_CALL.size - _SIZE_BYTES + len(request), self._session, self._number, method)
        line.send(self._number, head + request, done)

    def give_up(self, broker: BrokerId) -> None:
        """Fail the pending calls to a broker, for example because it was fenced."""
        line = self._lines.pop(broker, None)
        if line is not None:
            line.fail()

    def close(self) -> None:
        """Fail all pending calls, and any later ones."""
        self._closed = True
        for broker in list(self._lines):
            self.give_up(broker)

    def serve(self, handle: Handle) -> None:
        """Pass the calls of other brokers to `handle(method, request, respond)`."""
        self._connections.serve_connections(partial(self._on_call, handle), _log_failure, Purpose.CALLS)

    def _on_call(
        self, handle: Handle, connection: Connection, buffer: memoryview, start: int, end: int
    ) -> None:
        payload = start + _CALL.size - _SIZE_BYTES
        if payload > end:
            raise ProtocolError("a call is missing its header")
        _, session, number, method = _CALL.unpack(bytes(_SIZE_BYTES) + buffer[start:payload])
        # Reject an outdated call, which can arrive late on a connection that the caller has abandoned. A late
        # transaction marker would end the producer's next transaction.
        if number <= self._newest.get(session, 0):
            raise ProtocolError(f"call {number} comes after call {self._newest.get(session, 0)}")
        self._newest[session] = number
        if len(self._newest) > SESSIONS_MAX:
            del self._newest[next(iter(self._newest))]
        handle(method, bytes(buffer[payload:end]), partial(_respond, connection, number))


def _respond(connection: Connection, number: int, payload: bytes) -> None:
    if connection.open:
        connection.responses.put(
            _RESPONSE_HEADER.pack(_RESPONSE_HEADER.size - _SIZE_BYTES + len(payload), number) + payload
        )


def _log_failure(connection: Connection, error: BaseException | None) -> None:
    if error is not None and not isinstance(error, OSError | ProtocolError):
        logger.exception("call between brokers failed", error, broker=connection.context)


class _Line:
    """One connection to a broker, and the calls on it that are waiting for a response."""

    def __init__(self, broker: BrokerId, clock: Clock) -> None:
        self._broker = broker
        self._clock = clock
        self._connection: Connection | None = None
        # Frames queued until the connection is open.
        self._unsent: list[bytes] = []
        # The deadline and callback of each pending call, by call number, oldest first.
        self._waiting: dict[int, tuple[float, OnResponse]] = {}
        self._timer: Timer | None = None
        # The earliest time at which a new connection may be opened. None until this connection has failed.
        self.replace_at: float | None = None

    def send(self, number: int, frame: bytes, done: OnResponse) -> None:
        deadline = self._clock.monotonic() + RESPONSE_SECONDS
        self._waiting[number] = deadline, done
        if self._timer is None:
            self._timer = self._clock.call_at(deadline, self._check_deadline)
        if self._connection is None:
            self._unsent.append(frame)
        else:
            self._connection.responses.put(frame)

    def on_open(self, connection: Connection | None, why: str) -> None:
        if connection is None:
            return self.fail(PAUSE_SECONDS)
        if self.replace_at is not None:
            return connection.close()
        self._connection = connection
        connection.responses.put(b"".join(self._unsent))
        self._unsent = []

    def on_frame(self, connection: Connection, buffer: memoryview, start: int, end: int) -> None:
        payload = start + _RESPONSE_HEADER.size - _SIZE_BYTES
        call = (
            self._waiting.pop(int.from_bytes(buffer[start:payload], "big"), None) if payload <= end else None
        )
        if call is None:
            raise ProtocolError("a response does not match any pending request")
        call[1](bytes(buffer[payload:end]))

    def on_close(self, connection: Connection, error: BaseException | None) -> None:
        _log_failure(connection, error)
        self.fail()

    def _check_deadline(self) -> None:
        self._timer = None
        for deadline, _ in self._waiting.values():
            if deadline <= self._clock.monotonic():
                logger.warning(
                    "a broker does not answer calls", broker=self._broker, seconds=RESPONSE_SECONDS
                )
                return self.fail()
            self._timer = self._clock.call_at(deadline, self._check_deadline)
            return

    def fail(self, pause_seconds: float = 0.0) -> None:
        if self.replace_at is not None:
            return
        self.replace_at = self._clock.monotonic() + pause_seconds
        if self._timer is not None:
            self._timer.cancel()
        if self._connection is not None:
            self._connection.close()
            self._connection = None  # break the reference cycle
        waiting, self._waiting, self._unsent = self._waiting, {}, []
        for _, done in waiting.values():
            try:
                done(None)
            except Exception as error:  # an error boundary: the other callers must still be notified
                logger.exception("the caller of a broker failed", error, broker=self._broker)
