"""The workload of a job queue: a share group with pauses and dead letters, whose topic comes late and grows."""

from __future__ import annotations

import asyncio
import itertools

from kbroker.errors import ErrorCode
from kbroker.protocol import dead_letter_headers
from kbroker.protocol.messages.topics import CreatePartitionsRequest, CreatePartitionsTopic
from tests.sim.runs.sharers import SimSharer
from tests.sim.runs.stage import Stage, Workload
from tests.sim.world.scheduler import require
from tests.support.raw_share import ACCEPT, REJECT, RELEASE, TAKES_LETTERS, configure_request, letters_to

GROUP, TOPIC, LETTERS = "workers", "jobs", "dlq.jobs"
PARTITIONS_MAX = 3
# `share.auto.offset.reset` stays `latest`: it must not apply to any partition of the topic.
CONFIGS = {
    "retry_backoff_ms": 200,
    "retry_backoff_max_ms": 500,
    "delivery_count_limit": 3,
    **letters_to(LETTERS),
}
EXPECTED = (
    ErrorCode.UNKNOWN_MEMBER_ID,
    ErrorCode.FENCED_MEMBER_EPOCH,
    ErrorCode.GROUP_ID_NOT_FOUND,
    ErrorCode.INVALID_RECORD_STATE,
    ErrorCode.INVALID_REQUEST,
)

Job = tuple[int, int]  # partition and offset


class Jobs(Workload):
    """Adds partitions, writes jobs to them at once, and works on jobs."""

    rest_seconds_max = 1.5

    def __init__(self, stage: Stage) -> None:
        super().__init__(stage, "jobs")
        self._ids = (f"worker-{number}" for number in itertools.count())
        self._member = SimSharer(self.client, next(self._ids), GROUP)
        self._accepted: set[Job] = set()  # the worker has tried to
        self._rejected: set[Job] = set()  # and was told that it counts

    @property
    def _partitions(self) -> int:
        topic = self.stage.states.state.topics.get(TOPIC)
        return 0 if topic is None else len(topic.partitions)

    async def step(self) -> None:
        if not self._partitions:
            return await self._set_up()
        if self._partitions < PARTITIONS_MAX and not self.stage.over and self.random.random() < 0.3:
            await self.attempt(
                self._grow(), ErrorCode.INVALID_PARTITIONS, ErrorCode.INVALID_REPLICATION_FACTOR
            )
        await self._produce(self._partitions - 1)
        await self._work(self.random.randrange(self._partitions))

    async def _set_up(self) -> None:
        """Create the topic once the group runs. Its first assignment, of another topic, shows that."""
        if not await self.attempt(self._member.heartbeat("events", TOPIC), *EXPECTED):
            return
        await self.client.call(configure_request(GROUP, **CONFIGS), lambda response: response.responses[0])
        for name, config in ((LETTERS, TAKES_LETTERS), (TOPIC, {})):
            creating = self.client.create_topic(name, 1, 3, config=config, at=self.client.any_broker())
            await self.attempt(creating, ErrorCode.TOPIC_ALREADY_EXISTS, ErrorCode.INVALID_REPLICATION_FACTOR)
            if name not in self.stage.states.state.topics:
                return
        await self._produce(0)

    async def _grow(self) -> None:
        grown = CreatePartitionsTopic(name=TOPIC, count=self._partitions + 1, assignments=None)
        request = CreatePartitionsRequest(topics=[grown], timeout_ms=2000)
        await self.client.call(request, lambda response: response.results[0], self.client.any_broker())
        self.stage.counts["partitions added under a share group"] += 1

    async def _produce(self, partition: int) -> None:
        await self.client.produce(TOPIC, partition, b"job", b"job")

    async def _work(self, partition: int) -> None:
        if await self.attempt(self._member.heartbeat("events", TOPIC), *EXPECTED):
            await self.attempt(self._take(partition), *EXPECTED)

    async def _take(self, partition: int) -> None:
        tp = TOPIC, partition
        leader = await self.client.leader(*tp)
        got = await self._member.fetch(tp, leader)
        self.stage.counts["jobs delivered again"] += sum(count > 1 for count in got.values())
        if not got:
            return
        if self.random.random() < 0.1:  # it dies, and its locks end later
            self._member = SimSharer(self.client, next(self._ids), GROUP)
            return
        verdicts = {offset: self.random.choice((ACCEPT, ACCEPT, RELEASE, RELEASE, REJECT)) for offset in got}
        self._accepted.update((partition, offset) for offset, kind in verdicts.items() if kind == ACCEPT)
        await self._member.acknowledge(tp, leader, verdicts)
        self.stage.shares.check_stored(self._member.key(tp), verdicts, got)
        self._rejected.update((partition, offset) for offset, kind in verdicts.items() if kind == REJECT)

    async def verify(self) -> None:
        """Work until the start offsets reach the ends. Each job must then be accepted, or have its letter."""
        while not self._partitions:
            await self.attempt(self._set_up())
            await asyncio.sleep(0.3)
        jobs: set[Job] = set()
        for partition in range(self._partitions):
            end = await self.client.list_offset(TOPIC, partition)
            jobs.update((partition, offset) for offset in range(end))
            while await self._member.start_offset((TOPIC, partition)) < end:
                await self.attempt(self._work(partition))
                await asyncio.sleep(0.1)
        headers = [dict(each.headers) for each in await self.client.read(LETTERS)]
        letters = {
            (int(of[dead_letter_headers.PARTITION]), int(of[dead_letter_headers.OFFSET])) for of in headers
        }
        self.stage.counts["dead letters"] += len(letters)
        lost = (jobs - self._accepted | self._rejected) - letters
        require(not lost, f"job without acceptance or letter: {sorted(lost)}")
