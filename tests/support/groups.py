"""The requests of groups, sent to the coordinator of an `InMemoryBroker`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from kbroker.cluster import features
from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.errors import ErrorCode
from kbroker.groups.events import (
    Commit,
    DeleteOffsets,
    Join,
    JoinResult,
    Listed,
    Offset,
    Protocol,
    Sync,
    SyncResult,
)
from kbroker.groups.kinds import SHARE
from kbroker.groups.share.events import ShareHeartbeat
from kbroker.protocol.records import Record, decode_records, split_batches
from tests.support.in_memory_broker import InMemoryBroker
from tests.support.memory_disk import MemoryDisk
from tests.support.raw_groups import subscription
from tests.support.storage import region_bytes

NO_ID = bytes(16)


class GroupBroker(InMemoryBroker):
    """A broker with `__consumer_offsets`, of so many `partitions` and with the configs of `topic`."""

    def __init__(
        self,
        settings: Mapping[str, str] | None = None,
        *,
        partitions: int = 1,
        topic: Mapping[str, str] | None = None,
        fsync: bool = True,
        start: bool = True,
        **options: Any,
    ) -> None:
        self._values, self._fsync = {"group.initial.rebalance.delay.ms": "0", **(settings or {})}, fsync
        super().__init__(self._values, fsync=fsync, level=features.LEVEL, **options)
        if "after" not in options:
            self.create(GROUPS_TOPIC, partitions, configs={"cleanup.policy": "compact", **(topic or {})})
        if start:
            self.groups.start()
            self.settle()

    def again(self, *, crash: str | None = None, start: bool = True, **settings: str) -> GroupBroker:
        """The next life: after a clean stop, or after the power went (`crash`: what the disk keeps)."""
        if crash is None:
            self.groups.stop()
            self.settle()
            self.broker.directory.close()
        else:
            assert isinstance(self.disk, MemoryDisk)
            self.disk.crash(crash)
        self.clock.timers.clear()
        return GroupBroker(self._values | settings, fsync=self._fsync, start=start, after=self)

    # -- asking

    def offset(self, value: int, **fields: Any) -> Offset:
        """An offset as OffsetCommit makes it."""
        given = {
            "leader_epoch": -1,
            "metadata": "",
            "commit_ms": self.clock.now_ms,
            "expire_ms": -1,
            "topic_id": NO_ID,
        }
        return Offset(offset=value, **(given | fields))

    def commit(
        self,
        group: str,
        offsets: Mapping[tuple[str, int], int | Offset],
        *,
        generation: int = -1,
        member: str = "",
        settle: bool = True,
    ) -> list[ErrorCode]:
        """Commit; the list that the answer comes into."""
        responses: list[ErrorCode] = []
        self.groups.commit(
            group,
            Commit(
                lambda response: responses.append(response.error),
                generation,
                member,
                None,
                tuple(
                    (topic, partition, value if isinstance(value, Offset) else self.offset(value))
                    for (topic, partition), value in offsets.items()
                ),
            ),
        )
        if settle:
            self.settle()
        return responses

    def listed(self) -> tuple[ErrorCode, list[Listed]]:
        """All groups."""
        error, groups = self.groups.list()
        return error, list(groups)

    def committed(self, group: str) -> dict[tuple[str, int], int]:
        """All offsets of a group."""
        found = self.groups.fetch(group, None)
        assert not found.error, found.error
        return {where: offset.offset for where, offset in found.offsets.items()}

    def forget(self, group: str, *where: tuple[str, int]) -> list[Any]:
        responses: list[Any] = []
        self.groups.delete_offsets(group, DeleteOffsets(responses.append, where))
        self.settle()
        return responses

    def delete(self, *groups: str) -> dict[str, ErrorCode]:
        responses: list[dict[str, ErrorCode]] = []
        self.groups.delete(list(groups), responses.append)
        self.settle()
        [response] = responses
        return response

    def join(self, group: str, member: str = "", **fields: Any) -> list[JoinResult]:
        """JoinGroup by a consumer that reads `topics`."""
        responses: list[JoinResult] = []
        topics: Iterable[str] = fields.pop("topics", ())
        given = {
            "instance_id": None,
            "client_id": "c",
            "client_host": "/127.0.0.1",
            "session_timeout_ms": 10_000,
            "rebalance_timeout_ms": 60_000,
            "protocol_type": "consumer",
            "protocols": (Protocol("range", subscription(*topics)),),
            "needs_member_id": False,
            "may_skip_assignment": False,
        }
        self.groups.handle(group, Join(to=responses.append, member_id=member, **(given | fields)))
        self.settle()
        return responses

    def sync(self, group: str, joined: JoinResult, assignment: bytes = b"") -> list[SyncResult]:
        responses: list[SyncResult] = []
        self.groups.handle(
            group,
            Sync(
                responses.append,
                joined.generation,
                joined.member_id,
                None,
                None,
                None,
                ((joined.member_id, assignment),),
            ),
        )
        self.settle()
        return responses

    def stable(self, group: str, *topics: str, assignment: bytes = b"mine") -> JoinResult:
        """A group of one member, Stable."""
        [joined] = self.join(group, topics=topics)
        [synced] = self.sync(group, joined, assignment)
        assert not synced.error, synced
        return joined

    def log_of(self, group: str) -> list[Record]:
        """What the partition of a group holds."""
        partition = self.partitions.get(GROUPS_TOPIC, self.groups.partition_of(group))
        assert partition is not None
        found: list[Record] = []
        offset = partition.log.start
        while (region := partition.log.read(offset, up_to=partition.log.end, max_bytes=1 << 20)) is not None:
            for batch in split_batches(memoryview(region_bytes(region))):
                found += decode_records(batch)
                offset = batch.next_offset
        return found


def write(house, written):
    """Append records as another version did, and return the next life."""
    house.groups.shards.serving("g").state_log.append(list(written), lambda _: None, lambda: None)
    house.settle()
    return house.again()


def newest(house):
    return {each.key: each.value for each in house.log_of("g")}


def beat(house, member_id, epoch=0):
    responses = []
    house.groups.handle("g", ShareHeartbeat(responses.append, member_id, epoch, frozenset("t")), SHARE)
    house.settle()
    assert not responses[0].error
    return responses[0]
