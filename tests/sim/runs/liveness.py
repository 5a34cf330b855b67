"""`Liveness`: while one broker of three stays faulty, each partition takes writes and serves reads again in time."""

from __future__ import annotations

import asyncio
import itertools

from kbroker.errors import ErrorCode
from tests.sim.broker import SimBroker
from tests.sim.runs.stage import REPLICATED, Stage, Workload
from tests.sim.world.scheduler import require

# A session that is set also bounds the waits for a hanging disk and for an unreached leader.
SESSION_SECONDS = 4.0
OUTAGE_SECONDS_MAX = 3 * SESSION_SECONDS
# A fault may do its harm only when a session or a lease ends. So a write that begins this late must succeed too.
OBSERVED_SECONDS = 1.5 * SESSION_SECONDS
PROBE_SECONDS, RETRY_SECONDS = 1.0, 0.15
# The clients' own waiting counts as outage, so it is short.
REQUEST_TIMEOUT_SECONDS = 1.0
GROUPS = ("probe-0", "probe-1")  # one in each partition of __consumer_offsets


class Liveness:
    def __init__(self, stage: Stage, fault: str) -> None:
        self._stage = stage
        self._fault = fault
        self._probes = [RecordProbe(stage, tp) for tp in REPLICATED] + [
            CommitProbe(stage, each) for each in GROUPS
        ]

    async def connect(self) -> None:
        """Let the clients find their brokers. As stock clients do, they stay there until they get an error."""
        await asyncio.gather(*(probe.step() for probe in self._probes))

    async def check(self) -> None:
        self._stage.sim.log.note("-", f"this fault stays: {self._fault}")
        await asyncio.gather(*map(self._observe, self._probes))

    async def _observe(self, probe: Probe) -> None:
        sim = self._stage.sim
        end, last = sim.now + OBSERVED_SECONDS, False
        while not last:
            began, step = sim.now, asyncio.create_task(probe.step())
            await asyncio.wait([step], timeout=OUTAGE_SECONDS_MAX)
            require(
                step.done(),
                f"outage: {self._fault}: {probe.client.name} waits for its {probe.waits_for} since {began:.1f} s",
            )
            step.result()
            last = began >= end
            await asyncio.sleep(min(PROBE_SECONDS, end - sim.now))


class Probe(Workload):
    """Writes with one client, and reads that with another."""

    def __init__(self, stage: Stage, name: str) -> None:
        super().__init__(stage, name)
        self.reader = Workload(stage, f"{name}-reader")
        self.client.timeout_seconds = self.reader.client.timeout_seconds = REQUEST_TIMEOUT_SECONDS
        self.client.takes_turns = self.reader.client.takes_turns = True
        self.waits_for = ""
        self._numbers = itertools.count()
        self._written: int | None = None  # the last offset

    async def step(self) -> None:
        self.waits_for = "write"
        writing = asyncio.create_task(self._insist(next(self._numbers)))
        while not (await asyncio.wait([writing], timeout=2 * RETRY_SECONDS))[0]:
            if self._written is not None:  # a consumer polls meanwhile, and finds a new leader as early
                await self.reader.attempt(self.read(self._written))
        self.waits_for, self._written = "read", writing.result()
        while not await self.reader.attempt(self.read(self._written)):
            await asyncio.sleep(RETRY_SECONDS)

    async def _insist(self, number: int) -> int:
        while (offset := await self.attempt(self.write(number))) is None:
            await asyncio.sleep(RETRY_SECONDS)
        return offset

    async def write(self, number: int) -> int:
        raise NotImplementedError

    async def read(self, offset: int) -> bool:
        raise NotImplementedError


class RecordProbe(Probe):
    def __init__(self, stage: Stage, tp: tuple[str, int]) -> None:
        super().__init__(stage, "probe-{}-{}".format(*tp))
        self._tp = tp
        self._position = 0

    async def write(self, number: int) -> int:
        value, leader = b"probe %d" % number, await self.client.leader(*self._tp)
        offset = await self.client.produce(*self._tp, value, key=b"probe", at=leader)
        self.stage.replicas.histories[self._tp].check_acknowledged(offset, [value])
        return offset

    async def read(self, offset: int) -> bool:
        """Read on from the last position, as a consumer does: a false leader has no reason to refuse that."""
        reader, history = self.reader, self.stage.replicas.histories[self._tp]
        start = max(self._position or offset, history.deleted_before)
        leader = await reader.client.leader(*self._tp)
        if records := await reader.attempt(
            reader.fetch(self._tp, start, leader), ErrorCode.OFFSET_OUT_OF_RANGE
        ):
            self._position = records[-1].offset + 1
        elif self._sees_a_dead_majority(leader):
            reader.client.forget_routes()  # as after metadata.max.age.ms
        return self._position > offset

    def _sees_a_dead_majority(self, broker: SimBroker) -> bool:
        """Tell whether all connections of a broker are refused. It must serve on, as if the others had ended."""
        sim = self.stage.sim
        routes = [(broker.ip, other.ip) for other in sim.others(broker)]
        return all(route in sim.network.refused and route[::-1] in sim.network.refused for route in routes)


class CommitProbe(Probe):
    async def write(self, number: int) -> int:
        group = self.client.name
        await self.client.commit(group, *REPLICATED[0], number, at=await self.client.coordinator(group))
        return number

    async def read(self, offset: int) -> bool:
        group, client = self.client.name, self.reader.client
        return offset == await client.committed(group, *REPLICATED[0], at=await client.coordinator(group))
