"""`Deletions`: the requests by which a broker that is short of space asks leaders to advance their log start offsets.

Followers adopt the new start offset as they do after DeleteRecords, so all replicas keep the same records. Tiered
partitions use a separate request that cannot lose a record, because it only advances the local start offset within
the archive.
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
from kbroker.storage.expiry import Cause
from kbroker.storage.retention import Old, bytes_below_start

logger = logs.get_logger("replication")


class Deletion(NamedTuple):
    """A replica's request that its leader advance the log start offset to `start`."""

    topic: str
    topic_id: UUID
    partition: int
    leader_epoch: int
    start: int
    # The time at which the records reach their minimum age. The leader refuses if its own clock shows an earlier time.
    due_ms: int


class Offload(NamedTuple):
    """A tiered replica's request that its leader advance the local start offset to `start`, or roll its segment."""

    topic: str
    topic_id: UUID
    partition: int
    leader_epoch: int
    start: int = 0
    # Asks the leader to roll its active segment if that segment begins below this offset, because backups archive only
    # closed segments.
    closed_to: int = 0


_Asked = TypeVar("_Asked", Deletion, Offload)

# The request has the id of the broker that is short of space, and its deletions. The response says whether each
# deletion was accepted.
DELETE_OLDEST = Method(13, tuple[int, list[Deletion]], list[bool])
OFFLOAD = Method(23, tuple[int, list[Offload]], list[bool])
# Asks a broker for the size of its tiered logs on the volume with the given id. The response is None if that broker
# is on another volume, and negative if it cannot measure its logs now.
ASK_TIERED_BYTES = Method(30, list[str], list[int | None])

# The number of work items that one offload request counts as in a job's time slice. The number is high because the
# request may roll a segment, which writes four files.
OFFLOAD_ITEMS = 50
# After a leader refuses a deletion, that partition is skipped for this long, so that it does not block the others.
REFUSED_SECONDS = 5.0
# A leader's partitions are skipped while a request to that leader has been pending for longer than this.
RESPONSE_SECONDS = 2.0


def release_deleted(partition: Partition, now_ms: int) -> bool:
    """Try to release a partition's segments below its log start offset. Return whether there were any."""
    log = partition.log
    if partition.gone is not None or not bytes_below_start(log.segments, log.start, log.end):
        return False
    # If the new log start offset is still being saved, the end of that save releases the segments, so retention need not
    # run. If all records are deleted, always run retention, because it must roll the last segment first.
    if log.start == log.end or log.start == log.saved_start:
        # Ignore errors here, because the periodic retention check reports them.
        with suppress(KafkaError, OSError):
            partition.retain(now_ms, disk_full=True)
    return True


def _address(partition: Partition) -> tuple[str, UUID, int, int]:
    return partition.tp.topic, partition.topic_id, partition.tp.partition, partition.leader_epoch


class Deletions:
    """Sends DELETE_OLDEST and OFFLOAD requests to leaders, and serves them for the partitions that this broker leads."""

    def __init__(self, node_id: int, partitions: Replicas, calls: Calls) -> None:
        self.deleted_records = 0  # the number of records that this broker has deleted as a leader
        self.is_serving = False
        self._node_id = node_id
        self._partitions = partitions
        self._clock = partitions.directory.clock
        self._calls = calls
        # The time of the oldest pending request to each leader that has not responded yet.
        self._asked_at: dict[BrokerId, float] = {}
        self._refused_until: dict[tuple[UUID, int], float] = {}
        calls.serve(DELETE_OLDEST, self._serve)
        calls.serve(OFFLOAD, lambda *call: partitions.directory.queue.add(self._serve_offloads(*call)))

    # -- sending requests, as the broker that is short of space

    def can_ask(self, partition: Partition) -> bool:
        """Return whether the partition's leader is responsive, and has not recently refused a request for it."""
        now, key = self._clock.monotonic(), (partition.topic_id, partition.tp.partition)
        is_silent = now - self._asked_at.get(partition.leader, now) > RESPONSE_SECONDS
        return not is_silent and self._refused_until.get(key, now) <= now

    def ask(self, chosen: Mapping[Partition, Old], *, now_ms: int, age_ms_min: int) -> None:
        """Ask the leader of each partition in `chosen` to delete all segments up to and including the chosen one."""
        deletions = {
            each: Deletion(*_address(each), old.end, now_ms - old.age_ms + age_ms_min)
            for each, old in chosen.items()
        }
        self._ask(DELETE_OLDEST, deletions)

    def ask_to_offload(self, starts: Mapping[Partition, int]) -> None:
        """Ask the leaders of tiered partitions to advance their local start offsets to `starts`."""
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
            self._calls.call(leader, method, (self._node_id, some), partial(self._on_response, leader, some))

    def _on_response(
        self, leader: BrokerId, deletions: Sequence[Deletion | Offload], accepted: list[bool] | None
    ) -> None:
        self._asked_at.pop(leader, None)
        for each, is_accepted in zip(deletions, accepted or [False] * len(deletions), strict=False):
            if not is_accepted:
                self._refused_until[each.topic_id, each.partition] = self._clock.monotonic() + REFUSED_SECONDS

    def was_refused(self, partition: Partition) -> bool:
        """Return whether a recent request for this partition was refused by its leader, or got no response."""
        return (partition.topic_id, partition.tp.partition) in self._refused_until

    # -- serving requests, as the leader

    def _serve(self, request: tuple[int, list[Deletion]], respond: Callable[[list[bool]], None]) -> None:
        broker, deletions = request
        respond([self.is_serving and self._delete(each, broker) for each in deletions] or [True])

    def _serve_offloads(
        self, request: tuple[int, list[Offload]], respond: Callable[[list[bool]], None]
    ) -> Work[None]:
        accepted = []
        for each in request[1]:
            accepted.append(self.is_serving and self._offload(each))
            yield OFFLOAD_ITEMS
        respond(accepted or [True])

    def _partition_of(self, asked: Deletion | Offload) -> Partition | None:
        """Return the requested partition, or None if it is not open or its topic id or leader epoch has changed."""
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
            # Accept the request even if the roll fails, for example on a full disk. After a refusal, the sender would
            # skip this partition for a while, which would delay freeing the space that the roll needs.
            with suppress(KafkaError):
                log.roll(to_delete=log.health.lacks_space)
        # Accept any offset up to the high watermark, even beyond the archive's end, because the sender may learn that the
        # archive has grown before this broker does. If the request has no effect yet, the sender repeats it.
        return asked.start <= partition.high_watermark

    def _delete(self, asked: Deletion, broker: int) -> bool:
        partition = self._partition_of(asked)
        if partition is None or self._clock.wall_ms() < asked.due_ms:
            return False
        # Refuse if the topic is tiered or exempt from retention by disk usage, because the sender's view of the topic
        # config may be outdated. The sender has already checked the other limits on `asked.start`.
        if partition.deletion_limits().disk_space.held in (Held.TIERED, Held.SPARED):
            return False
        records = asked.start - partition.log.start
        if records > 0:
            try:
                # The callback ignores errors, because the log reports them itself.
                record_deletion.delete_records(
                    partition, asked.start, lambda start, error: None, cause=Cause.DISK_USAGE
                )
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
