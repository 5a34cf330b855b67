"""`Cleaner`: compacts the logs of topics with `cleanup.policy=compact`, segment by segment, outside the event loop.

As in Kafka, the log with the highest dirty ratio goes first, and a log that has exceeded `max.compaction.lag.ms` is
compacted whatever its ratio. A *round* is one compaction of one log. The algorithm is in `storage.compaction`, which is
imported with the first round, because a broker without compacted topics never needs it.

The end of a round starts a search for the next log. The round's process waits for that search, and then either compacts
the log that was found, or ends.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from functools import partial
from heapq import nlargest
from typing import TYPE_CHECKING, NamedTuple, Protocol, cast

from kbroker import cooperative
from kbroker.config import Settings
from kbroker.config.options import LONG_MAX
from kbroker.cooperative import JobGroup, Resume, Steps, Work, in_thread, sleep
from kbroker.errors import KafkaError
from kbroker.observe import logs
from kbroker.replication.partition import Partition
from kbroker.replication.replicas import Replicas
from kbroker.seams import Clock, Threads
from kbroker.storage.directory import LogDirectory
from kbroker.storage.job_failures import JobKind
from kbroker.storage.segments import scan
from kbroker.storage.segments.segment import count_below

if TYPE_CHECKING:
    from kbroker.storage.compaction.cleaner import Cleaned, Finished, Job
    from kbroker.storage.compaction.process import ProcessRound
    from kbroker.storage.compaction.thread import Round
    from kbroker.storage.segments.segment import Segment

logger = logs.get_logger("replication")

# The shortest interval between checks for dirty logs. A check visits every open partition, and takes 2 ms for 10,000.
BACKOFF_MS_MIN = 50

# The delay before an extra check for dirty logs, when compaction has to wait for a recovery point checkpoint. If the
# checkpoint takes longer, the log waits for the next regular check (`log.cleaner.backoff.ms`).
CHECKPOINT_S = 1.0

# The total time that one compaction of a log waits for a backup to upload that log. After this time, compaction replaces
# the segments anyway, and the log's upload fails.
UPLOAD_WAIT_SECONDS = 300.0

# A function of a partition, a timeout in seconds and a callback. It calls the callback once no backup is reading the
# partition's segments, so that compaction may replace them, or when the timeout expires.
WhenFree = Callable[[Partition, float, Callable[[], None]], None]


class Uploads(Protocol):
    """The backup's interface to compaction, which keeps compaction from removing records that await upload."""

    def compactable_end(self, partition: Partition) -> int: ...

    def when_free(self, partition: Partition, seconds: float, go_on: Callable[[], None]) -> None: ...


class DirtyLog(NamedTuple):
    """A log that can be compacted, and its segments to compact."""

    partition: Partition
    first: int  # the index of the first segment to compact
    last: int  # the index after the last segment to compact
    first_dirty: int
    dirty_bytes: int
    bytes: int
    overdue: bool  # whether a dirty record is older than max.compaction.lag.ms

    @property
    def ratio(self) -> float:
        """The share of the log's bytes that is dirty."""
        return self.dirty_bytes / self.bytes if self.bytes else 0.0

    @property
    def due(self) -> bool:
        """Whether the topic's config asks for cleaning now."""
        if not self.dirty_bytes:
            return False
        return self.overdue or self.ratio > self.partition.config.min_cleanable_dirty_ratio


class Cleaner:
    """Checks for dirty logs each `log.cleaner.backoff.ms`, and compacts up to `log.cleaner.threads` of them at a time."""

    def __init__(
        self,
        partitions: Replicas,
        directory: LogDirectory,
        *,
        settings: Settings,
        clock: Clock,
        threads: Threads,
        in_process: bool,
        uploads: Uploads | None = None,
    ) -> None:
        self._uploads = uploads
        self._when_free: WhenFree = (
            uploads.when_free if uploads else lambda partition, seconds, go_on: go_on()
        )
        self._partitions = partitions
        self._directory = directory
        self._settings = settings
        self._clock = clock
        self._threads = threads
        # Whether each compaction runs in a separate process instead of a thread.
        self._in_process = in_process
        self._jobs = JobGroup(directory.queue)
        self._checks: cooperative.Job[None]  # the periodic check for dirty logs, set by `start`
        # The value of log.cleaner.backoff.ms with which the periodic check was scheduled.
        self._backoff_ms = 0
        # Whether an extra check for dirty logs is scheduled, because compaction is waiting for a checkpoint.
        self._recheck_is_due = False
        self._waits_for_checkpoint = False
        # Whether the search for dirty logs may schedule an extra check after CHECKPOINT_S. Only the periodic check sets
        # this flag, so that an extra check cannot schedule another extra check.
        self._wants_recheck = False
        self._choosing = self._choose_again = False
        self._rounds: dict[Partition, _Cleaning] = {}
        # Finished rounds whose processes wait for the result of the running search for dirty logs.
        self._idle: list[ProcessRound] = []
        # Partitions whose last compaction failed or made no progress. They are skipped until the next regular check.
        self._skipped_until_next_check: set[Partition] = set()
        # Partitions that are not compacted again, because they are damaged or caused an internal error.
        self._uncleanable: set[Partition] = set()
        self._failures = directory.health.job_failures

    @property
    def uncleanable(self) -> int:
        """The number of hosted partitions whose compaction keeps failing, or has been abandoned until the next restart."""
        given_up = {partition.tp for partition in self._uncleanable if partition.gone is None}
        return len(self._failures.failing(JobKind.COMPACTION) | given_up)

    def start(self) -> None:
        """Begin to check for dirty logs, first after `log.cleaner.backoff.ms`."""
        if self._settings.log_cleaner_enable:
            self._schedule_checks()
            self._settings.on_change(self._follow_backoff)

    def _follow_backoff(self) -> None:
        if self._backoff_ms != self._settings.log_cleaner_backoff_ms:
            self._checks.cancel()
            self._schedule_checks()

    def stop(self) -> None:
        """Start no more compactions, and stop the running compactions after their current step."""
        self._jobs.cancel()
        for cleaning in list(self._rounds.values()):
            cleaning.stop()
        self._rounds.clear()
        self._end_idle_processes()

    def _end_idle_processes(self) -> None:
        while self._idle:
            finished = self._idle.pop()
            finished.stop()
            self._threads.run(finished.close, lambda _, error: self._directory.queue.report(error))

    def _schedule_checks(self) -> None:
        self._backoff_ms = self._settings.log_cleaner_backoff_ms
        self._checks = self._jobs.every(max(self._backoff_ms, BACKOFF_MS_MIN) * 0.001, self._check_logs)

    def _check_logs(self) -> None:
        self._skipped_until_next_check.clear()
        if self._partitions.replicator is not None:
            self._partitions.replicator.tombstones.review()
        for cleaning in self._rounds.values():
            if not cleaning.wanted:
                cleaning.stop()
        self._uncleanable = {each for each in self._uncleanable if each.gone is None}
        self._waits_for_checkpoint = False
        self._wants_recheck = True
        self._start_rounds()

    def _start_rounds(self) -> None:
        """Start compacting dirty logs, the dirtiest first, up to the limit of `log.cleaner.threads`."""
        self._choose_again = True
        if not self._choosing:
            self._choosing = True
            self._jobs.start(self._choose())

    def _choose(self) -> Steps[None]:
        try:
            while self._choose_again:
                self._choose_again = False
                if self._free_threads() > 0:
                    yield from self._start_dirtiest()
        finally:
            self._choosing = False
            self._end_idle_processes()
        wanted, self._wants_recheck = self._wants_recheck and self._waits_for_checkpoint, False
        if wanted and not self._recheck_is_due:
            self._recheck_is_due = True
            yield sleep(self._clock, CHECKPOINT_S)
            self._recheck_is_due = False
            self._start_rounds()

    def _free_threads(self) -> int:
        if self._directory.health.failed is not None:
            return 0
        return self._settings.log_cleaner_threads - len(self._rounds)

    def _start_dirtiest(self) -> Work[None]:
        now_ms = self._clock.wall_ms()
        ratios: dict[Partition, float] = {}
        for partition in self._partitions:
            if (found := self._due_part(partition, now_ms)) is not None:
                ratios[partition] = found.ratio
            yield 2 if partition.config.compacted else 1
            if self._free_threads() <= 0:
                return
        for partition in nlargest(self._free_threads(), ratios, key=ratios.__getitem__):
            # Check the log again, because it may have changed while this job yielded.
            if (found := self._due_part(partition, now_ms)) is not None:
                self._start_round(found, now_ms)
            else:
                self._choose_again = True  # so that another log gets the free thread

    def _due_part(self, partition: Partition, now_ms: int) -> DirtyLog | None:
        log = partition.log
        if partition.gone is not None:
            return None
        if not partition.config.compacted:
            self._failures.clear(JobKind.COMPACTION, partition.tp)
            return None
        transactions = log.transactions
        is_candidate = (
            partition.is_readable
            # Skip a log whose folder another compaction is using. Compare partition names, because a recreated topic
            # has the same folder as the deleted topic, whose compaction may still be running.
            and all(each.tp != partition.tp for each in self._rounds)
            and partition not in self._skipped_until_next_check
            and partition not in self._uncleanable
            and not (partition.is_replicated and self._directory.health.is_damaged(partition.tp))
            # Skip a log with a damaged range that may contain a transaction marker. Without the marker, compaction could
            # keep an aborted record and drop the committed value of the same key.
            and not (transactions is not None and transactions.skipped_within(log.start, log.end))
        )
        if not is_candidate:
            return None
        try:
            found = self._part_to_clean(partition, now_ms)
        except Exception as error:  # noqa: BLE001 - an error boundary, so other logs are still compacted
            self._postpone(partition, "log not checked for compaction", error)
            return None
        if found is None:
            self._failures.clear(JobKind.COMPACTION, partition.tp)
        return found

    def _postpone(self, partition: Partition, event: str, error: BaseException) -> None:
        """Log and count a failure. The partition is tried again at the next check."""
        if isinstance(error, OSError | scan.Damaged | KafkaError):
            logger.warning(event, partition=str(partition.tp), error=str(error))
        else:
            logger.error("compaction broke", partition=str(partition.tp), exc_info=error)
        self._skipped_until_next_check.add(partition)
        self._failures.add(JobKind.COMPACTION, partition.tp)

    def _part_to_clean(self, partition: Partition, now_ms: int) -> DirtyLog | None:
        """Return the part of a partition's log to compact now, or None. Request a checkpoint if the log needs one first.

        Only records below the checkpointed recovery point are compacted. Startup rebuilds the leader epochs from the
        batches above the recovery point, so the first batch of each epoch must remain there.
        """
        plog = partition.log
        limit = min(partition.last_stable_offset, plog.flushed)
        if self._uploads is not None:
            limit = min(limit, self._uploads.compactable_end(partition))
        found = _cleanable_part(partition, now_ms, limit)
        if found is None or not found.due:
            return None
        if plog.segments[found.last].base > plog.saved_to:
            self._directory.checkpoint()
            self._waits_for_checkpoint = True
            found = _cleanable_part(partition, now_ms, min(limit, plog.saved_to))
        return found if found is not None and found.due else None

    def _start_round(self, dirty: DirtyLog, now_ms: int) -> None:
        partition, settings = dirty.partition, self._settings
        try:
            job = _job_for(dirty, settings, now_ms, self._tombstone_limit(partition))
        except Exception as error:  # noqa: BLE001 - an error boundary, so other logs are still compacted
            self._postpone(partition, "log not compacted", error)
            # Search again, so that another log gets the free thread. Otherwise this failing log could be chosen at
            # every check, and no other log would be compacted.
            self._choose_again = True
            return
        cleaning = _Cleaning(
            partition,
            job,
            self._new_round(job),
            self._directory,
            self._threads,
            self._clock,
            self._tombstone_limit,
            self._when_free,
            self._round_ended,
        )
        self._rounds[partition] = cleaning
        cleaning.start()

    def _tombstone_limit(self, partition: Partition) -> int:
        replicator = self._partitions.replicator
        return LONG_MAX if replicator is None else replicator.tombstones.limit(partition)

    def _new_round(self, job: Job) -> Round:
        settings = self._settings
        per_second = settings.log_cleaner_io_max_bytes_per_second / settings.log_cleaner_threads
        if self._in_process:
            from kbroker.storage.compaction.process import ProcessRound

            return ProcessRound(job, per_second, after=self._idle.pop() if self._idle else None)
        from kbroker.storage.compaction.thread import ThreadRound

        return ThreadRound(self._directory.disk, job, per_second, self._clock.monotonic)

    def _round_ended(self, cleaning: _Cleaning, end: int | None, error: BaseException | None) -> None:
        """Record the outcome of one log's compaction, and start the next compaction.

        `end` is the offset up to which the log is clean, or None if the compaction did not complete.
        """
        partition = cleaning.partition
        if end is not None and self._in_process:
            self._idle.append(cast("ProcessRound", cleaning.round))
        if self._rounds.get(partition) is not cleaning:  # the cleaner has been stopped
            return self._end_idle_processes()
        del self._rounds[partition]
        if end is None or end <= cleaning.job.first_dirty:
            self._skipped_until_next_check.add(partition)
        if end is not None and partition.gone is None:
            self._directory.checkpoints.compacted.move(partition.tp, end)
            self._failures.clear(JobKind.COMPACTION, partition.tp)
        if error is not None and cleaning.wanted:
            self._note_failure(cleaning, error)
        self._start_rounds()

    def _note_failure(self, cleaning: _Cleaning, error: BaseException) -> None:
        from kbroker.storage.compaction.cleaner import Stopped, Uncleanable

        partition = cleaning.partition
        # `Stopped` means that this compaction was cancelled because it was no longer wanted. It is not reported as a
        # failure.
        if isinstance(error, Stopped):
            return
        if isinstance(error, Uncleanable):
            self._uncleanable.add(partition)
            partition.log.mark_damaged()
            logger.error(
                "log cannot be compacted", partition=str(partition.tp), why=str(error), see="docs/bad-disk.md"
            )
            if self._partitions.replicator is not None:
                self._partitions.replicator.check(partition)
        elif isinstance(error, OSError) and error.errno == errno.EBADMSG:
            # EBADMSG means that a `.txnindex` file is missing or does not match its checksum.
            if cleaning.is_outdated:
                logger.info("log not compacted: it has changed meanwhile", partition=str(partition.tp))
            else:
                partition.log.unreadable(error)
        elif isinstance(error, FileNotFoundError) and cleaning.is_outdated:
            logger.info("log not compacted: it has changed meanwhile", partition=str(partition.tp))
        elif isinstance(error, OSError):
            self._postpone(partition, "log not compacted, later again", error)
        else:
            self._uncleanable.add(partition)
            logger.error("compaction broke", partition=str(partition.tp), exc_info=error)


class _Cleaning:
    """One running compaction of one log. Each segment is compacted in a thread or process, and then swapped in."""

    def __init__(
        self,
        partition: Partition,
        job: Job,
        round_: Round,
        directory: LogDirectory,
        threads: Threads,
        clock: Clock,
        tombstone_limit: Callable[[Partition], int],
        when_free: WhenFree,
        ended: Callable[[_Cleaning, int | None, BaseException | None], None],
    ) -> None:
        self.partition = partition
        self.job = job
        self.round = round_
        self._directory = directory
        self._threads = threads
        self._clock = clock
        self._tombstone_limit = tombstone_limit
        self._when_free = when_free
        self._waited_seconds = 0.0
        self._round_ended = ended
        self._truncations = partition.log.truncations
        self._log_start = partition.log.start
        self._end: int | None = None  # the offset up to which the log is clean, set on completion

    def start(self) -> None:
        cooperative.Job(self._compact(), self._directory.queue, self._ended).start()

    @property
    def wanted(self) -> bool:
        """Whether this compaction should continue.

        The partition must still be hosted and compacted, and no follower may need the tombstones that are being
        dropped.
        """
        partition = self.partition
        return (
            partition.gone is None
            and partition.config.compacted
            and self._tombstone_limit(partition) >= self.job.tombstones_below
        )

    @property
    def is_outdated(self) -> bool:
        """Whether the log was truncated, changed its start offset, or failed since this compaction began."""
        log = self.partition.log
        return log.truncations != self._truncations or log.start != self._log_start or log.broken is not None

    def stop(self) -> None:
        """Stop the compaction after its current step."""
        self.round.stop()

    def _compact(self) -> Steps[None]:
        from kbroker.storage.compaction.cleaner import Cleaned

        log, began = self.partition.log, self._clock.monotonic()
        before = after = 0  # the total bytes of the replaced segments and of their replacements
        while isinstance(outcome := (yield from self._next_segment()), Cleaned):
            yield from self._list_gap(outcome)
            yield from self._wait_for_upload()
            if not self.wanted or not (yield partial(self._swap, outcome)):
                return
            before += sum(size for _, size in outcome.replaced)
            after += outcome.size
        logger.info(
            "log compacted",
            partition=str(log.tp),
            up_to=outcome.end,
            bytes_before=before,
            bytes_after=after,
            bytes_read=outcome.bytes_read,
            seconds=round(self._clock.monotonic() - began, 3),
        )
        # In a cluster, startup needs a list of the offset gaps that compaction has made, or it would mistake them for
        # lost segment files. Create the list even if no segment was changed.
        listing = self._directory.gaps.list_work(log.tp, log.folder, [each.base for each in log.segments])
        if listing is not None and self.partition.gone is None:
            yield in_thread(self._threads, listing)
        self._end = outcome.end

    def _next_segment(self) -> Steps[Cleaned | Finished]:
        """Run the compaction until it has produced a segment or has finished.

        While producers are writing, its output is synced in small steps, so that their fsyncs are not delayed.
        """
        from kbroker.storage.compaction.cleaner import Outcome, Written

        pacer, disk = self._directory.pacer, self._directory.disk
        while True:
            outcome: Outcome = yield in_thread(self._threads, self.round.next)
            if not isinstance(outcome, Written):
                return outcome
            yield from pacer.bulk_step(in_thread(self._threads, disk.sync_path, outcome.path))

    def _list_gap(self, cleaned: Cleaned) -> Steps[None]:
        """In a cluster, record the offset gap after a compacted segment, so that startup does not report a lost file."""
        log = self.partition.log
        bases = [each.base for each in log.segments]
        next_base = next((base for base in bases if base > cleaned.replaced[-1][0]), None)
        if next_base is not None and self.wanted:
            listing = self._directory.gaps.list_work(log.tp, log.folder, bases, (cleaned.base, next_base))
            if listing is not None:
                yield in_thread(self._threads, listing)

    def _wait_for_upload(self) -> Steps[None]:
        began, seconds = self._clock.monotonic(), UPLOAD_WAIT_SECONDS - self._waited_seconds
        yield lambda resume: self._when_free(self.partition, seconds, partial(resume, None, None))
        self._waited_seconds += self._clock.monotonic() - began

    def _swap(self, cleaned: Cleaned, resume: Resume) -> None:
        self.partition.log.swap(cleaned, self._truncations, lambda replaced: resume(replaced, None))

    def _ended(self, error: BaseException | None) -> None:
        if self._end is not None:
            return self._round_ended(self, self._end, None)
        self.round.stop()
        self._threads.run(
            self._remove_files, lambda _, failed: self._round_ended(self, None, error or failed)
        )

    def _remove_files(self) -> None:
        """Remove the temporary files of a compaction that failed or was stopped. Runs in a thread."""
        from kbroker.storage.compaction.cleaner import remove_cleaned

        self.round.close()
        remove_cleaned(self._directory.disk, self.partition.log.folder)


def _cleanable_part(partition: Partition, now_ms: int, limit: int) -> DirtyLog | None:
    """Return the part of a log below offset `limit` that can be compacted. Raises OSError, Damaged or KafkaError."""
    plog, config = partition.log, partition.config
    segments = plog.segments
    if plog.broken is not None or plog.installation is not None or not segments:
        return None
    _roll_overdue(partition, now_ms)
    first = count_below(segments, plog.start)
    dirty_from = plog.compacted_to or 0
    if dirty_from > plog.end or dirty_from < plog.start:
        dirty_from = plog.start
    clean = dirty = 0
    overdue = False
    last = first
    while last + 1 < len(segments) and (end := segments[last + 1].base) <= limit:
        segment = segments[last]
        if end <= dirty_from:
            clean += segment.size
        else:
            if (
                config.min_compaction_lag_ms > 0
                and _newest_timestamp(partition, last) > now_ms - config.min_compaction_lag_ms
            ):
                break
            dirty += segment.size
            if config.max_compaction_lag_ms < LONG_MAX and not overdue:
                overdue = now_ms - _oldest_timestamp(partition, last) > config.max_compaction_lag_ms
        last += 1
    return DirtyLog(partition, first, last, dirty_from, dirty, clean + dirty, overdue)


def _newest_timestamp(partition: Partition, number: int) -> int:
    return _segment_with_timestamps(partition, number).max_timestamp


def _oldest_timestamp(partition: Partition, number: int) -> int:
    """Return the time of a segment's first batch, Kafka's estimate of its oldest record."""
    segment = _segment_with_timestamps(partition, number)
    return segment.first_timestamp if segment.first_timestamp >= 0 else LONG_MAX


def _segment_with_timestamps(partition: Partition, number: int) -> Segment:
    segment = partition.log.segments[number]
    if not segment.timestamps_known:
        partition.log.load_index(segment)
    return segment


def _roll_overdue(partition: Partition, now_ms: int) -> None:
    """Roll the active segment, which is never compacted, once its records are past `max.compaction.lag.ms`."""
    lag, plog = partition.config.max_compaction_lag_ms, partition.log
    active = plog.segments[-1]
    if lag == LONG_MAX or not active.size or plog.flushed != plog.end:
        return
    if not active.timestamps_known:
        # Read the timestamps from disk, because nothing was appended to this segment since startup.
        active.load()
    if 0 <= active.first_timestamp < now_ms - lag:
        plog.roll()


def _batches_to_keep(partition: Partition) -> dict[int, tuple[int, int]]:
    """Map each producer id to (last offset of the oldest batch that compaction must keep, producer epoch).

    A replicated log keeps all batches that a producer may resend, because followers rebuild producer state from the
    log. An unreplicated log needs only each producer's last batch.
    """
    states, oldest = partition.log.producers, 0 if partition.is_replicated else -1
    if partition.is_replicated and states.producers:
        states.read_earlier_batches()
    return {
        producer_id: (sent.last_offset if (sent := known.batch(oldest)) else -1, known.epoch)
        for producer_id, known in states.producers.items()
    }


def _job_for(dirty: DirtyLog, settings: Settings, now_ms: int, tombstones_below: int) -> Job:
    from kbroker.storage.compaction.cleaner import Job

    plog, config = dirty.partition.log, dirty.partition.config
    segments = plog.segments
    upper = segments[dirty.last].base
    transactions = plog.transactions
    return Job(
        folder=plog.folder,
        segments=[(each.base, each.size) for each in segments[dirty.first : dirty.last] if each.size],
        first_dirty=dirty.first_dirty,
        upper=upper,
        now_ms=now_ms,
        delete_retention_ms=config.delete_retention_ms,
        segment_bytes=plog.segment_bytes,
        index_interval_bytes=config.index_interval_bytes,
        segment_index_bytes=config.segment_index_bytes,
        producers=_batches_to_keep(dirty.partition),
        aborted_pages=() if transactions is None else transactions.pages,
        aborted=[] if transactions is None else transactions.recent.within(segments[dirty.first].base, upper),
        buffer_bytes=settings.log_cleaner_dedupe_buffer_size // max(settings.log_cleaner_threads, 1),
        decompressed_max=settings.stored_batch_bytes_max,
        epochs=plog.epochs.pairs if dirty.partition.is_replicated else [],
        keeps_epochs=dirty.partition.is_replicated,
        tombstones_below=tombstones_below,
    )
