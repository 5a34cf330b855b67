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
        self._is_begun = bool(log.size) and not log.lost and log.start <= row.start and log.end <= row.end
        self._end = log.end if self._is_begun else 0
        self._failure: BaseException | None = None
        self.is_start_saved = False
        log.observe(self)

    @property
    def next_offset(self) -> int:
        """The offset from which on the log lacks the row's batches."""
        return self._end if self._is_begun else self.row.start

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
        return (
            each for each in batches_of(extent, data) if self.next_offset < each.next_offset <= self.row.end
        )

    def append(self, batch: RecordBatch) -> None:
        """Append the next batch."""
        self.check()
        if not self._is_begun:
            self._begin_at(min(batch.base_offset, self.row.start))
        self.log.append_fetched(batch)
        self._end = self.log.end

    def reach_end(self) -> None:
        """Let the log end where the row does, also where compaction has removed the last batches."""
        row = self.row
        if not self._is_begun and row.start == row.end:
            self._begin_at(row.end)
        elif self.next_offset < row.end:
            epoch = max(row.last_epoch, self.log.epochs.last if self._is_begun else 0)
            emptied = build_batch((), base_offset=row.end - 1, epoch=epoch, last_offset_delta=0)
            self.append(RecordBatch(memoryview(emptied)))

    def save_start(self) -> None:
        """Hide the records below the row's start, once all are flushed. `is_start_saved` tells the end of it."""
        self.check()
        if self.row.start:
            self.log.delete_before(self.row.start, self._start_saved)
        else:
            self.is_start_saved = True

    def _start_saved(self, error: BaseException | None) -> None:
        self._failure = self._failure or error
        self.is_start_saved = True

    def _begin_at(self, offset: int) -> None:
        log = self.log
        if offset or log.segments:
            log.restart_at(offset)
        log.lost, self._is_begun, self._end = False, True, offset
