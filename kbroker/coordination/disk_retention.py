"""`DiskRetention`: keeps a broker's disk below `kbroker.retention.disk.percent` by deleting its oldest segments.

Each broker chooses among its own segments, and asks their leaders to move the log starts. Followers take those over as
after DeleteRecords, so all replicas keep the same records.
"""

from __future__ import annotations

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
from kbroker.coordination.other_bytes import OtherBytes
from kbroker.errors import KafkaError
from kbroker.model import BrokerId
from kbroker.observe import logs
from kbroker.replication.partition import Partition
from kbroker.replication.replicas import Replicas
from kbroker.storage.retention import Old, has_sound_timestamps, removable

logger = logs.get_logger("replication")

K = TypeVar("K")

CHECK_SECONDS = 1.0
SWITCHED_OFF_SECONDS = 10.0  # the option is dynamic
# Between two measurements of a disk below its share. Without these, a new file would look like an old one.
MEASURE_SECONDS = 5.0
# An empty file in the folder of a replica that has been in sync. A copy that is rebuilt begins without it.
WAS_IN_SYNC_FILE = "was-in-sync"
# A fuller disk gets those files also without the option, which its operator may set with a restart.
NEARLY_FULL_PERCENT = 98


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
        self._other_bytes = OtherBytes()
        self._segments: dict[Partition, list[tuple[int, int]]] = {}  # ends and sizes at the last measurement
        self._marked: set[Partition] = set()  # their folders have WAS_IN_SYNC_FILE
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
        disk, path = self._directory.disk, self._directory.path
        try:
            total = disk.total_bytes(path)
            used = total - disk.free_bytes(path)
            journal_bytes = sum(map(disk.size, self._directory.journal.paths))
        except OSError:  # the directory is gone, which fails it soon
            return
        if percent >= 0 or 100 * used > NEARLY_FULL_PERCENT * total:
            yield from self._mark_replicas()
        if percent < 0:
            yield sleep(self._clock, SWITCHED_OFF_SECONDS)
            return
        allowed = total * percent // 100
        if used <= allowed:
            self._obstacles.clear()
            if self._clock.monotonic() < self._measure_at:
                return
        else:
            self._was_above = True
            self._directory.removals.hurry()  # the next check shows whether that was enough
        kept, unsettled, removed = yield from self._log_bytes()
        now, other = self._clock.monotonic(), self._other_bytes
        self._measure_at = now + MEASURE_SECONDS
        other.note(now, used - kept - unsettled - journal_bytes, removed=removed if was_above else 0)
        if was_above and (excess := kept + journal_bytes + other.lasting - allowed) > 0:
            yield from self._free(excess, present_excess=used - unsettled - allowed)

    def _mark_replicas(self) -> Steps[None]:
        """Keep `Partition.was_in_sync` across restarts. The files are not synced: a lost one only spares records."""
        disk, marked = self._directory.disk, self._marked
        self._marked = set()
        for partition in self._partitions:
            if partition in marked:
                self._marked.add(partition)
                yield 1
            elif partition.is_replicated and partition.gone is None and partition.log.size:
                path = f"{partition.log.folder}/{WAS_IN_SYNC_FILE}"
                with suppress(OSError):  # the next check tries again
                    if partition.was_in_sync:
                        disk.open(path, create=True).close()
                    if disk.exists(path):
                        partition.note_in_sync()
                        self._marked.add(partition)
                yield 0

    def _log_bytes(self) -> Steps[tuple[int, int, int]]:
        """Return the bytes of settled replicas, of others and deleted segments, and of segments just removed."""
        kept = unsettled = removed = 0
        before, self._segments = self._segments, {}
        for partition in self._partitions:
            log = partition.log
            first = log.segments[0].base if log.segments else log.start
            removed += sum(size for end, size in before.get(partition, ()) if end <= first)
            segments = self._segments[partition] = removable(log.segments, log.end, urgent=False)
            deleted = sum(size for end, size in segments if end <= log.start)
            staying = log.size - deleted if self._is_settled(partition) else 0
            kept, unsettled = kept + staying, unsettled + log.size - staying
            if deleted and partition.gone is None:
                with suppress(KafkaError, OSError):  # the regular check reports these
                    partition.retain(self._clock.wall_ms())
            yield 1
        return kept, unsettled, removed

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

    def _free(self, excess: int, *, present_excess: int) -> Steps[None]:
        """Delete `excess` bytes, unless deletions cannot cover `present_excess`, which includes new other bytes."""
        if self._state.feature_level < features.DISK_RETENTION:
            return self._note_obstacle("a broker runs an earlier version")
        if self._other_bytes.deletions_free_nothing:
            if not self._other_bytes.begin_trial(self._clock.monotonic()):
                return self._note_obstacle("deletions free no space: remove the file system's snapshots")
            excess = 1  # one segment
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
            is_deletable = old.end <= self._deletable_end(partition, saved)
            if is_deletable and has_sound_timestamps(partition.log, self._directory.disk, old.end):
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
