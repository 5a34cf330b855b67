"""Members of a classic group on raw connections. Only `Member` joins, syncs, sends heartbeats and commits.

A test of a rebalance steps through it with a `Group`. Its members return each error as it comes:

    a, b = Group(connect, "group").settled(2)  # joined and synced; a leads
    b.send_join(); ...; b.joined()

`join`, `beat`, `commit` and `committed` wait for the coordinator, for tests that only need a group or its offsets.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from kbroker.protocol.messages.groups import (
    DescribeGroupsRequest,
    FindCoordinatorRequest,
    HeartbeatRequest,
    JoinGroupRequest,
    JoinGroupRequestProtocol,
    LeaveGroupRequest,
    MemberIdentity,
    SyncGroupRequest,
    SyncGroupRequestAssignment,
)
from kbroker.protocol.messages.offsets import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
)
from tests.support.raw_client import RawClient, error_codes
from tests.support.routing import find, until_coordinated
from tests.support.waiting import eventually

Offsets = Mapping[tuple[str, int], int]
MEMBER_ID_REQUIRED = 79


def subscription(*topics: str) -> bytes:
    """What a consumer says when it joins: version 0, its topics, no user data. Kafka never answers others' joins."""
    names = b"".join(len(name).to_bytes(2) + name for name in map(str.encode, topics))
    return b"\0\0" + len(topics).to_bytes(4) + names + b"\xff\xff\xff\xff"


def assignment(topic: str, count: int) -> bytes:
    """Return version 0 of a classic consumer's assignment, with the first `count` partitions of a topic."""
    name, partitions = topic.encode(), b"".join(number.to_bytes(4) for number in range(count))
    return b"\0\0\0\0\0\1" + len(name).to_bytes(2) + name + count.to_bytes(4) + partitions + b"\xff" * 4


TOPICS, OTHERS, NO_TOPICS = subscription("topics"), subscription("others"), subscription()
LONG_MS = 60_000  # no session and no rebalance of a test ends by itself


def join_request(group_id: str, metadata: bytes = NO_TOPICS, **fields: Any) -> JoinGroupRequest:
    """Return a consumer's JoinGroup. `fields` replace the usual ones."""
    usual = {
        "session_timeout_ms": LONG_MS,
        "rebalance_timeout_ms": LONG_MS,
        "protocol_type": "consumer",
        "protocols": [JoinGroupRequestProtocol(name="range", metadata=metadata)],
    }
    return JoinGroupRequest(group_id=group_id, **usual | fields)


class Member:
    """One of a group: its id and the generation it has heard of last."""

    def __init__(self, client: RawClient, group_id: str, instance_id: str | None = None) -> None:
        self.client = client
        self.group_id = group_id
        self.instance_id = instance_id
        self.member_id = ""
        self.generation = -1

    # JoinGroup

    def send_join(self, *, metadata: bytes = TOPICS, version: int = 9, **fields: Any) -> None:
        """Ask to join; `joined` takes the answer."""
        own = {"group_id": self.group_id, "member_id": self.member_id, "group_instance_id": self.instance_id}
        self.client.send(join_request(metadata=metadata, **own | fields), version)

    def joined(self) -> Any:
        """The answer to a join."""
        response = self.client.receive()
        self.member_id = response.member_id or self.member_id
        if response.error_code == 0:
            self.generation = response.generation_id
        return response

    def join(self, **fields: Any) -> Any:
        """Join and wait for the answer; with the id that a new member is given first."""
        self.send_join(**fields)
        response = self.joined()
        if response.error_code == MEMBER_ID_REQUIRED:
            self.send_join(**fields)
            response = self.joined()
        return response

    def named(self) -> Member:
        """Take the id that a new member is given."""
        self.send_join()
        assert MEMBER_ID_REQUIRED == self.joined().error_code
        return self

    # SyncGroup

    def send_sync(self, assignments: dict[str, bytes] | None = None, protocol: str = "range") -> None:
        """Send a leader's assignments, or ask for one's own; `synced` takes the answer."""
        given = [
            SyncGroupRequestAssignment(member_id=m, assignment=a) for m, a in (assignments or {}).items()
        ]
        request = SyncGroupRequest(
            group_id=self.group_id,
            generation_id=self.generation,
            member_id=self.member_id,
            group_instance_id=self.instance_id,
            protocol_type="consumer",
            protocol_name=protocol,
            assignments=given,
        )
        self.client.send(request, 5)

    def synced(self) -> tuple[int, bytes]:
        """Error and assignment."""
        response = self.client.receive()
        return response.error_code, response.assignment

    def sync(self, assignments: dict[str, bytes] | None = None) -> tuple[int, bytes]:
        self.send_sync(assignments)
        return self.synced()

    # the rest

    def beat(self, **fields: Any) -> int:
        """The error of a heartbeat."""
        request = {
            "group_id": self.group_id,
            "generation_id": self.generation,
            "member_id": self.member_id,
            "group_instance_id": self.instance_id,
            **fields,
        }
        code: int = self.client.ask(HeartbeatRequest(**request), 4).error_code
        return code

    def leave(self) -> int:
        member = MemberIdentity(member_id=self.member_id, group_instance_id=self.instance_id)
        response = self.client.ask(LeaveGroupRequest(group_id=self.group_id, members=[member]), 5)
        code: int = response.members[0].error_code
        return code

    def commit(self, topic: str, offset: int, **fields: Any) -> int:
        """The error of a commit for the topic's partition 0."""
        return self.commit_all({(topic, 0): offset}, **fields)

    def commit_all(
        self, offsets: Offsets, *, metadata: str | None = "", epoch: int = -1, **fields: Any
    ) -> int:
        """The error of a commit, which must be the same for all its partitions."""
        topics: dict[str, list[OffsetCommitRequestPartition]] = {}
        for (topic, index), offset in offsets.items():
            partition = OffsetCommitRequestPartition(
                partition_index=index,
                committed_offset=offset,
                committed_leader_epoch=epoch,
                committed_metadata=metadata,
            )
            topics.setdefault(topic, []).append(partition)
        request = {
            "group_id": self.group_id,
            "generation_id_or_member_epoch": self.generation,
            "member_id": self.member_id,
            "group_instance_id": self.instance_id,
            "topics": [OffsetCommitRequestTopic(name=name, partitions=each) for name, each in topics.items()],
            **fields,
        }
        [code] = set(error_codes(self.client.ask(OffsetCommitRequest(**request), 8)))
        return code


class Group:
    """A group and its members."""

    def __init__(self, connect: Callable[[], RawClient], group_id: str) -> None:
        self.connect = connect
        self.group_id = group_id
        self.client = connect()
        self.find()

    def find(self) -> None:
        """Wait for the coordinator: Apache Kafka makes the topic of groups after it has answered, and both read it."""
        asked = FindCoordinatorRequest(key=self.group_id)
        until_coordinated(lambda: [self.client.ask(asked, 3), self.describe()])

    def describe(self, version: int = 6) -> Any:
        """The group, as DescribeGroups shows it."""
        return self.client.ask(DescribeGroupsRequest(groups=[self.group_id]), version).groups[0]

    def committed(self) -> list[tuple[str, int, int, int, str]]:
        """Topic, partition, offset, leader epoch and metadata of everything committed."""
        return _rows(_fetch_offsets(self.client, self.group_id))

    def member(self, instance_id: str | None = None) -> Member:
        """One more, on a connection of its own. It has not joined."""
        return Member(self.connect(), self.group_id, instance_id)

    def settled(self, count: int, *, static: bool = False) -> list[Member]:
        """Members of a Stable group; the first leads."""
        members = [self.member(f"instance-{number}" if static else None) for number in range(count)]
        for at, member in enumerate(members):
            if not static:
                member.named()
            member.send_join()
            if at:  # what is there already learns of it and joins again
                self.until_rebalancing()
                for other in members[:at]:
                    other.send_join()
            for one in members[: at + 1]:
                assert 0 == one.joined().error_code
            self.sync_all(members[: at + 1])
        return members

    def until_rebalancing(self) -> None:
        """The coordinator has seen a join that waits."""
        eventually(lambda: self.describe().group_state, equals="PreparingRebalance", pause_s=0)

    @staticmethod
    def sync_all(members: list[Member]) -> None:
        """The first assigns; each gets its member id."""
        members[0].send_sync({member.member_id: member.member_id.encode() for member in members})
        for member in members[1:]:
            member.send_sync()
        for member in members:
            assert (0, member.member_id.encode()) == member.synced()


def join(
    raw: RawClient,
    group: str,
    assignment: bytes = b"",
    session_ms: int = LONG_MS,
    *,
    topics: bytes = NO_TOPICS,
) -> Member:
    """Return the only member of a new Stable group."""
    find(raw, group)
    member = Member(raw, group)

    def ask() -> int:
        member.send_join(metadata=topics, session_timeout_ms=session_ms)
        return member.joined().error_code

    assert MEMBER_ID_REQUIRED == (code := until_coordinated(ask)), code
    assert 0 == (code := ask()), code
    assert 0 == (code := member.sync({member.member_id: assignment})[0]), code
    return member


def beat(raw: RawClient, group: str, member: Member) -> int:
    """Send a member's heartbeat on this connection, and return the error."""
    return until_coordinated(_on(raw, group, member).beat)


def commit(raw: RawClient, group: str, offsets: Offsets, member: Member | None = None) -> int:
    """Commit on this connection, as a member or from outside the group, and return the error."""
    find(raw, group)
    return until_coordinated(lambda: _on(raw, group, member).commit_all(offsets, metadata="mine"))


def committed(raw: RawClient, group: str) -> Offsets:
    """Return all offsets of a group."""
    rows = _rows(until_coordinated(lambda: _fetch_offsets(raw, group)))
    return {(topic, index): offset for topic, index, offset, _, _ in rows}


def _on(raw: RawClient, group: str, member: Member | None) -> Member:
    """Return the member on another connection, as after a restart of its broker."""
    moved = Member(raw, group)
    if member is not None:
        moved.member_id, moved.generation = member.member_id, member.generation
    return moved


def _fetch_offsets(raw: RawClient, group: str) -> Any:
    [found] = raw.ask(
        OffsetFetchRequest(groups=[OffsetFetchRequestGroup(group_id=group, topics=None)]), 8
    ).groups
    return found


def _rows(found: Any) -> list[tuple[str, int, int, int, str]]:
    assert 0 == found.error_code, found
    return [
        (topic.name, each.partition_index, each.committed_offset, each.committed_leader_epoch, each.metadata)
        for topic in found.topics
        for each in topic.partitions
    ]
