"""The workload of a group of the consumer protocol: members that come, go, fall silent and are slow to give up."""

from __future__ import annotations

import asyncio
import itertools

from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages import consumer_groups as cg
from tests.sim.checks.holders import Partitions, partitions_of
from tests.sim.client import checked
from tests.sim.runs.stage import Stage, Workload

GROUP = "consumers"
OPTIONS = {
    "group.consumer.session.timeout.ms": "5000",
    "group.consumer.heartbeat.interval.ms": "1000",
    "group.consumer.assignment.interval.ms": "100",
}
REBALANCE_MS = 4000
JOIN_AGAIN = (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_MEMBER_EPOCH, ErrorCode.GROUP_ID_NOT_FOUND)


class Consumer(Workload):
    """Sends all fields in each heartbeat, as stock clients do after an error."""

    rest_seconds_max = 2.0
    group = GROUP

    def __init__(self, stage: Stage, name: str, topics: dict[str, int]) -> None:
        super().__init__(stage, name)
        self._topics = topics  # partitions by name
        self._ids = (f"{name}-{number}" for number in itertools.count())
        self._restart()

    def _restart(self) -> None:
        self._id, self._epoch = next(self._ids), 0
        self._assigned = self._owned = Partitions()

    async def step(self) -> None:
        chance = self.random.random()
        if chance < 0.15 and self._epoch:
            leave = self._request(member_epoch=-1)
            self._restart()
            if chance < 0.1:  # otherwise it has died
                await self.client.ask(await self.client.coordinator(self.group), leave)
        elif chance < 0.8:
            self._owned = self._assigned
        await self._beat()

    async def verify(self) -> None:
        """The others are silent by now, so this member gets all partitions."""
        while len(self._assigned) < sum(self._topics.values()):
            self._owned = self._assigned
            await self.attempt(self._beat())
            await asyncio.sleep(1)

    def _request(self, **fields: object) -> cg.ConsumerGroupHeartbeatRequest:
        return cg.ConsumerGroupHeartbeatRequest(group_id=self.group, member_id=self._id, **fields)

    async def _beat(self) -> None:
        request = self._request(
            member_epoch=self._epoch,
            rebalance_timeout_ms=REBALANCE_MS,
            subscribed_topic_names=list(self._topics),
            topic_partitions=[
                cg.HeartbeatTopicPartitions(topic_id=topic_id, partitions=[at])
                for topic_id, at in sorted(self._owned)
            ],
        )
        try:
            response = checked(await self.client.ask(await self.client.coordinator(self.group), request))
        except KafkaError as error:
            if error.code not in JOIN_AGAIN:
                raise
            return self._restart()
        assigned = partitions_of(response.assignment.topic_partitions)
        self.stage.holders.check_told(self.group, self._id, response.member_epoch, assigned)
        self.stage.counts["partitions assigned by a coordinator"] += len(assigned - self._assigned)
        self._epoch, self._assigned, self._owned = response.member_epoch, assigned, self._owned | assigned


class Bystander(Consumer):
    """A member that falls silent when the faults end."""

    async def verify(self) -> None:
        pass
