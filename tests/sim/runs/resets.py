"""The workload of an operator who skips and rewinds a group while its members run.

After each reset, however it has ended, the operator waits until the members read every partition again. Without that
wait, the rebalances of the next reset would hand out a partition that the last one has left withheld.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager
from functools import partial
from random import Random
from unittest.mock import patch

from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.coordination.shards import spread
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.own import (
    ResetAction,
    ResetOffset,
    ResetRunningGroupRequest,
    ResetRunningGroupResponse,
    ResetState,
    ResetTopicPartition,
)
from tests.sim.checks.deliveries import Deliveries, Move
from tests.sim.runs.pollers import (
    ConsumerMembership,
    CooperativeMembership,
    EagerMembership,
    Membership,
    Poller,
)
from tests.sim.runs.stage import Stage, Workload
from tests.sim.world.scheduler import require

TOPIC = "payments"
PARTITIONS = 3
QUIET = 2  # this partition gets no record until a reset has started, so no member commits in it
FLOW_SECONDS_MAX = 40.0  # in a healed cluster
POLL_SECONDS = 0.25
MOVING_SHARE = 0.25  # of the resets, so many meet a move of the coordinator
STARTED = (ResetState.REVOKING, ResetState.WRITTEN, ResetState.CANCELLED, ResetState.UNCONFIRMED)
REFUSED = (ResetState.BUSY, ResetState.UNCOMMITTED, ResetState.PASSED)
WORK = [
    "resets started",
    "resets written",
    "resets written and fetched",
    "resets cancelled",
    "resets cut off by a failover",
    "resets written before a failover",
    "resets refused",
    "skips written",
    "rewinds written",
    "resets beside a partition that never held a record",
    *(f"resets written in {kind} groups" for kind in ("eager", "cooperative", "consumer", "mixed", "static")),
]


def short_timeouts(random: Random) -> AbstractContextManager[object]:
    """Cancel a reset within seconds, and in some runs before a slow member is removed."""
    return patch("kbroker.groups.running_reset.reset.RESET_TIMEOUT_SECONDS", random.choice((1.5, 4, 120)))


def workloads_of(stage: Stage, random: Random) -> list[Workload]:
    """Return the operators of a classic group and of a consumer group. Members of some groups change their protocol."""
    name, classic = random.choice((("eager", EagerMembership), ("cooperative", CooperativeMembership)))
    second = (
        ("mixed", [classic, ConsumerMembership])
        if random.random() < 0.3
        else ("consumer", [ConsumerMembership])
    )
    return [Resets(stage, *each, static=random.random() < 0.3) for each in ((name, [classic]), second)]


class Resets(Workload):
    rest_seconds_max = 2.0
    is_admin = True

    def __init__(self, stage: Stage, group: str, kinds: Sequence[type[Membership]], *, static: bool) -> None:
        super().__init__(stage, f"operator of {group}")
        self._group, self._is_static = group, static
        self._deliveries = Deliveries(stage.replicas, group, TOPIC, PARTITIONS)
        self._pollers = [
            Poller(stage, f"{group}-{number}", self._deliveries, kinds, static=static) for number in range(2)
        ]
        self._has_started = self._is_verifying = False

    async def run(self) -> None:
        while TOPIC not in self.stage.states.state.topics:
            creating = self.client.create_topic(TOPIC, PARTITIONS, 3, at=self.client.any_broker())
            await self.attempt(creating, ErrorCode.TOPIC_ALREADY_EXISTS, ErrorCode.INVALID_REPLICATION_FACTOR)
            await asyncio.sleep(0.1)
        for poller in self._pollers:
            self.stage.spawn(poller.run())
        await asyncio.gather(self._produce(), super().run())

    async def step(self) -> None:
        await self._until_all_are_read()
        if not self.stage.over:
            await self._reset()

    async def verify(self) -> None:
        """Every partition flows again without a further reset, and a reset of the healthy group then succeeds."""
        self._is_verifying = True
        await self._check_flow()
        await self._within_limit(self._reset, "no reset succeeds")
        await self._check_flow()
        for poller in self._pollers:
            poller.is_closed = True

    async def _produce(self) -> None:
        while not self.stage.over:
            partition = self.random.randrange(PARTITIONS if self._has_started else QUIET)
            await self.client.produce(TOPIC, partition, *[b"payment"] * self.random.randint(1, 4))
            await self.stage.rest(1.0)

    def _are_all_read(self) -> bool:
        """Tell whether each partition has a reader that started from the last written reset."""
        read = {
            (partition, position.replay)
            for poller in self._pollers
            for partition, position in poller.positions.items()
            if position is not None
        }
        return all((each, self._deliveries.replay(each)) in read for each in range(PARTITIONS))

    async def _until_all_are_read(self) -> None:
        """Wait for `_are_all_read`. Between the end of the faults and `verify`, nothing is waited for."""

        async def are_all_read() -> bool:
            return self._are_all_read()

        if self._is_verifying:
            await self._within_limit(are_all_read, "partition stays withheld")
        while not (self.stage.over or self._are_all_read()):
            await asyncio.sleep(POLL_SECONDS)

    async def _check_flow(self) -> None:
        async def has_no_lag() -> bool:
            deliveries = self._deliveries
            if self._are_all_read() and deliveries.committed != (ends := _ends(deliveries)):
                for partition in ends.keys() - deliveries.committed.keys():  # it was read from its end
                    await self.client.produce(TOPIC, partition, b"payment")
            return self._are_all_read() and deliveries.committed == _ends(deliveries)

        for partition in range(PARTITIONS):
            await self.client.produce(TOPIC, partition, b"payment")
        await self._within_limit(has_no_lag, "partition stays withheld")
        self._deliveries.check_complete()

    async def _within_limit(self, succeeds: Callable[[], Awaitable[bool]], harm: str) -> None:
        deadline = self.stage.sim.now + FLOW_SECONDS_MAX
        while not await succeeds():
            positions = [poller.positions for poller in self._pollers]
            require(self.stage.sim.now < deadline, f"{harm}: {self._group}: its members have {positions}")
            await asyncio.sleep(POLL_SECONDS)

    async def _reset(self) -> bool:
        """Reset one or two partitions as the command does. Return whether the offsets were written and fetched."""
        deliveries, counts = self._deliveries, self.stage.counts
        chosen = self.random.sample(range(QUIET), self.random.randint(1, 2))
        targets = {each: self._target_in(each) for each in chosen}
        previewed = dict(deliveries.committed)
        request = partial(ResetRunningGroupRequest, group_id=self._group, reset_id=self.random.randbytes(16))

        def offsets() -> list[ResetOffset]:
            return [
                ResetOffset(topic=TOPIC, partition=at, offset=to, previewed_offset=previewed.get(at, -1))
                for at, to in targets.items()
            ]

        preview = await self._ask(request(action=ResetAction.VALIDATE, offsets=offsets()))
        if preview is None:
            return False
        uncommitted = [each.partition for each in preview.uncommitted]
        empty = [
            ResetTopicPartition(topic=TOPIC, partition=each)
            for each in uncommitted
            if not deliveries.end(each)
        ]
        targets |= {
            each: 0 for each in uncommitted if deliveries.end(each)
        }  # as with `--uncommitted beginning`
        moves = [Move(*each) for each in targets.items()]
        deliveries.moves += moves
        # A repeated START could begin the reset again at a new coordinator, so the operator sends only one.
        start = request(action=ResetAction.START, offsets=offsets(), never_written=empty)
        response = await self.attempt(self._ask(start, once=True))
        if response is not None and response.state in REFUSED:
            counts["resets refused"] += 1
            return self._check_unwritten(moves, response)
        is_started = response is not None
        if is_started:
            require(response.state in STARTED, f"reset refused: {self._group}: {response}")
            self._has_started = True
            counts["resets started"] += 1
            counts["resets beside a partition that never held a record"] += bool(empty)
        if not self.stage.over and self.random.random() < MOVING_SHARE:
            self.stage.spawn(self.attempt(self._move_coordinator(), ErrorCode.INVALID_REPLICA_ASSIGNMENT))
        status = request(action=ResetAction.STATUS)
        while response is None or response.state == ResetState.REVOKING:
            await asyncio.sleep(POLL_SECONDS)
            response = await self._ask(status)
        if response.state == ResetState.WRITTEN:
            self._check_written(moves, response)
            await self._until_all_are_read()
            response = await self._ask(status)
        return self._check_end(moves, response, is_started=is_started)

    def _target_in(self, partition: int) -> int:
        """Return an offset near the committed one, or the end. The group lags by a few records at most."""
        end = self._deliveries.end(partition)
        near = self._deliveries.committed.get(partition, 0) + self.random.randint(-4, 3)
        return self.random.choice((end, min(max(0, near), end)))

    async def _ask(
        self, request: ResetRunningGroupRequest, *, once: bool = False
    ) -> ResetRunningGroupResponse | None:
        """Return the response, or None if the group does not exist yet."""
        route = partial(self.client.coordinator, self._group)
        try:
            return await self.client.call(request, at=await route() if once else None, route=route)
        except KafkaError as error:
            if error.code != ErrorCode.GROUP_ID_NOT_FOUND:
                raise
            return None

    async def _move_coordinator(self) -> None:
        """Make another replica the coordinator, at some stage of the reset. Faults alone seldom cut a reset off."""
        await asyncio.sleep(self.random.uniform(0, 0.7))
        partitions = self.stage.states.state.topics[GROUPS_TOPIC].partitions
        index = spread(self._group) % len(partitions)
        view, at = partitions[index], self.client.any_broker()
        if not (view.reassignment or self.stage.over or self.stage.keeps_replicas):
            replicas = sorted(view.replicas, key=lambda each: each == view.leader)
            await self.client.reassign(GROUPS_TOPIC, index, replicas, at=at)
            await self.client.elect_preferred(GROUPS_TOPIC, index, at=at)

    def _check_unwritten(self, moves: list[Move], response: ResetRunningGroupResponse) -> bool:
        for move in moves:
            require(
                move.replaced is None, f"written, but reported as {response.state}: {self._group}: {move}"
            )
            move.may_be_written = False
        return False

    def _check_written(self, moves: list[Move], response: ResetRunningGroupResponse) -> None:
        counts = self.stage.counts
        for move, each in zip(moves, response.partitions, strict=True):
            require(
                move.replaced is not None, f"reported as written, but not committed: {self._group}: {move}"
            )
            require(
                move.replaced == each.old_offset,
                f"wrong old offset: {self._group}: {move}, reported as {each}",
            )
            counts["skips written"] += 0 <= move.replaced < move.offset
            counts["rewinds written"] += move.replaced > move.offset
        counts["resets written"] += 1
        counts[f"resets written in {self._group} groups"] += 1
        counts["resets written in static groups"] += self._is_static

    def _check_end(self, moves: list[Move], response: ResetRunningGroupResponse, *, is_started: bool) -> bool:
        counts = self.stage.counts
        counts["resets started"] += not is_started and response.state in STARTED
        if response.state == ResetState.CANCELLED:
            counts["resets cancelled"] += 1
            return self._check_unwritten(moves, response)
        if response.state == ResetState.UNKNOWN and is_started:
            is_written = moves[0].replaced is not None
            counts["resets written before a failover" if is_written else "resets cut off by a failover"] += 1
        counts["resets with an unconfirmed write"] += response.state == ResetState.UNCONFIRMED
        if response.state != ResetState.WRITTEN:
            return False
        for each in response.partitions:
            require(each.conflicting_commit < 0, f"conflict reported: {self._group}: {each}")
        is_fetched = all(each.is_fetched for each in response.partitions)
        counts["resets written and fetched"] += is_fetched
        return is_fetched


def _ends(deliveries: Deliveries) -> dict[int, int]:
    return {partition: deliveries.end(partition) for partition in deliveries.partitions}
