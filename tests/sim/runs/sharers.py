"""The workload of a share group: members that accept, release and reject records, or die with them."""

from __future__ import annotations

import asyncio
import itertools
from collections import defaultdict
from collections.abc import Collection
from random import Random

from kbroker.errors import ErrorCode
from kbroker.model import PartitionKey
from kbroker.protocol.messages.share_fetch import ShareAcknowledgeRequest
from kbroker.share.stored import ShareKey
from tests.sim.client import SimClient, checked
from tests.sim.runs.stage import REPLICATED, Stage, Workload
from tests.sim.runs.transactions import LEDGER
from tests.sim.world.scheduler import require
from tests.support import raw_share
from tests.support.raw_share import ACCEPT, GAP, REJECT, RELEASE

GROUP = "sharers"
DELIVERIES_MAX = 10
# The share of acknowledgements that follow the removal of a replica.
REMOVAL_SHARE = 0.1
OPTIONS = {
    "share.coordinator.state.topic.num.partitions": "1",
    "group.share.session.timeout.ms": "5000",
    "group.share.heartbeat.interval.ms": "1000",
    "group.share.record.lock.duration.ms": "3000",
    "group.share.delivery.count.limit": str(DELIVERIES_MAX),
}


class SimSharer:
    """A member's requests. Each is sent once, unless it says otherwise."""

    def __init__(self, client: SimClient, member_id: str, group: str = GROUP) -> None:
        self.client, self.id, self.group = client, member_id, group
        self._epoch = 0
        self._session_epochs: dict[object, int] = defaultdict(int)  # by broker
        self._topic_ids: dict[str, bytes] = {}
        self._followed: dict[object, PartitionKey] = {}  # by broker

    async def heartbeat(self, *topics: str) -> bool:
        """Return whether the member has partitions."""
        epoch, self._epoch = self._epoch, 0  # after an error it joins again
        request = raw_share.heartbeat_request(self.group, self.id, epoch, list(topics))
        response = checked(await self.client.ask(await self.client.coordinator(self.group), request))
        self._epoch = response.member_epoch
        return bool(response.assignment.topic_partitions)

    async def fetch(
        self, tp: PartitionKey, at: object, records_max: int = 500, wait_ms: int = 300
    ) -> dict[int, int]:
        """Return the acquired offsets, each with its delivery count."""
        topics = await self._topics(tp)
        if self._followed.get(at) != tp:
            self._followed[at], self._session_epochs[at] = tp, 0
        request = raw_share.fetch_request(
            self.group, self.id, 0, topics, max_records=records_max, max_wait_ms=wait_ms
        )
        response = await self._in_session(at, request)
        own = [
            checked(each)
            for topic in response.responses
            for each in topic.partitions
            if (topic.topic_id, each.partition_index) == (topics[0].topic_id, tp[1])
        ]
        acquired = [each for of in own for each in of.acquired_records]
        return {
            at: each.delivery_count
            for each in acquired
            for at in range(each.first_offset, each.last_offset + 1)
        }

    async def acknowledge(self, tp: PartitionKey, at: object, verdicts: dict[int, int]) -> None:
        topics = await self._topics(
            tp, *((offset, offset, kind) for offset, kind in sorted(verdicts.items()))
        )
        request = ShareAcknowledgeRequest(group_id=self.group, member_id=self.id, topics=topics)
        checked((await self._in_session(at, request)).responses[0].partitions[0])

    def key(self, tp: PartitionKey) -> ShareKey:
        """Return the key of the group's stored state in a partition that the member has fetched."""
        return ShareKey(self.group, self._topic_ids[tp[0]], tp[1])

    async def _topics(self, tp: PartitionKey, *acks: tuple[int, int, int]) -> list:
        if tp[0] not in self._topic_ids:
            self._topic_ids[tp[0]] = checked((await self.client.metadata(tp[0])).topics[0]).topic_id
        return raw_share.acknowledging(self._topic_ids[tp[0]], *acks, partition=tp[1])

    async def _in_session(self, at: object, request: object) -> object:
        request.share_session_epoch = self._session_epochs.pop(at, 0)
        response = checked(await self.client.ask(at, request))
        self._session_epochs[at] = request.share_session_epoch + 1
        return response

    async def start_offset(self, tp: PartitionKey) -> int:
        """Ask until the coordinators answer."""
        request = raw_share.describe_offsets_request(self.group, tp[0], [tp[1]])
        told = await self.client.call(
            request,
            lambda response: checked(response.groups[0]).topics[0].partitions[0],
            route=lambda: self.client.coordinator(self.group),
        )
        return told.start_offset


class Ledger:
    """All that the members of the group know of one partition."""

    def __init__(self) -> None:
        self.deliveries: dict[int, int] = {}  # the highest count of each offset
        self.finished: set[int] = set()  # a member has tried to accept or reject it
        self.accepted: set[int] = set()  # and was told that it counts
        self.without_response = 0  # fetches, each of which may have counted a delivery

    def may_be_used_up(self, offset: int) -> bool:
        return self.deliveries.get(offset, 0) + self.without_response >= DELIVERIES_MAX


class Sharer(Workload):
    """Takes records of one partition after the other."""

    rest_seconds_max = 2.0
    group = GROUP
    isolation_level: str | None = None

    def __init__(self, stage: Stage, name: str, ledgers: dict[PartitionKey, Ledger]) -> None:
        super().__init__(stage, name)
        self._ledgers = ledgers
        self._ids = (f"{name}-{number}" for number in itertools.count())
        self._member = SimSharer(self.client, next(self._ids), self.group)
        self._configured = False

    async def step(self) -> None:
        await self._work(self.random.choice(list(self._ledgers)))

    async def _work(self, tp: PartitionKey) -> None:
        if not self._configured:
            isolation = {"isolation_level": self.isolation_level} if self.isolation_level else {}
            request = raw_share.configure_request(self.group, auto_offset_reset="earliest", **isolation)
            await self.client.call(request, lambda response: response.responses[0])
            self._configured = True
        joining = self._member.heartbeat(*dict.fromkeys(topic for topic, _ in self._ledgers))
        gone = ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_MEMBER_EPOCH, ErrorCode.GROUP_ID_NOT_FOUND
        if await self.attempt(joining, *gone):
            await self.attempt(self._take(tp), ErrorCode.INVALID_RECORD_STATE, ErrorCode.INVALID_REQUEST)

    async def _take(self, tp: PartitionKey) -> None:
        ledger, leader = self._ledgers[tp], await self.client.leader(*tp)
        accepted = set(ledger.accepted)
        ledger.without_response += 1
        got = await self._member.fetch(tp, leader, self.random.choice((2, 500)))
        ledger.without_response -= 1
        require(not got.keys() & accepted, f"delivered after its acceptance: {tp}: {got.keys() & accepted}")
        self._check_acquired(tp, got)
        for offset, count in got.items():
            ledger.deliveries[offset] = max(count, ledger.deliveries.get(offset, 0))
            self.stage.counts["shared records delivered again"] += count > 1
        if not got:
            return
        if not self.stage.over and self.random.random() < 0.15:  # it dies, and its connection may stay
            self._member = SimSharer(self.client, next(self._ids), self.group)
            return self.client.disconnect() if self.random.random() < 0.5 else None
        kinds = (ACCEPT,) if self.stage.over else (ACCEPT, ACCEPT, ACCEPT, ACCEPT, RELEASE, REJECT, GAP)
        verdicts = {offset: self.random.choice(kinds) for offset in got}
        ledger.finished.update(offset for offset, kind in verdicts.items() if kind != RELEASE)
        former_replicas = await self._remove_follower(tp)
        await self._member.acknowledge(tp, leader, verdicts)
        self.stage.shares.check_stored(self._member.key(tp), verdicts, got)
        ledger.accepted.update(offset for offset, kind in verdicts.items() if kind == ACCEPT)
        self.stage.counts["shared records accepted"] += sum(kind == ACCEPT for kind in verdicts.values())
        if former_replicas:
            await self._reassign(tp, former_replicas)

    async def _remove_follower(self, tp: PartitionKey) -> list[int] | None:
        """Sometimes remove a follower, and return the former replicas.

        The leader then stays with a higher epoch, so the share coordinator fences its next write. The reassignments of
        `Moves` rarely happen while a member holds locks.
        """
        stage = self.stage
        view = stage.states.state.topics[tp[0]].partitions[tp[1]]
        may_remove = not (stage.over or stage.keeps_replicas or view.reassignment) and len(view.isr) >= 3
        if not may_remove or self.random.random() >= REMOVAL_SHARE:
            return None
        replicas = list(view.replicas)
        removed = self.random.choice([each for each in replicas if each != view.leader])
        await self._reassign(tp, [each for each in replicas if each != removed])
        return replicas

    async def _reassign(self, tp: PartitionKey, replicas: list[int]) -> None:
        reassigning = self.client.reassign(*tp, replicas, at=self.client.any_broker())
        await self.attempt(reassigning, ErrorCode.INVALID_REPLICA_ASSIGNMENT)

    def _check_acquired(self, tp: PartitionKey, offsets: Collection[int]) -> None:
        """Check that the group's isolation level allows these records. The default level allows all."""

    def _is_due(self, tp: PartitionKey, offset: int) -> bool:
        """Tell whether the group must be given this record."""
        return offset >= min(self._ledgers[tp].deliveries, default=offset + 1)

    async def verify(self) -> None:
        """Work until the start offsets reach the ends. No record from the first delivered one on may be passed over."""
        for tp, ledger in self._ledgers.items():
            end = await self.client.list_offset(*tp)
            while await self._member.start_offset(tp) < end:
                await self.attempt(self._work(tp))
                await asyncio.sleep(0.1)
            history = self.stage.replicas.histories.get(tp)
            for record in history.records[:end] if history else ():
                if not self._is_due(tp, record.offset):
                    continue
                is_done = record.offset in ledger.finished or ledger.may_be_used_up(record.offset)
                history.require(
                    is_done or history.may_be_gone(record), "shared record forgotten", f"{record}"
                )


class CommittedSharer(Sharer):
    """The only member of a group that reads the transactional topic with `read_committed`."""

    group = "auditors"
    isolation_level = "read_committed"

    def __init__(self, stage: Stage, random: Random) -> None:
        super().__init__(stage, "auditor", {LEDGER: Ledger()})
        self.random = random

    def _check_acquired(self, tp: PartitionKey, offsets: Collection[int]) -> None:
        wrong = sorted(set(offsets) - self.stage.decisions.committed[tp])
        require(not wrong, f"uncommitted record acquired: {tp}: {wrong}")
        self.stage.counts["committed records acquired"] += len(offsets)

    def _is_due(self, tp: PartitionKey, offset: int) -> bool:
        return super()._is_due(tp, offset) and offset in self.stage.decisions.committed[tp]


def sharers_of(stage: Stage) -> list[Workload]:
    ledgers = {tp: Ledger() for tp in REPLICATED}
    return [Sharer(stage, name, ledgers) for name in ("fifth", "sixth")]
