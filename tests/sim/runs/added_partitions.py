"""The workload of a consumer with `auto.offset.reset=latest`, whose topic gains partitions that are written to at once."""

from __future__ import annotations

import asyncio
from functools import partial
from weakref import WeakKeyDictionary

from kbroker.cluster.state import Change
from kbroker.errors import ErrorCode
from kbroker.groups.coordinator import ADDITION_SECONDS
from kbroker.protocol.messages.topics import CreatePartitionsRequest, CreatePartitionsTopic
from tests.sim.broker import SimBroker
from tests.sim.runs.consumers import JOIN_AGAIN, Consumer
from tests.sim.runs.stage import Stage
from tests.sim.world.scheduler import require

TOPIC = "orders"
PARTITIONS_MAX = 4


class LatestConsumer(Consumer):
    """Reads every acknowledged record of the added partitions, although it starts at the end where it has no offset.

    Brokers remember an addition only in memory. A coordinator is excused if it did not apply the addition while it
    held a lease, as after a restart, or if the addition is old. Runs count these cases.
    """

    rest_seconds_max = 1.0
    group = "latest"

    def __init__(self, stage: Stage) -> None:
        super().__init__(stage, "latest", {TOPIC: 1})
        self._has_committed = False
        self._written: set[tuple[int, int]] = set()  # partition and offset
        self._read: set[tuple[int, int]] = set()
        self._excused: set[int] = set()
        # For each life of a broker, the time at which it applied each added partition with a lease.
        self._witnessed: WeakKeyDictionary[object, dict[int, float]] = WeakKeyDictionary()
        for broker in stage.sim.brokers:
            broker.observers.append(self._observe)

    def _restart(self) -> None:
        super()._restart()
        self._positions: dict[int, int] = {}

    def _observe(self, broker: SimBroker) -> None:
        if broker.opened and broker.node not in self._witnessed:
            self._witnessed[broker.node] = {}
            broker.node.cluster.on_change(partial(self._applied, broker))

    def _applied(self, broker: SimBroker, change: Change) -> None:
        for topic, added in change.partitions_added:
            if topic.name == TOPIC and broker.serving and broker.node.membership.leased():
                self._witnessed[broker.node].update(dict.fromkeys(added, self.stage.sim.now))

    @property
    def _partitions(self) -> int:
        topic = self.stage.states.state.topics.get(TOPIC)
        return 0 if topic is None else len(topic.partitions)

    async def step(self) -> None:
        if not self._partitions:
            creating = self.client.create_topic(TOPIC, 1, 3, at=self.client.any_broker())
            await self.attempt(creating, ErrorCode.TOPIC_ALREADY_EXISTS, ErrorCode.INVALID_REPLICATION_FACTOR)
        may_grow = self._has_committed and self._partitions < PARTITIONS_MAX and not self.stage.over
        if may_grow and self.random.random() < 0.5:
            await self.attempt(
                self._grow(), ErrorCode.INVALID_PARTITIONS, ErrorCode.INVALID_REPLICATION_FACTOR
            )
        if (newest := self._partitions - 1) > 0:
            self._written.add((newest, await self.client.produce(TOPIC, newest, b"order")))
        # Half of the steps leave the records for later, so that faults come between an addition and its first read.
        if not self._has_committed or self.random.random() < 0.5:
            await self._poll()

    async def verify(self) -> None:
        while len(self._positions) < self._partitions or any(
            self._positions[at] <= offset for at, offset in self._written
        ):
            await self.attempt(self._poll())
            await asyncio.sleep(0.3)
        skipped = sorted(each for each in self._written - self._read if each[0] not in self._excused)
        require(not skipped, f"record skipped in an added partition: {skipped}")

    async def _grow(self) -> None:
        grown = CreatePartitionsTopic(name=TOPIC, count=self._partitions + 1, assignments=None)
        request = CreatePartitionsRequest(topics=[grown], timeout_ms=2000)
        await self.client.call(request, lambda response: response.results[0], self.client.any_broker())

    async def _poll(self) -> None:
        self._owned = self._assigned
        await self._beat()
        for _, partition in sorted(self._assigned):
            await self.attempt(self._consume(partition), ErrorCode.STALE_MEMBER_EPOCH, *JOIN_AGAIN)

    async def _consume(self, partition: int) -> None:
        client, tp = self.client, (TOPIC, partition)
        if partition not in self._positions:
            self._positions[partition] = await self._start_of(partition)
        records = await self.fetch(tp, self._positions[partition], await client.leader(*tp))
        if records:
            self._read.update((partition, each.offset) for each in records)
            self._positions[partition] = records[-1].offset + 1
            self.stage.counts["records consumed in added partitions"] += len(records)
        if records or not self._has_committed:
            member = {"member": self._id, "generation": self._epoch}
            coordinator = await client.coordinator(self.group)
            await client.commit(self.group, *tp, self._positions[partition], at=coordinator, **member)
            self._has_committed = True

    async def _start_of(self, partition: int) -> int:
        """Return the committed offset, or else the end of the partition."""
        coordinator = await self.client.coordinator(self.group)
        committed = await self.client.committed(self.group, TOPIC, partition, at=coordinator)
        if committed >= 0:
            return committed
        witnessed = self._witnessed.get(coordinator.node, {}) if coordinator.opened else {}
        if (
            partition
            and self.stage.sim.now > witnessed.get(partition, -ADDITION_SECONDS) + ADDITION_SECONDS / 2
        ):
            self._excused.add(partition)
            self.stage.counts["additions that no coordinator remembered"] += 1
        return await self.client.list_offset(TOPIC, partition)
