"""Where a broker listens: all of its listeners or none, and what became of the sockets at the end."""

from __future__ import annotations

import socket
import sys
from types import SimpleNamespace
from typing import Any

import pytest

from kbroker.config import Settings
from kbroker.errors import StartError
from kbroker.net.listening import listen
from kbroker.server.listeners import Listeners
from tests.support.peers import free_ports
from tests.support.storage import ManualClock, scheduler_on


class Net:
    """Notes what it is to watch, and what no more."""

    listen = staticmethod(listen)

    def __init__(self) -> None:
        self.watched: dict[Any, Any] = {}

    def accept(self, sock: Any, on_socket: Any) -> None:
        self.watched[sock] = on_socket

    def forget(self, sock: Any) -> None:
        del self.watched[sock]


def endpoints(net: Net, *ports: int, **options: str) -> Listeners:
    listeners = [f"L{number}://127.0.0.1:{port}" for number, port in enumerate(ports)]
    settings = Settings.load(
        {
            "listeners": ",".join(listeners),
            "advertised.listeners": ",".join(each.replace(":0", ":1234") for each in listeners),
            "listener.security.protocol.map": ",".join(
                f"L{number}:PLAINTEXT" for number in range(len(ports))
            ),
            "inter.broker.listener.name": "L0",
        }
        | options
    )
    clock = ManualClock()
    return Listeners(settings, net=net, clock=clock, queue=scheduler_on(clock).background)


def is_open(port: int) -> bool:
    with socket.socket() as sock:
        return sock.connect_ex(("127.0.0.1", port)) == 0


def test_bound_listeners_know_their_real_ports():
    net = Net()
    one = endpoints(net, 0, 0)
    assert () == one.bound

    one.bind()
    one.open_to_clients()

    ports = [endpoint.port for endpoint in one.bound]
    assert ["L0", "L1"] == [endpoint.listener for endpoint in one.bound]
    assert [True, True] == [is_open(port) for port in ports]
    one.close()
    assert [False, False] == [is_open(port) for port in ports]
    assert ports == [endpoint.port for endpoint in one.bound]


def test_only_the_listener_of_other_brokers_is_open_during_the_start_on_linux():
    net, ports = Net(), free_ports(2)
    voters = f"0@127.0.0.1:{ports[0]},1@127.0.0.1:1,2@127.0.0.1:2"
    one = endpoints(net, *ports, **{"node.id": "0", "kbroker.cluster.voters": voters})
    early = ports[:1] if sys.platform == "linux" else list(ports)

    one.bind()
    one.serve_peers(SimpleNamespace(listeners=("L0",)))
    assert early == list(filter(is_open, ports)) == [sock.getsockname()[1] for sock in net.watched]

    one.open_to_clients()
    one.serve(SimpleNamespace(add=print), "dispatcher")
    assert ports == list(filter(is_open, ports)) == [sock.getsockname()[1] for sock in net.watched]
    one.close()


def test_no_listener_stays_open_when_one_cannot_bind(monkeypatch):
    made: list[socket.socket] = []
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        one = endpoints(Net(), 0, taken.getsockname()[1])
        bind = socket.socket.bind
        monkeypatch.setattr(socket.socket, "bind", lambda sock, *rest: made.append(sock) or bind(sock, *rest))
        with pytest.raises(StartError, match="is already in use"):
            one.bind()

    assert [-1] == [sock.fileno() for sock in made[:1]]
    assert () == one.bound


def test_accepted_sockets_are_handed_over_with_their_listeners_name():
    net, came = Net(), []
    one = endpoints(net, 0, 0)
    one.bind()
    assert {} == net.watched

    def add(sock: Any, address: Any, listener: str, dispatcher: Any, secure: Any) -> None:
        came.append((sock, address, listener, dispatcher, secure))

    one.serve(SimpleNamespace(add=add), "dispatcher")
    for on_socket in net.watched.values():
        on_socket("socket", "address")

    assert [("socket", "address", name, "dispatcher", None) for name in ("L0", "L1")] == came
    for _ in range(2):
        one.close()
    assert {} == net.watched
