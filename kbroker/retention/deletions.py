"""`Deletions`: a broker that is short of space asks the leaders to move log starts, and does so as a leader.

Followers take a log start over as after DeleteRecords, so all replicas keep the same records.
Tiered partitions have a call of their own, which cannot lose a record: it moves only the local start, within the archive.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple, TypeVar
from uuid import UUID

from kbroker.cooperative import Work
from kbroker.coordination.calls import Calls, Method
from kbroker.errors import KafkaError
from kbroker.model import BrokerId
from kbroker.observe import logs
from kbroker.replication import record_deletion
from kbroker.replication.deletion_limits import Held
from kbroker.replication.partition import Partition
from kbroker.replication.replicas import Replicas
from kbroker.storage.retention import Old, bytes_below_start

logger = logs.get_logger("replication")


class Deletion(NamedTuple):
    """The log start that a replica asks its leader for."""

    topic: str
    topic_id: UUID
    partition: int
    leader_epoch: int
    start: int
    due_ms: int  # the records have their minimum age from this time on; the leader's clock must agree


class Offload(NamedTuple):
    """The local start, or the roll, that a replica of a tiered partition asks its leader for."""

    topic: str
    topic_id: UUID
    partition: int
    leader_epoch: int
    start: int = 0
    closed_to: int = 0  # the records below are to be in closed segments, which backups seal


_Asked = TypeVar("_Asked", Deletion, Offload)

# The request has the broker that is short of space. The answer tells for each deletion whether it was accepted.
DELETE_OLDEST = Method(13, tuple[int, list[Deletion]], list[bool])
OFFLOAD = Method(23, tuple[int, list[Offload]], list[bool])
# The request has the id of a volume. The response has the bytes of tiered logs, or None from a broker on another volume.
# A negative number stands for no response.
ASK_TIERED_BYTES = Method(30, list[str], list[int | None])

# A roll writes four files.
OFFLOAD_ITEMS = 50
# A partition whose deletion was refused is left out for so long, so that it does not hold up the others.
REFUSED_SECONDS = 5.0
# The partitions of a leader are left out while its answer takes longer than this.
ANSWER_SECONDS = 2.0


def release_deleted(partition: Partition, now_ms: int) -> bool:
    """Have a log give up the segments below its start. Return whether it had any."""
    log = partition.log
    if partition.gone is not None or not bytes_below_start(log.segments, log.start, log.end):
        return False
    # Else the start is being saved, which releases them, unless the last segment must be rolled first.
    if log.start == log.end or log.start == log.saved_start:
        with suppress(KafkaError, OSError):  # the regular check of retention reports these
            partition.retain(now_ms, disk_full=True)
    return True


def _address(partition: Partition) -> tuple[str, UUID, int, int]:
    return partition.tp.topic, partition.topic_id, partition.tp.partition, partition.leader_epoch


class Deletions:
    """Both ends of the calls DELETE_OLDEST and OFFLOAD."""

    def __init__(self, node_id: int, partitions: Replicas, calls: Calls) -> None:
        self.deleted_records = 0  # as a leader
        self.is_serving = False
        self._node_id = node_id
        self._partitions = partitions
        self._clock = partitions.directory.clock
        self._calls = calls
        self._asked_at: dict[BrokerId, float] = {}  # leaders that have not answered yet
        self._refused_until: dict[tuple[UUID, int], float] = {}
        calls.serve(DELETE_OLDEST, self._serve)
        calls.serve(OFFLOAD, lambda *call: partitions.directory.queue.add(self._serve_offloads(*call)))

    # -- the broker that is short of space

    def can_ask(self, partition: Partition) -> bool:
        """Tell whether a partition's leader answers, and has not refused a deletion in it lately."""
        now, key = self._clock.monotonic(), (partition.topic_id, partition.tp.partition)
        is_silent = now - self._asked_at.get(partition.leader, now) > ANSWER_SECONDS
        return not is_silent and self._refused_until.get(key, now) <= now

    def ask(self, chosen: Mapping[Partition, Old], *, now_ms: int, age_ms_min: int) -> None:
        """Ask the leaders to delete up to these segments."""
        deletions = {
            each: Deletion(*_address(each), old.end, now_ms - old.age_ms + age_ms_min)
            for each, old in chosen.items()
        }
        self._ask(DELETE_OLDEST, deletions)

    def ask_to_offload(self, starts: Mapping[Partition, int]) -> None:
        """Ask the leaders of tiered partitions for these local starts."""
        self._ask(OFFLOAD, {each: Offload(*_address(each), start=start) for each, start in starts.items()})

    def ask_to_roll(self, ends: Mapping[Partition, int]) -> None:
        """Ask the leaders of tiered partitions to close the segments that have records below these offsets."""
        self._ask(OFFLOAD, {each: Offload(*_address(each), closed_to=end) for each, end in ends.items()})

    def _ask(
        self, method: Method[tuple[int, list[_Asked]], list[bool]], asked: Mapping[Partition, _Asked]
    ) -> None:
        now = self._clock.monotonic()
        self._refused_until = {key: until for key, until in self._refused_until.items() if until > now}
        by_leader: dict[BrokerId, list[_Asked]] = {}
        for partition, each in asked.items():
            by_leader.setdefault(partition.leader, []).append(each)
        for leader, some in sorted(by_leader.items()):
            self._asked_at.setdefault(leader, now)
            self._calls.call(leader, method, (self._node_id, some), partial(self._answered, leader, some))

    def _answered(
        self, leader: BrokerId, deletions: Sequence[Deletion | Offload], accepted: list[bool] | None
    ) -> None:
        self._asked_at.pop(leader, None)
        for each, is_accepted in zip(deletions, accepted or [False] * len(deletions), strict=False):
            if not is_accepted:
                self._refused_until[each.topic_id, each.partition] = self._clock.monotonic() + REFUSED_SECONDS

    def was_refused(self, partition: Partition) -> bool:
        """Tell whether the leader has refused the last deletion in a partition, or has not answered in time."""
        return (partition.topic_id, partition.tp.partition) in self._refused_until

    # -- the leader

    def _serve(self, request: tuple[int, list[Deletion]], answer: Callable[[list[bool]], None]) -> None:
        broker, deletions = request
        answer([self.is_serving and self._delete(each, broker) for each in deletions] or [True])

    def _serve_offloads(
        self, request: tuple[int, list[Offload]], answer: Callable[[list[bool]], None]
    ) -> Work[None]:
        accepted = []
        for each in request[1]:
            accepted.append(self.is_serving and self._offload(each))
            yield OFFLOAD_ITEMS
        answer(accepted or [True])

    def _partition_of(self, asked: Deletion | Offload) -> Partition | None:
        """Return the partition of a request, if it is open and still in that leader epoch."""
        partition = self._partitions.if_open(asked.topic, asked.partition)
        return partition if partition is not None and _address(partition) == asked[:4] else None

    def _offload(self, asked: Offload) -> bool:
        partition = self._partition_of(asked)
        if partition is None or partition.tier is None or not partition.is_leader:
            return False
        log = partition.log
        if asked.start > log.start:
            partition.tier.make_room(asked.start)
        if log.segments and log.segments[-1].base < asked.closed_to:
            if log.broken is not None or log.health.failed is not None:
                return False
            with suppress(KafkaError):  # a refusal would hold up the offloads that make room for the roll
                log.roll(to_delete=log.health.lacks_space)
        # This broker may learn of a seal a moment after the one that asks, which then asks again.
        return asked.start <= partition.high_watermark

    def _delete(self, asked: Deletion, broker: int) -> bool:
        partition = self._partition_of(asked)
        if partition is None or self._clock.wall_ms() < asked.due_ms:
            return False
        # The broker that asks has measured the offset. Only its view of the topic's config can be outdated.
        if partition.deletion_limits().disk_space.held in (Held.TIERED, Held.SPARED):
            return False
        records = asked.start - partition.log.start
        if records > 0:
            try:
                # the log reports errors
                record_deletion.delete_records(partition, asked.start, lambda start, error: None)
            except KafkaError:
                return False
            self.deleted_records += records
            logger.info(
                "records deleted for disk space",
                partition=str(partition.tp),
                records=records,
                start=asked.start,
                for_broker=broker,
            )
        return True
