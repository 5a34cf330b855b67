from __future__ import annotations

import asyncio
import socket
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from kbroker.net import listening as module
from kbroker.net.listening import bind
from kbroker.net.threads import LoopThreads
from kbroker.turn import Turn
from tests.support.loops import loop_of

LIMIT_S = 60.0
KINDS = ["LoopNet", *(["SelectorNet"] if sys.platform == "linux" else [])]


class House:
    """A loop, a net on it, and a pair of sockets: `ours` is watched, `theirs` is the peer's."""

    def __init__(self, kind: str) -> None:
        self.turn = Turn()
        self.loop, self.net = loop_of(kind, self.turn)
        self.ours, self.theirs = socket.socketpair()
        for sock in (self.ours, self.theirs):
            sock.setblocking(False)
        self.seen: list[Any] = []

    def read(self) -> None:
        self.seen.append(self.ours.recv(100))

    def write(self) -> None:
        self.seen.append("writable")

    def until(self, there: Callable[[], Any]) -> None:
        """Let the loop run until something is there."""

        async def wait() -> None:
            while not there():
                await asyncio.sleep(0)

        self.loop.run_until_complete(asyncio.wait_for(wait(), LIMIT_S))

    def rounds(self, count: int = 20) -> None:
        """Let the loop turn a few times."""

        async def turn() -> None:
            for _ in range(count):
                await asyncio.sleep(0)

        self.loop.run_until_complete(turn())

    def close(self) -> None:
        if self.ours.fileno() >= 0:
            self.net.forget(self.ours)
        self.ours.close()
        self.theirs.close()
        self.loop.close()


@pytest.fixture(params=KINDS)
def house(request) -> Iterator[House]:
    made = House(request.param)
    yield made
    made.close()


def test_read_is_called_while_the_socket_is_watched_for_reading(house):
    house.net.watch(house.ours, house.read)
    house.theirs.send(b"one")
    house.until(lambda: house.seen)

    house.net.watch(house.ours, None)
    house.theirs.send(b"two")
    house.rounds()
    assert [b"one"] == house.seen

    house.net.watch(house.ours, house.read)
    house.until(lambda: len(house.seen) > 1)
    assert [b"one", b"two"] == house.seen


def test_write_is_called_while_the_socket_is_watched_for_writing(house):
    house.net.watch(house.ours, house.read, house.write)
    house.until(lambda: house.seen)

    house.net.watch(house.ours, house.read)
    house.rounds()
    seen = len(house.seen)
    house.rounds()

    assert ["writable"] * seen == house.seen


def test_read_is_called_when_the_peer_closes(house):
    house.net.watch(house.ours, house.read)
    house.theirs.close()

    house.until(lambda: house.seen)

    assert b"" == house.seen[0]


def test_a_peer_that_closes_while_its_socket_is_not_watched_is_noticed_later(house):
    house.net.watch(house.ours, None)
    house.theirs.close()
    house.rounds()

    house.net.watch(house.ours, house.read)
    house.until(lambda: house.seen)

    assert b"" == house.seen[0]


def test_a_socket_that_is_no_longer_watched_causes_no_calls(house):
    house.net.watch(house.ours, house.read, house.write)
    house.net.forget(house.ours)
    house.theirs.send(b"x")

    house.rounds()

    assert [] == house.seen


def test_a_read_callback_may_stop_watching_its_own_socket(house):
    def read() -> None:
        house.read()
        house.net.forget(house.ours)
        house.ours.close()

    house.net.watch(house.ours, read, house.write)
    house.theirs.send(b"x")
    house.until(lambda: b"x" in house.seen)
    before = len(house.seen)

    house.rounds()

    assert before == len(house.seen)


def test_work_that_a_socket_callback_asks_for_is_done_at_the_end_of_the_turn(house):
    class Sender:
        def send_out(self) -> None:
            house.seen.append("sent")

        def failed(self, error: BaseException) -> None:
            raise error

    def read() -> None:
        house.read()
        house.turn.send(Sender())

    house.net.watch(house.ours, read)
    house.theirs.send(b"x")

    house.until(lambda: "sent" in house.seen)

    assert [b"x", "sent"] == house.seen


def test_work_that_an_asyncio_callback_asks_for_is_done_before_the_loop_sleeps(house):
    class Sender:
        def send_out(self) -> None:
            house.seen.append("sent")

        def failed(self, error: BaseException) -> None:
            raise error

    house.loop.call_soon(house.turn.send, Sender())

    house.until(lambda: house.seen)

    assert ["sent"] == house.seen


def test_timers_run_while_sockets_are_busy(house):
    """A flood of events on the broker's sockets must not delay asyncio's timers."""

    rang: list[bool] = []

    def read() -> None:
        house.read()
        house.theirs.send(b"x")
        if len(house.seen) == 2:  # from here on they are
            house.loop.call_later(0.01, rang.append, True)

    house.net.watch(house.ours, read)
    house.theirs.send(b"x")

    async def wait() -> None:
        while not rang:
            await asyncio.sleep(0.001)

    house.loop.run_until_complete(asyncio.wait_for(wait(), LIMIT_S))

    assert [True] == rang


def test_threads_wake_a_loop_whose_sockets_are_busy(house):
    def read() -> None:
        house.read()
        house.theirs.send(b"x")

    house.net.watch(house.ours, read)
    house.theirs.send(b"x")
    threads = LoopThreads(house.net)
    done: list[Any] = []
    threads.run(lambda: 42, lambda result, error: done.append((result, error)))

    house.until(lambda: done)
    threads.stop()

    assert [(42, None)] == done


def test_asyncios_own_sockets_work_beside_the_brokers(house):
    async def echo() -> bytes:
        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writer.write(await reader.read(10))
            await writer.drain()
            writer.close()

        server = await asyncio.start_server(serve, "127.0.0.1", 0)
        reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
        writer.write(b"hello")
        got = await reader.read(10)
        writer.close()
        server.close()
        return got

    house.net.watch(house.ours, house.read)
    house.theirs.send(b"x")

    assert b"hello" == house.loop.run_until_complete(asyncio.wait_for(echo(), LIMIT_S))
    house.until(lambda: house.seen)


def test_connections_are_accepted(house):
    listening = bind("127.0.0.1", 0)
    accepted: list[Any] = []
    house.net.accept(listening, lambda sock, peer: accepted.append(sock))
    clients = [socket.create_connection(listening.getsockname()) for _ in range(100)]

    house.until(lambda: len(accepted) == len(clients))

    assert all(not sock.getblocking() for sock in accepted)
    house.net.forget(listening)
    for sock in (listening, *accepted, *clients):
        sock.close()


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="there are no sockets of both families here")
def test_a_client_of_a_socket_for_both_families_has_its_plain_ipv4_address(house):
    with socket.create_server(("::", 0), family=socket.AF_INET6, dualstack_ipv6=True) as listening:
        listening.setblocking(False)
        peers: list[Any] = []
        house.net.accept(listening, lambda sock, peer: (peers.append(peer), sock.close()))
        with socket.create_connection(("127.0.0.1", listening.getsockname()[1])) as client:
            house.until(lambda: peers)

            assert [client.getsockname()] == peers
        house.net.forget(listening)


def link_local() -> str | None:
    """Return a link-local address of this machine, if it has one."""
    table = Path("/proc/net/if_inet6")
    for line in table.read_text().splitlines() if table.exists() else ():
        digits, *_, interface = line.split()
        if digits.startswith("fe80"):
            return f"{':'.join(digits[at : at + 4] for at in range(0, 32, 4))}%{interface}"
    return None


@pytest.mark.skipif(link_local() is None, reason="this machine has no link-local address")
def test_a_link_local_address_can_be_listened_on():
    with bind(link_local(), 0) as listening:
        assert listening.getsockname()[3]


def test_a_listener_pauses_while_the_process_has_no_descriptors_left(house, monkeypatch):
    """EMFILE leaves the connection in the queue: trying again at once would spin."""
    monkeypatch.setattr(module, "ACCEPT_REST_SECONDS", 0.01)

    class Full:
        tries = 0

        def __init__(self) -> None:
            self.real = bind("127.0.0.1", 0)

        def fileno(self) -> int:
            return self.real.fileno()

        def accept(self) -> Any:
            Full.tries += 1
            if Full.tries <= 2:
                raise OSError(24, "Too many open files")
            return self.real.accept()

    listening = Full()
    accepted: list[Any] = []
    house.net.accept(listening, lambda sock, peer: accepted.append(sock))
    client = socket.create_connection(listening.real.getsockname())

    house.until(lambda: accepted)

    assert 3 <= Full.tries <= 4
    house.net.forget(listening)
    for sock in (listening.real, client, *accepted):
        sock.close()


def fail() -> None:
    raise RuntimeError("ours")


@pytest.mark.parametrize("how", ["reading", "writing"])
def test_a_socket_whose_callback_fails_is_no_longer_watched_and_the_others_are(house, how, caplog):
    other_ours, other_theirs = socket.socketpair()
    seen: list[bytes] = []
    house.theirs.send(b"x")
    other_theirs.send(b"y")
    if how == "reading":
        house.net.watch(house.ours, fail)
    else:
        house.net.watch(house.ours, None, fail)
    house.net.watch(other_ours, lambda: seen.append(other_ours.recv(10)))

    house.until(lambda: seen)
    house.rounds()

    [record] = caplog.records
    assert "socket callback failed" in record.getMessage()
    assert record.exc_info
    house.net.watch(house.ours, house.read)  # it may be watched again
    house.until(lambda: house.seen)
    house.net.forget(other_ours)
    other_ours.close()
    other_theirs.close()


def test_a_connection_that_cannot_be_set_up_is_closed_and_the_listener_accepts_others(house, caplog):
    listening = bind("127.0.0.1", 0)
    accepted: list[Any] = []

    def serve(sock: Any, peer: Any) -> None:
        house.net.watch(sock, lambda: None)
        if not accepted:
            accepted.append(None)
            fail()
        accepted.append(sock)
        house.net.watch(sock, lambda: house.seen.append(sock.recv(10)))

    house.net.accept(listening, serve)
    clients = [socket.create_connection(listening.getsockname()) for _ in range(2)]
    clients[1].send(b"hello")
    clients[0].settimeout(LIMIT_S)

    house.until(lambda: house.seen)

    assert b"" == clients[0].recv(10)
    assert [b"hello"] == house.seen
    assert ["connection not served"] == [record.getMessage().split(" peer=")[0] for record in caplog.records]
    house.net.forget(accepted[1])
    house.net.forget(listening)
    for sock in (listening, accepted[1], *clients):
        sock.close()


class Broken:
    """An item of the turn whose methods all fail, `failed` included."""

    write_out = begin = settle = send_out = staticmethod(fail)

    def failed(self, error: BaseException) -> None:
        raise error


def test_an_item_whose_failed_method_fails_too_does_not_end_the_turn(house, caplog):
    class Good:
        def send_out(self) -> None:
            house.seen.append("sent")

    for ask in (house.turn.write, house.turn.sync, house.turn.settle, house.turn.send):
        ask(Broken())
    house.turn.send(Good())

    house.until(lambda: house.seen)

    assert 4 == len(caplog.records)
    assert not house.turn.busy


def test_the_error_of_blocking_work_is_delivered(house):
    threads = LoopThreads(house.net)
    done: list[Any] = []

    def fail() -> None:
        raise OSError(5, "Input/output error")

    threads.run(fail, lambda result, error: done.append(error))
    house.until(lambda: done)
    threads.stop()

    assert "Input/output error" in str(done[0])
