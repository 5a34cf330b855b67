"""`Loading`: reads a partition's log into its state machine in short steps, so that clients are served meanwhile.

The log is compacted as bytes while it is read (`NewestRecords`), and only the remaining records are decoded. If the
newest value of a key then proves unreadable, the log is read once more, without that key's unreadable values.

Records are decoded on the event loop, because a CPU-bound thread would hold the GIL for longer than a step lasts. The
state machines of one coordinator take turns after each read, so that their loads do not fill its job queue.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from kbroker.cooperative import (
    ITEM_BYTES,
    Job,
    JobSemaphore,
    Resume,
    Steps,
    Wait,
    Work,
    in_thread,
    run_now,
)
from kbroker.coordination.newest_records import NO_PRODUCER, TYPE_BYTES, KeyRules, NewestRecords
from kbroker.coordination.plain_batches import offset_after, take_plain
from kbroker.errors import ErrorCode, KafkaError, ProtocolError
from kbroker.observe import logs
from kbroker.protocol.markers import COMMIT, marker_in
from kbroker.protocol.records import RecordBatch, decode_records, split_batches
from kbroker.replication.partition import Partition
from kbroker.seams import Clock, Threads
from kbroker.storage.checks.spot_checks import check_edges
from kbroker.storage.segments.offset_rules import check_place
from kbroker.storage.segments.region import Region
from kbroker.storage.segments.scan import Damaged

logger = logs.get_logger("replication")

# The size of one read from the log, which holds a few thousand records.
LOAD_BYTES = 256 * 1024
# The number of records that are processed between two yields to the scheduler.
SLICE_RECORDS = 100
# Decoding this many bytes of a value counts as one additional work item for the scheduler.
BYTES_PER_ITEM = 64
# The maximum number of distinct reasons for skipped records that are logged. Without a limit, every damaged record
# could add its own reason.
REASONS_MAX = 20
# The maximum number of attempts for a read, which can fail while compaction replaces files. The pause between attempts
# grows.
READS_MAX = 5
READ_PAUSE_SECONDS = 0.05
# The pause before a damaged part of the log is read again. Loading keeps retrying while the partition waits for an intact
# replica to become leader.
DAMAGE_PAUSE_SECONDS = 1.0


class StateMachine(Protocol):
    """The in-memory state of a `StateMachineLog`. An implementation decodes and applies the log's records."""

    @property
    def key_rules(self) -> KeyRules:
        """The rules for key types that need more than ordinary compaction when the log is loaded."""

    def decode(self, key: bytes, value: bytes | None) -> Any:
        """Decode a record without changing state. Return None to ignore it, or raise ProtocolError if it is unreadable."""

    def reset(self) -> None:
        """Drop all state, because the log is about to be read from its start."""

    def apply(self, entry: Any, producer_id: int) -> None:
        """Apply the next decoded record. `producer_id` identifies the record's transaction if that is open, or is -1."""

    def finish(self) -> Work[None]:
        """Complete the state, in small steps, once the log has been read to its end."""

    def loaded(self) -> None:
        """Begin to serve requests. Changes may be appended from now on."""

    def failed(self, error: KafkaError) -> None:
        """Refuse all requests, since the log cannot be read."""


class Loading:
    """Reads a partition's log into a state machine once, from the log start to the current log end.

    Calls `done` with None or an error when it finishes, unless it was stopped.
    """

    def __init__(
        self,
        partition: Partition,
        machine: StateMachine,
        *,
        loaders: JobSemaphore,
        threads: Threads,
        clock: Clock,
        done: Callable[[KafkaError | None], None],
    ) -> None:
        self._partition = partition
        self._machine = machine
        self._loaders = loaders
        self._threads = threads
        self._clock = clock
        self._done = done
        self._job = Job(self._load(), loaders.queue, self._ended, expected=(Exception,))
        # The callback that resumes loading. It is set only while loading waits for `partition_moved`.
        self._resume: Resume | None = None
        self._is_complete = False
        self._next_offset = partition.log.start
        self._end_offset = partition.log.end
        self._failed_reads = 0  # the number of consecutive failed reads
        self._damaged_batches = 0  # the number of batches skipped because of damage
        self._first_damage = ""
        self._newest = NewestRecords(machine.key_rules)
        # The number of skipped records for each reason.
        self._left_out: dict[str, int] = {}
        # The keys (without their type prefix) whose newest value was unreadable. When the log is read again, each record
        # of these keys is checked, and skipped if it is unreadable.
        self._suspects: set[bytes] = set()

    @property
    def records(self) -> int:
        """The number of records that were read."""
        return self._newest.taken

    def start(self) -> None:
        """Begin to read. If the log is empty, `done` is called immediately."""
        self._machine.reset()
        if self._next_offset >= self._end_offset:
            run_now(self._machine.finish())
            return self._done(None)
        return self._job.start()

    def stop(self) -> None:
        """Stop reading. `done` is not called."""
        self._job.cancel()
        self._partition.unwatch(self)

    def partition_moved(self) -> None:
        """Resume loading after the high watermark or the log end has moved, or after a retry pause."""
        resume, self._resume = self._resume, None
        if resume is not None:
            resume(None, None)

    def _ended(self, error: BaseException | None) -> None:
        if error is not None and not isinstance(error, KafkaError):
            logger.exception("a state machine broke", error, partition=str(self._partition.tp))
            error = KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, repr(error))
        self._done(error)

    def _load(self) -> Steps[None]:
        while not self._is_complete:
            if (delay := (yield from self._loaders.holding(self._read()))) is not None:
                yield delay

    def _until_moved(self, resume: Resume) -> None:
        self._resume = resume
        self._partition.watch(self)

    def _after(self, seconds: float, resume: Resume) -> None:
        self._resume = resume
        self._clock.call_at(self._clock.monotonic() + seconds, self.partition_moved)

    def _read(self) -> Steps[Wait | None]:
        """Read the next part of the log, or complete the state machine's state if the log has been read to its end.

        Return what to wait for before the next read, or None to continue at once.
        """
        partition = self._partition
        self._next_offset = max(self._next_offset, partition.log.start)
        # Lower the end offset if a failed write has truncated the log since loading began.
        self._end_offset = min(self._end_offset, partition.log.end)
        region = None
        if self._next_offset < self._end_offset:
            # Read damaged batches too, because loading checks each batch itself and may skip it.
            region = partition.read(self._next_offset, LOAD_BYTES, at_least_one=True, intact=False)
        if region is not None:
            if self._may_be_whole_elsewhere(self._next_offset):
                check_edges(partition.log, region, self._next_offset, gaps=True)
            return (yield from self._take_region(region))
        if partition.high_watermark < self._end_offset:
            return self._until_moved
        yield from self._complete()
        return None

    def _take_region(self, region: Region) -> Steps[Wait | None]:
        try:
            data: bytes = yield in_thread(self._threads, _read_region, region)
        except (OSError, EOFError) as error:
            return self._read_failed(region, error)
        if region.stale:
            return self._read_failed(region, None)
        self._failed_reads = 0
        after = offset_after(data, self._next_offset, self._partition.log.end)
        if after >= 0 and not self._suspects:
            yield from self._take_whole(data, after)
        elif self._partition.leading is not None and self._waits_for_whole_replica(region, data):
            return partial(self._after, DAMAGE_PAUSE_SECONDS)
        else:
            yield from self._take_checked(data)
        return None

    def _read_failed(self, region: Region, error: OSError | EOFError | None) -> Wait:
        """Count a failed read, and return the pause before the retry. Raises KafkaError after `READS_MAX` failures."""
        self._failed_reads += 1
        if self._failed_reads < READS_MAX:
            return partial(self._after, READ_PAUSE_SECONDS * self._failed_reads)
        if isinstance(error, EOFError):
            self._partition.log.damaged(
                Damaged(region.at, f"{region.file.path} was truncated while it was being read")
            )
        elif error is not None and self._partition.is_replicated:
            self._partition.log.unreadable(error)
        raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, str(error))

    def _waits_for_whole_replica(self, region: Region, data: bytes) -> bool:
        """Report any damage in a region of the log. Return True if there is damage and another replica may be intact."""
        log, offset, expected = self._partition.log, self._next_offset, 0
        try:
            for batch in split_batches(memoryview(data)):
                base, last = batch.base_offset, batch.last_offset
                if not batch.crc_ok or last < offset:
                    raise Damaged(region.at, "a batch has an invalid CRC or an unexpected offset")
                check_place(region.at, base, last, batch.epoch, expected=expected, end=log.end)
                offset = expected = last + 1
        except (Damaged, ProtocolError) as error:
            why = error.why if isinstance(error, Damaged) else error
            log.damaged(Damaged(region.at, f"{region.file.path}, from offset {offset}: {why}"))
            return self._may_be_whole_elsewhere(min(offset, self._end_offset - 1))
        return False

    def _may_be_whole_elsewhere(self, offset: int) -> bool:
        leading = self._partition.leading
        return leading is not None and leading.may_be_whole_elsewhere(offset)

    # -- Reading batches into `NewestRecords`

    def _take_whole(self, data: bytes, offset_after_them: int) -> Work[None]:
        """Read batches that have passed validation, using the fast path where possible. This is the usual case."""
        at = 0
        while at < len(data):
            before, at = at, take_plain(data, at, self._newest)
            if at == before:
                at += RecordBatch(memoryview(data)[at:]).size
                yield from self._take_batch(RecordBatch(memoryview(data)[before:at]))
            yield 1 + (at - before) // ITEM_BYTES
        self._next_offset = offset_after_them

    def _take_checked(self, data: bytes) -> Work[None]:
        for batch in split_batches(memoryview(data)):
            yield from self._take_batch(batch)
            self._next_offset = batch.next_offset
            yield 1

    def _take_batch(self, batch: RecordBatch) -> Work[None]:
        """Read one batch of any kind. Skip and count a damaged batch, because stale values are better than no state."""
        records: list[tuple[bytes, bytes | None]] = []
        try:
            if not batch.crc_ok:
                raise ProtocolError("its checksum is wrong")
            if batch.is_control:
                marker = marker_in(batch.view)
                self._newest.end_transaction(batch.producer_id, marker is not None and marker.kind == COMMIT)
                return
            for number, record in enumerate(decode_records(batch), 1):
                if record.offset >= self._next_offset:
                    records.append((record.key or b"", record.value))
                if number % SLICE_RECORDS == 0:
                    yield SLICE_RECORDS
        except (KafkaError, ProtocolError) as error:
            self._damaged_batches += 1
            self._first_damage = self._first_damage or f"batch at offset {batch.base_offset}: {error}"
            return
        producer_id = batch.producer_id if batch.is_transactional else NO_PRODUCER
        for number, (key, value) in enumerate(records, 1):
            why = self._why_unreadable(key, value) if key[TYPE_BYTES:] in self._suspects else None
            if why is None:
                self._newest.take(key, value, producer_id)
            else:
                self._leave_out(why)
            if number % SLICE_RECORDS == 0:
                yield SLICE_RECORDS

    # -- Decoding the newest records and applying them

    def _apply_newest(self) -> Work[None]:
        decode, apply = self._machine.decode, self._machine.apply
        for key, value, producer_id in self._newest.drain():
            try:
                entry = decode(key, value)
            except ProtocolError as error:
                self._leave_out(str(error))
                # If only the value is unreadable, read the log again to find an earlier, readable value of this key.
                if self._why_unreadable(key, None) is None:
                    self._suspects.add(key[TYPE_BYTES:])
            else:
                if entry is not None:
                    apply(entry, producer_id)
            yield 1 + len(value or b"") // BYTES_PER_ITEM

    def _complete(self) -> Work[None]:
        """Apply the newest records to the state machine. If more keys prove to have unreadable values, restart the load."""
        suspects_before = len(self._suspects)
        yield from self._apply_newest()
        if len(self._suspects) == suspects_before:
            self._log_left_out()
            yield from self._machine.finish()
            self._is_complete = True
            return
        self._machine.reset()
        self._newest = NewestRecords(self._machine.key_rules)
        self._next_offset, self._damaged_batches, self._left_out = 0, 0, {}

    def _why_unreadable(self, key: bytes, value: bytes | None) -> str | None:
        try:
            self._machine.decode(key, value)
        except ProtocolError as error:
            return str(error)
        return None

    def _leave_out(self, why: str, count: int = 1) -> None:
        if why not in self._left_out and len(self._left_out) >= REASONS_MAX:
            why = "other reasons"
        self._left_out[why] = self._left_out.get(why, 0) + count

    def _log_left_out(self) -> None:
        partition = str(self._partition.tp)
        if self._damaged_batches:
            logger.error(
                "batches left out", partition=partition, why=self._first_damage, count=self._damaged_batches
            )
        if self._newest.misplaced:
            self._leave_out(
                "a transaction contains a record that is not an offset commit", self._newest.misplaced
            )
        for why, count in self._left_out.items():
            logger.warning("records left out", partition=partition, why=why, count=count)


def _read_region(region: Region) -> bytes:
    """Read a region's batches from its segment file. This runs in a thread, so it must access only the file."""
    view = memoryview(bytearray(region.size))
    have = region.file.read_into(view, region.at)
    if have < region.size:
        raise EOFError(f"read {have} bytes instead of {region.size}")
    return bytes(view)
