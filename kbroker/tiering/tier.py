"""`PartitionTier`: connects one hosted partition with its archive. See `replication.tier.Tier`."""

from __future__ import annotations

from collections.abc import Callable

from kbroker.cluster.archive import Archive, Trim
from kbroker.cooperative import PAUSE, Done, Steps, as_long_as
from kbroker.errors import KafkaError
from kbroker.observe import logs
from kbroker.replication.partition import Partition
from kbroker.storage.segments.scan import Damaged
from kbroker.tiering import log_restart
from kbroker.tiering.context import TieringContext
from kbroker.tiering.retention import TierRetention

logger = logs.get_logger("tiering")


class PartitionTier:
    """Lasts while its partition is hosted and tiered. The cluster's state owns the archive."""

    __slots__ = ("_context", "_key", "_partition", "_restarting_in", "_retention", "sealing_problem")

    def __init__(self, context: TieringContext, partition: Partition) -> None:
        self._context = context
        self._partition = partition
        self._key = partition.topic_id, partition.tp.partition
        self._retention = TierRetention(context, partition)
        self._restarting_in: int | None = None  # the leader epoch of a restart that has not ended
        self.sealing_problem = ""

    @property
    def archive(self) -> Archive:
        """The committed archive."""
        return self._context.state.archives.get(self._key) or Archive(*self._key)

    @property
    def start(self) -> int:
        """The first offset that clients may read."""
        archive = self.archive
        return (
            archive.start if archive.manifest is not None else max(archive.start, self._partition.log.start)
        )

    def note_sealing(self, problem: str) -> None:
        """Take note of an attempt to seal, and log the first that fails."""
        if problem and not self.sealing_problem:
            logger.warning("records not tiered", partition=str(self._partition.tp), why=problem)
        self.sealing_problem = problem

    # -- deleting

    def archive_changed(self) -> None:
        """Apply retention soon: the next check may be minutes away."""
        self._context.queue.later(self._follow_archive)

    def _follow_archive(self) -> None:
        partition = self._partition
        partition.call_watchers()
        if partition.is_leader:
            try:
                partition.retain(self._context.clock.wall_ms())
            except (KafkaError, OSError) as error:
                logger.warning("retention failed", partition=str(partition.tp), error=str(error))

    def retain(self, now_ms: int, *, urgent: bool) -> None:
        """Apply both retentions."""
        self._retention.apply(self.archive, now_ms, urgent=urgent)

    def trim(self, start: int, done: Done) -> None:
        """Commit a higher start."""
        self._context.trims.add(Trim(*self._key, self._partition.leader_epoch, start), done)

    # -- a new leader

    def may_lead(self) -> bool:
        """Tell whether the local log is known to continue the archive."""
        try:
            return self._restarting_in is None and log_restart.continues(self._partition.log, self.archive)
        except (KafkaError, OSError, Damaged):  # the restart reports it, and compares again
            return False

    def prepare_to_lead(self, lead: Callable[[], None]) -> None:
        """Restart the log, unless that is under way in this epoch."""
        partition, epoch = self._partition, self._partition.leader_epoch
        if self._restarting_in != epoch:
            self._restarting_in = epoch
            steps = self._restart(lead)
            self._context.queue.add(
                as_long_as(lambda: partition.gone is None and partition.leader_epoch == epoch, steps)
            )

    def _restart(self, lead: Callable[[], None]) -> Steps[None]:
        yield PAUSE  # not within the change of the cluster's state
        yield from log_restart.restart_log(self._context, self._partition, self.archive)
        self._restarting_in = None
        lead()
