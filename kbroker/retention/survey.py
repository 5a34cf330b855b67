"""`Survey`: measures a broker's disk and logs, and finds the segments that may be deleted. It deletes nothing.

If a broker loses a replica, through a failed disk or damage, the replica is copied again without the controller
checking that it fits. Such a copy must not cause deletions, because the new disk may be far too small. So the copy's
bytes count as free space until the replica has been in sync. The controller does check that a reassigned replica fits,
so such a replica counts as used space from the start.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Protocol
from uuid import UUID

from kbroker.cluster.moves.room import Usage
from kbroker.cluster.state import ClusterState
from kbroker.config import Settings
from kbroker.cooperative import Steps, Work
from kbroker.replication.deletion_limits import Held, Limit
from kbroker.replication.partition import Partition
from kbroker.replication.replicas import Replicas
from kbroker.retention.reading import Reading
from kbroker.storage.retention import Old, bytes_below_start, oldest_of

# The name of an empty marker file in the folder of a replica that has been in sync. A new copy starts without it.
WAS_IN_SYNC_FILE = "was-in-sync"
# The disk usage above which archived segments are deleted locally, unless `kbroker.retention.disk.percent` is set.
OFFLOAD_PERCENT = 80

_SavedEnds = Mapping[tuple[UUID, int], int]


class Backup(Protocol):
    """The backup operations that retention needs: query the end offsets in the bucket, and request archiving."""

    def saved_ends(self) -> Steps[dict[tuple[UUID, int], int]]: ...

    def ask_for_seals(self) -> None: ...


@dataclass(slots=True, eq=False, repr=False)
class Deletable:
    """The segments that may be deleted now, and the size of the remaining ones by the reason for keeping them."""

    now_ms: int
    age_ms_min: int
    segments: dict[Partition, list[Old]] = field(default_factory=dict)
    held_bytes: Counter[Held] = field(default_factory=Counter)

    @property
    def size_bytes(self) -> int:
        """The total size of the deletable segments."""
        return sum(old.size for of_log in self.segments.values() for old in of_log)

    def by_age(self) -> list[tuple[Partition, Old]]:
        """Return the segments of all logs, the oldest first."""
        segments = [(partition, old) for partition, of_log in self.segments.items() for old in of_log]
        return sorted(segments, key=lambda each: -each[1].age_ms)

    def oldest(self, size_bytes: int) -> dict[Partition, Old]:
        """Choose the oldest segments of all logs until they reach `size_bytes`, and return each log's last chosen one."""
        chosen: dict[Partition, Old] = {}
        for partition, old in self.by_age():
            if size_bytes <= 0:
                break
            chosen[partition] = old
            size_bytes -= old.size
        return chosen


class Survey:
    """Measures one broker's disk and open partitions. `can_ask` says whether a partition's leader accepts deletions."""

    def __init__(
        self,
        partitions: Replicas,
        *,
        settings: Settings,
        state: ClusterState,
        backup: Backup | None,
        can_ask: Callable[[Partition], bool],
    ) -> None:
        self._partitions = partitions
        self._directory = partitions.directory
        self._clock = partitions.directory.clock
        self._settings = settings
        self._state = state
        self._backup = backup
        self._can_ask = can_ask
        self._marked: set[Partition] = set()  # the partitions whose folders have WAS_IN_SYNC_FILE

    def space(self) -> Usage:
        """Return the disk's size, free space and usage limit, without scanning the logs. Raises OSError on failure.

        The trash counts as free, so no record is deleted or offloaded to make room for it.
        """
        disk, path = self._directory.disk, self._directory.path
        percent = self._settings.kbroker_retention_disk_percent
        return Usage(disk.total_bytes(path), self._directory.usable_bytes(), {}, percent)

    def is_above_threshold(self) -> bool:
        """Return whether the disk is so full that archived segments should be deleted locally."""
        try:
            return excess_bytes(self.space()) > 0
        # The log directory is gone, and will soon be marked as failed, so there is nothing to offload.
        except OSError:
            return False

    def has_leader(self, partition: Partition) -> bool:
        """Return whether a partition has a live leader that currently accepts requests to free space."""
        return partition.leader in self._state.unfenced and self._can_ask(partition)

    def room_bytes(self) -> Work[int]:
        """Return how many bytes of new replicas fit on the disk without deleting records. Raises OSError on failure."""
        sealed = yield from self._sum_of_tiered(sealed_bytes)
        return max(0, self.space().room_bytes() + sealed)

    def tiered_bytes(self) -> Work[int]:
        """Return the total size of this broker's local logs of tiered topics, whether archived or not."""
        return (yield from self._sum_of_tiered(lambda partition: partition.log.size))

    def volume(self) -> str:
        """Return an id that is equal for all brokers on this volume, or "" if it is unknown.

        Raises OSError on failure.
        """
        return self._directory.disk.volume_id(self._directory.path)

    def _sum_of_tiered(self, bytes_of: Callable[[Partition], int]) -> Work[int]:
        size_bytes = 0
        for partition in self._partitions if self._partitions.tiering is not None else ():
            size_bytes += 0 if partition.tier is None else bytes_of(partition)
            yield 1
        return size_bytes

    def usage(self) -> Steps[Usage | None]:
        """Return the disk usage by partition for planning reassignments, or None if the disk cannot be read.

        Partitions that are not open are omitted, because they have no records.
        """
        deletable_bytes = 0
        if self._settings.kbroker_retention_disk_percent >= 0:
            deletable_bytes = (yield from self.deletable(bytes_max=1 << 62)).size_bytes
        sizes: dict[str, dict[int, int]] = {}
        sealed: dict[str, dict[int, int]] = {}
        for partition in self._partitions:
            if partition.gone is None and (size := partition.log.size):
                sizes.setdefault(partition.tp.topic, {})[partition.tp.partition] = size
                if size := sealed_bytes(partition):
                    sealed.setdefault(partition.tp.topic, {})[partition.tp.partition] = size
            yield 1
        try:
            space, volume = self.space(), self.volume()
        except OSError:
            return None
        free_bytes = space.free_bytes + sum(sum(each.values()) for each in sealed.values())
        return Usage(
            space.total_bytes, free_bytes, sizes, space.threshold_percent, deletable_bytes, volume, sealed
        )

    def reading(self) -> Work[Reading]:
        """Measure the disk and the logs for `Feedback`. Raises OSError if the disk cannot be read."""
        directory, removals = self._directory, self._directory.removals
        journal_bytes = sum(map(directory.disk.size, directory.journal.paths))
        counted, copies = list[Partition](), list[Partition]()
        for partition in self._partitions:
            if partition.gone is None and partition.log.size:
                (copies if self._is_copied_again(partition) else counted).append(partition)
            yield 1
        # Take the following measurements without yielding. If the broker wrote or removed a file between two of them, the
        # difference would be attributed to another program.
        space, logs = self.space(), [each.log for each in counted]
        reserved_bytes = (
            directory.disk.unused_bytes(directory.path) + directory.trash.size_bytes - space.free_bytes
        )
        return Reading(
            at=self._clock.monotonic(),
            total_bytes=space.total_bytes,
            free_bytes=space.free_bytes + sum(each.log.size for each in copies),
            own_bytes=journal_bytes + removals.waiting_bytes + sum(log.size for log in logs),
            deleted_bytes=removals.waiting_bytes
            + sum(bytes_below_start(log.segments, log.start, log.end) for log in logs),
            removed_bytes=removals.removed_bytes,
            reserved_bytes=reserved_bytes - directory.health.reserve.missing,
            journal_bytes=journal_bytes,
        )

    def deletable(self, *, bytes_max: int) -> Steps[Deletable]:
        """Find the segments that may be deleted, stopping at `bytes_max` in each log."""
        saved = None if self._backup is None else (yield from self._backup.saved_ends())
        found = Deletable(self._clock.wall_ms(), self._settings.kbroker_retention_disk_min_age_ms)
        for partition in self._partitions:
            if partition.gone is None and partition.log.size and not self._is_copied_again(partition):
                self._add(found, partition, saved, bytes_max)
            yield 1 + 4 * len(found.segments.get(partition, ()))
        return found

    def _add(self, found: Deletable, partition: Partition, saved: _SavedEnds | None, bytes_max: int) -> None:
        log, (below, held) = partition.log, self._limit(partition, saved)
        old = oldest_of(
            log, below=below, now_ms=found.now_ms, age_ms_min=found.age_ms_min, bytes_max=bytes_max
        )
        if old:
            found.segments[partition] = old
        start = old[-1].end if old else log.start
        if next((each.base for each in log.segments if each.base > start), log.end) <= below:
            held = Held.YOUNG
        found.held_bytes[held] += log.size - sum(each.size for each in old)

    def _limit(self, partition: Partition, saved: _SavedEnds | None) -> Limit:
        """Return the offset from which a replica's records must be kept regardless of their age, and the reason.

        `saved` has the partitions' end offsets in the backup, or is None if deletions need not wait for a backup.
        """
        saved_end = None
        if saved is not None and not self._state.is_left_out(partition.tp.topic):
            saved_end = saved.get((partition.topic_id, partition.tp.partition), 0)
        return partition.deletion_limits(
            has_leader=self.has_leader(partition), saved_end=saved_end
        ).disk_space

    def _is_copied_again(self, partition: Partition) -> bool:
        """Return whether a lost replica is being rebuilt. A replica that merely fell out of sync does not count."""
        if (partition.topic_id, partition.tp.partition) in self._directory.folders.replaced:
            return True
        if partition.was_in_sync:
            return False
        view = self._partitions.view_of(*partition.tp)
        return view is None or self._settings.node_id not in view.adding

    def mark_replicas(self) -> Work[None]:
        """Create and read the marker files that preserve `Partition.was_in_sync` across restarts.

        The files are not fsynced, because a lost marker only causes fewer records to be deleted.
        """
        disk, marked = self._directory.disk, self._marked
        self._marked = set()
        for partition in self._partitions:
            if partition in marked:
                self._marked.add(partition)
                yield 1
            elif partition.is_replicated and partition.gone is None and partition.log.size:
                path = f"{partition.log.folder}/{WAS_IN_SYNC_FILE}"
                # Ignore errors, because the next call tries this marker file again.
                with suppress(OSError):
                    if partition.was_in_sync:
                        disk.open(path, create=True).close()
                    if disk.exists(path):
                        partition.note_in_sync()
                        self._marked.add(partition)
                yield 0


def offload_percent(space: Usage) -> int:
    """Return the disk usage, in percent, above which archived segments are deleted locally."""
    return space.threshold_percent if space.has_threshold else OFFLOAD_PERCENT


def excess_bytes(space: Usage) -> int:
    """Return by how many bytes disk usage exceeds `offload_percent`. Negative if it is below that."""
    return -space.room_bytes(offload_percent(space))


def sealed_bytes(partition: Partition) -> int:
    """Return the size of a tiered replica's segments that can be offloaded now, or are already below its log start."""
    if partition.tier is None:
        return 0
    log, limit = partition.log, partition.deletion_limits().offloadable.offset
    return bytes_below_start(log.segments, max(log.start, limit), log.end)


def is_sealing(partition: Partition) -> bool:
    """Tell whether backups add a partition's closed segments to its archive."""
    return partition.tier is not None and not partition.config.remote_log_copy_disable
