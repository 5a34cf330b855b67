"""Brokers that have links and nothing else, on one real event loop and on loopback."""

from __future__ import annotations

import asyncio
import uuid
from contextlib import ExitStack

import pytest

from kbroker.children.ports import reserve_port
from kbroker.cluster.peers import Channel
from kbroker.config import Settings
from kbroker.net.loop import LoopClock, new_loop
from kbroker.peers.links import Links
from kbroker.server.listeners import Listeners
from kbroker.turn import Turn
from tests.support.storage import scheduler_on
from tests.support.waiting import eventually

WAIT_SECONDS = 60


class LoopThreads:
    def __init__(self, loop):
        self._loop = loop

    def pool(self, name, threads_max, *, low_priority=False):
        return self

    def run(self, work, done):
        try:
            self._loop.call_soon(done, work(), None)
        except OSError as error:
            self._loop.call_soon(done, None, error)


class NamedNet:
    """The real network with a name server of the test's."""

    def __init__(self, net):
        self._net = net
        self.names = {"127.0.0.1": ["127.0.0.1"]}

    def __getattr__(self, name):
        return getattr(self._net, name)

    def resolve(self, host):
        if host not in self.names:
            raise OSError(-2, "Name or service not known")
        return list(self.names[host])


class Member:
    """One broker's listeners and links, with all that they have reported."""

    def __init__(self, stage, settings, **arguments):
        self.listeners = Listeners(
            settings, net=stage.net, clock=stage.clock, queue=scheduler_on(stage.clock).background
        )
        self.links = links = Links(
            settings,
            incarnation=uuid.uuid4(),
            endpoints=settings.listeners,
            registered=lambda broker: stage.registered.get(broker, ()),
            listening_since=stage.clock.monotonic(),
            members=stage.registered.keys,
            net=stage.net,
            turn=stage.turn,
            clock=stage.clock,
            threads=LoopThreads(stage.loop),
            **arguments,
        )
        self.events, self.messages, self.rejections, self.clients = [], [], [], []
        links.on_connected(lambda peer: self.events.append(("connected", peer)))
        links.on_disconnected(lambda peer: self.events.append(("disconnected", peer)))
        links.on_gone(lambda peer: self.events.append(("gone", peer)))
        links.on_rejected(self.rejections.append)
        for channel in Channel:
            links.on_message(channel, lambda peer, data, at=channel: self.messages.append((peer, at, data)))
        self.listeners.bind()
        self.listeners.serve_peers(links)
        self.listeners.open_to_clients()
        self.listeners.serve(self, None)
        links.start()

    @property
    def connected(self):
        return set(self.links.connected)

    def add(self, sock, address, listener, **_):
        """Stand in for `Connections`: note a client's first bytes, and close."""
        try:
            self.clients.append((listener, sock.recv(100)))
        except BlockingIOError:
            self.clients.append((listener, None))
        sock.close()

    def close_revoked(self, listener, lists):
        """Stand in for `Connections`. No client is connected, because `add` closes each socket."""

    def stop(self):
        self.listeners.close()
        self.links.close()


class Stage:
    def __init__(self, stack):
        self._stack = stack
        self.turn = Turn()
        self.loop, net = new_loop(self.turn)
        stack.callback(self.loop.close)
        self.net = NamedNet(net)
        self.clock = LoopClock(self.loop)
        self.ports = [stack.enter_context(reserve_port()).getsockname()[1] for _ in range(8)]
        self.voters = {n: ("127.0.0.1", self.ports[n]) for n in range(3)}
        self.registered = {}

    def start(self, node_id, options=None, *, at=None, protocol="PLAINTEXT", **arguments):
        listener = f"{protocol}://127.0.0.1:{self.ports[node_id if at is None else at]}"
        settings = Settings.load({"node.id": str(node_id), "listeners": listener, **(options or {})})
        member = Member(self, settings, **{"voters": self.voters, "cluster_id": None, **arguments})
        self._stack.callback(member.stop)
        return member

    def until(self, there):
        def look():
            return there() or self.loop.run_until_complete(asyncio.sleep(0.002))

        eventually(look, limit_s=WAIT_SECONDS, pause_s=0)

    def linked(self, *members):
        ids = {member.links.node_id for member in members}
        self.until(lambda: all(each.connected >= ids - {each.links.node_id} for each in members))
        return members


@pytest.fixture
def stage():
    with ExitStack() as stack:
        yield Stage(stack)
