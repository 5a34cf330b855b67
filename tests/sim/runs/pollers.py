"""`Poller`: an application's consumer that behaves as stock clients do, with either group protocol.

A poller reads only the partitions that its coordinator has assigned to it. It fetches a partition's offset when it gains
the partition, and starts at the end if there is none (`auto.offset.reset=latest`). It commits now and then, and before
it revokes a partition, but only where it has read records, as librdkafka does. A fenced member loses its partitions
without a commit. The application sometimes restarts, crashes or blocks in its handler.

A `Membership` is one life of the consumer in its group, and speaks one of the protocols.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Collection, Sequence
from dataclasses import dataclass

from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages import consumer_groups as cg
from kbroker.protocol.messages import consumer_protocol as cp
from kbroker.protocol.messages import groups, offsets
from kbroker.protocol.wire import Message
from tests.sim.checks.deliveries import Deliveries
from tests.sim.client import checked
from tests.sim.runs import consumers
from tests.sim.runs.groups import SESSION_MS
from tests.sim.runs.stage import Stage, Workload

REBALANCE_MS = 2500  # below the clients' request timeout
POLL_SECONDS_MAX = 0.5
POLLED_RECORDS_MAX = 2
# The shares of the polls during the faults in which the application commits, restarts, and blocks.
COMMITTING_SHARE, RESTARTING_SHARE, BLOCKING_SHARE = 0.3, 0.015, 0.015
BLOCKED_SECONDS_MAX = 4.0
LOST_SHARE = 0.04  # of the coordinator's responses during the faults
CLASSIC_FENCED = (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.ILLEGAL_GENERATION)
COMMIT_REFUSED = (
    *CLASSIC_FENCED,
    *consumers.JOIN_AGAIN,
    ErrorCode.REBALANCE_IN_PROGRESS,
    ErrorCode.STALE_MEMBER_EPOCH,
    ErrorCode.FENCED_INSTANCE_ID,
)


@dataclass
class Position:
    offset: int
    replay: int  # see `Deliveries`
    has_moved: bool = False  # since the last acknowledged commit


class Poller(Workload):
    def __init__(
        self,
        stage: Stage,
        name: str,
        deliveries: Deliveries,
        kinds: Sequence[type[Membership]],
        *,
        static: bool,
    ) -> None:
        """Each life of the consumer has one of `kinds`."""
        super().__init__(stage, name)
        self.deliveries = deliveries
        self.group, self.topic = deliveries.group, deliveries.topic
        self.instance_id = name if static else None
        self.positions: dict[
            int, Position | None
        ] = {}  # by owned partition; None until its offset is fetched
        self.is_closed = False
        self._kinds = kinds
        self._lives = itertools.count()
        self._start()

    def _start(self) -> None:
        self.positions.clear()
        self._membership = self.random.choice(self._kinds)(self, f"{self.client.name}-{next(self._lives)}")

    async def run(self) -> None:
        """Poll until `is_closed`. A pause after the faults would cause a rebalance, and hide a withheld partition."""
        while not self.is_closed:
            await self.attempt(self.step())
            await asyncio.sleep(self.random.uniform(0, POLL_SECONDS_MAX))

    async def step(self) -> None:
        chance = 1 if self.stage.over else self.random.random()
        if chance < RESTARTING_SHARE:
            return await self._restart()
        if chance < RESTARTING_SHARE + BLOCKING_SHARE:
            await asyncio.sleep(self.random.uniform(0, BLOCKED_SECONDS_MAX))
        try:
            await self._membership.keep_up()
        except KafkaError as error:
            if error.code not in (ErrorCode.FENCED_INSTANCE_ID, ErrorCode.UNRELEASED_INSTANCE_ID):
                raise
            return self._start()  # the error is fatal, and a supervisor restarts the application
        await self._fetch_offsets()
        for partition, position in self.positions.items():
            await self.attempt(self._consume(partition, position), ErrorCode.OFFSET_OUT_OF_RANGE)
        if self.stage.over or self.random.random() < COMMITTING_SHARE:
            await self._commit(self.positions)

    async def revoke(self, partitions: Collection[int]) -> None:
        await self._commit(partitions)
        for partition in list(partitions):
            del self.positions[partition]

    def gain(self, partitions: Collection[int]) -> None:
        for partition in sorted(partitions):
            self.positions.setdefault(partition, None)

    async def ask(self, request: Message, version: int | None = None) -> Message:
        """Send a request to the coordinator. During the faults, the connection may break just before the response."""
        response = await self.client.ask(await self.client.coordinator(self.group), request, version)
        if not self.stage.over and self.random.random() < LOST_SHARE:
            raise KafkaError(ErrorCode.NETWORK_EXCEPTION)
        return response

    async def _restart(self) -> None:
        if self.random.random() < 0.5:  # otherwise it crashes
            await self.revoke(self.positions)
            await self.attempt(self._membership.leave())
        self.client.disconnect()
        self._start()

    async def _fetch_offsets(self) -> None:
        if not (gained := [partition for partition, position in self.positions.items() if position is None]):
            return
        wanted = offsets.OffsetFetchRequestGroup(
            group_id=self.group,
            topics=[offsets.OffsetFetchRequestTopics(name=self.topic, partition_indexes=gained)],
        )
        if isinstance(self._membership, ConsumerMembership):
            wanted.member_id, wanted.member_epoch = self._membership.id, self._membership.epoch
        had_offsets = set(self.deliveries.committed)
        [fetched] = (
            await self.ask(offsets.OffsetFetchRequest(groups=[wanted], require_stable=True), 9)
        ).groups
        if fetched.error_code in COMMIT_REFUSED:  # the next heartbeat has the same news
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT)
        for each in map(checked, checked(fetched).topics[0].partitions):
            partition, offset = each.partition_index, each.committed_offset
            if offset < 0:
                offset = await self.client.list_offset(
                    self.topic, partition, at=await self.client.leader(self.topic, partition)
                )
                self.deliveries.start_at_end(partition, offset, had_offset=partition in had_offsets)
                self.positions[partition] = Position(offset, 0)
            else:
                self.positions[partition] = Position(
                    offset, self.deliveries.resume(partition, offset, each.metadata)
                )

    async def _consume(self, partition: int, position: Position) -> None:
        tp = (self.topic, partition)
        if position.offset >= self.deliveries.end(partition):  # spares the run the fetches that only wait
            return
        records = await self.fetch(tp, position.offset, await self.client.leader(*tp))
        for record in records[:POLLED_RECORDS_MAX]:
            self.deliveries.deliver(partition, record.offset, position.replay)
            position.offset, position.has_moved = record.offset + 1, True

    async def _commit(self, partitions: Collection[int]) -> None:
        """Commit once. After an error, the next commit has the same offsets, unless the partition is gone by then."""
        moved = {at: position for at in partitions if (position := self.positions[at]) and position.has_moved}
        if not moved:
            return
        committed = [
            offsets.OffsetCommitRequestPartition(
                partition_index=at,
                committed_offset=each.offset,
                committed_metadata=Deliveries.mark(each.replay),
            )
            for at, each in moved.items()
        ]
        request = offsets.OffsetCommitRequest(
            group_id=self.group,
            member_id=self._membership.id,
            generation_id_or_member_epoch=self._membership.epoch,
            group_instance_id=self.instance_id,
            topics=[offsets.OffsetCommitRequestTopic(name=self.topic, partitions=committed)],
        )

        async def send() -> None:
            for each in (await self.ask(request)).topics[0].partitions:
                moved[checked(each).partition_index].has_moved = False

        await self.attempt(send(), *COMMIT_REFUSED)


class Membership:
    """`epoch` is the generation or the member epoch."""

    id: str
    epoch: int

    def __init__(self, poller: Poller, name: str) -> None:
        self._poller = poller

    async def keep_up(self) -> None:
        """Send a heartbeat, and take part in a rebalance if there is one."""
        raise NotImplementedError

    async def leave(self) -> None:
        raise NotImplementedError


class EagerMembership(Membership):
    """A classic member that revokes all its partitions before it joins."""

    assignor = "roundrobin"

    def __init__(self, poller: Poller, name: str) -> None:
        super().__init__(poller, name)
        self.id, self.epoch = "", -1
        self._must_join = True

    async def keep_up(self) -> None:
        if not self._must_join:
            await self._rejoining_on_error(self._beat)
        while self._must_join and not self._poller.is_closed:
            await self._rejoining_on_error(self._join)

    async def leave(self) -> None:
        if self.id and self._poller.instance_id is None:
            leaving = [groups.MemberIdentity(member_id=self.id)]
            await self._poller.ask(groups.LeaveGroupRequest(group_id=self._poller.group, members=leaving))

    async def _rejoining_on_error(self, call) -> None:
        try:
            await call()
        except KafkaError as error:
            if error.code in CLASSIC_FENCED:
                self._poller.positions.clear()
                self.id, self.epoch = "" if error.code == ErrorCode.UNKNOWN_MEMBER_ID else self.id, -1
            elif error.code not in (ErrorCode.REBALANCE_IN_PROGRESS, ErrorCode.MEMBER_ID_REQUIRED):
                raise
            self._must_join = True

    def _named(self) -> dict[str, object]:
        poller = self._poller
        return {"group_id": poller.group, "member_id": self.id, "group_instance_id": poller.instance_id}

    async def _beat(self) -> None:
        checked(await self._poller.ask(groups.HeartbeatRequest(generation_id=self.epoch, **self._named())))

    async def _join(self) -> None:
        poller = self._poller
        await self._prepare()
        subscription = cp.ConsumerProtocolSubscription(
            topics=[poller.topic],
            user_data=None,
            owned_partitions=self._listed(poller.positions),
            generation_id=self.epoch,
        )
        offered = groups.JoinGroupRequestProtocol(
            name=self.assignor, metadata=cp.write(subscription, cp.VERSION_MAX)
        )
        joined = await poller.ask(
            groups.JoinGroupRequest(
                session_timeout_ms=SESSION_MS,
                rebalance_timeout_ms=REBALANCE_MS,
                protocol_type="consumer",
                protocols=[offered],
                **self._named(),
            )
        )
        self.id = joined.member_id or self.id
        self.epoch = checked(joined).generation_id
        shares = self._assign(joined.members) if joined.members and not joined.skip_assignment else {}
        synced = await poller.ask(
            groups.SyncGroupRequest(
                generation_id=self.epoch,
                protocol_type=joined.protocol_type,
                protocol_name=joined.protocol_name,
                assignments=[
                    groups.SyncGroupRequestAssignment(member_id=id, assignment=self._encoded(share))
                    for id, share in shares.items()
                ],
                **self._named(),
            )
        )
        data = bytes(checked(synced).assignment)
        assigned = set(
            _partitions(cp.read(cp.ConsumerProtocolAssignment, data).assigned_partitions) if data else ()
        )
        revoked = poller.positions.keys() - assigned
        await poller.revoke(sorted(revoked))
        poller.gain(assigned)
        self._must_join = bool(revoked)

    async def _prepare(self) -> None:
        await self._poller.revoke(self._poller.positions)

    def _assign(self, members: list[groups.JoinGroupResponseMember]) -> dict[str, list[int]]:
        ordered = sorted(members, key=lambda each: each.group_instance_id or each.member_id)
        partitions = self._poller.deliveries.partitions
        return {each.member_id: list(partitions[first :: len(ordered)]) for first, each in enumerate(ordered)}

    def _listed(self, partitions: Collection[int]) -> list[cp.TopicPartition]:
        return (
            [cp.TopicPartition(topic=self._poller.topic, partitions=sorted(partitions))] if partitions else []
        )

    def _encoded(self, share: list[int]) -> bytes:
        assignment = cp.ConsumerProtocolAssignment(assigned_partitions=self._listed(share), user_data=None)
        return cp.write(assignment, cp.VERSION_MAX)


class CooperativeMembership(EagerMembership):
    """A classic member that keeps its partitions while it joins, and joins again after it has revoked some (KIP-429)."""

    assignor = "cooperative-sticky"

    async def _prepare(self) -> None:
        pass

    def _assign(self, members: list[groups.JoinGroupResponseMember]) -> dict[str, list[int]]:
        """Give nobody a partition that another member still owns."""
        owned = {
            each.member_id: _partitions(
                cp.read(cp.ConsumerProtocolSubscription, bytes(each.metadata)).owned_partitions
            )
            for each in members
        }
        taken = set(itertools.chain(*owned.values()))
        return {
            id: [at for at in share if at in owned[id] or at not in taken]
            for id, share in super()._assign(members).items()
        }


class ConsumerMembership(Membership):
    """A member of the consumer protocol (KIP-848)."""

    def __init__(self, poller: Poller, name: str) -> None:
        super().__init__(poller, name)
        self.id, self.epoch = name, 0

    async def keep_up(self) -> None:
        poller = self._poller
        while (assigned := await self._beat()) is not None and assigned != poller.positions.keys():
            await poller.revoke(sorted(poller.positions.keys() - assigned))
            poller.gain(assigned)

    async def leave(self) -> None:
        await self._poller.ask(self._request(member_epoch=-1 if self._poller.instance_id is None else -2))

    def _request(self, **fields: object) -> cg.ConsumerGroupHeartbeatRequest:
        poller = self._poller
        return cg.ConsumerGroupHeartbeatRequest(
            group_id=poller.group, member_id=self.id, instance_id=poller.instance_id, **fields
        )

    async def _beat(self) -> set[int] | None:
        """Report the owned partitions, and return the assigned ones if the response has them."""
        poller = self._poller
        topic_id = poller.stage.states.state.topics[poller.topic].id.bytes
        owned = cg.HeartbeatTopicPartitions(topic_id=topic_id, partitions=sorted(poller.positions))
        response = await poller.ask(
            self._request(
                member_epoch=self.epoch,
                rebalance_timeout_ms=REBALANCE_MS,
                subscribed_topic_names=[poller.topic],
                topic_partitions=[owned] if poller.positions else [],
            )
        )
        if response.error_code in consumers.JOIN_AGAIN:
            poller.positions.clear()
            self.epoch = 0
            return None
        self.epoch = checked(response).member_epoch
        return response.assignment and set(_partitions(response.assignment.topic_partitions))


def _partitions(topics: list) -> list[int]:
    return [partition for topic in topics for partition in topic.partitions]
