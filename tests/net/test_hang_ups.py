"""Clients that disconnect while the broker does not read from them: the loop sleeps, and their connections are closed."""

from __future__ import annotations

import asyncio
import select
import socket
import struct
import sys
from collections.abc import Callable, Iterator

import pytest

from kbroker.net.buffers import SHARED_SIZE, Budget, Buffers
from kbroker.net.connection import Connection
from kbroker.net.responses import PENDING_REQUESTS_MAX, Slot
from kbroker.turn import Turn
from tests.support.fake_net import frame
from tests.support.loops import loop_of
from tests.support.storage import ManualThreads

REQUEST = frame(b"0123456789")
ROUNDS = 20
BUDGET = 1 << 20


def reset(client: socket.socket) -> None:
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client.close()


def end(client: socket.socket) -> None:
    client.close()


def end_one_way(client: socket.socket) -> None:
    client.shutdown(socket.SHUT_WR)


GOING = pytest.mark.parametrize("go", [reset, end, end_one_way])


class Taker:
    """A frame that takes memory from the budget, and keeps it."""

    def grant(self, size: int) -> None:
        raise AssertionError("it waits for nothing")


class House:
    """A loop, and one connection on it over TCP."""

    def __init__(self, kind: str) -> None:
        self.turn = Turn()
        self.loop, self.net = loop_of(kind, self.turn)
        with socket.create_server(("127.0.0.1", 0)) as listening:
            self.client = socket.create_connection(listening.getsockname())
            self.sock, _ = listening.accept()
        self.sock.setblocking(False)
        self.buffers = Buffers(Budget(BUDGET))
        self.frames = 0
        self.ends: list[BaseException | None] = []
        self.serve: Callable[[Connection], object] = lambda connection: None
        self.connection = Connection(
            self.sock,
            "peer:1",
            net=self.net,
            turn=self.turn,
            threads=ManualThreads(),
            buffers=self.buffers,
            frame_size_max=1 << 20,
            on_frame=self._on_frame,
            on_close=lambda connection, error: self.ends.append(error),
        )

    def _on_frame(self, connection: Connection, view: memoryview, start: int, end: int) -> None:
        self.frames += 1
        self.serve(connection)

    def rounds(self) -> None:
        """Let the loop turn a few times: what has arrived on the loopback is served."""

        async def turn() -> None:
            frames = -1
            while frames != self.frames:  # on a busy machine the requests of one read take many turns
                frames = self.frames
                for _ in range(ROUNDS):
                    await asyncio.sleep(0)

        self.loop.run_until_complete(turn())

    def sleeps(self) -> bool:
        """Return whether the loop would wait now: no socket has an event."""
        events = select.poll()
        events.register(self.loop._selector, select.POLLIN)
        return not events.poll(0)

    def close(self) -> None:
        self.connection.close()
        self.client.close()
        self.loop.close()


KINDS = ["LoopNet", *(["SelectorNet"] if sys.platform == "linux" else [])]


@pytest.fixture(params=KINDS)
def house(request) -> Iterator[House]:
    made = House(request.param)
    yield made
    made.close()


@pytest.fixture
def told() -> Iterator[House]:
    """A loop that reports the end of a connection that is not read from."""
    if sys.platform != "linux":
        pytest.skip("only epoll tells of it")
    made = House("SelectorNet")
    yield made
    made.close()


def pauses(connection: Connection) -> None:
    connection.pause()


def leaves_all_pending(connection: Connection) -> None:
    connection.responses.put(Slot())


# what stops us from reading, and how many requests it takes
STOPS = pytest.mark.parametrize(
    ("stop", "requests"), [(pauses, 1), (leaves_all_pending, PENDING_REQUESTS_MAX)]
)


@GOING
@STOPS
def test_the_loop_sleeps_after_a_client_disconnected_that_is_not_read_from(house, go, stop, requests):
    house.serve = stop
    house.client.sendall(REQUEST * requests)
    house.rounds()
    assert requests == house.frames

    go(house.client)
    house.rounds()

    assert house.sleeps()


@GOING
def test_the_loop_sleeps_after_a_client_disconnected_and_left_requests(house, go):
    house.connection.pause()
    house.client.sendall(REQUEST * 2)

    go(house.client)
    house.rounds()

    assert house.sleeps()
    assert ([], 0) == (house.ends, house.frames)


def test_a_socket_that_is_readable_when_reading_stops_is_not_taken_for_closed(told):
    """Both sockets are ready in the same turn, and the request on the first one stops reading from the second."""
    (first, asks), (second, goes) = socket.socketpair(), socket.socketpair()
    ends: list[str] = []

    def stop_reading() -> None:
        first.recv(1)
        told.net.watch(second, None, None, lambda: ends.append("told"))

    told.net.watch(first, stop_reading)
    told.net.watch(second, lambda: ends.append("read"))
    asks.send(b"x")
    goes.send(b"x")
    told.rounds()
    assert [] == ends

    goes.close()
    told.rounds()

    assert (["told"], True) == (ends, told.sleeps())
    for sock in (first, second):
        told.net.forget(sock)
        sock.close()
    asks.close()


@GOING
@STOPS
def test_the_connection_of_a_client_that_disconnects_during_a_pause_is_closed(told, go, stop, requests):
    told.serve = stop
    told.client.sendall(REQUEST * requests)
    told.rounds()

    go(told.client)
    told.rounds()

    assert [None] == told.ends


@GOING
def test_requests_that_a_disconnected_client_has_left_are_handled_after_the_pause(house, go):
    """A client that sends Produce with acks=0 and disconnects must not lose records because it was paused."""
    house.connection.pause()
    house.client.sendall(REQUEST * 2)
    go(house.client)
    house.rounds()

    house.connection.resume()
    house.rounds()

    assert (2, 1) == (house.frames, len(house.ends))
    assert house.sleeps()


@GOING
def test_requests_that_were_read_before_a_pause_are_handled_after_it(house, go):
    house.serve = lambda connection: connection.pause() if house.frames == 1 else None
    house.client.sendall(REQUEST * 3)
    house.rounds()
    assert 1 == house.frames

    go(house.client)
    house.rounds()
    assert ([], True) == (house.ends, house.sleeps())
    house.connection.resume()
    house.rounds()

    assert (3, 1) == (house.frames, len(house.ends))


@GOING
def test_a_client_that_disconnects_while_its_request_waits_for_memory_releases_its_share(told, go):
    budget = told.buffers.budget
    all_of_it, more = Taker(), Taker()  # one is never stopped by the limit
    assert budget.reserve(all_of_it, BUDGET)
    assert budget.reserve(more, 1)
    told.client.sendall((1 << 20).to_bytes(4, "big") + bytes(SHARED_SIZE - 4))
    told.rounds()
    assert [told.connection._receiver._split_frame] == list(budget._waiting)

    go(told.client)
    told.rounds()

    assert ([None], {}, True) == (told.ends, budget._waiting, told.sleeps())


def test_each_pause_of_a_disconnected_client_checks_its_socket_once(house):
    """A client above its quota that has left many requests is paused again after each of them."""
    house.serve = pauses
    house.client.sendall(REQUEST * 5)
    house.rounds()
    reset(house.client)

    for count in range(1, 5):
        house.rounds()
        assert (count, True) == (house.frames, house.sleeps())
        house.connection.resume()
    house.rounds()

    assert 5 == house.frames


@GOING
def test_a_client_that_disconnects_before_it_took_its_responses_has_its_connection_closed(house, go):
    response = bytes(1 << 20)
    house.serve = lambda connection: connection.responses.put(response)
    house.client.sendall(REQUEST * 20)
    house.rounds()
    unsent = house.frames < 20
    assert unsent, "the socket's buffers hold them all"

    go(house.client)
    house.rounds()

    if go is end_one_way:  # it may still read them
        assert ([], True) == (house.ends, house.sleeps())
    else:
        assert 1 == len(house.ends)
