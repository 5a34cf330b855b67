"""`InMemoryBroker`: the parts that `Node` builds, on a disk in memory and without sockets. The test turns their loop.

broker = InMemoryBroker({"num.partitions": "3"})
broker.create("topic", partitions=2)
answer = await broker.ask(handle_metadata, MetadataRequest(topics=None), version=9)
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import Any
from uuid import UUID

from kbroker.cluster.commands import (
    AlterConfigs,
    ConfigChange,
    CreateTopics,
    DeleteTopics,
    NewTopic,
    RegisterBroker,
)
from kbroker.cluster.features import REPLICATION
from kbroker.cluster.local import LocalLog
from kbroker.cluster.log import ControllerCounts
from kbroker.cluster.state import Topic
from kbroker.config import ResourceType, Settings
from kbroker.config.alter import DELETE, SET, ConfigOp
from kbroker.cooperative import Awaited
from kbroker.errors import ErrorCode
from kbroker.model import BrokerId, Endpoint, new_uuid
from kbroker.net.responses import Slot
from kbroker.node import startup, wiring
from kbroker.node.changes import Changes
from kbroker.observe.health import Health
from kbroker.replication.append_waiters import COMMITTED, WRITTEN
from kbroker.replication.partition import Partition
from kbroker.seams import Disk
from kbroker.server.call import Call
from kbroker.server.large_requests import Driver, response_of
from kbroker.server.quotas.limits import Quotas, Windows
from kbroker.server.services import Services
from tests.support.memory_disk import MemoryDisk
from tests.support.storage import Broker, batch

NODE = BrokerId(1)
CLUSTER_ID = "MkU3OEVBNTcwNTJENDM2Qg"
PLAIN = Endpoint("PLAINTEXT", "broker-1.example", 9092, "PLAINTEXT")
TLS = Endpoint("SSL", "broker-1.example", 9093, "SSL")
CALLER = {
    "software": ("", ""),
    "listener": "PLAINTEXT",
    "principal": "User:ANONYMOUS",
    "client_id": "raw",
    "ip": "127.0.0.1",
    "uses": None,
    "number": 0,
}

TURNS_MAX = 10_000  # of the loop, for one request


class FakeConnection:
    """A connection, as far as handlers touch it; counts who asked for a pause."""

    def __init__(self) -> None:
        self.open = True
        self.stamp: Callable[[Any], None] | None = None
        self.paused = 0

    def stamp_with(self, stamp: Callable[[Any], None] | None) -> None:
        self.stamp = stamp

    def pause(self) -> None:
        self.paused += 1

    def resume(self) -> None:
        self.paused -= 1

    def hold_frame(self, times: int = 1) -> None:
        """Its frames lie in the buffer of all."""


class Loop:
    """A driver of handlers, whose loop goes round by hand. Only the test moves its clock."""

    def __init__(self, broker: Broker | None = None) -> None:
        broker = broker or Broker(MemoryDisk())
        self.clock, self.turn = broker.clock, broker.turn
        self.driver = Driver(broker.scheduler.requests, self.turn)

    def step(self) -> None:
        self.clock.advance(0)
        self.turn.run()

    def finish(self) -> None:
        for _ in range(TURNS_MAX):
            if not self.driver.running:
                return
            self.step()
        raise AssertionError("a handler never ends")


def _begun(propose: Callable[[Any], Coroutine[Any, Any, Any]], command: Any) -> Awaited[Any]:
    """A proposal that a coroutine of the test decides. It ends at once unless that waits for a future."""
    ended: Awaited[Any] = Awaited()
    deciding = propose(command)

    def go_on(_: object = None) -> None:
        try:
            deciding.send(None).add_done_callback(go_on)
        except StopIteration as end:
            ended(end.value)
        except Exception as error:
            ended.fail(error)

    go_on()
    return ended


class InMemoryBroker:
    """A registered broker whose coordinators and background work are not started.

    With `fsync`, threads sync its logs when the test lets them. `parts` replace fields of the handlers' `Services`.
    `after` is a broker that has ended: this one starts on its disk, its clock and its cluster's log.
    """

    def __init__(
        self,
        values: Mapping[str, str] | None = None,
        *,
        disk: Disk | None = None,
        fsync: bool = False,
        level: int = REPLICATION,
        after: InMemoryBroker | None = None,
        **parts: Any,
    ) -> None:
        self.settings = Settings.load({"node.id": str(NODE), "log.dirs": "/data", **(values or {})})
        self.disk = after.disk if after else disk or MemoryDisk()
        self.broker = Broker(self.disk, self.settings.log_dir, fsync=fsync, clock=after and after.clock)
        self.directory, self.clock, self.loop = self.broker.directory, self.broker.clock, Loop(self.broker)
        self.random = self.directory.random
        if after:
            self.random.setstate(after.random.getstate())  # no start may make the names of another
        opened = self.directory.open(NODE, CLUSTER_ID)
        self._log_disk = after._log_disk if after else MemoryDisk()  # spared by the faults of `disk`
        self.log = LocalLog(
            "/cluster",
            node_id=NODE,
            disk=self._log_disk,
            threads=self.broker.threads,
            new_cluster_id=lambda: CLUSTER_ID,
            fsync=False,  # so that commands are applied at once
        )
        self.state = self.log.state
        self.leased = True
        self.failure: BaseException | None = None  # of a handler after its first step
        self.proposed: list[object] = []  # by handlers
        self.responses: list[tuple[str, ErrorCode]] = []  # to `send`
        self.quotas = Quotas(self.clock, windows=Windows(11, 1), mutation_windows=Windows(11, 1))
        self._wired = wired = wiring.build_services(
            self.settings,
            self.directory,
            self.log,
            SimpleNamespace(
                calls=None,
                controller_host=None,
                sightings=list,
                controller_counts=ControllerCounts,
                leased=lambda: self.leased,
            ),
            driver=self.loop.driver,
            quotas=self.quotas,
            health=Health(),
        )
        self.partitions, self.groups = wired.partitions, wired.groups
        self.background = wiring.build_background(wired)
        self.services = self.services_with(**parts)
        changes = Changes(wired)
        changes.follow()
        changes.load_configs()
        for tp in opened.partitions:
            self.partitions.get(*tp)
        self.broker.settle()
        self.register(NODE, PLAIN, TLS, level=level)

    def services_with(self, **parts: Any) -> Services:
        """Return the services with other parts than usual. `propose` is a coroutine function here."""
        return replace(
            self._wired, **parts | {"propose": partial(_begun, parts.get("propose", self.propose))}
        )

    # -- the cluster

    async def propose(self, command: Any) -> Any:
        """Propose a command for a handler, and take note of it."""
        self.proposed.append(command)
        return self._wired.propose(command).result()

    def do(self, command: Any) -> Any:
        """Apply a command now, whatever feature level the brokers know."""
        self.log.propose(command, (applied := Awaited()).resume)
        return applied.result()

    def register(
        self, broker: int, *endpoints: Endpoint, rack: str | None = None, level: int = REPLICATION
    ) -> None:
        floors = startup.epoch_floors(self._wired) if broker == NODE else []
        self.do(
            RegisterBroker(
                broker, UUID(int=broker), UUID(int=100 + broker), endpoints, rack, floors, feature_level=level
            )
        )

    def create(
        self,
        name: str,
        partitions: int = 1,
        *,
        replicas: Sequence[int] = (NODE,),
        configs: Mapping[str, str] | None = None,
    ) -> Topic:
        new = NewTopic(name, new_uuid(self.random), [tuple(replicas)] * partitions, dict(configs or {}))
        [topic] = self.do(CreateTopics([new]))
        assert isinstance(topic, Topic), topic
        return topic

    def delete_topic(self, name: str) -> None:
        self.do(DeleteTopics([self.state.topics[name].id]))

    def set(self, kind: ResourceType, resource: str, name: str, value: str | None) -> None:
        """Set a dynamic config, or delete it."""
        op = ConfigOp(name, DELETE if value is None else SET, value)
        self.do(AlterConfigs([ConfigChange(kind, resource, [op])]))

    # -- partitions

    def get(self, topic: str, index: int = 0) -> Partition:
        found = self.partitions.get(topic, index)
        assert found is not None
        return found

    def produce(self, topic: str, *values: bytes, partition: int = 0) -> None:
        """Append one batch and let the watermark pass it."""
        self.get(topic, partition).append(memoryview(bytearray(batch(*values).view)), WRITTEN)
        self.broker.settle()

    def send(self, partition: Partition, name: str, timeout_ms: int = 30_000) -> None:
        """Append one record. `responses` gets its outcome under `acks=all`."""
        raw = batch(name.encode(), timestamp=self.clock.now_ms)
        appended = partition.append(memoryview(bytearray(raw.view)), COMMITTED)
        partition.when_stored(
            appended, COMMITTED, timeout_ms, lambda code: self.responses.append((name, code))
        )

    # -- handlers

    def call(self, version: int, **caller: Any) -> Call:
        """The facts of a request; `caller` says what is not as usual about who asks."""
        return Call(version, SimpleNamespace(**CALLER | caller))

    async def ask(self, handler: Callable[..., Any], request: Any, *, version: int, **caller: Any) -> Any:
        """What `handler` answers, whether at once or later."""
        return await self.finished(self.begin(handler, self.call(version, **caller), request))

    def begin(self, handler: Callable[..., Any], call: Call, request: Any) -> Any:
        """What `handler` answers in its first step: the response, or a slot."""
        return self.loop.driver.start(call, response_of(handler(self.services, call, request)), self._failed)

    def _failed(self, error: BaseException) -> None:
        self.failure = error

    def step(self) -> None:
        """One turn of the loop."""
        self.loop.step()
        self.broker.settle()

    def settle(self) -> None:
        """Everything that can happen at once has happened, timers that are due included."""
        for _ in range(1000):
            self.broker.settle()
            if all(when > self.clock.monotonic() for when, _ in self.clock.timers):
                return
            self.clock.advance(0)
        raise AssertionError("it never settles")

    async def finished(self, response: Any) -> Any:
        """Wait for the response that `begin` has promised."""
        for _ in range(TURNS_MAX):
            if not isinstance(response, Slot):
                return response
            if response.response is not None:
                return response.response
            self.step()
            if self.failure is not None:
                raise self.failure
            await asyncio.sleep(0)
        raise AssertionError("the answer has not come")
