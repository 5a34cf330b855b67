"""`Following`: a follower's state machine for one partition and one leader epoch. Keeps the log a prefix of the leader's.

A follower sends a single *fetch*, with its log end offset and the epoch of its last record. The leader then streams
batches, and the follower reports how far it has flushed them. A `Fetcher` carries the fetches of all partitions of one
leader. Rule numbers refer to docs/internals/rules.md.

When a follower truncates
-------------------------
A follower truncates only when its leader ends the fetch with one of two responses. It never truncates just because the
leader has changed, and never to its own high watermark, which may be below the committed offset (rule 13).

- DIVERGED: the follower has records that the leader does not have. The leader sends the newest epoch that both logs may
  share, and its end offset. The follower truncates to that offset, or to its own end of that epoch if this is lower.
- RESTART (of the log, not of a process): the logs cannot be continued or compared, mostly because the leader has
  deleted the records that the follower needs next. The follower drops its log, and begins at the leader's first batch.

The follower then fetches again, and may be told to truncate further. Committed records that the leader may have lost, as
after an unclean election, are copied into a `-stray` folder before deletion. Apart from truncating, the follower deletes
only the records below the leader's log start offset. Other modules remove records during crash recovery and repairs.
Tiered records that the bucket has lost are deleted only after `LastCopies` has saved them.

The local log of a tiered partition may begin after a producer's last batch, which the producer can still resend. A
follower with an empty log and no producer state therefore requests that state. If the leader has any, it ends the fetch
with PRODUCERS. The follower fetches again once the state is on disk, so it cannot join the in-sync set without the state
(rule T22).

States
------
    QUEUED, BACKING_OFF   the fetcher sends the fetch     -> STREAMING, or first SYNCING or SAVING_START
    STREAMING             DIVERGED or RESTART             -> TRUNCATING, or first SALVAGING
    STREAMING             RESTART waits for `LastCopies`  -> BACKING_OFF
    STREAMING             PRODUCERS                       -> QUEUED, and from there SYNCING
    STREAMING             the connection ends             -> QUEUED
    STREAMING             the log end moved unexpectedly  -> QUEUED
    SALVAGING             the copy is durable             -> TRUNCATING
    TRUNCATING            the log is truncated            -> QUEUED
    SYNCING, SAVING_START the write is durable            -> QUEUED
    any                   a bad batch, or a disk error    -> BACKING_OFF
    any                   the epoch ends                  -> STOPPED

SYNCING waits for an fsync of the log, SAVING_START for its log start to be saved, and SALVAGING for the `-stray` copy.

Invariants
----------
- Records are appended only while STREAMING, and only at the end that the leader knows. Each fetch has a new number, so
  responses to an earlier one find no role (rule 14).
- No fetch begins before the last truncation is durable (rule 15a), even if it happened in an earlier epoch.
- The follower reports only durable offsets to the leader: its flushed offset (rule 1a), and its saved log start.
- Consumers read only records that are both committed and flushed on this replica (rule 23).
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from kbroker.cluster.unclean import is_before_gap
from kbroker.errors import KafkaError, ProtocolError
from kbroker.observe import logs
from kbroker.protocol.records import split_batches
from kbroker.replication.context import ReplicationContext
from kbroker.replication.follower.last_copies import LastCopies
from kbroker.replication.frames import FETCH, WANTS_PRODUCERS, pack_progress
from kbroker.replication.roles import FollowerRole
from kbroker.storage.checks.spot_checks import check_epochs
from kbroker.storage.expiry import Cause
from kbroker.storage.flushing.write_threads import LARGE_BYTES_MIN
from kbroker.storage.pacing.pace import RATE_TIMES
from kbroker.storage.salvage import salvage
from kbroker.storage.truncation import Truncation

if TYPE_CHECKING:
    from kbroker.replication.partition import Partition

logger = logs.get_logger("replication")

# The fetch will be sent with the fetcher's next request.
QUEUED: Final = "queued"
# The fetch will be retried in a few seconds. The leader may remove this replica from the in-sync set meanwhile.
BACKING_OFF: Final = "backing off"
# The leader has the fetch, and sends batches as they come.
STREAMING: Final = "streaming"
# A thread copies committed records that the truncation will remove.
SALVAGING: Final = "salvaging"
# A `Truncation` is running, and changes the log only in its last step.
TRUNCATING: Final = "truncating"
# A truncation, or producer state from the leader, must be flushed before the next fetch.
SYNCING: Final = "syncing"
# The whole log was dropped, and its new start offset is being written to disk.
SAVING_START: Final = "saving the start"
STOPPED: Final = "stopped"  # the final state: the leader epoch has ended, or has no leader

NO_FETCH: Final = -1
# The delay before retrying a failed write of the log start offset. The usual cause is a full disk.
SAVE_AGAIN_SECONDS: Final = 5.0


class Fetching(Protocol):
    """The interface of `Fetcher` that the follower role of each partition uses."""

    __slots__ = ()

    def fetch(self, following: Following) -> None: ...

    def fetch_later(self, following: Following) -> None: ...

    def report(self, following: Following) -> None: ...

    def forget(self, following: Following) -> None: ...

    def log_moved(self) -> None: ...


class Following(FollowerRole):
    """The follower role of a partition for one leader epoch. `fetcher` is None if the partition has no leader."""

    __slots__ = (
        "_catch_up_start",
        "_context",
        "_fetch_end",
        "_fetcher",
        "_has_logged_failure",
        "_has_readers",
        "_last_copies",
        "_leader_start",
        "_paced_to",
        "_reported_flushed",
        "_saved_start",
        "_truncation",
        "in_sync",
        "leader_watermark",
        "number",
        "partition",
        "state",
    )

    def __init__(self, partition: Partition, fetcher: Fetching | None, context: ReplicationContext) -> None:
        self.partition = partition
        self._context = context
        self.state = STOPPED if fetcher is None else QUEUED
        # The leader's fetcher, or None exactly when the state is STOPPED.
        self._fetcher = fetcher
        # Whether this replica is in the in-sync set and eligible to lead, so that consumers may read from it.
        self.in_sync = False
        # Whether a consumer has read from this replica. If so, the leader sends each new high watermark at once.
        self._has_readers = False
        # Whether a failure was logged since records were last flushed.
        self._has_logged_failure = False
        # Copies records that tiered storage has lost into a `-stray` folder before this follower deletes them. It is
        # created before a tiered log's first deletion.
        self._last_copies: LastCopies | None = None

        # The number that identifies the open fetch in messages to and from the leader. It is NO_FETCH unless the state is
        # STREAMING. This field and the next four are valid only until the next state change.
        self.number = NO_FETCH
        # The offset at which the leader's next batches are expected.
        self._fetch_end = 0
        # The flushed offset last reported to the leader, at most `log.flushed`.
        self._reported_flushed = 0
        # While catching up is slowed in favor of producers on the same disk, the leader may send no more records until
        # this replica has flushed up to this offset.
        self._paced_to = 0
        # This replica's log end and the leader's high watermark when catching up began.
        self._catch_up_start: tuple[int, int] | None = None

        # The truncation that is prepared while SALVAGING and runs while TRUNCATING. It is None in every other state.
        self._truncation: Truncation | None = None

        # The leader's high watermark and log start from its last response. Both are 0 until the leader confirms that
        # this log matches its own, and are reset by a truncation. Otherwise they could apply to divergent records.
        self.leader_watermark = self._leader_start = 0
        self._saved_start = partition.log.start  # the log start offset saved on disk, at most `log.start`
        if fetcher is not None:
            fetcher.fetch(self)

    # -- Transitions of the follower's state machine

    def _become(self, state: str) -> None:
        """Enter `state`, and end the current fetch. A STOPPED role never changes state."""
        fetcher = self._fetcher
        if fetcher is None:
            return
        fetcher.forget(self)
        self.state, self.number, self._paced_to = state, NO_FETCH, 0
        self._catch_up_start = self._truncation = None
        if state == QUEUED:
            fetcher.fetch(self)
        elif state == BACKING_OFF:
            fetcher.fetch_later(self)
        elif state == STOPPED:
            self._fetcher, self._leader_start = None, 0

    def _go_on(self, error: BaseException | None) -> None:
        """Fetch again after a disk operation has finished, or back off if the operation failed with `error`."""
        if error is None:
            self._become(QUEUED)
        else:
            self._back_off(error)

    def _back_off(self, error: BaseException) -> None:
        if not self._has_logged_failure:
            self._has_logged_failure = True
            partition = self.partition
            logger.error(
                "records of the leader not copied",
                partition=str(partition.tp),
                leader=partition.leader,
                why=str(error),
            )
        self._become(BACKING_OFF)

    # -- Reacting to changes of the partition and its log

    def update(self, *, in_sync: bool) -> bool:
        """Record whether this replica is in sync, and return whether that has changed."""
        before, self.in_sync = self.in_sync, in_sync
        if in_sync:
            self.partition.note_in_sync()
            self._catch_up_start = None
            self._context.began_empty.discard(self.partition.tp)
        return before != in_sync

    def end(self) -> None:
        """Stop the role when its leader epoch ends. A truncation that has not changed the log yet is cancelled."""
        if self._truncation is not None:
            self._truncation.cancel()
        self._become(STOPPED)

    def note_reader(self) -> None:
        """Record that a consumer reads from this replica, so that the leader sends each new high watermark at once."""
        if not self._has_readers:
            self._has_readers = True
            self._report()

    def appends_rolled_back(self, error: BaseException) -> None:
        """Back off after a failed write, and then fetch the rolled-back records again."""
        if self.state == STREAMING:
            self._back_off(error)

    def settle(self) -> int:
        """Report the flushed offset to the leader, and delete records below its log start. Return the high watermark."""
        log, fetcher = self.partition.log, self._fetcher
        if self.state == STREAMING:
            if log.flushed > self._reported_flushed:
                self._has_logged_failure = False
                self._report()
        elif self.state == SYNCING and not log.is_syncing_truncation:
            self._become(QUEUED)
        if fetcher is not None:
            fetcher.log_moved()
        start = min(self._leader_start, log.flushed)
        if start > log.start and self._may_delete_before(start):
            log.delete_before(start, partial(self._start_saved, start), self._deletion_cause())
        # Consumers may read only records that are both committed and flushed on this replica (rule 23).
        return min(self.leader_watermark, log.flushed)

    def _deletion_cause(self) -> Cause:
        if self.in_sync:
            return Cause.FOLLOWING
        return Cause.COPYING if self.partition.tp in self._context.began_empty else Cause.CATCHING_UP

    def _may_delete_before(self, offset: int) -> bool:
        if self._last_copies is None and self.partition.tier is not None:
            self._last_copies = LastCopies(self.partition, self._context)
        return self._last_copies is None or self._last_copies.release(offset)

    def _start_saved(self, start: int, error: BaseException | None) -> None:
        if error is None:
            # A save may end after the log was dropped and restarted at a higher offset. Keep that higher offset, because
            # the leader admits a follower to the in-sync set only once it has reported the leader's log start.
            self._saved_start = min(max(start, self._saved_start), self.partition.log.start)
            self._report()
        else:
            # Saving the log start offset failed, and the log has already reported the error. Retry after a delay.
            clock = self._context.clock
            clock.call_at(clock.monotonic() + SAVE_AGAIN_SECONDS, self._save_start_again)

    def _save_start_again(self) -> None:
        log = self.partition.log
        if self._fetcher is not None and self._saved_start < log.start:
            log.delete_before(log.start, partial(self._start_saved, log.start))

    def _report(self) -> None:
        if self._fetcher is not None and self.state == STREAMING:
            self._fetcher.report(self)

    # -- Encoding fetches and progress reports for the leader

    def begin_fetch(self, number: int) -> bytes | None:
        """Start a fetch from the current log end, and return its encoded FETCH entry.

        Return None if the fetch must wait, because a truncation is not on disk yet or the producer state cannot be
        read.
        """
        partition = self.partition
        log = partition.log
        if log.is_syncing_truncation:
            self._become(SYNCING)
            return None
        if log.truncations and not log.size and log.saved_start < log.start:
            # The log was emptied and restarted at a higher offset, so save that start offset before fetching. Otherwise,
            # after a crash, the gap between the old start and the new records would look like a lost segment.
            self._become(SAVING_START)
            clock = self._context.clock
            clock.call_at(clock.monotonic(), self._save_new_start)
            return None
        last_epoch = log.epochs.epoch_at(log.end - 1) if log.end > log.start else -1
        try:
            if partition.tier is not None and log.end and not log.size and not log.producers.producers:
                last_epoch = WANTS_PRODUCERS
        except OSError as error:
            self._back_off(error)
            return None
        if not log.size and not self.in_sync:
            self._context.began_empty.add(partition.tp)
        self._become(STREAMING)
        self.number, self._fetch_end, self._reported_flushed = number, log.end, log.flushed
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
        if self.state == SAVING_START:
            self.partition.log.delete_before(self.partition.log.start, self._go_on)

    def progress(self) -> bytes:
        """Return the encoded progress report. It has the flushed offset, never the appended offset (rule 1a)."""
        self._reported_flushed = self.partition.log.flushed
        return pack_progress(self.number, self._reported_flushed, self._saved_start, self._has_readers)

    def disconnected(self) -> None:
        """Queue the fetch again for the next connection, after the connection to the leader has closed."""
        self._become(QUEUED)

    # -- Appending records from the leader

    def on_records(self, records: memoryview, epoch: int, below: int, watermark: int, start: int) -> None:
        """Append batches from the leader, and record the leader's high watermark and log start.

        The batches must end at or before `below`. They must all have the leader epoch `epoch`, unless that is -1.
        """
        partition = self.partition
        # If the log end is not where the leader expects it, discard the response and fetch again (rule 14).
        if partition.log.end != self._fetch_end:
            return self._become(QUEUED)
        if not self.in_sync and len(records) >= LARGE_BYTES_MIN and self._can_be_paced(below, watermark):
            self._paced_to = below
        self.leader_watermark, self._leader_start = watermark, start
        partition.log_moved()
        if len(records):
            try:
                self._append(records, epoch, below)
            except (KafkaError, ProtocolError) as error:
                self._back_off(error)

    def on_producers(self, data: memoryview, offset: int) -> None:
        """Adopt the leader's producer state as of `offset`, if the log is empty and ends at `offset`. Then fetch again."""
        from kbroker.storage.derived.earlier_producers import decode

        log = self.partition.log
        try:
            if log.end == offset and not log.size:
                log.adopt_producers(decode(data))
        except (KafkaError, ProtocolError) as error:
            return self._back_off(error)
        self._become(QUEUED)

    def _can_be_paced(self, below: int, watermark: int) -> bool:
        """Return whether this replica's catch-up may be slowed in favor of producers that write to the same disk.

        The replica must be copying at least RATE_TIMES as fast as the leader's log grows, so that it still catches up.
        `below` is the end offset of the received batches, and `watermark` is the leader's high watermark.
        """
        # Measure the progress of both logs from the start of the catch-up. Comparing two consecutive responses would not
        # work, because they may have the same high watermark even though the leader's log is growing.
        if self._catch_up_start is None:
            self._catch_up_start = self._fetch_end, watermark
        first_end, first_watermark = self._catch_up_start
        gains = below < watermark and below - first_end >= RATE_TIMES * (watermark - first_watermark)
        return gains and self._context.replicas.directory.pacer.paces_bulk()

    @property
    def is_congested(self) -> bool:
        """Whether the leader should stop sending until this log has written its backlog and flushed up to `_paced_to`.

        Without the pause, unflushed records would accumulate into one large burst of disk writes.
        """
        log = self.partition.log
        if log.flushed < self._paced_to and log.flushed < log.end and log.broken is None:
            return True
        return log.is_congested(0)

    def _append(self, records: memoryview, named_epoch: int, below: int) -> None:
        log, newest = self.partition.log, self.partition.leader_epoch
        epoch, end, batches = log.epochs.last, log.end, split_batches(records)
        if named_epoch >= 0:
            epoch, newest = max(epoch, named_epoch), min(newest, named_epoch)
        # Validate all batches before appending any, because an offset that is too high looks like a valid gap until the
        # next batch is read.
        for batch in batches:
            if not batch.crc_ok:
                raise ProtocolError(f"the batch at offset {batch.base_offset} has an invalid CRC")
            # Check the offsets and the leader epoch separately, because the CRC covers neither the base offset nor the
            # epoch.
            if batch.base_offset < end or batch.next_offset > below or not epoch <= batch.epoch <= newest:
                raise ProtocolError(f"the batch after offset {end} has an unexpected offset or leader epoch")
            epoch, end = batch.epoch, batch.next_offset
        for batch in batches:
            log.append_fetched(batch)
        self._fetch_end = log.end

    # -- Truncating the log when it does not match the leader's

    def on_diverged(self, epoch: int, leader_end: int) -> None:
        """Truncate the log to the end of `epoch` in the leader's log or in this log, whichever is lower (rule 13)."""
        log = self.partition.log
        own_end = log.epochs.end_of(epoch, log.end)[1]
        try:
            if not self._is_damaged(self.partition.leader):
                check_epochs(log, own_end, log.end - 1)
        except KafkaError as error:
            return self._back_off(error)
        self._context.counters.truncated()
        offset = min(leader_end, own_end)
        self._truncate(offset, restart=False, lost_from=offset)

    def on_restart(self, offset: int) -> None:
        """Drop the whole log, and fetch again from `offset`, where the leader's first batch begins."""
        partition = self.partition
        if not self._may_delete_before(offset):
            return self._become(BACKING_OFF)
        # Dropping the log deletes committed records, so save them in a `-stray` folder if the leader may have lost them.
        # An undamaged, cleanly elected leader either has these records or has deleted them on purpose.
        last_epoch = partition.log.epochs.last
        doubtful = (
            self._is_damaged(partition.leader)
            or last_epoch > partition.leader_epoch
            or is_before_gap(last_epoch, partition.leader_epoch)
        )
        self._truncate(offset, restart=True, lost_from=0 if doubtful else partition.log.end)

    def _is_damaged(self, replica: int) -> bool:
        view = self._context.replicas.view_of(self.partition.topic_id.bytes, self.partition.tp.partition)
        return view is not None and view.condition is not None and view.condition.is_damaged(replica)

    def _truncate(self, offset: int, *, restart: bool, lost_from: int) -> None:
        """Truncate the log to `offset`, or with `restart` drop the whole log and begin again at `offset`.

        Committed records from `lost_from` on are copied into a `-stray` folder first.
        """
        partition = self.partition
        log = partition.log
        self.leader_watermark = self._leader_start = 0
        lost_from = max(lost_from, log.start)
        committed = self._possibly_committed_end(lost_from)
        self._become(SALVAGING if lost_from < committed else TRUNCATING)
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
            log, offset, restart=restart, cuts=self._context.cuts, done=self._truncation_ended
        )
        if self.state == SALVAGING:
            salvage(log, lost_from, partial(self._salvaged, lost_from, committed))
        else:
            self._truncation.begin()

    def _possibly_committed_end(self, offset: int) -> int:
        """Return the offset below which records may have been committed, for a truncation to `offset`."""
        partition = self.partition
        log = partition.log
        # Treat the whole log as committed after an unclean election or a recovery. A follower's high watermark lags,
        # after a crash by a minute, so records above it may be committed too. Only a cleanly elected leader is sure to
        # have those records.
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
                cure=(
                    "read the records in the folder with `kbroker dump-log --print-data-log FOLDER/*.log`, "
                    "resend any that you still need, then remove the folder"
                ),
            )
        truncation = self._truncation
        if truncation is None:  # the role was stopped during the copy
            return
        if error is None:
            self.state = TRUNCATING
            truncation.begin()
        else:
            truncation.cancel()
            self._truncation_ended(error)

    def _truncation_ended(self, error: BaseException | None) -> None:
        self._saved_start = self.partition.log.start
        self.partition.truncated()
        self._go_on(error)
