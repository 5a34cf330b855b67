"""`InsideClient`: a client that calls the handlers of a broker in this process instead of using a socket.

Its requests need no login, certificate or ACL. Faults do not hit them, and the timeline does not show them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from kbroker.client.connection import Address, Connection
from kbroker.client.memo import Memo
from kbroker.node.node import Node
from kbroker.protocol.frames import SIZE_BYTES, decode_response, encode_response
from kbroker.protocol.wire import Message
from kbroker.server.apis import APIS, OWN_APIS
from kbroker.server.call import Call, Caller
from kbroker.storage.segments.region import Region
from kbroker.testing.client import Client

# Passes a request with the given API version to the broker, and returns the response.
Ask = Callable[[Message, int], Awaitable[Any]]


class InsideClient(Client):
    """A client that sends all requests to `ask`, whatever address the broker advertises."""

    is_own = True

    def __init__(self, address: Address, ask: Ask) -> None:
        super().__init__([address])
        self._inside = ask

    async def _connect(self, address: Address) -> Connection:
        connection = _InsideConnection(address, self._inside)
        await connection.negotiate()
        return connection


class _InsideConnection(Connection):
    """A connection without a socket, which never fails."""

    def __init__(self, address: Address, ask: Ask) -> None:
        self.address, self._inside = address, ask
        self.admit = self.cluster_id = self._failed = self._sasl = None
        self._asked = True

    async def _ask(self, request: Message, version: int, within: float, memo: Memo | None = None) -> Any:
        return await self._inside(request, version)

    async def close(self) -> None:
        """Do nothing, because there is no socket to close."""


async def respond(node: Node, caller: Caller, request: Message, version: int) -> Any:
    """Pass a request to its handler, and return the response. Must run in the broker's event loop."""
    handler = (APIS.get(request.API_KEY) or OWN_APIS[request.API_KEY]).load()
    call = Call(version, caller)
    response = await node.services.driver.respond(call, handler(node.services, call, request))
    # The handler may return some fields as encoded bytes. Encode and decode the response, so that the caller gets every
    # field decoded.
    frame = encode_response(response, version, 0)
    if not isinstance(frame, bytes):
        frame = b"".join(map(_bytes_of, frame))
    return decode_response(type(response), version, memoryview(frame)[SIZE_BYTES:])[1]


def _bytes_of(part: Any) -> Any:
    """Return the bytes of a response's part. The records of a Fetch are still in their file."""
    if not isinstance(part, Region):
        return part
    view = memoryview(bytearray(part.size))
    part.file.read_into(view, part.at)
    return view
