"""`InsideClient`: an `ExternalBroker` that calls the handlers of a broker in this process instead of using a socket.

Its requests need no login, certificate or ACL. Faults do not hit them, and the timeline does not show them.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from kbroker.node.node import Node
from kbroker.protocol.frames import SIZE_BYTES, decode_response, encode_response
from kbroker.protocol.wire import Message
from kbroker.server.apis import APIS, OWN_APIS
from kbroker.server.call import Call, Caller
from kbroker.storage.segments.region import Region
from kbroker.testing.contents import Address
from kbroker.testing.external import ExternalBroker

# Runs a function in the broker's thread, and returns its result, awaited if it is a coroutine.
InBroker = Callable[[Callable[[Node], Any]], Any]


class InsideClient(ExternalBroker):
    """A client that calls the broker's request handlers directly. `call` runs a function in the broker's thread."""

    def __init__(self, bootstrap_servers: str, call: InBroker, caller: Caller) -> None:
        super().__init__(bootstrap_servers)
        self._call = call
        self._caller = caller

    def _wire(self, at: Address) -> Any:
        return self

    def ask(self, request: Message, version: int) -> Any:
        """Pass a request to its handler, and return the response."""
        handler = (APIS | OWN_APIS)[request.API_KEY].load()

        async def handle(node: Node) -> Any:
            call = Call(version, self._caller)
            response = await node.services.driver.respond(call, handler(node.services, call, request))
            # The handler may return some fields as encoded bytes. Encode and decode the response, so that the caller gets
            # every field decoded.
            frame = encode_response(response, version, 0)
            if not isinstance(frame, bytes):
                frame = b"".join(map(_bytes_of, frame))
            return decode_response(type(response), version, memoryview(frame)[SIZE_BYTES:])[1]

        return self._call(handle)


def _bytes_of(part: Any) -> Any:
    """Return the bytes of a response's part. The records of a Fetch are still in their file."""
    if not isinstance(part, Region):
        return part
    view = memoryview(bytearray(part.size))
    part.file.read_into(view, part.at)
    return view
