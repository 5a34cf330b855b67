"""Group membership with the classic protocol: joining, assignment, heartbeats, commits and leaving.

Partitions are assigned by range, like Kafka's `RangeAssignor`. Other members' metadata is validated, because any client
may join the group.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Mapping

from kbroker.client.admin import groups
from kbroker.client.cluster import Cluster
from kbroker.client.connection import RESPONSE_SECONDS_MAX
from kbroker.client.errors import Cause, ClientError, raise_error
from kbroker.errors import ErrorCode, KafkaError, ProtocolError
from kbroker.model import PartitionKey
from kbroker.protocol.messages import consumer_protocol as formats
from kbroker.protocol.messages.groups import (
    HeartbeatRequest,
    JoinGroupRequest,
    JoinGroupRequestProtocol,
    JoinGroupResponse,
    LeaveGroupRequest,
    MemberIdentity,
    SyncGroupRequest,
    SyncGroupRequestAssignment,
)

PROTOCOL_TYPE, RANGE = "consumer", "range"
SESSION_TIMEOUT_MS = 45_000
REBALANCE_TIMEOUT_MS = 60_000
BEAT_EVERY_SECONDS = 3.0
LEAVE_SECONDS_MAX = 3.0  # Ctrl-C must not hang on a broker that is gone

_REBALANCE = frozenset(
    {ErrorCode.REBALANCE_IN_PROGRESS, ErrorCode.ILLEGAL_GENERATION, ErrorCode.UNKNOWN_MEMBER_ID}
)


class Rebalance(Exception):
    """The group is rebalancing, so this member's assignment is no longer valid."""


class Member:
    """This client as a member of a group. It leaves the group at the end of `async with`."""

    def __init__(self, cluster: Cluster, group: str, topics: list[str]) -> None:
        self.group = group
        self.member_id = ""
        self.generation = -1
        self._cluster = cluster
        self._topics = topics

    async def __aenter__(self) -> Member:
        return self

    async def __aexit__(self, *_: object) -> None:
        if not self.member_id:
            return
        request = LeaveGroupRequest(group_id=self.group, members=[MemberIdentity(member_id=self.member_id)])
        try:
            connection = await self._cluster.coordinator(self.group)
            await connection.ask(request, oldest=3, within=LEAVE_SECONDS_MAX)
        except (ClientError, KafkaError):
            return  # the coordinator removes the member after the session timeout

    async def join(self) -> list[PartitionKey]:
        """Join or rejoin the group, and return the assigned partitions."""
        return await self._cluster.retry(self._join, also=_REBALANCE)

    async def _join(self) -> list[PartitionKey]:
        protocol = JoinGroupRequestProtocol(name=RANGE, metadata=subscription(self._topics))
        request = JoinGroupRequest(
            group_id=self.group,
            session_timeout_ms=SESSION_TIMEOUT_MS,
            rebalance_timeout_ms=REBALANCE_TIMEOUT_MS,
            member_id=self.member_id,
            protocol_type=PROTOCOL_TYPE,
            protocols=[protocol],
        )
        connection = await self._cluster.coordinator(self.group, patient=True)
        # The JoinGroup response is delayed until all members have joined.
        within = REBALANCE_TIMEOUT_MS / 1000 + RESPONSE_SECONDS_MAX
        response = await connection.ask(request, within=within)
        if response.error_code == ErrorCode.MEMBER_ID_REQUIRED:
            # Rejoin with the assigned member id (KIP-394).
            self.member_id = request.member_id = response.member_id
            response = await connection.ask(request, within=within)
        self._check(response.error_code)
        raise_error(response)
        self.member_id, self.generation = response.member_id, response.generation_id
        assignments = await self._assign(response) if response.leader == response.member_id else {}
        sync = SyncGroupRequest(
            group_id=self.group,
            generation_id=self.generation,
            member_id=self.member_id,
            protocol_type=PROTOCOL_TYPE,
            protocol_name=RANGE,
            assignments=[
                SyncGroupRequestAssignment(member_id=member, assignment=assignment(tps))
                for member, tps in assignments.items()
            ],
        )
        response = await connection.ask(sync, within=within)
        self._check(response.error_code)
        raise_error(response)
        return parse_assignment(response.assignment)

    def _check(self, code: int) -> None:
        if code == ErrorCode.UNKNOWN_MEMBER_ID:
            self.member_id = ""
        if code == ErrorCode.INCONSISTENT_GROUP_PROTOCOL:
            raise ClientError(
                f"group {self.group} is a share group, or has members that use an assignor other than {RANGE}",
                Cause.OTHER_ASSIGNOR,
            )

    async def _assign(self, joined: JoinGroupResponse) -> dict[str, list[PartitionKey]]:
        if joined.skip_assignment:
            return {}
        wanted = {member.member_id: parse_subscription(member.metadata) for member in joined.members}
        topics = sorted({topic for topics in wanted.values() for topic in topics})
        response = await self._cluster.metadata(topics)
        counts = {
            topic.name or "": len(topic.partitions) for topic in response.topics if not topic.error_code
        }
        return by_range(wanted, counts)

    async def send_heartbeats(self) -> None:
        """Send heartbeats until cancelled. Raises Rebalance when the member must rejoin."""
        while True:
            await asyncio.sleep(BEAT_EVERY_SECONDS)
            request = HeartbeatRequest(
                group_id=self.group, generation_id=self.generation, member_id=self.member_id
            )

            async def send(request: HeartbeatRequest = request) -> None:
                raise_error(await (await self._cluster.coordinator(self.group)).ask(request))

            try:
                await self._cluster.retry(send)
            except KafkaError as error:
                self._check(error.code)
                if error.code in _REBALANCE:
                    raise Rebalance from None
                raise

    async def commit(self, offsets: Mapping[PartitionKey, int]) -> None:
        """Commit offsets. Raises Rebalance if the member must rejoin first."""
        try:
            await groups.commit(
                self._cluster, self.group, offsets, generation=self.generation, member_id=self.member_id
            )
        except KafkaError as error:
            if error.code in _REBALANCE:
                raise Rebalance from None
            raise


def by_range(wanted: Mapping[str, Iterable[str]], counts: Mapping[str, int]) -> dict[str, list[PartitionKey]]:
    """Assign each topic's partitions to its subscribers in contiguous ranges.

    The first members get any extra partitions.
    """
    given: dict[str, list[PartitionKey]] = {member: [] for member in wanted}
    members_of: dict[str, list[str]] = defaultdict(list)
    for member in sorted(wanted):
        for topic in set(wanted[member]):
            members_of[topic].append(member)
    for topic, members in sorted(members_of.items()):
        each, more = divmod(counts.get(topic, 0), len(members))
        first = 0
        for index, member in enumerate(members):
            last = first + each + (index < more)
            given[member] += [(topic, partition) for partition in range(first, last)]
            first = last
    return given


def subscription(topics: list[str]) -> bytes:
    """Encode the topics that a member subscribes to, in version 0 of the consumer protocol."""
    return formats.write(formats.ConsumerProtocolSubscription(topics=topics, user_data=None), 0)


def assignment(tps: list[PartitionKey]) -> bytes:
    """Encode the partitions that a member is assigned, in version 0 of the consumer protocol."""
    topics: dict[str, list[int]] = defaultdict(list)
    for topic, partition in tps:
        topics[topic].append(partition)
    listed = [formats.TopicPartition(topic=topic, partitions=some) for topic, some in topics.items()]
    return formats.write(formats.ConsumerProtocolAssignment(assigned_partitions=listed, user_data=None), 0)


def parse_subscription(data: bytes) -> list[str]:
    """Return the topics of a subscription of any version, or an empty list if it cannot be parsed."""
    try:
        return formats.read(formats.ConsumerProtocolSubscription, data, up_to=0).topics
    except ProtocolError:
        return []


def parse_assignment(data: bytes) -> list[PartitionKey]:
    """Return the partitions of an assignment of any version. Raises ClientError if it cannot be parsed."""
    if not data:
        return []
    try:
        listed = formats.read(formats.ConsumerProtocolAssignment, data).assigned_partitions
    except ProtocolError:
        raise ClientError("the group's leader sent an assignment that cannot be read") from None
    return [(each.topic, partition) for each in listed for partition in each.partitions]
