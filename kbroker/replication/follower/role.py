"""`Following`: the role of a partition that another broker leads. Appends, truncates and deletes as that leader says."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from kbroker.cluster.unclean import is_before_gap
from kbroker.errors import KafkaError, ProtocolError
from kbroker.observe import logs
from kbroker.protocol.records import split_batches
from kbroker.replication.context import ReplicationContext
from kbroker.replication.frames import FETCH, pack_progress
from kbroker.replication.roles import FollowerRole
from kbroker.storage.checks.spot_checks import check_epochs
from kbroker.storage.flushing.write_threads import LARGE_BYTES_MIN
from kbroker.storage.pacing.pace import RATE_TIMES
from kbroker.storage.salvage import salvage
from kbroker.storage.truncation import Truncation

if TYPE_CHECKING:
    from kbroker.replication.partition import Partition

logger = logs.get_logger("replication")

NO_FETCH: Final = -1
# A log start that could not be saved, on a full disk mostly, is saved again after this time.
SAVE_AGAIN_SECONDS: Final = 5.0


class Fetching(Protocol):
    """A `Fetcher`, as the roles of its partitions call it."""

    __slots__ = ()

    def fetch(self, following: Following) -> None: ...

    def fetch_later(self, following: Following) -> None: ...

    def report(self, following: Following) -> None: ...

    def forget(self, following: Following) -> None: ...

    def log_moved(self) -> None: ...


class Following(FollowerRole):
    """One leader epoch of a follower. Without a fetcher the partition has no leader."""

    __slots__ = (
        "_catch_up_start",
        "_context",
        "_end",
        "_failing",
        "_fetcher",
        "_has_readers",
        "_leader_start",
        "_paced_to",
        "_reported",
        "_saved_start",
        "_truncation",
        "_waits_for_sync",
        "in_sync",
        "leader_watermark",
        "number",
        "partition",
    )

    def __init__(self, partition: Partition, fetcher: Fetching | None, context: ReplicationContext) -> None:
        self.partition = partition
        self._fetcher = fetcher
        self._context = context
        self.in_sync = False  # a member of the set on an unfenced broker: consumers may read here
        self.number = NO_FETCH
        self._end = 0  # of the log, as the leader knows it
        self._reported = 0  # the flushed end, likewise
        self._paced_to = 0  # the leader is to send more only once the log is flushed up to here
        self._catch_up_start: tuple[int, int] | None = None  # the log's end and the leader's watermark then
        self._saved_start = partition.log.start
        # Both are known only once the leader has found that this log agrees with its own.
        self.leader_watermark = self._leader_start = 0
        self._truncation: Truncation | None = None
        self._waits_for_sync = False  # of a truncation
        self._has_readers = False
        self._failing = False  # the broker's log has said so
        if fetcher is not None:
            fetcher.fetch(self)

    def update(self, *, in_sync: bool) -> bool:
        """Follow the cluster state within the epoch. Return whether anything has changed."""
        before, self.in_sync = self.in_sync, in_sync
        if in_sync:
            self.partition.note_in_sync()
            self._catch_up_start = None
        return before != in_sync

    def end(self) -> None:
        """End the role with its epoch: no answer of its leader is applied any more (rule 14)."""
        if self._truncation is not None:
            self._truncation.cancel()
        self._end_fetch()
        self._fetcher, self._leader_start = None, 0

    def note_reader(self) -> None:
        """Ask the leader for each new watermark at once: a consumer reads here."""
        if not self._has_readers:
            self._has_readers = True
            self._report()

    # -- requests

    def begin_fetch(self, number: int) -> bytes | None:
        """Return the FETCH entry for the log as it is now; None while a truncation is not on the disk."""
        partition = self.partition
        log = partition.log
        if log.is_syncing_truncation:
            self._waits_for_sync = True
            return None
        if log.truncations and not log.size and log.saved_start < log.start:
            # The log has begun anew. Records above an older start on the disk would look like a lost first segment.
            clock = self._context.clock
            clock.call_at(clock.monotonic(), self._save_new_start)
            return None
        last_epoch = log.epochs.epoch_at(log.end - 1) if log.end > log.start else -1
        self.number, self._end, self._reported = number, log.end, log.flushed
        return FETCH.pack(
            number,
            partition.topic_id.bytes,
            partition.tp.partition,
            partition.leader_epoch,
            log.end,
            last_epoch,
            log.flushed,
            self._saved_start,
        )

    def _save_new_start(self) -> None:
        if self._fetcher is not None:
            self.partition.log.delete_before(self.partition.log.start, self._new_start_saved)

    def _new_start_saved(self, error: BaseException | None) -> None:
        if error is None:
            self.fetch_again()
        else:
            self._fail(error)

    def progress(self) -> bytes:
        """Return the PROGRESS entry: the flushed end, never the appended one (rule 1a)."""
        self._reported = self.partition.log.flushed
        return pack_progress(self.number, self._reported, self._saved_start, self._has_readers)

    def _report(self) -> None:
        if self._fetcher is not None and self.number != NO_FETCH:
            self._fetcher.report(self)

    def fetch_again(self) -> None:
        """End the fetch, and begin a new one."""
        self._end_fetch()
        if self._fetcher is not None:
            self._fetcher.fetch(self)

    def _end_fetch(self) -> None:
        if self._fetcher is not None:
            self._fetcher.forget(self)
        self.number, self._paced_to = NO_FETCH, 0
        self._catch_up_start = None

    def _fail(self, error: BaseException) -> None:
        """End the fetch, and try again after a while. The leader takes this replica out of the set meanwhile."""
        if not self._failing:
            self._failing = True
            partition = self.partition
            logger.error(
                "records of the leader not copied",
                partition=str(partition.tp),
                leader=partition.leader,
                why=str(error),
            )
        self._end_fetch()
        if self._fetcher is not None:
            self._fetcher.fetch_later(self)

    # -- answers

    def take(self, records: memoryview, epoch: int, below: int, watermark: int, start: int) -> None:
        """Append the leader's batches of `epoch` below offset `below`, and take its watermark and log start."""
        partition = self.partition
        if partition.log.end != self._end:  # rule 14: the answer was made for another end
            return self.fetch_again()
        if not self.in_sync and len(records) >= LARGE_BYTES_MIN and self._can_be_paced(below, watermark):
            self._paced_to = below
        self.leader_watermark, self._leader_start = watermark, start
        partition.log_moved()
        if len(records):
            try:
                self._append(records, epoch, below)
            except (KafkaError, ProtocolError) as error:
                self._fail(error)

    def _can_be_paced(self, below: int, watermark: int) -> bool:
        """Tell whether this replica catches up much faster than its leader's log grows, beside producers that wait."""
        # One answer says nothing about the growth: those that the leader sends together have the same watermark.
        if self._catch_up_start is None:
            self._catch_up_start = self._end, watermark
        first_end, first_watermark = self._catch_up_start
        gains = below < watermark and below - first_end >= RATE_TIMES * (watermark - first_watermark)
        return gains and self._context.replicas.directory.pacer.paces_bulk()

    @property
    def is_congested(self) -> bool:
        """Whether the leader is to wait for this log's writes, or for its flush: that would else grow into a burst."""
        log = self.partition.log
        if log.flushed < self._paced_to and log.flushed < log.end and log.broken is None:
            return True
        return log.is_congested(0)

    def _append(self, records: memoryview, named_epoch: int, below: int) -> None:
        log, newest = self.partition.log, self.partition.leader_epoch
        epoch, end, batches = log.epochs.last, log.end, split_batches(records)
        if named_epoch >= 0:
            epoch, newest = max(epoch, named_epoch), min(newest, named_epoch)
        # All before the first is appended: too high an offset looks like a gap until the next batch is read.
        for batch in batches:
            if not batch.crc_ok:
                raise ProtocolError(f"the batch at offset {batch.base_offset} has a wrong CRC")
            # the CRC covers neither
            if batch.base_offset < end or batch.next_offset > below or not epoch <= batch.epoch <= newest:
                raise ProtocolError(f"the batch after offset {end} has a wrong offset or epoch")
            epoch, end = batch.epoch, batch.next_offset
        for batch in batches:
            log.append_fetched(batch)
        self._end = log.end

    def diverged(self, epoch: int, leader_end: int) -> None:
        """Truncate to where `epoch` ends in both logs: to the point that the leader names, and to no other (rule 13)."""
        log = self.partition.log
        own_end = log.epochs.end_of(epoch, log.end)[1]
        try:
            if not self._is_damaged(self.partition.leader):
                check_epochs(log, own_end, log.end - 1)
        except KafkaError as error:
            return self._fail(error)
        self._context.counters.truncated()
        offset = min(leader_end, own_end)
        self._cut(offset, restart=False, lost_from=offset)

    def restart(self, offset: int) -> None:
        """Drop the log, and copy the leader's from its first batch at `offset`."""
        partition = self.partition
        # Any other leader holds these records too, or has deleted them on purpose.
        last_epoch = partition.log.epochs.last
        doubtful = (
            self._is_damaged(partition.leader)
            or last_epoch > partition.leader_epoch
            or is_before_gap(last_epoch, partition.leader_epoch)
        )
        self._cut(offset, restart=True, lost_from=0 if doubtful else partition.log.end)

    def _is_damaged(self, replica: int) -> bool:
        view = self._context.replicas.view_of(self.partition.topic_id.bytes, self.partition.tp.partition)
        return view is not None and view.condition is not None and view.condition.is_damaged(replica)

    def _cut(self, offset: int, *, restart: bool, lost_from: int) -> None:
        """Truncate or drop the log. Committed records from `lost_from` on are copied into a `-stray` folder first."""
        partition = self.partition
        log = partition.log
        self._end_fetch()
        self.leader_watermark = self._leader_start = 0
        lost_from = max(lost_from, log.start)
        committed = self._may_be_committed_to(lost_from)
        if log.size:
            event = (
                "log dropped: it is copied anew" if restart else "log truncated to agree with the leader's"
            )
            tell = logger.warning if offset < committed else logger.info
            tell(
                event,
                partition=str(partition.tp),
                leader=partition.leader,
                offset=offset,
                end=log.end,
                high_watermark=partition.high_watermark,
            )
        self._truncation = Truncation(
            log, offset, restart=restart, cuts=self._context.cuts, done=self._was_cut
        )
        if lost_from < committed:
            salvage(log, lost_from, partial(self._salvaged, lost_from, committed))
        else:
            self._truncation.begin()

    def _may_be_committed_to(self, offset: int) -> int:
        """Return the end of the records from `offset` on that the leader lacks, and that may have been committed."""
        partition = self.partition
        log = partition.log
        # A follower's watermark lags, after a crash by a minute. That matters only where the leader is no clean successor.
        if (
            log.size
            and offset < log.end
            and is_before_gap(log.epochs.epoch_at(offset), partition.leader_epoch)
        ):
            return log.end
        return partition.high_watermark

    def _salvaged(self, first: int, end: int, folder: str | None, error: BaseException | None) -> None:
        if error is None:
            self._context.counters.salvaged(end - first)
            logger.error(
                "committed records put aside: the leader lacks them",
                partition=str(self.partition.tp),
                offsets=f"{first}-{end - 1}",
                folder=folder,
                cure="read them with kbroker dump-log, produce again what is needed, then remove the folder",
            )
        if self._fetcher is None or self._truncation is None:  # the role has ended
            return
        if error is None:
            self._truncation.begin()
        else:
            self._was_cut(error)

    def _was_cut(self, error: BaseException | None) -> None:
        self._truncation = None
        self._saved_start = self.partition.log.start
        self.partition.truncated()
        if error is None:
            self.fetch_again()
        else:
            self._fail(error)

    # -- calls from the partition

    def settle(self) -> int:
        """Report what is flushed, and follow the leader's log start. Return the offset that consumers may read to."""
        log, fetcher = self.partition.log, self._fetcher
        if self.number != NO_FETCH:
            if log.flushed > self._reported:
                self._failing = False
                self._report()
        elif self._waits_for_sync and not log.is_syncing_truncation:
            self._waits_for_sync = False
            self.fetch_again()
        if fetcher is not None:
            fetcher.log_moved()
        start = min(self._leader_start, log.flushed)
        if start > log.start:
            log.delete_before(start, partial(self._start_saved, start))
        return min(self.leader_watermark, log.flushed)  # rule 23

    def _start_saved(self, start: int, error: BaseException | None) -> None:
        if error is None:
            self._saved_start = min(start, self.partition.log.start)
            self._report()
        else:  # the log has said why
            clock = self._context.clock
            clock.call_at(clock.monotonic() + SAVE_AGAIN_SECONDS, self._save_start_again)

    def _save_start_again(self) -> None:
        log = self.partition.log
        if self._fetcher is not None and self._saved_start < log.start:
            log.delete_before(log.start, partial(self._start_saved, log.start))

    def log_cut(self, error: BaseException) -> None:
        """Fetch again what a failed write took back."""
        if self.number != NO_FETCH:
            self._fail(error)
