"""`Doomed`: a topic whose clients keep working until it is deleted, and that remembers what they were told."""

from __future__ import annotations

import asyncio
import itertools
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from uuid import UUID

from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.topics import DeleteTopicsRequest, DeleteTopicState
from kbroker.storage.trash import retentions
from tests.sim.broker import DATA_DIR, SimBroker
from tests.sim.checks.history import History
from tests.sim.checks.restored import RestoredReplicaCheck
from tests.sim.client import EARLIEST
from tests.sim.cluster import SimCluster
from tests.sim.runs.stage import REQUEST_TIMEOUT_SECONDS, Stage
from tests.sim.transactional import SimProducer
from tests.sim.world.scheduler import require

PARTITIONS = range(2)
GROUPS = ("billing", "search")
CONFIG = {"internal.segment.bytes": "250", "max.message.bytes": "5000"}
TRANSACTION_TIMEOUT_MS = 2000


class TrashStage(Stage):
    def __init__(self, sim: SimCluster) -> None:
        super().__init__(sim)
        self.faults: list[asyncio.Task[None]] = []  # those that were aimed at commands

    def _check_replicas(self) -> RestoredReplicaCheck:
        return RestoredReplicaCheck(self.sim, self.states)


@dataclass
class Commits:
    """A group's commits in one partition."""

    acknowledged: list[int] = field(default_factory=lambda: [-1])
    unknown: list[int] = field(default_factory=list)  # may have been written, also after a later commit


class Doomed:
    def __init__(self, stage: TrashStage, name: str) -> None:
        self.stage, self.name, self.random = stage, name, stage.sim.random
        self.id: UUID | None = None
        self.client = self._new_client(name)
        self.commits: dict[tuple[str, int], Commits] = defaultdict(Commits)
        self.transactions_group = f"transactions-{name}"
        self.outcomes: dict[
            bytes, bool
        ] = {}  # by value: whether its transaction has committed, if that is known
        self.deleted_before = [0 for _ in PARTITIONS]  # as a client was told
        self.has_short_retention = False
        self.created_at = stage.sim.now
        self.harmed: list[SimBroker] = list(stage.repairs.unfinished())  # at the creation
        self.in_sync: list[set[int]] = []  # by partition: the replicas that were in sync at every deletion
        self._numbers = itertools.count()
        self._clients: list[asyncio.Task[None]] = []

    def _new_client(self, name: str):
        client = self.stage.sim.new_client(name)
        client.timeout_seconds, client.retry_seconds = REQUEST_TIMEOUT_SECONDS, float("inf")
        self.stage.writers.append(client)
        return client

    @property
    def exists(self) -> bool:
        return self.id in self.stage.states.state.topics_by_id

    def history(self, partition: int) -> History:
        """Return a partition's committed records, which include all acknowledged ones."""
        return self.stage.replicas.by_id.get((self.id, partition)) or History("", compacted=False)

    def start(self, partition: int) -> int:
        """Return the highest log start offset that a partition has had."""
        if self.has_short_retention:
            return self.stage.replicas.highest_starts[self.id, partition]
        return self.deleted_before[partition]

    def possible_offsets(self, group: str, partition: int) -> list[int]:
        """Return the offsets that a group may have, or -1 for none."""
        commits = self.commits[group, partition]
        return [commits.acknowledged[-1], *commits.unknown]

    # -- the topic

    async def create(self) -> None:
        states = self.stage.states
        while self.name not in states.state.topics:
            with suppress(KafkaError):
                at = self.client.any_broker()
                await self.client.create_topic(self.name, len(PARTITIONS), 3, config=CONFIG, at=at)
                continue
            await asyncio.sleep(0.1)
        topic = states.state.topics[self.name]
        self.id, self.in_sync = topic.id, [set(each.replicas) for each in topic.partitions]

    async def delete(self) -> None:
        """Delete the topic while its clients are running, and then stop them."""
        # By id, because a request that arrives late must not delete the restored topic.
        request = DeleteTopicsRequest(topics=[DeleteTopicState(topic_id=self.id.bytes)], timeout_ms=2000)
        while self.exists:
            with suppress(KafkaError):
                await self.client.ask(self.client.any_broker(), request, 6)
            await asyncio.sleep(0.05)
        trashed = self.stage.states.state.trashed.get(self.id)
        require(trashed, f"not in the trash: {self.name}")
        for in_sync, partition in zip(self.in_sync, trashed.partitions, strict=True):
            in_sync &= set(partition.in_sync)
        self.stage.counts["deletions without all replicas in sync"] += any(
            len(each.in_sync) < 3 for each in trashed.partitions
        )
        await self.stop_clients()

    async def delete_records(self) -> None:
        for at in self.random.sample(PARTITIONS, self.random.randint(1, len(PARTITIONS))):
            history = self.history(at)
            before = self.random.randint(self.deleted_before[at], history.end)
            history.deleted_before = max(history.deleted_before, before)
            await self._losing_records(lambda at=at, before=before: self._delete_before(at, before))

    async def _delete_before(self, partition: int, before: int) -> None:
        while True:
            try:
                await self.client.delete_records(self.name, partition, before)
                self.deleted_before[partition] = before
                return
            except KafkaError as error:  # a new leader's high watermark may lag
                if error.code is not ErrorCode.OFFSET_OUT_OF_RANGE:
                    raise
                await asyncio.sleep(0.1)

    async def shorten_retention(self) -> None:
        """Wait until retention has deleted records, and sometimes correct the config."""
        # A broker that crashes in a new topic's first second has not saved its retention, and cannot notice the change.
        replicas = [self.stage.sim[id] for id in sorted(set().union(*self.in_sync))]
        for _ in range(20):
            if all(self._has_saved_retention(each) for each in replicas):
                break
            await asyncio.sleep(0.1)
        else:
            return
        name, value = self.random.choice((("retention.ms", "100"), ("retention.bytes", "300")))
        self.has_short_retention = True
        for at in PARTITIONS:
            self.history(at).deleted_before = 1 << 60
            self.stage.replicas.highest_starts[self.id, at] = 0

        async def shorten() -> None:
            await self.client.set_config(self.name, name, value)
            await asyncio.sleep(self.random.uniform(0.5, 1.5))
            for at in PARTITIONS:
                self.deleted_before[at] = await self.client.list_offset(self.name, at, EARLIEST)
            if self.random.random() < 0.5:
                await self.client.set_config(self.name, name, "-1")

        await self._losing_records(shorten)

    def _has_saved_retention(self, broker: SimBroker) -> bool:
        saved = broker.disk.synced_files(f"{DATA_DIR}/trash")
        return str(self.id).encode() in saved.get(retentions.FILE, b"")

    async def _losing_records(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run `work`. Only the replicas that are in sync meanwhile are sure to keep what it deletes."""
        self.note_in_sync()
        await work()
        self.note_in_sync()

    def note_in_sync(self) -> None:
        for in_sync, view in zip(
            self.in_sync, self.stage.states.state.topics_by_id[self.id].partitions, strict=True
        ):
            in_sync &= set(view.isr)

    # -- the clients

    async def start_clients(self) -> None:
        """Start the clients, and return once each partition has records."""
        work = [self._produce(at) for at in PARTITIONS] + [self._commit()]
        if self.random.random() < 0.5:
            work.append(self._transact())
        self._clients = [asyncio.create_task(each) for each in work]
        while not all(self.history(at).end for at in PARTITIONS):
            await asyncio.sleep(0.05)

    async def stop_clients(self) -> None:
        clients, self._clients = self._clients, []
        for task in clients:
            task.cancel()
        for ended in await asyncio.gather(*clients, return_exceptions=True):
            if isinstance(ended, Exception):
                raise ended

    def _value(self) -> bytes:
        return b"<%s %d>" % (self.name.encode(), next(self._numbers))

    async def _produce(self, partition: int) -> None:
        client = self._new_client(f"{self.name}-{partition}")
        while True:
            values, acks = (
                [self._value() for _ in range(self.random.randint(1, 2))],
                self.random.choice((-1, -1, 1)),
            )
            offset = await client.produce(self.name, partition, *values, acks=acks)
            if acks == -1:
                self.history(partition).check_acknowledged(offset, values)
            await self.stage.rest(0.4)

    async def _commit(self) -> None:
        client = self._new_client(f"{self.name}-commits")
        while True:
            group, at = self.random.choice(GROUPS), self.random.choice(PARTITIONS)
            commits, offset = self.commits[group, at], self.history(at).end
            commits.unknown.append(offset)
            try:
                await client.commit(group, self.name, at, offset, at=await client.coordinator(group))
                commits.acknowledged.append(commits.unknown.pop())
            except KafkaError as error:
                require(error.code.retriable, f"commit refused: {error}")
                client.forget_routes()
            await self.stage.rest(0.3)

    async def _transact(self) -> None:
        group, version = self.transactions_group, self.random.choice((1, 2))
        producer = SimProducer(
            self._new_client(group), group, version=version, timeout_ms=TRANSACTION_TIMEOUT_MS
        )
        commits = self.commits[group, 0]
        await producer.init()
        while True:
            value, commit = self._value(), self.random.random() < 0.7
            self.outcomes[value] = False
            try:
                for at in PARTITIONS:
                    offset = await producer.send(self.name, at, value)
                    if not at:
                        await producer.send_offset(group, self.name, sent := offset + 1)
                if commit:
                    del self.outcomes[value]
                    commits.unknown.append(sent)
                await producer.end(commit=commit)
                if commit:
                    self.outcomes[value] = True
                    commits.acknowledged.append(commits.unknown.pop())
            except KafkaError:  # it has timed out, or the topic is gone
                await producer.init()
            await self.stage.rest(0.8)
