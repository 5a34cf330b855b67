"""Workloads that change the cluster's state: topics, configs, quotas, replicas and leaders.

A request that fails may still take effect, at any later time. So each name is written once.
"""

from __future__ import annotations

import itertools

from kbroker.cluster.changes.stored import Stored, newest_first
from kbroker.errors import ErrorCode
from kbroker.protocol.messages.own import AlterMovesRequest
from tests.sim.broker import DATA_DIR, SimBroker
from tests.sim.runs.stage import Stage, Workload
from tests.sim.world.scheduler import require

CONFIG, VALUE = "max.message.bytes", "54321"
QUOTA = "producer_byte_rate"


class Topics(Workload):
    """Creates topics, gives each a config and a record, and deletes the older ones."""

    is_admin = True

    def __init__(self, stage: Stage) -> None:
        super().__init__(stage, "topics")
        self._names = (f"passing{number}" for number in itertools.count())
        self._created: dict[str, bool] = {}  # and whether its config was acknowledged
        self._deleted: list[str] = []

    async def step(self) -> None:
        if len(self._created) > 1:
            name = self.random.choice(list(self._created))
            del self._created[name]
            await self.client.delete_topic(name, at=self.client.any_broker())
            self._deleted.append(name)
            self.stage.counts["topics deleted"] += 1
        else:
            await self.attempt(self._create(next(self._names)), ErrorCode.INVALID_REPLICATION_FACTOR)

    async def _create(self, name: str) -> None:
        client = self.client
        await client.create_topic(name, 1, self.random.choice((1, 3)), at=client.any_broker())
        self._created[name] = False
        await client.set_config(name, CONFIG, VALUE, at=client.any_broker())
        self._created[name] = True
        self.stage.counts["topics created and configured"] += 1
        await client.produce(name, 0, b"makes a folder", at=await client.leader(name, 0))

    async def verify(self) -> None:
        self.client.disconnect()  # a connection from before a power cut fails at its next use
        for broker in self.stage.sim.brokers:
            listed = [topic.name for topic in (await self.client.metadata(at=broker)).topics]
            for name, configured in self._created.items():
                require(name in listed, f"topic lost: {name} on {broker}")
                value = await self.client.config(name, CONFIG, at=broker)
                require(value == VALUE or not configured, f"config lost: of {name} on {broker}")
            for name in self._deleted:
                require(name not in listed, f"deleted topic is back: {name} on {broker}")
                require(
                    not broker.disk.exists(f"{DATA_DIR}/{name}-0/partition.metadata"),
                    f"folder left: of {name} on {broker}",
                )
            self._check_change_list(broker)
        await self.client.retry(lambda: self._create(next(self._names)))

    def _check_change_list(self, broker: SimBroker) -> None:
        """Check that each acknowledged change has an entry, unless the list has dropped entries."""
        changes = broker.state.parts.changes.stored
        found = {(entry.name, entry.action) for entry in map(Stored.entry, newest_first(changes, 0))}
        wanted = {(name, "delete") for name in self._deleted} | {(name, "create") for name in self._created}
        wanted |= {(name, "alter") for name, configured in self._created.items() if configured}
        require(changes.dropped[0] or wanted <= found, f"entries lost: {wanted - found} on {broker}")
        self.stage.counts[
            "change lists that were full" if changes.dropped[0] else "change lists checked"
        ] += 1


class Quotas(Workload):
    is_admin = True

    def __init__(self, stage: Stage) -> None:
        super().__init__(stage, "quotas")
        self._rates = itertools.count(1000)
        self._acknowledged: list[int] = []

    async def step(self) -> None:
        rate = next(self._rates)
        await self.client.set_quota(f"app{rate}", QUOTA, rate, at=self.client.any_broker())
        self._acknowledged.append(rate)
        self.stage.counts["quotas set"] += 1

    async def verify(self) -> None:
        for rate in self._acknowledged:
            require(rate == await self.client.quota(f"app{rate}", QUOTA), f"quota lost: of app{rate}")


class Moves(Workload):
    """Moves partitions to other brokers, changes the number of their replicas, cancels that, and elects leaders."""

    rest_seconds_max = 6.0
    is_admin = True

    def __init__(self, stage: Stage, partitions: list[tuple[str, int]]) -> None:
        super().__init__(stage, "moves")
        self._partitions = partitions

    async def step(self) -> None:
        tp, at, kind = self.random.choice(self._partitions), self.client.any_broker(), self.random.random()
        if kind < 0.4 and not self.stage.keeps_replicas:
            await self.attempt(self._reassign(tp), ErrorCode.INVALID_REPLICA_ASSIGNMENT)
        elif 0.4 <= kind < 0.6:
            cancel = self.client.reassign(*tp, None, at=at)
            await self.attempt(
                cancel, ErrorCode.NO_REASSIGNMENT_IN_PROGRESS, ErrorCode.INVALID_REPLICA_ASSIGNMENT
            )
        else:
            await self.client.elect_preferred(*tp, at=at)
            self.stage.counts["preferred leaders elected"] += 1

    async def _reassign(self, tp: tuple[str, int]) -> None:
        size = len(self.stage.sim.brokers)
        replicas = self.random.sample(range(size), self.random.choice((2, 3, 3, size)))
        await self.client.reassign(*tp, replicas, at=self.client.any_broker())
        self.stage.counts["reassignments"] += 1


class Balances(Workload):
    """Begins and cancels balances, where there are more brokers than replicas."""

    rest_seconds_max = 6.0
    is_admin = True

    def __init__(self, stage: Stage) -> None:
        super().__init__(stage, "balances")

    async def run(self) -> None:
        if len(self.stage.sim.brokers) > 3:
            await super().run()

    async def step(self) -> None:
        await self.client.ask_controller(AlterMovesRequest(balance=True, cancel=self.random.random() < 0.25))
