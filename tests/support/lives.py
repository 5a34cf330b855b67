"""`Life`: a whole `Node` in the test's event loop, on a disk in memory, without clients and real threads."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import Any

from kbroker.config import Settings
from kbroker.errors import DiskFailed
from kbroker.net.listening import listen
from kbroker.net.loop import LoopClock
from kbroker.node.node import Node
from kbroker.seams import Clock
from kbroker.turn import Turn
from tests.support.memory_disk import MemoryDisk


class NoNet:
    """Sockets are bound, and nobody comes."""

    listen = staticmethod(listen)

    def __init__(self) -> None:
        self.listening: list[Any] = []
        self.steps: list[str] = []

    def accept(self, sock: Any, on_socket: Callable[[Any, Any], None]) -> None:
        self.steps.append("accept")
        self.listening.append(sock)

    def forget(self, sock: Any) -> None:
        self.listening.remove(sock)


class SoonThreads:
    """Work is done in the loop, one piece a turn of it."""

    def __init__(self) -> None:
        self.hang = False  # what is asked for from now on never ends

    def pool(self, name: str, threads_max: int, *, low_priority: bool = False) -> SoonThreads:
        return self

    def run(self, work: Callable[[], Any], done: Callable[[Any, BaseException | None], None]) -> None:
        if not self.hang:
            asyncio.get_running_loop().call_soon(self._do, work, done)

    def _do(self, work: Callable[[], Any], done: Callable[[Any, BaseException | None], None]) -> None:
        try:
            result = work()
        except Exception as error:
            done(None, error)
        else:
            done(result, None)


class Life:
    """A node on a disk in memory, from start to stop, abandon or crash."""

    def __init__(self, disk: MemoryDisk, clock: Clock | None = None, **values: str) -> None:
        self.net, self.turn, self.threads = NoNet(), Turn(), SoonThreads()
        self.failures: list[DiskFailed | None] = []  # those of which the node told whoever runs it
        loop = asyncio.get_running_loop()
        self.turn.wake = lambda: loop.call_soon(self.turn.run)
        options = {"listeners": "PLAINTEXT://127.0.0.1:0", "node.id": "1", "log.dirs": "/data"}
        named = {name.replace("_", "."): value for name, value in values.items()}
        self.node = Node(
            Settings.load(options | named),
            net=self.net,
            turn=self.turn,
            clock=clock or LoopClock(loop),
            threads=self.threads,
            disk=disk,
            random=random.Random(disk.operations),
            on_failure=lambda: self.failures.append(self.node.failure),
        )

    async def start(self) -> Node:
        await asyncio.wait_for(self.node.start(), 60)
        return self.node

    async def stop(self) -> None:
        await asyncio.wait_for(self.node.stop(), 60)
