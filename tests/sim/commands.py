"""`Command`: one run of a `kbroker` subcommand, as a process of its own on the simulated network.

The subcommand and its client are the product's code. This module replaces only what is below them: asyncio's transport,
the clock and stderr.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack, contextmanager, suppress
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from kbroker.cli.common import Failure, Session
from kbroker.client.connection import Address
from kbroker.client.errors import ClientError
from kbroker.client.settings import ClientSettings
from kbroker.errors import KafkaError
from tests.sim.cluster import CLIENTS_IP, SimCluster
from tests.sim.world.network import SimNet, Socket
from tests.sim.world.scheduler import WALL_MS_AT_START, Process, Violation

Subcommand = Callable[[Session], Coroutine[Any, Any, None]]

# The modules whose deadlines and decisions depend on the time.
_TIMED = (
    "kbroker.client.cluster",
    "kbroker.client.admin.topics_and_configs",
    "kbroker.client.consuming.fetching",
    "kbroker.cli.restore.meter",
    "kbroker.cli.restore.expiry",
)


@contextmanager
def running_commands(sim: SimCluster) -> Iterator[None]:
    """Give commands the virtual clock, and add their notices to the log."""
    clock = SimpleNamespace(
        monotonic=lambda: sim.now, time_ns=lambda: WALL_MS_AT_START * 10**6 + int(sim.now * 1e9)
    )

    def echo(text: str, err: bool = False) -> None:
        if (process := sim.scheduler.current) is not None:
            sim.log.note(process.name, text)

    with ExitStack() as stack:
        for module in _TIMED:
            stack.enter_context(patch(f"{module}.time", clock))
        stack.enter_context(patch("click.echo", echo))
        try:
            yield
        finally:
            _unwind_commands(sim)


def _unwind_commands(sim: SimCluster) -> None:
    """End the commands that a failed run has left. Their cleanup awaits, so their coroutines cannot just be closed."""
    for process in sim.scheduler.processes:
        if isinstance(process, Command):
            process.kill()
        else:
            process.paused = True
    with suppress(Violation):
        sim.run(1)


class Command(Process):
    """A subcommand with `--yes -o json`. `on_request` is called with the number of each request that it sends."""

    def __init__(
        self, sim: SimCluster, name: str, on_request: Callable[[int], None] = lambda number: None
    ) -> None:
        super().__init__(sim.scheduler, name)
        self.document: Any = None  # what it has printed on stdout
        self.error = ""  # empty if it has exited with status 0
        self._sim = sim
        self._net = SimNet(sim.network, self, CLIENTS_IP)
        self._numbers, self._on_request = itertools.count(1), on_request
        self._ended = asyncio.Event()
        self._transports: list[_Transport] = []
        self._has_exited = False

    async def run(self, subcommand: Subcommand) -> Command:
        """Wait until the subcommand has ended. Raises what would end the real command with a traceback."""
        addresses = [Address(each.ip, each.port) for each in self._sim.brokers]
        self._sim.random.shuffle(addresses)
        session = Session(ClientSettings(tuple(addresses)), "json", yes=True)
        session.document = lambda value: setattr(self, "document", value)
        self._task = self.create_task(subcommand(session))
        self._task.add_done_callback(lambda _: self._ended.set())
        await self._ended.wait()
        try:
            if not self._has_exited:
                self._task.result()
        except asyncio.CancelledError:
            self.error = "interrupted"
        except (Failure, KafkaError, ClientError) as error:
            self.error = str(error) or repr(error)
        self._exit()
        self._sim.log.note(self.name, self.error or f"succeeded: {self.document}")
        return self

    def interrupt(self) -> None:
        """Press Ctrl-C."""
        self.call_soon(self._task.cancel)

    def kill(self) -> None:
        """End the process without any cleanup. Brokers may still get the requests that it has sent."""

        def die() -> None:
            if not self._has_exited:
                self.error = "killed"
                self._exit()
                self._ended.set()

        self.call_soon(die)

    def _exit(self) -> None:
        """Cut the process off. Its tasks still unwind, so that none is left for the garbage collector."""
        self._has_exited = True
        for transport in self._transports:
            transport.abort()
        self._task.cancel()

    async def create_connection(self, protocol_factory, host, port, **tls):
        """Open a connection, as `asyncio.open_connection` asks its loop to."""
        if self._has_exited:
            raise asyncio.CancelledError
        connected = self.create_future()

        def done(sock: Socket | None, error: OSError | None) -> None:
            if connected.cancelled():
                return sock and sock.close()
            return connected.set_exception(error) if sock is None else connected.set_result(sock)

        self._net.connect(host, port, done)
        sock, protocol = await connected, protocol_factory()
        if self._has_exited:
            sock.close()
            raise asyncio.CancelledError
        transport = _Transport(self._net, sock, protocol, lambda: self._on_request(next(self._numbers)))
        self._transports.append(transport)
        protocol.connection_made(transport)
        return transport, protocol


class _Transport(asyncio.Transport):
    """A simulated socket below asyncio's streams. Its write buffer has no limit."""

    def __init__(
        self, net: SimNet, sock: Socket, protocol: asyncio.Protocol, on_write: Callable[[], None]
    ) -> None:
        super().__init__()
        self._net, self._sock, self._protocol, self._on_write = net, sock, protocol, on_write
        self._unsent = bytearray()

    def write(self, data: bytes) -> None:
        self._unsent += data
        self._on_write()
        self._send()

    def is_closing(self) -> bool:
        return self._sock.closed

    def abort(self, error: OSError | None = None) -> None:
        if not self._sock.closed:
            self._sock.close()
            self._net.process.call_soon(self._protocol.connection_lost, error)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Do nothing."""

    def _send(self) -> None:
        try:
            del self._unsent[: self._sock.send(self._unsent)]
        except BlockingIOError:
            pass
        except OSError as error:
            return self.abort(error)
        return self._net.watch(self._sock, self._receive, self._send if self._unsent else None)

    def _receive(self) -> None:
        try:
            data = self._sock.recv(1 << 20)
        except OSError as error:
            return self.abort(error)
        return self._protocol.data_received(data) if data else self.abort()
