"""Connections that a dispatcher serves for an `InMemoryBroker`, with a budget. The loop goes round by hand."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kbroker.net.buffers import Budget, Buffers
from kbroker.net.connection import Connection
from kbroker.net.split_frame import BUDGET_STEP
from kbroker.protocol.frames import decode_response, encode_request
from kbroker.protocol.messages import RESPONSES
from kbroker.protocol.messages.api_versions import ApiVersionsRequest
from kbroker.server.apis import APIS, Api
from kbroker.server.dispatch import Dispatcher, Peer
from tests.support.fake_net import Wire
from tests.support.in_memory_broker import CALLER, InMemoryBroker

LIMIT = BUDGET_STEP
TURNS_MAX = 10_000  # of a loop, for one request


class Stand:
    """Connections that are served in a house, with a budget for all; what its handlers leave to do is done by hand."""

    def __init__(self, house: InMemoryBroker, apis: Mapping[int, Api] = APIS, **options: Any) -> None:
        self.house = house
        self.buffers = Buffers(Budget(LIMIT))
        self._dispatcher = Dispatcher(house.services, apis, **options)

    def wire(self) -> Wire:
        wire = Wire(
            on_frame=self._dispatcher.on_frame,
            buffers=self.buffers,
            turn=self.house.broker.turn,
            frame_size_max=100 << 20,
        )
        wire.connection.context = Peer(
            CALLER["listener"], CALLER["principal"], ip=CALLER["ip"], dispatcher=self._dispatcher
        )
        return wire

    def finish(self) -> None:
        self.house.loop.finish()
        self.house.broker.settle()


def passed(connection: Connection) -> int:
    """The Produce requests that the connection's broker has read on the fast path."""
    return passed_by(connection.context.dispatcher)


def passed_by(dispatcher: Dispatcher) -> int:
    rows = dispatcher._served.values()
    return sum(row.fast_path.served for row in rows if row.fast_path is not None)


def pieces(message: Any, version: int) -> list[bytes]:
    """A request in reads of 64 KiB: its frame gets a buffer of its own."""
    data = b"".join(encode_request(message, version, 1, None))
    return [data[at : at + (1 << 16)] for at in range(0, len(data), 1 << 16)]


class Served:
    """One connection of many requests, and another whose requests are answered meanwhile."""

    def __init__(self, house: InMemoryBroker) -> None:
        self.house = house
        self.stand = Stand(house)
        self.wire = self.stand.wire()
        self.other = self.stand.wire()
        self.pauses = 0  # of the work under way

    async def ask(self, message: Any, version: int) -> Any:
        """The response. One that stands behind it is answered behind it, and one of the other connection before."""
        self.begin(message, version)
        await self.finish()
        return self.response(message, version)

    def begin(self, message: Any, version: int) -> None:
        self.pauses = 0
        behind = b"".join(pieces(ApiVersionsRequest(), 0))
        self.wire.arrive(*pieces(message, version), behind)
        self.other.arrive(behind)
        assert (0, 1) == (len(self.wire.responses()), len(self.other.responses()))
        self.other.sock.sent.clear()

    async def step(self) -> bool:
        """A turn of the loop; whether there is still something to do."""
        if not self.house.loop.driver.running:
            return False
        self.pauses += 1
        self.house.step()
        return True

    async def finish(self) -> None:
        for _ in range(TURNS_MAX):
            if not await self.step():
                self.house.broker.settle()
                return self.wire.run()
        raise AssertionError("it never ends")

    def response(self, message: Any, version: int) -> Any:
        first, second = self.wire.responses()
        self.wire.sock.sent.clear()
        decode_response(RESPONSES[ApiVersionsRequest.API_KEY], 0, memoryview(second))
        return decode_response(RESPONSES[message.API_KEY], version, memoryview(first))[1]


def wires(house: InMemoryBroker, count: int) -> list[Wire]:
    """Connections of one loop, whose requests are served in the house."""
    dispatcher = Dispatcher(house.services, APIS)
    buffers = Buffers(Budget(-1))
    made = []
    for _ in range(count):
        wire = Wire(on_frame=dispatcher.on_frame, buffers=buffers, turn=house.broker.turn)
        wire.connection.context = Peer(CALLER["listener"], CALLER["principal"])
        made.append(wire)
    return made
