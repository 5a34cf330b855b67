"""`Stage`: what the workloads and the faults of one random run share."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Coroutine
from typing import Any, TypeVar

from kbroker.errors import ErrorCode, KafkaError, ProtocolError
from kbroker.protocol.records import Record
from tests.sim.broker import SimBroker
from tests.sim.checks.cluster_log import StateCheck
from tests.sim.checks.decisions import DecisionCheck
from tests.sim.checks.files import has_damaged_segment
from tests.sim.checks.history import History
from tests.sim.checks.holders import HolderCheck
from tests.sim.checks.replicas import ReplicaCheck
from tests.sim.checks.shares import ShareCheck
from tests.sim.client import SimClient, records_in
from tests.sim.cluster import SimCluster
from tests.sim.runs.repairs import Repairs

T = TypeVar("T")

REQUEST_TIMEOUT_SECONDS = 3.0
TABLE = ("table", 0)  # compacted
REPLICATED = [("events", 0), ("events", 1), TABLE]


class BareStage:
    """A stage without checks."""

    def __init__(self, sim: SimCluster) -> None:
        self.sim = sim
        self.counts: Counter[str] = Counter()  # of faults that took effect, and of what the cluster did
        self.struck: list[SimBroker] = []  # a fault is at work on them
        self.writers: list[SimClient] = []
        self.over = False  # the faults have ended, and workloads begin nothing new
        self._resting: list[asyncio.Event] = []

    @property
    def requests_under_way(self) -> bool:
        """Whether a writing client waits for a response. A consumer nearly always does, so it does not count."""
        return any(client.in_flight for client in self.writers)

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Begin work whose error ends the run."""
        task = self.sim.spawn(work)
        task.add_done_callback(asyncio.Task.result)
        return task

    async def rest(self, seconds_max: float) -> None:
        """Wait for a random time, or until `stir`."""
        woken = asyncio.Event()
        self._resting.append(woken)
        self.sim.scheduler.after(self.sim.random.uniform(0, seconds_max), woken.set)
        await woken.wait()

    def stir(self, within_seconds: float) -> None:
        """Wake the workloads, so that a fault meets requests in all their stages although a run makes few."""
        resting, self._resting = self._resting, []
        for woken in resting:
            self.sim.scheduler.after(self.sim.random.uniform(0, within_seconds), woken.set)


class Stage(BareStage):
    def __init__(self, sim: SimCluster) -> None:
        super().__init__(sim)
        self.states = StateCheck(sim)
        self.replicas = self._check_replicas()
        self.decisions = DecisionCheck(self.replicas)
        self.holders = HolderCheck(self.replicas)
        self.shares = ShareCheck(self.replicas)
        self.repairs = Repairs(sim, self.states, self.replicas, self.counts)
        self.keeps_replicas = False  # no partition is reassigned: liveness is promised for three replicas
        self.ids_have_expired = False  # an idle period was longer than `transactional.id.expiration.ms`
        self.fault_ended_at: dict[tuple[str, SimBroker], float] = {}  # the last one of each kind and victim

    def _check_replicas(self) -> ReplicaCheck:
        return ReplicaCheck(self.sim)


class Workload:
    """A client that takes steps while faults happen, and verifies afterwards what it was told."""

    rest_seconds_max = 3.0
    writes = True
    is_admin = False  # it changes topics, configs or replicas, and takes no part in an idle period

    def __init__(self, stage: Stage, name: str) -> None:
        self.stage = stage
        self.random = stage.sim.random
        self.client = stage.sim.new_client(name)
        self.client.timeout_seconds = REQUEST_TIMEOUT_SECONDS
        self.client.retry_seconds = float("inf")  # the run has a limit
        if self.writes:
            stage.writers.append(self.client)

    async def run(self) -> None:
        while not self.stage.over:
            await self.attempt(self.step())
            await self.stage.rest(self.rest_seconds_max)

    async def step(self) -> None:
        raise NotImplementedError

    async def verify(self) -> None:
        """Check the healed cluster, and that it takes new requests."""

    def reconnect(self) -> None:
        """Close the connections and forget the metadata, as stock clients do within minutes of idleness."""
        self.client.disconnect()
        self.client.forget_routes()

    async def attempt(self, call: Awaitable[T], *expected: ErrorCode) -> T | None:
        """Return a call's result, or None after an `expected` error or one that stock clients retry."""
        try:
            return await call
        except KafkaError as error:
            if not error.code.retriable and error.code not in expected:
                raise
            self.client.forget_routes()
            return None

    async def fetch(self, tp: tuple[str, int], start: int, at: SimBroker, **options: Any) -> list[Record]:
        """Read and check records. Only a replica with a damaged segment may serve others than those that were written."""
        damaged = has_damaged_segment(at, tp)
        fetched = await self.client.fetch(*tp, start, at=at, **options)
        try:
            if records := records_in(fetched.records, start):
                self.stage.replicas.histories[tp].check_read(
                    self.client.name, records, start, records[-1].offset + 1
                )
        except (AssertionError, ProtocolError):
            if not damaged and not has_damaged_segment(at, tp):
                raise
            self.stage.counts["damaged batches served"] += 1
            return []
        return records


class PartitionWorkload(Workload):
    """A workload on one partition."""

    def __init__(self, stage: Stage, topic: str, partition: int) -> None:
        super().__init__(stage, f"{type(self).__name__}-{topic}-{partition}")
        self.tp = (topic, partition)

    @property
    def history(self) -> History:
        return self.stage.replicas.histories[self.tp]
