"""`Threshold`: the rounds of a broker on which `kbroker.retention.disk.percent` is set.

That limit is called the *threshold*. A round has these stages:

1. Measure the disk and the logs (`Survey`), and roll active segments that have grown too large (`EarlyRolls`).
2. If the disk is above the threshold, first remove the files of segments that are already deleted, and shrink the
   `TemporaryFiles`. Then find the segments that may be deleted.
3. `Feedback` decides how many bytes to delete in this *step*. The oldest segments of all logs are chosen.
4. Ask their leaders to advance the log start offsets (`Deletions`), wait until this broker's files are removed, and
   measure again.

For stages 3 and 4, the threshold is raised by the size of the tiered logs, including those of other brokers on the volume
(`Neighbours`). So no record is ever deleted to make room for a tiered one.

Invariant: if a broker is above that raised threshold and deletes nothing, it reports the reason as its `obstacle`, some
seconds after its last step.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING

from kbroker.cluster import features
from kbroker.cluster.moves.room import Usage
from kbroker.cluster.state import ClusterState
from kbroker.config.tiering import is_tiered
from kbroker.cooperative import Steps, Work, sleep
from kbroker.coordination.calls import Calls
from kbroker.model import BrokerId
from kbroker.observe import logs
from kbroker.replication.partition import Partition
from kbroker.replication.replicas import Replicas
from kbroker.retention import reasons
from kbroker.retention.deletions import Deletions, release_deleted
from kbroker.retention.early_rolls import EarlyRolls
from kbroker.retention.feedback import Feedback, Verdict
from kbroker.retention.reading import Reading
from kbroker.retention.survey import Deletable, Survey
from kbroker.retention.temporary_files import TemporaryFiles
from kbroker.storage.retention import Old

if TYPE_CHECKING:
    from kbroker.retention.neighbours import Neighbours

logger = logs.get_logger("replication")

# A disk below its usage limit is measured again after MEASURE_SECONDS, or once 1/MEASURE_PARTS of it has filled.
MEASURE_SECONDS, MEASURE_PARTS = 5.0, 256
# The polling interval and the timeout for waiting until the files of deleted segments are removed.
LOOK_SECONDS, REMOVAL_SECONDS_MAX = 0.05, 2.0
# The disk may stay above its usage limit for a temporary reason, for example because freed space has not shown up yet.
# The operator is told such a reason only after nothing has been deleted for this long.
PATIENCE_SECONDS = 5.0
# btrfs shows freed space only at its next commit, up to 30 s later. A file system sync forces that commit, but is
# skipped if it would have to write more than this.
SYNCED_BYTES_MAX = 64 << 20
# The file system is synced only if freed space has not shown up for this long.
LATE_SECONDS = 1.0


class Threshold:
    """Deletes the oldest segments while the disk is above the threshold."""

    def __init__(
        self,
        node_id: BrokerId,
        partitions: Replicas,
        *,
        state: ClusterState,
        calls: Calls,
        survey: Survey,
        deletions: Deletions,
        early_rolls: EarlyRolls,
        temporary_files: TemporaryFiles,
        started_at: float,
        below_at: float,
        has_restarted: bool,
    ) -> None:
        self.obstacle = ""
        self._partitions = partitions
        self._directory = partitions.directory
        self._clock = partitions.directory.clock
        self._node_id, self._state, self._calls = node_id, state, calls
        self._survey, self._deletions = survey, deletions
        self._early_rolls, self._temporary_files = early_rolls, temporary_files
        # The source of other brokers' tiered log sizes, created once the cluster has a tiered topic.
        self._neighbours: Neighbours | None = None
        # The brokers that have never reported the size of their tiered logs, so that the last disk check had to estimate
        # it.
        self._absent: list[int] = []
        # Whether the broker started with existing records, and has had a disk usage limit ever since.
        self._has_restarted = has_restarted
        self._feedback: Feedback | None = None
        # Delay the first measurement, because a new broker first writes the files that reserve disk space.
        self._measure_at = started_at + MEASURE_SECONDS
        # The time of the last deletion, or the last time that the disk was below its usage limit.
        self._stepped_at = below_at
        self._is_syncing = False
        # The reasons for staying above the disk usage limit that were already logged. Cleared once usage is below the
        # limit.
        self._told: set[object] = set()

    @property
    def has_measured(self) -> bool:
        """Whether the disk has been measured since the option was last set."""
        return self._feedback is not None

    def switch_off(self) -> None:
        """Forget the measurements, because the option is no longer set."""
        self._feedback, self._has_restarted = None, False
        self._note_below()

    def round(self, space: Usage) -> Steps[bool]:
        """Delete segments if needed. Return whether another deletion should follow right away."""
        is_above = space.room_bytes() < 0
        if not is_above:
            self._note_below()
            if not self._is_measurement_due(space):
                return False
        yield from self._survey.mark_replicas()
        yield from self._early_rolls.look(space)
        if is_above:
            yield from self._remove_deleted()
        if (tiered_bytes := (yield from self._tiered_bytes())) is None:
            if is_above:
                self._note_obstacle(reasons.SILENT_BROKER, reasons.SILENT_BROKER, is_wait=True)
            return False
        percent = space.threshold_percent + 100 * tiered_bytes / max(1, space.total_bytes)
        reading = yield from self._measure()
        if (feedback := self._feedback) is None:
            restarted_with = self._survey.space().threshold_percent if self._has_restarted else None
            feedback = self._feedback = Feedback(reading, restarted_with_percent=restarted_with)
        if feedback.decide(reading, percent).verdict is Verdict.BELOW:
            if is_above and self._survey.space().room_bytes(percent) < 0:
                self._note_obstacle(reasons.COPIED_AGAIN, reasons.COPIED_AGAIN, is_wait=True)
            elif is_above and self._absent:
                why = reasons.ABSENT_BROKER.format(self._absent[0])
                self._note_obstacle(reasons.ABSENT_BROKER, why, is_wait=True)
            elif percent > space.threshold_percent:
                self._note_below()
            return False
        self._temporary_files.shrink_if_idle(reading)
        return (yield from self._step(feedback, percent))

    # -- Measuring the disk and the tiered logs

    def _is_measurement_due(self, space: Usage) -> bool:
        filled = 0 if self._feedback is None else self._feedback.reading.free_bytes - space.free_bytes
        return self._clock.monotonic() >= self._measure_at or filled > space.total_bytes // MEASURE_PARTS

    def _tiered_bytes(self) -> Steps[int | None]:
        """Return the total size of all brokers' tiered logs on this volume, or None if a live broker has not reported
        yet.
        """
        state, of_neighbours, self._absent = self._state, 0, []
        if (
            state.level_in_use >= features.TIERING
            and any(map(is_tiered, state.configs.values()))
            and (volume := self._survey.volume())
        ):
            from kbroker.retention.neighbours import Neighbours

            self._neighbours = self._neighbours or Neighbours(
                self._node_id, state, self._calls, self._directory.queue
            )
            if (found := (yield from self._neighbours.tiered_bytes(volume))) is None:
                return None
            of_neighbours, self._absent = found, self._neighbours.absent()
            if self._absent:
                of_neighbours = max(found, (yield from self._survey.reading()).other_bytes)
        return of_neighbours + (yield from self._survey.tiered_bytes())

    def _measure(self) -> Work[Reading]:
        reading = yield from self._survey.reading()
        self._measure_at = reading.at + MEASURE_SECONDS
        return reading

    # -- Choosing and deleting the oldest segments

    def _step(self, feedback: Feedback, percent: float) -> Steps[bool]:
        """Delete the next group of old segments, if any. Return whether another attempt should follow right away."""
        self._sync_if_space_is_late(feedback)
        starts = {each: each.log.start for each in self._partitions}
        epochs = {each: each.leader_epoch for each in starts}
        found = yield from self._survey.deletable(bytes_max=feedback.enough_bytes(percent))
        reading = feedback.reading
        if any(each.log.start != starts.get(each) for each in found.segments):
            # Measure again, because a log start offset has advanced during the search, which may have freed enough space.
            reading = yield from self._measure()
        if any(each.gone is not None or each.leader_epoch != epochs.get(each) for each in found.segments):
            feedback.decide(reading, percent)
            # Start over, because a partition was closed or changed its leader epoch. After an unclean election, the
            # chosen offsets may belong to other records.
            return True
        verdict, step_bytes = feedback.decide(reading, percent, [old.size for _, old in found.by_age()])
        if verdict is Verdict.BELOW:
            return False
        chosen = found.oldest(step_bytes)
        if verdict is Verdict.TOO_LARGE:
            # Delete nothing, because the chosen segments would free far too much. Roll their logs, so that new records
            # are not added to an oversized segment and later deleted with it.
            for partition in chosen:
                partition.log.end_segment()
            chosen = {}
        if not chosen:
            is_wait = verdict in (Verdict.OTHERS, Verdict.AWAITS_SPACE)
            self._note_obstacle(verdict, reasons.reason(verdict, feedback, found, percent), is_wait=is_wait)
            return False
        if not (yield from self._delete(chosen, found)):
            return False
        if verdict is not Verdict.NO_HELP:
            self._stepped_at, self.obstacle = self._clock.monotonic(), ""
        feedback.accepted((yield from self._measure()))
        return verdict is Verdict.STEP and feedback.reading.excess_bytes(percent) > 0

    def _delete(self, chosen: Mapping[Partition, Old], found: Deletable) -> Steps[bool]:
        """Ask the leaders to delete the `chosen` segments, and wait for the local removal.

        Return whether any was deleted.
        """
        for partition, old in chosen.items():
            # If the active segment is chosen for deletion, make the next batch start a new segment. Otherwise a batch
            # that arrived before the deletion would keep the entire old segment on the disk.
            if old.end == partition.log.end:
                partition.log.end_segment()
        self._deletions.ask(chosen, now_ms=found.now_ms, age_ms_min=found.age_ms_min)
        yield from self._await_removal({partition: old.end for partition, old in chosen.items()})
        return any(partition.log.start >= old.end for partition, old in chosen.items())

    def _remove_deleted(self) -> Steps[None]:
        """Remove the files of segments that are already deleted, without waiting for `file.delete.delay.ms`."""
        starts = {}
        for partition in self._partitions:
            if release_deleted(partition, self._clock.wall_ms()):
                starts[partition] = partition.log.start
            yield 1
        yield from self._await_removal(starts)

    def _await_removal(self, starts: dict[Partition, int]) -> Steps[None]:
        """Wait briefly until the segment files below the offsets `starts` are removed, or their leader has refused."""
        removals, deadline = self._directory.removals, self._clock.monotonic() + REMOVAL_SECONDS_MAX
        removals.hurry()
        while (starts or removals.waiting_bytes) and self._clock.monotonic() < deadline:
            yield sleep(self._clock, LOOK_SECONDS)
            for partition, start in list(starts.items()):
                has_moved = partition.log.start >= start
                if not release_deleted(partition, self._clock.wall_ms()) and (
                    has_moved or self._deletions.was_refused(partition)
                ):
                    del starts[partition]
                yield 1
            removals.hurry()

    def _sync_if_space_is_late(self, feedback: Feedback) -> None:
        since = feedback.awaited_since
        if since is None or self._is_syncing or self.obstacle or feedback.reading.at < since + LATE_SECONDS:
            return
        self._is_syncing, directory = True, self._directory
        sync = partial(directory.disk.sync_file_system, directory.path, SYNCED_BYTES_MAX)
        directory.threads.run(sync, self._synced)

    def _synced(self, result: object, error: BaseException | None) -> None:
        # Ignore a sync error, because the next fsync of the affected file still reports it.
        self._is_syncing = False

    # -- Reporting why the disk stays above its usage limit

    def _note_below(self) -> None:
        self._stepped_at, self.obstacle = self._clock.monotonic(), ""
        self._told.clear()

    def _note_obstacle(self, kind: object, why: str, *, is_wait: bool = False) -> None:
        if is_wait and self._clock.monotonic() < self._stepped_at + PATIENCE_SECONDS:
            return
        self.obstacle = why
        if kind not in self._told:
            self._told.add(kind)
            tell = logger.info if isinstance(kind, Verdict) and is_wait else logger.warning
            tell(
                "disk stays above kbroker.retention.disk.percent",
                why=why,
                see="docs/disk-space.md#disk-usage-stays-above-the-limit",
            )
