"""`LastRun`: how the last run in a log directory ended, and the checks and repairs that its files need because of that."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING
from uuid import UUID

from kbroker.cooperative import Work
from kbroker.model import TopicPartition
from kbroker.observe import logs
from kbroker.storage.checkpoints import EPOCHS_FILE, METADATA_FILE
from kbroker.storage.emptied_start import fill_first_segment
from kbroker.storage.health import RESERVE_FILE
from kbroker.storage.identity import LOCK_FILE, META_FILE, CleanStop, read_clean_stop
from kbroker.storage.journal.format import FILES as JOURNAL_FILES
from kbroker.storage.missing_segments import gaps_between, not_of_compaction
from kbroker.storage.recovery import tail as recovery
from kbroker.storage.recovery.durable import drop_unwritten, sync_found
from kbroker.storage.segment import CLEANED, DELETED, OFFSET_MAX, SWAP

if TYPE_CHECKING:
    from kbroker.storage.context import LogContext
    from kbroker.storage.log import PartitionLog

logger = logs.get_logger("storage")


class LastRun:
    """Replays the journal, and then opens each log that has a folder."""

    def __init__(self, context: LogContext, *, alone: bool) -> None:
        self._context = context
        self._disk = context.disk
        self._checkpoints = context.checkpoints
        self._alone = alone
        self.clean = True  # it ended with a clean stop
        self._adopting = False
        # the logs' ends as the journal had them, until each log is opened
        self._replayed_ends: dict[TopicPartition, int] = {}

    def settle(self) -> Work[CleanStop | None]:
        """Make the directory's files agree with the disk. Return the mark of a clean stop, if there is one."""
        disk, path = self._disk, self._context.path
        mark = read_clean_stop(disk, path)
        self.clean = mark is not None
        if self._context.fsync:
            names = [name for name in disk.list(path) if name not in (LOCK_FILE, RESERVE_FILE)]
            yield from sync_found(disk, path, names, synced_before_ns=mark.synced_before_ns if mark else 0)
            for name in () if self.clean else names:
                if name in (META_FILE, *JOURNAL_FILES) or name.endswith("-checkpoint"):
                    yield from drop_unwritten(disk, f"{path}/{name}")
                elif not disk.exists(f"{path}/{name}/{EPOCHS_FILE}"):  # which is written after a first flush
                    yield from drop_unwritten(disk, f"{path}/{name}/{METADATA_FILE}")
        return mark

    def adopt(self) -> None:
        """Accept gaps in each log: Kafka replaces compacted segments before it writes its cleaner's checkpoint."""
        self._adopting = True

    def replay(
        self, marked_id: int, partitions: Mapping[TopicPartition, UUID], deleted: Collection[tuple[UUID, int]]
    ) -> Work[None]:
        """Put into the segments what only the journal had synced, with or without fsync in this run.

        `marked_id` is the journal's id in meta.properties, or 0.
        """
        from kbroker.storage.journal.replay import replay

        context, disk, replayed = self._context, self._disk, None
        if marked_id or not self.clean:
            replayed = yield from replay(
                disk,
                context.path,
                marked_id,
                partitions=partitions,
                deleted=deleted,
                reserve=context.health.reserve,
                alone=self._alone,
            )
        self._replayed_ends = {} if replayed is None else replayed.ends
        if replayed is not None and marked_id:
            context.journal.take_over(replayed.journal_id, replayed.next_sequence)
            return
        for name in JOURNAL_FILES:  # a crash came before the mark was raised, or after it was lowered
            if disk.exists(f"{context.path}/{name}"):
                disk.remove(f"{context.path}/{name}")
        disk.sync_dir(context.path)

    def open_log(self, opened: PartitionLog, *, replaceable: bool) -> Work[None]:
        """Open a log from its folder. `replaceable`: other replicas can repair it, so each loss is looked for."""
        point = self._checkpoints.recovery.get(opened.tp, 0)
        start = self._checkpoints.starts.get(opened.tp, 0)
        if self._adopting:
            if _shows_compaction(self._disk.list(opened.folder)):  # now, since recovery removes those files
                self._note_gaps(opened)
            fill_first_segment(self._disk, opened.folder, opened.config, self._context.health.reserve)
        stopped_at = 0  # where the log ended at a clean stop; OFFSET_MAX if that is unknown
        if self.clean:
            found = recovery.open_clean(self._disk, opened.folder, opened.config)
            # A clean stop saves the end as the recovery point. The last batch alone may have a wrong offset.
            if found is not None and not (replaceable and found.end > point):
                yield from self._found(opened, found, start, found.end, replaceable=replaceable)
                return
            stopped_at = self._checkpoints.recovery.get(opened.tp, OFFSET_MAX) if found is None else found.end
        found = yield from recovery.recover(
            self._disk,
            opened.folder,
            opened.config,
            point=point,
            start=start,
            fsync=self._context.fsync,
            gaps=opened.may_have_gaps or self._adopting,
            compacted_to=OFFSET_MAX if self._adopting else self._compacted_to(opened),
        )
        if self._adopting and found.gap_seen:
            self._note_gaps(opened)
        # A clean stop leaves no torn tail: what was cut had been flushed, even if the recovery point is lost.
        if replaceable and found.end < stopped_at:
            found.note_loss()
        if found.end < (flushed := self._replayed_ends.pop(opened.tp, 0)):
            logger.error("flushed records are lost", partition=str(opened.tp), end=found.end, flushed=flushed)
            if replaceable:
                found.note_loss()
        yield from self._found(opened, found, start, point, replaceable=replaceable)

    def _note_gaps(self, log: PartitionLog) -> None:
        """Save that an adopted log is compacted, so that no later check takes its gaps for damage."""
        if not log.may_have_gaps:
            self._checkpoints.compacted.note_gaps(log.tp, durable=True)
            logger.warning(
                "log treated as compacted, although Kafka's cleaner-offset-checkpoint does not name it",
                partition=str(log.tp),
                cure="none is needed if its topic is compacted. Otherwise records are missing between its offsets",
            )

    def _compacted_to(self, log: PartitionLog) -> int:
        """Return an offset beyond which a log was never compacted. Only what a checkpoint has saved is compacted."""
        point = self._checkpoints.recovery.get(log.tp)
        # it was saved, and the point is lost
        if point is None and self._disk.exists(f"{log.folder}/{EPOCHS_FILE}"):
            return OFFSET_MAX
        return max(point or 0, self._checkpoints.compacted.offsets.get(log.tp, 0))

    def _found(
        self,
        opened: PartitionLog,
        found: recovery.RecoveredLog,
        start: int,
        trusted: int,
        *,
        replaceable: bool,
    ) -> Work[None]:
        unsaved = replaceable and not self.clean and trusted <= start < found.end
        if unsaved and not any(each.size for each in found.segments):
            # A follower began anew and did not save its start, or the segments before this empty one are lost.
            yield from opened.open(found, start=start, trusted=trusted)
            return opened.restart_at(start)
        if replaceable and start > found.end:
            # The checkpoint may be the only sign of the loss: it stays until the cluster has heard of that.
            found.note_loss()
            start = 0
        elif replaceable or (not self._alone and opened.may_have_gaps):  # it may get replicas later
            gaps = yield from gaps_between(self._disk, found.segments, start=start)
            if opened.may_have_gaps:
                compacted = self._checkpoints.compacted.offsets.get(opened.tp, 0)
                unlisted = compacted if self._checkpoints.had_checksums else max(compacted, trusted)
                bases = [each.base for each in found.segments]
                gaps = not_of_compaction(
                    self._disk, opened.folder, gaps, bases=bases, unlisted_below=unlisted
                )
            if gaps and replaceable:
                found.note_loss()
                logger.error(
                    "a segment is missing or too short",
                    partition=str(opened.tp),
                    offset=gaps[0][0],
                    cure="none is needed if another replica is whole. To free space, lower retention.bytes",
                )
        reached = self._checkpoints.reached(opened.tp)
        if found.segments or not reached:
            yield from opened.open(found, start=start, trusted=trusted)
        else:  # a crash right after the folder was made anew
            opened.begin_at(reached)


def _shows_compaction(names: list[str]) -> bool:
    """Tell whether a folder has the files of a compaction that was in progress, or had just replaced a segment."""
    replaced = {name.removesuffix(DELETED) for name in names if name.endswith(f".log{DELETED}")}
    return not replaced.isdisjoint(names) or any(name.endswith((CLEANED, SWAP)) for name in names)
