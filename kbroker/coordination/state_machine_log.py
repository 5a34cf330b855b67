"""`StateMachineLog`: stores a state machine in one partition, by loading its log and appending changes to it.

Records are bytes here, and the `StateMachine` interprets them. Changes are applied when they are committed, in log
order. A failed write therefore needs no rollback, and memory always holds what a restart would load. A change that
times out gets REQUEST_TIMED_OUT, but is still applied if it is committed later.

A change is written in one batch, so it is committed atomically. Only a change that is declared divisible, or is exempt
from the size limit, may span several batches.

The state is reloaded when memory and log may differ: after a change was written only in part, or when a change fails
after its caller got REQUEST_TIMED_OUT.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from enum import Enum
from functools import partial

from kbroker.config import TopicConfig
from kbroker.cooperative import Job, JobSemaphore, Work, is_large, run_now
from kbroker.coordination.pending_changes import PendingChange, SentChanges
from kbroker.coordination.record_building import RECORD_OVERHEAD_MAX, Record, build
from kbroker.coordination.state_machine_loading import Loading, StateMachine
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import TopicPartition
from kbroker.observe import logs
from kbroker.protocol import compression
from kbroker.protocol.records import HEADER_BYTES, RecordBatch
from kbroker.replication.append_waiters import COMMITTED, Appended
from kbroker.replication.partition import Partition
from kbroker.replication.transaction_rules import EndMarker, Permit
from kbroker.seams import Clock, Threads, Timer
from kbroker.turn import Turn

logger = logs.get_logger("replication")

# The number of records whose writing costs one of the scheduler's work items (a few microseconds).
RECORDS_PER_ITEM = 5

# The timeout for an append to be committed. It is effectively infinite, because the state machine must eventually learn
# whether to apply the change, even after the request has timed out.
FOREVER_MS = 1 << 40


def batch_room(config: TopicConfig) -> int:
    """Return how many bytes of records fit in one batch of a topic."""
    return min(config.max_message_bytes, config.segment_bytes) - HEADER_BYTES


class LogState(Enum):
    """The states of a `StateMachineLog`."""

    LOADING = 1
    SERVING = 2
    ENDED = 3


class _Hold:
    """The changes that were added after one call of `StateMachineLog.hold`, and before the next."""

    def __init__(self) -> None:
        self.changes: list[PendingChange] = []
        self.is_released = False


class StateMachineLog:
    """The log of one partition's state machine.

    Call `load`, then `append` while `state` is SERVING, and `close` when another broker becomes leader. Pending changes
    need no limit of their own, because each connection has only a few requests in flight.
    """

    def __init__(
        self,
        partition: Partition,
        machine: StateMachine,
        *,
        turn: Turn,
        threads: Threads,
        clock: Clock,
        timeout_ms: Callable[[], int],
        loaders: JobSemaphore,
        codec: int = compression.NONE,
    ) -> None:
        self.partition = partition
        self.state = LogState.LOADING
        # The state machine, or None after `close`.
        self._machine: StateMachine | None = machine
        self._turn = turn
        self._threads = threads
        self._clock = clock
        self._timeout_ms = timeout_ms
        self._codec = codec
        self._loaders = loaders  # limits concurrent loads across a coordinator's shards
        self._loading: Loading | None = None
        self._began = 0.0
        # Changes that will be written at the end of this event loop turn.
        self._waiting: list[PendingChange] = []
        # Changes taken from `_waiting` that are being written now.
        self._writing: list[PendingChange] = []
        # The job that writes `_writing`, if there are too many records for one step.
        self._job: Job[None] | None = None
        self._write_requested = False
        self._holds: deque[_Hold] = deque()
        self._sent: deque[SentChanges] = deque()
        self._timer: Timer | None = None

    @property
    def tp(self) -> TopicPartition:
        """The topic partition that stores this log."""
        return self.partition.tp

    @property
    def room(self) -> int:
        """The number of bytes of records that fit in one batch."""
        return batch_room(self.partition.config)

    @property
    def is_loading(self) -> bool:
        """Whether the state is being read from the log."""
        return self.state is LogState.LOADING

    @property
    def is_serving(self) -> bool:
        """Whether the state is loaded and changes are accepted."""
        return self.state is LogState.SERVING

    @property
    def is_held(self) -> bool:
        """Whether new changes are delayed. See `hold`."""
        return len(self._holds) > 0

    # -- Loading and closing

    def load(self) -> None:
        """Begin to load the state machine from the log, in the background."""
        if self._machine is None:
            return
        self.state = LogState.LOADING
        self._began = self._clock.monotonic()
        self._loading = Loading(
            self.partition,
            self._machine,
            loaders=self._loaders,
            threads=self._threads,
            clock=self._clock,
            done=self._loaded,
        )
        self._loading.start()

    def read_anew(self) -> None:
        """Reload the state because memory and log may differ. Pending changes get NOT_COORDINATOR."""
        logger.warning("state read anew from the log", partition=str(self.tp))
        self.end()
        self.load()

    def end(self, error: ErrorCode = ErrorCode.NOT_COORDINATOR) -> None:
        """Stop serving, and complete all pending changes with `error`. Those changes may still be committed."""
        if self.state is LogState.ENDED:
            return
        self.state = LogState.ENDED
        if self._loading is not None:
            self._loading.stop()
            self._loading = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        waiting = self._writing + self._waiting
        self._writing, self._waiting = [], []
        while self._holds:
            waiting += self._holds.popleft().changes
        if self._job is not None:
            self._job.cancel()
            self._job = None
        for sent in self._sent:
            waiting += sent.changes
            # The batch may still be committed, so detach its changes, which must not get a second outcome.
            sent.changes, sent.parts = [], []
        self._sent.clear()
        for change in waiting:
            change.report(error)

    def close(self) -> None:
        """Stop serving permanently. Drop the reference to the state machine, which would form a cycle with this log."""
        self.end()
        self._machine = None

    def _loaded(self, error: KafkaError | None) -> None:
        loading, self._loading = self._loading, None
        machine = self._machine
        assert loading is not None
        assert machine is not None
        if error is not None:
            self._fail(error)
            return machine.failed(error)
        self.state = LogState.SERVING
        if loading.records:
            logger.info(
                "state loaded",
                partition=str(self.tp),
                records=loading.records,
                seconds=round(self._clock.monotonic() - self._began, 3),
            )
        machine.loaded()

    def _fail(self, error: KafkaError) -> None:
        logger.error(
            "state not loaded: nobody is served from this partition",
            partition=str(self.tp),
            why=str(error),
            cure="inspect the partition's files with `kbroker dump-log --verify FOLDER/*`",
        )
        self.end()

    # -- Appending changes

    def append(
        self,
        records: Sequence[Record],
        done: Callable[[ErrorCode], None],
        committed: Callable[[], None],
        *,
        divisible: bool = False,
        admitted: bool = False,
    ) -> None:
        """Write records to the log, together with all other changes of this event loop turn.

        `committed()` is called once the records are committed, in log order. `done` is called exactly once: with NONE
        after `committed`, or with an error. The error is REQUEST_TIMED_OUT (the records may still be committed),
        MESSAGE_TOO_LARGE (they exceed the topic's max.message.bytes or segment size), or the partition's error.

        Set `divisible` if each record is valid on its own. Records that do not fit in one batch are then split across
        several.

        Set `admitted` if the state that the records describe has already passed a size check. The records are then
        written even if the limit has been lowered since: they are split as needed, and an oversized record gets its own
        batch.
        """
        self._add(PendingChange(records, done, committed, divisible, None, admitted))

    def append_in_transaction(
        self,
        records: Sequence[Record],
        permit: Permit,
        done: Callable[[ErrorCode], None],
        committed: Callable[[], None],
    ) -> None:
        """Write records as `append` does, but as a batch of a producer's transaction."""
        self._add(PendingChange(records, done, committed, False, permit))

    def append_marker(
        self, marker: EndMarker, done: Callable[[ErrorCode], None], committed: Callable[[], None]
    ) -> None:
        """Write a transaction marker after all earlier changes. The callbacks work as in `append`."""
        self._add(PendingChange((), done, committed, False, marker))

    def hold(self) -> Callable[[], None]:
        """Delay all later changes, without reordering them, until the returned function is called."""
        hold = _Hold()
        self._holds.append(hold)
        return partial(self._release, hold)

    def _release(self, hold: _Hold) -> None:
        hold.is_released = True
        while self._holds and self._holds[0].is_released:
            self._waiting += self._holds.popleft().changes
        if self._waiting and self._job is None:
            self._request_write()

    def _add(self, change: PendingChange) -> None:
        if self.state is not LogState.SERVING:
            return change.report(ErrorCode.NOT_COORDINATOR)
        if self._holds:
            return self._holds[-1].changes.append(change)
        self._waiting.append(change)
        if self._job is None:
            self._request_write()

    def _request_write(self) -> None:
        if not self._write_requested:
            self._write_requested = True
            self._turn.write(self)

    def write_out(self) -> None:
        """Append the changes of this event loop turn in as few batches as possible.

        A very large number of records is written over several turns, and new changes wait until that is finished.
        """
        self._write_requested = False
        if self._job is not None:
            return None
        self._writing, self._waiting = self._waiting, []
        work = self._write_in_slices(self._writing)
        if is_large(sum([len(change.records) for change in self._writing]) // RECORDS_PER_ITEM):
            self._job = Job(work, self._loaders.queue, self._written, expected=(Exception,))
            return self._job.start()
        run_now(work)
        return self._written(None)

    def _written(self, error: BaseException | None) -> None:
        if error is not None:
            return self.failed(error)
        self._job, self._writing = None, []
        return self._request_write() if self._waiting else None

    def _write_in_slices(self, waiting: list[PendingChange]) -> Work[None]:
        room = self.room
        records: list[Record] = []
        changes: list[PendingChange] = []
        parts: list[PendingChange] = []
        size = 0
        for change in waiting:
            sizes = [
                len(key) + (0 if value is None else len(value)) + RECORD_OVERHEAD_MAX
                for key, value in change.records
            ]
            total = sum(sizes)
            if total > room and not change.admitted and (not change.divisible or max(sizes) > room):
                change.report(ErrorCode.MESSAGE_TOO_LARGE)
                continue
            if change.transaction is not None:
                self._append_batch(records, changes, parts)
                records, changes, parts, size = [], [], [], 0
                self._append_batch(list(change.records), [change], [], change.transaction)
                continue
            if size + total <= room:
                records += change.records
                size += total
            else:
                for number, (record, bytes_) in enumerate(zip(change.records, sizes, strict=True)):
                    if size + (total if not number and total <= room else bytes_) > room:
                        if number:
                            parts.append(change)
                        self._append_batch(records, changes, parts)
                        yield len(records) // RECORDS_PER_ITEM
                        records, changes, parts, size = [], [], [], 0
                    records.append(record)
                    size += bytes_
            changes.append(change)
        self._append_batch(records, changes, parts)

    def failed(self, error: BaseException) -> None:
        """Log an unexpected exception from `write_out`, and reload the state."""
        logger.error("state machine's log broke", partition=str(self.tp), exc_info=error)
        self.read_anew()

    def _append_batch(
        self,
        records: list[Record],
        changes: list[PendingChange],
        parts: list[PendingChange],
        transaction: Permit | EndMarker | None = None,
    ) -> None:
        if self.state is not LogState.SERVING:
            # An earlier batch stopped the log, which has already failed all pending changes.
            return
        if not changes and not parts:
            return
        now = self._clock.monotonic()
        sent = SentChanges(self, changes, parts, now + self._timeout_ms() * 0.001)
        if not records and transaction is None:
            return self._settle(sent, ErrorCode.NONE)
        partition = self.partition
        try:
            appended = self._append_to_partition(records, transaction)
        except KafkaError as error:
            return self._settle(sent, error.code)
        self._sent.append(sent)
        partition.when_stored(appended, COMMITTED, FOREVER_MS, sent)
        if self._timer is None and self._sent:
            self._timer = self._clock.call_at(sent.deadline, self._time_out_changes)

    def _append_to_partition(self, records: list[Record], transaction: Permit | EndMarker | None) -> Appended:
        now_ms = self._clock.wall_ms()
        if transaction is None:
            return self.partition.append_own(RecordBatch(memoryview(build(records, now_ms, self._codec))))
        if isinstance(transaction, EndMarker):
            return self.partition.append_marker(transaction)
        data = build(records, now_ms, self._codec, transaction.producer_id, transaction.producer_epoch)
        return self.partition.append_own(RecordBatch(memoryview(data)), transaction)

    def ended(self, sent: SentChanges, error: ErrorCode) -> None:
        """Apply the changes of a batch that was committed, or fail them with `error`."""
        while self._sent and self._sent[0].over:
            self._sent.popleft()
        if self.state is LogState.SERVING:
            self._settle(sent, error)

    def _settle(self, sent: SentChanges, error: ErrorCode) -> None:
        in_doubt = False
        for change in sent.parts:
            change.note_part(error)
            in_doubt = in_doubt or (change.over and not error)
        for change in sent.changes:
            change.end()
            why = change.error or error
            if not why:
                try:
                    change.committed()
                # An error boundary: the batch's remaining changes must still be applied.
                except Exception as raised:
                    logger.exception("committed change not applied", raised, partition=str(self.tp))
                    in_doubt = True
            elif change.in_log or not error or change.is_reported:
                in_doubt = True
            change.report(why)
        if in_doubt:
            self.read_anew()

    def _time_out_changes(self) -> None:
        self._timer = None
        now = self._clock.monotonic()
        for sent in list(self._sent):
            if sent.deadline <= now:
                for change in sent.changes:
                    change.report(ErrorCode.REQUEST_TIMED_OUT)
            elif self._timer is None:
                self._timer = self._clock.call_at(sent.deadline, self._time_out_changes)
