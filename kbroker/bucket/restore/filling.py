"""`Filling`: the log of one replica becomes its row of a point, by the appends of a follower. Knows no bucket."""

from __future__ import annotations

from collections.abc import Iterator

from kbroker.bucket.layout import Extent, Row
from kbroker.bucket.restore.reads import batches_of
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.records import RecordBatch, build_batch
from kbroker.storage.log import PartitionLog


class Filling:
    """Goes on where an interrupted restore has left the log. A failed write raises KafkaError KAFKA_STORAGE_ERROR."""

    def __init__(self, log: PartitionLog, row: Row) -> None:
        self.log = log
        self.row = row
        self._failure: BaseException | None = None
        self.is_start_saved = True
        log.observe(self)

    def begin(self) -> None:
        """Empty the log at the row's start, unless it holds a part of the row. Append once `is_start_saved`.

        After a crash, records above an older start on the disk would look like a lost first segment.
        """
        log, row = self.log, self.row
        if log.size and not log.lost and log.start <= row.start and log.end <= row.end:
            return
        if row.start or log.segments:
            log.restart_at(row.start)
        log.lost = False
        self.save_start()

    def log_moved(self) -> None:
        """Do nothing: the log has no readers yet."""

    def log_cut(self, end: int, error: BaseException) -> None:
        """Take note that a write has failed: the next batch would leave a hole."""
        self._failure = error

    def check(self) -> None:
        """Raise the error of a write or a flush that has failed since its append."""
        if self._failure is not None:
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, str(self._failure)) from self._failure

    def missing(self, extent: Extent, data: memoryview) -> Iterator[RecordBatch]:
        """Yield those batches of an extent that the log lacks."""
        return (each for each in batches_of(extent, data) if self.log.end < each.next_offset <= self.row.end)

    def append(self, batch: RecordBatch) -> None:
        """Append the next batch."""
        self.check()
        if batch.base_offset < self.log.end and not self.log.size:  # the log starts inside its first batch
            self.log.restart_at(batch.base_offset)
        self.log.append_fetched(batch)

    def reach_end(self) -> None:
        """Let the log end where the row does, also where compaction has removed the last batches."""
        row = self.row
        if self.log.end < row.end:
            epoch = max(row.last_epoch, self.log.epochs.last, 0)
            emptied = build_batch((), base_offset=row.end - 1, epoch=epoch, last_offset_delta=0)
            self.append(RecordBatch(memoryview(emptied)))

    def save_start(self) -> None:
        """Hide the records below the row's start, once all are flushed. `is_start_saved` tells the end of it."""
        self.check()
        if self.row.start:
            self.is_start_saved = False
            self.log.delete_before(self.row.start, self._start_saved)

    def _start_saved(self, error: BaseException | None) -> None:
        self._failure = self._failure or error
        self.is_start_saved = True
