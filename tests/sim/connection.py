"""A simulated client's connection to one broker: requests go out in order, and several may be in flight."""

from __future__ import annotations

import asyncio
import itertools
from collections import deque
from typing import Any, NamedTuple

from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.frames import SIZE_BYTES, decode_response, encode_request
from kbroker.protocol.messages import RESPONSES
from kbroker.protocol.wire import Message
from tests.sim.world.network import Address, SimNet, Socket
from tests.sim.world.scheduler import Event, Violation


class InFlight(NamedTuple):
    correlation_id: int
    api_key: int
    version: int
    response: asyncio.Future[Any]
    timer: Event


class ClientConnection:
    """A connection. When it breaks or a request times out, all requests in flight fail with NETWORK_EXCEPTION."""

    def __init__(self, net: SimNet, address: Address, client_id: str) -> None:
        self.closed = False
        self.in_flight: deque[InFlight] = deque()
        self._net = net
        self._client_id = client_id
        self._ids = itertools.count()
        self._sock: Socket | None = None
        self._unsent = bytearray()
        self._received = bytearray()
        self._connecting = net.connect(*address, self._connected)

    def send(self, request: Message, version: int, seconds: float) -> asyncio.Future[Any]:
        """Send a request, and return the future of its response."""
        process, correlation_id = self._net.process, next(self._ids)
        response = process.create_future()
        timer = process.call_later(seconds, self.close, f"no response in {seconds:g} s")
        self.in_flight.append(InFlight(correlation_id, request.API_KEY, version, response, timer))
        self._unsent += b"".join(encode_request(request, version, correlation_id, self._client_id))
        if self._sock is not None:
            self._write()
        return response

    def close(self, why: object) -> None:
        self.closed = True
        self._connecting.cancel()
        if self._sock is not None:
            self._sock.close()
        while self.in_flight:
            request = self.in_flight.popleft()
            request.timer.cancel()
            if not request.response.done():
                request.response.set_exception(KafkaError(ErrorCode.NETWORK_EXCEPTION, str(why)))

    def _connected(self, sock: Socket | None, error: OSError | None) -> None:
        self._sock = sock
        if sock is None:
            self.close(error)
        else:
            self._write()

    def _write(self) -> None:
        try:
            del self._unsent[: self._sock.send(self._unsent)]
        except BlockingIOError:
            pass
        except OSError as error:
            self.close(error)
            return
        self._net.watch(self._sock, self._read, self._write if self._unsent else None)

    def _read(self) -> None:
        try:
            data = self._sock.recv(1 << 20)
        except OSError as error:
            self.close(error)
            return
        if not data:
            self.close("closed by the broker")
        received = self._received
        received += data
        while len(received) >= (end := SIZE_BYTES + int.from_bytes(received[:SIZE_BYTES])):
            self._on_response(memoryview(received[SIZE_BYTES:end]))
            del received[:end]

    def _on_response(self, frame: memoryview) -> None:
        request = self.in_flight.popleft()
        request.timer.cancel()
        correlation_id, response = decode_response(RESPONSES[request.api_key], request.version, frame)
        if correlation_id != request.correlation_id:
            raise Violation(f"responses out of order: {correlation_id} came for {request.correlation_id}")
        if not request.response.done():
            request.response.set_result(response)
