"""Services for handler tests: the real cluster log, state and settings on a folder of the test; no sockets, no loop.
With `open_disk` also its partitions.

house = House(tmp_path, {"num.partitions": "3"})
house.create("topic", partitions=2)
answer = await house.ask(handle_metadata, MetadataRequest(topics=None), version=9)
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Coroutine, Mapping, Sequence
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from uuid import UUID

from kbroker.cluster.commands import CreateTopics, DeleteTopics, NewTopic, RegisterBroker
from kbroker.cluster.features import REPLICATION
from kbroker.cluster.local import LocalLog
from kbroker.cluster.state import Change, Topic
from kbroker.config import ResourceType, Settings
from kbroker.cooperative import Awaited
from kbroker.coordination.feature_gate import FeatureGate
from kbroker.groups.coordinator import GroupCoordinator
from kbroker.model import BrokerId, Endpoint, new_uuid
from kbroker.net.responses import Slot
from kbroker.replication.partition import WRITTEN
from kbroker.replication.replicas import Replicas
from kbroker.server.background import BackgroundWorker
from kbroker.server.call import Call
from kbroker.server.fetch_sessions import FetchSessions
from kbroker.server.large_requests import Driver, response_of
from kbroker.server.metadata_cache import MetadataCache
from kbroker.server.producer_ids import ProducerIds
from kbroker.server.quotas.limits import Quotas, Windows
from kbroker.server.services import Services
from kbroker.server.share_sessions import ShareSessions
from kbroker.server.unsupported_clients import UnsupportedClients
from kbroker.storage.files.disk import RealDisk
from kbroker.turn import Turn
from tests.support.memory_disk import MemoryDisk
from tests.support.storage import Broker, ManualClock, batch, scheduler_on

NODE = BrokerId(1)
CLUSTER_ID = "MkU3OEVBNTcwNTJENDM2Qg"
PLAIN = Endpoint("PLAINTEXT", "broker-1.example", 9092, "PLAINTEXT")
TLS = Endpoint("SSL", "broker-1.example", 9093, "SSL")
CALLER = {"listener": "PLAINTEXT", "principal": "User:ANONYMOUS", "client_id": "raw", "ip": "127.0.0.1"}

TURNS_MAX = 10_000  # of the loop, for one request


OPEN: list[House] = []  # those of this test, to be closed at its end: each holds a file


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

    def __init__(self) -> None:
        self.clock, self.turn = ManualClock(), Turn()
        self.driver = Driver(scheduler_on(self.clock).requests, self.turn)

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


class House:
    """One broker's services, and the other brokers that a test registers."""

    def __init__(self, folder: Path, values: Mapping[str, str] | None = None, **services: Any) -> None:
        self.folder = folder
        self.settings = Settings.load({"node.id": "1", "log.dirs": str(folder), **(values or {})})
        self.random = random.Random(1)
        self.clock = ManualClock()
        self.quotas = Quotas(self.clock, windows=Windows(11, 1), mutation_windows=Windows(11, 1))
        self.loop = Loop()
        self.failure: BaseException | None = None  # of a handler after its first step
        self.proposed: list[object] = []
        self.changes: list[Change] = []
        self.log = LocalLog(
            str(folder / "cluster"),
            node_id=NODE,
            disk=RealDisk(),
            threads=SimpleNamespace(run=None),  # type: ignore[arg-type]  # without fsync nothing runs in a thread
            new_cluster_id=lambda: CLUSTER_ID,
            fsync=False,
        )
        self.log.on_change(self._changed)
        OPEN.append(self)
        self.register(NODE, PLAIN, TLS)
        self.services = self.services_with(**services)

    def services_with(self, **given: Any) -> Services:
        """Services with other parts than usual."""
        fields: dict[str, Any] = dict.fromkeys(Services.__dataclass_fields__)
        fields |= {
            "node_id": NODE,
            "settings": self.settings,
            "cluster": self.log,
            "gate": FeatureGate(self.log, self.settings, clock=self.clock, random=self.random),
            "random": self.random,
            "directory": Broker(MemoryDisk()).directory,
            "driver": self.loop.driver,
            "producer_ids": ProducerIds(NODE),
            "quotas": self.quotas,
            "sessions": FetchSessions(0, clock=self.clock, random=self.random),
            "share_sessions": ShareSessions(0, None),
            "metadata_cache": MetadataCache(),
            "unsupported_clients": UnsupportedClients(self.clock),
        }
        propose = partial(_begun, given.get("propose", self.propose))
        return Services(**(fields | given | {"propose": propose}))

    @property
    def state(self) -> Any:
        return self.log.state

    def _changed(self, change: Change) -> None:
        """What Node does with broker configs."""
        self.changes.append(change)
        for kind, name in change.configs_changed:
            if kind == ResourceType.BROKER:
                self.settings.apply_dynamic(name, self.state.config(kind, name))
        if change.quotas_changed:
            self.quotas.load(self.state.quotas)

    async def propose(self, command: Any) -> Any:
        """As Node's: the result, or the error raised."""
        self.proposed.append(command)
        return self.do(command)

    def do(self, command: Any) -> Any:
        """Apply a command now."""
        outcome: list[tuple[Any, BaseException | None]] = []
        self.log.propose(command, lambda result, error: outcome.append((result, error)))
        [(result, error)] = outcome
        if error is not None:
            raise error
        return result

    def register(
        self, broker: int, *endpoints: Endpoint, rack: str | None = None, level: int = REPLICATION
    ) -> None:
        self.do(
            RegisterBroker(
                broker, UUID(int=broker), UUID(int=100 + broker), endpoints, rack, feature_level=level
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

    def delete(self, name: str) -> None:
        self.do(DeleteTopics([self.state.topics[name].id]))

    # The broker's own log directory, for handlers that look at partitions

    def open_disk(self, *, fsync: bool = False, disk: MemoryDisk | None = None) -> None:
        """Host partitions in a real log directory; with `fsync` the broker's threads sync it, when they are let."""
        folder = self.folder / "logs"
        broker = Broker(RealDisk(), str(folder), fsync=fsync) if disk is None else Broker(disk, fsync=fsync)
        broker.directory.open(NODE, CLUSTER_ID)
        self.broker, self.directory = broker, broker.directory
        self.partitions = Replicas(
            NODE,
            self.state,
            settings=self.settings,
            directory=broker.directory,
            turn=broker.turn,
            clock=broker.clock,
            scheduler=broker.scheduler,
        )
        self.log.on_change(self.partitions.apply)
        self.services = self.services_with(
            partitions=self.partitions,
            directory=broker.directory,
            clock=broker.clock,
            turn=broker.turn,
            background=BackgroundWorker(broker.threads),
            groups=GroupCoordinator(
                settings=self.settings,
                state=self.state,
                partitions=self.partitions,
                turn=broker.turn,
                scheduler=broker.scheduler,
                clock=broker.clock,
                threads=broker.threads,
                random=self.random,
            ),
        )

    def produce(self, topic: str, *values: bytes, partition: int = 0) -> None:
        """Append one batch and let the watermark pass it."""
        found = self.partitions.get(topic, partition)
        assert found is not None
        found.append(memoryview(bytearray(batch(*values).view)), WRITTEN)
        self.broker.settle()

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
        if hasattr(self, "broker"):
            self.broker.clock.advance(0)
            self.broker.settle()

    async def finished(self, answer: Any) -> Any:
        """Wait for the response that `begin` has promised."""
        for _ in range(TURNS_MAX):
            if not isinstance(answer, Slot):
                return answer
            if answer.response is not None:
                return answer.response
            self.step()
            if self.failure is not None:
                raise self.failure
            await asyncio.sleep(0)
        raise AssertionError("the answer has not come")
