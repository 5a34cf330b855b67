"""`Loading`: reads a partition's log into its state machine, in slices, so that the loop serves clients meanwhile.

Records are decoded on the loop: threads that compute would take the interpreter from it for longer than a slice
lasts. One state machine at a time reads a slice, so that all together hold the loop no longer than one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Protocol

from kbroker.cooperative import RoundRobin
from kbroker.errors import ErrorCode, KafkaError, ProtocolError
from kbroker.observe import logs
from kbroker.protocol.markers import COMMIT, marker_in
from kbroker.protocol.records import RecordBatch, decode_records, split_batches
from kbroker.replication.partition import Partition
from kbroker.seams import Clock, Threads
from kbroker.storage.checks.spot_checks import check_edges
from kbroker.storage.segments.region import Region
from kbroker.storage.segments.scan import Damaged, check_place

logger = logs.get_logger("replication")

# Read in one go: some thousand records.
LOAD_BYTES = 256 * 1024
# A slice holds the loop for so long at most.
SLICE_SECONDS = 0.004
SLICE_RECORDS = 100  # between two checks of the clock
# A read that fails because files are being replaced (compaction) is tried again so often, with a pause that grows.
READS_MAX = 5
READ_PAUSE_SECONDS = 0.05
# A damaged region is read again after this time, while the partition waits for a whole replica to lead.
DAMAGE_PAUSE_SECONDS = 1.0


class StateMachine(Protocol):
    """The state behind a `StateMachineLog`: gives its records their meaning."""

    def decode(self, key: bytes | None, value: bytes | None) -> Any:
        """Return the meaning of a record; None if it has none."""

    def reset(self) -> None:
        """Drop all state: the log is about to be read."""

    def apply(self, entry: Any, producer_id: int) -> None:
        """Apply the next decoded record of the log. `producer_id`: of the transaction that it is part of, or -1."""

    def end_transaction(self, producer_id: int, commit: bool) -> None:
        """Apply the next marker of the log."""

    def finish(self) -> Iterator[None]:
        """Complete the state, in small steps, once the log has been read to its end."""

    def loaded(self) -> None:
        """Begin to serve requests. Changes may be appended from now on."""

    def failed(self, error: KafkaError) -> None:
        """Refuse all requests, since the log cannot be read."""


class Loading:
    """Reads a partition's log once, from its start to its present end.

    Calls `done` at the end, unless it was stopped.
    """

    def __init__(
        self,
        partition: Partition,
        machine: StateMachine,
        *,
        loaders: RoundRobin,
        threads: Threads,
        clock: Clock,
        done: Callable[[KafkaError | None], None],
    ) -> None:
        self.records = 0
        self._partition = partition
        self._machine = machine
        self._loaders = loaders
        self._threads = threads
        self._clock = clock
        self._done = done
        self._stopped = False
        self._next_offset = partition.log.start
        self._end_offset = partition.log.end
        self._failed_reads = 0  # in a row
        self._damaged_batches = 0  # left out
        self._first_damage = ""

    def start(self) -> None:
        """Begin to read. An empty log ends it at once."""
        self._machine.reset()
        if self._next_offset >= self._end_offset:
            for _ in self._machine.finish():
                pass
            return self._done(None)
        self._take_turn()

    def stop(self) -> None:
        """Stop reading. `done` is not called."""
        self._stopped = True
        self._partition.unwatch(self)

    def partition_moved(self) -> None:
        """Go on reading: the records that were not committed are committed now, or were taken back."""
        if not self._stopped:
            self._take_turn()

    def _take_turn(self) -> None:
        self._loaders.take_turn(self._read)

    def _read(self) -> None:
        """Have a thread read the next region, or end the reading."""
        if self._stopped:
            return self._loaders.end_turn()
        partition = self._partition
        self._next_offset = max(self._next_offset, partition.log.start)
        # a failed write may have taken the end back
        self._end_offset = min(self._end_offset, partition.log.end)
        try:
            region = None
            if self._next_offset < self._end_offset:
                region = partition.read(self._next_offset, LOAD_BYTES, at_least_one=True)
            if region is not None and self._may_be_whole_elsewhere(self._next_offset):
                check_edges(partition.log, region, self._next_offset, gaps=True)
        except KafkaError as error:
            return self._end(error)
        if region is not None:
            self._threads.run(partial(_read_region, region), partial(self._apply_region, region))
        elif partition.high_watermark < self._end_offset:
            self._loaders.end_turn()
            partition.watch(self)
        else:
            self._log_skipped()
            self._in_slices(self._machine.finish(), partial(self._end, None))

    def _apply_region(self, region: Region, data: memoryview | None, error: BaseException | None) -> None:
        if self._stopped:
            return self._loaders.end_turn()
        if error is None and data is not None and not region.stale:
            self._failed_reads = 0
            if self._partition.leading is not None and self._waits_for_whole_replica(region, data):
                self._clock.call_at(self._clock.monotonic() + DAMAGE_PAUSE_SECONDS, self.partition_moved)
                return self._loaders.end_turn()
            return self._in_slices(self._apply_batches(data), self._read_next)
        if error is not None and not isinstance(error, (OSError, EOFError)):
            return self._end(KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, repr(error)))
        self._failed_reads += 1
        if self._failed_reads >= READS_MAX:
            if isinstance(error, EOFError):
                self._partition.log.damaged(Damaged(region.at, f"{region.file.path} is shorter than it was"))
            elif error is not None and self._partition.is_replicated:
                self._partition.log.unreadable(error)
            return self._end(KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, str(error)))
        self._loaders.end_turn()
        self._clock.call_at(
            self._clock.monotonic() + READ_PAUSE_SECONDS * self._failed_reads, self.partition_moved
        )

    def _waits_for_whole_replica(self, region: Region, data: memoryview) -> bool:
        """Report damage in a region. Return whether there is some that another replica may not have."""
        log, offset, expected = self._partition.log, self._next_offset, 0
        try:
            for batch in split_batches(data):
                base, last = batch.base_offset, batch.last_offset
                if not batch.crc_ok or last < offset:
                    raise Damaged(region.at, "a batch has a wrong CRC or offset")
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

    def _in_slices(self, steps: Iterator[None], then: Callable[[], None]) -> None:
        """Take steps until a slice is over, then again in the loop's next turn."""
        if self._stopped:
            return self._loaders.end_turn()
        clock = self._clock
        deadline = clock.monotonic() + SLICE_SECONDS
        try:
            for _ in steps:
                if clock.monotonic() >= deadline:
                    clock.call_at(clock.monotonic(), partial(self._in_slices, steps, then))
                    return
        except Exception as error:  # a door: nobody else may be kept from loading
            logger.exception("a state machine broke", error, partition=str(self._partition.tp))
            return self._end(KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, repr(error)))
        then()

    def _read_next(self) -> None:
        self._loaders.end_turn()
        self._take_turn()

    def _end(self, error: KafkaError | None) -> None:
        self._loaders.end_turn()
        self._done(error)

    # -- records

    def _apply_batches(self, data: memoryview) -> Iterator[None]:
        """Apply the batches of a region.

        Leaves out and counts damaged ones: an older state of some keys is better than none at all.
        """
        for batch in split_batches(data):
            decoded: list[Any] = []
            try:
                if not batch.crc_ok:
                    raise ProtocolError("its checksum is wrong")
                if batch.is_control:
                    marker = marker_in(batch.view)
                    self._machine.end_transaction(
                        batch.producer_id, marker is not None and marker.kind == COMMIT
                    )
                else:
                    yield from self._decode(batch, decoded)
            except (KafkaError, ProtocolError) as error:
                self._damaged_batches += 1
                self._first_damage = self._first_damage or f"batch at offset {batch.base_offset}: {error}"
            else:
                yield from self._apply(decoded, batch.producer_id if batch.is_transactional else -1)
            self._next_offset = batch.next_offset
            yield

    def _decode(self, batch: RecordBatch, decoded: list[Any]) -> Iterator[None]:
        decode, start = self._machine.decode, self._next_offset
        for number, record in enumerate(decode_records(batch), 1):
            if record.offset >= start:
                each = decode(record.key, record.value)
                if each is not None:
                    decoded.append(each)
            if number % SLICE_RECORDS == 0:
                yield

    def _apply(self, decoded: list[Any], producer_id: int) -> Iterator[None]:
        self.records += len(decoded)
        apply = self._machine.apply
        for number, each in enumerate(decoded, 1):
            apply(each, producer_id)
            if number % SLICE_RECORDS == 0:
                yield

    def _log_skipped(self) -> None:
        if self._damaged_batches:
            partition = str(self._partition.tp)
            logger.error(
                "batches left out", partition=partition, why=self._first_damage, count=self._damaged_batches
            )


def _read_region(region: Region) -> memoryview:
    """Read whole batches. Runs in a thread, which touches nothing but the file."""
    view = memoryview(bytearray(region.size))
    have = region.file.read_into(view, region.at)
    if have < region.size:
        raise EOFError(f"{have} bytes instead of {region.size}")
    return view
