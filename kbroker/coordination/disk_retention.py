"""`DiskRetention`: keeps a broker's disk below `kbroker.retention.disk.percent` by deleting its oldest segments.

Each broker chooses among its own segments, and asks their leaders to move the log starts. Followers take those over as
after DeleteRecords, so all replicas keep the same records.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import NamedTuple, Protocol, TypeVar
from uuid import UUID

from kbroker.cluster import features
from kbroker.cluster.state import ClusterState
from kbroker.config import Settings, TopicConfig
from kbroker.cooperative import JobGroup, Steps, sleep
from kbroker.coordination.calls import Calls, Method
from kbroker.errors import KafkaError
from kbroker.model import BrokerId
from kbroker.observe import logs
from kbroker.replication.partition import Partition
from kbroker.replication.replicas import Replicas
from kbroker.storage.retention import Old, removable

logger = logs.get_logger("replication")

K = TypeVar("K")

CHECK_SECONDS = 1.0
SWITCHED_OFF_SECONDS = 10.0  # the option is dynamic
# Other bytes than those of the logs count once they have stayed so long. A file system may show freed space that late,
# and the temporary files of compaction should cost no records.
OTHER_BYTES_SECONDS = 40.0
# Between two measurements of them on a disk below its share. Without these, a new file would look like an old one.
MEASURE_SECONDS = 5.0


class Deletion(NamedTuple):
    """The log start that a replica asks its leader for."""

    topic: str
    topic_id: UUID
    partition: int
    leader_epoch: int
    start: int
    due_ms: int  # the records have their minimum age from this time on; the leader's clock must agree


# The request has the broker that is short of space. The answer tells for each deletion whether it was accepted.
DELETE_OLDEST = Method(13, tuple[int, list[Deletion]], list[bool])


class SavedEnds(Protocol):
    """The part of a `Backup` that tells which records its bucket has."""

    def saved_ends(self) -> Steps[dict[tuple[UUID, int], int]]: ...


def may_lose_records(topic: str, config: TopicConfig) -> bool:
    """Tell whether a topic's records may go before their time. Two underscores begin the names of internal topics."""
    return (
        config.cleanup_policy == {"delete"}
        and config.retention_ms >= 0
        and config.state.is_writable
        and not config.kbroker_retention_suspended
        and not topic.startswith("__")
        and topic != "_schemas"
    )


def choose(segments: Mapping[K, list[Old]], excess_bytes: int) -> dict[K, Old]:
    """Return the last segment that each log loses, the oldest first. Nothing goes if all of them are not enough."""
    chosen: dict[K, Old] = {}
    by_age = [(log, old) for log, of_log in segments.items() for old in of_log]
    for log, old in sorted(by_age, key=lambda each: -each[1].age_ms):
        chosen[log] = old
        excess_bytes -= old.size
        if excess_bytes <= 0:
            return chosen
    return {}


class DiskRetention:
    """Watches this broker's disk from `start` until `stop`, and deletes as a leader what any replica asks for."""

    def __init__(
        self,
        partitions: Replicas,
        *,
        settings: Settings,
        state: ClusterState,
        calls: Calls,
        backup: SavedEnds | None,
    ) -> None:
        self.deleted_records = 0  # as a leader
        self._partitions = partitions
        self._directory = partitions.directory
        self._clock = partitions.directory.clock
        self._settings = settings
        self._state = state
        self._calls = calls
        self._backup = backup
        self._jobs = JobGroup(self._directory.queue)
        self._is_serving = False
        self._was_above = False  # at the last check
        self._other_bytes: deque[tuple[float, int]] = deque()  # with the times of their measurements
        self._measure_at = 0.0
        self._asked: set[BrokerId] = set()  # leaders that have not answered yet
        self._obstacles: set[str] = set()  # logged since the disk was last below the share
        calls.serve(DELETE_OLDEST, self._serve)

    def start(self) -> None:
        """Start the checks."""
        self._is_serving = True
        self._measure_at = self._clock.monotonic() + MEASURE_SECONDS  # a new broker first writes its reserves
        self._jobs.every(CHECK_SECONDS, self._check)

    def stop(self) -> None:
        """Delete nothing more."""
        self._is_serving = False
        self._jobs.cancel()

    # -- the broker that is short of space

    def _check(self) -> Steps[None]:
        percent = self._settings.kbroker_retention_disk_percent
        was_above, self._was_above = self._was_above, False
        if percent < 0:
            yield sleep(self._clock, SWITCHED_OFF_SECONDS)
            return
        disk, path = self._directory.disk, self._directory.path
        try:
            total = disk.total_bytes(path)
            used = total - disk.free_bytes(path)
            journal_bytes = sum(map(disk.size, self._directory.journal.paths))
        except OSError:  # the directory is gone, which fails it soon
            return
        allowed = total * percent // 100
        if used <= allowed:
            self._obstacles.clear()
            if self._clock.monotonic() < self._measure_at:
                return
        else:
            self._was_above = True
            self._directory.removals.hurry()  # the next check shows whether that was enough
        kept, unsettled = yield from self._log_bytes()
        other = self._lasting(used - kept - unsettled - journal_bytes)
        if was_above and (excess := kept + journal_bytes + other - allowed) > 0:
            yield from self._free(excess, present_excess=used - unsettled - allowed)

    def _log_bytes(self) -> Steps[tuple[int, int]]:
        """Return the bytes of the replicas that stay here, and of all others and of deleted segments."""
        kept = unsettled = 0
        for partition in self._partitions:
            log = partition.log
            deleted = sum(
                size for end, size in removable(log.segments, log.end, urgent=False) if end <= log.start
            )
            staying = log.size - deleted if self._is_settled(partition) else 0
            kept, unsettled = kept + staying, unsettled + log.size - staying
            if deleted and partition.gone is None:
                with suppress(KafkaError, OSError):  # the regular check reports these
                    partition.retain(self._clock.wall_ms())
            yield 1
        return kept, unsettled

    def _is_settled(self, partition: Partition) -> bool:
        """Tell whether a replica is neither being moved nor rebuilt. A full disk may have put it out of sync."""
        view = self._partitions.view_of(*partition.tp)
        return (
            view is not None
            and partition.gone is None
            and partition.was_in_sync
            and self._settings.node_id not in (*view.adding, *view.removing)
            and (partition.topic_id, partition.tp.partition) not in self._directory.folders.replaced
        )

    def _lasting(self, other_bytes: int) -> int:
        """Take note of the bytes beside the logs and the journal. Return their recent minimum."""
        now, measured = self._clock.monotonic(), self._other_bytes
        measured.append((now, other_bytes))
        self._measure_at = now + MEASURE_SECONDS
        while measured[0][0] < now - OTHER_BYTES_SECONDS:
            measured.popleft()
        return min(size for _, size in measured)

    def _free(self, excess: int, *, present_excess: int) -> Steps[None]:
        """Delete `excess` bytes, unless deletions cannot cover `present_excess`, which includes new other bytes."""
        if self._state.feature_level < features.DISK_RETENTION:
            return self._note_obstacle("a broker runs an earlier version")
        starts = {each: each.log.start for each in self._partitions}
        saved = None if self._backup is None else (yield from self._backup.saved_ends())
        now_ms, age_ms_min = self._clock.wall_ms(), self._settings.kbroker_retention_disk_min_age_ms
        segments: dict[Partition, list[Old]] = {}
        for partition in starts:
            if below := self._deletable_end(partition, saved):
                segments[partition] = partition.log.oldest_segments(
                    below=below, now_ms=now_ms, age_ms_min=age_ms_min, bytes_max=present_excess
                )
            yield 1
        if any(each.log.start != starts[each] for each, old in segments.items() if old):
            return None  # another broker's deletion may have been enough
        if not choose(segments, present_excess):
            return self._note_obstacle(
                "too few records may go: the rest is too young, not backed up, of other topics, or of another program"
            )
        by_leader: dict[BrokerId, list[Deletion]] = {}
        for partition, old in choose(segments, excess).items():
            if old.end <= self._deletable_end(partition, saved) and partition.log.has_sound_timestamps(
                old.end
            ):
                (topic, index), due_ms = partition.tp, now_ms - old.age_ms + age_ms_min
                deletion = Deletion(topic, partition.topic_id, index, partition.leader_epoch, old.end, due_ms)
                by_leader.setdefault(partition.leader, []).append(deletion)
            yield 0
        for leader in sorted(by_leader.keys() - self._asked):
            self._asked.add(leader)
            request = self._settings.node_id, by_leader[leader]
            self._calls.call(leader, DELETE_OLDEST, request, partial(self._answered, leader))
        return None

    def _deletable_end(self, partition: Partition, saved: Mapping[tuple[UUID, int], int] | None) -> int:
        """Return the offset below which a replica's records may go, whatever their age."""
        if not (
            may_lose_records(partition.tp.topic, partition.config)
            and self._is_settled(partition)
            and partition.leader in self._state.unfenced
        ):
            return 0
        if saved is None or partition.config.remote_log_copy_disable:
            return partition.last_stable_offset
        return min(partition.last_stable_offset, saved.get((partition.topic_id, partition.tp.partition), 0))

    def _answered(self, leader: BrokerId, accepted: list[bool] | None) -> None:
        self._asked.discard(leader)
        if accepted is None or not all(accepted):
            self._note_obstacle(f"broker {leader} has not accepted a deletion")

    def _note_obstacle(self, why: str) -> None:
        if why not in self._obstacles:
            self._obstacles.add(why)
            logger.warning("disk stays above kbroker.retention.disk.percent", why=why, see="docs/disks.md")

    # -- the leader

    def _serve(self, request: tuple[int, list[Deletion]], answer: Callable[[list[bool]], None]) -> None:
        broker, deletions = request
        answer([self._is_serving and self._delete(each, broker) for each in deletions] or [True])

    def _delete(self, asked: Deletion, broker: int) -> bool:
        partition = self._partitions.if_open(asked.topic, asked.partition)
        if (
            partition is None
            or (partition.topic_id, partition.leader_epoch) != (asked.topic_id, asked.leader_epoch)
            or not may_lose_records(asked.topic, partition.config)
            or self._clock.wall_ms() < asked.due_ms
        ):
            return False
        records = asked.start - partition.log.start
        if records > 0:
            try:
                partition.delete_records(asked.start, lambda start, error: None)  # the log reports errors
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
