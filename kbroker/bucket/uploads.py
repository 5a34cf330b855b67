"""`Uploading`: brings the rows of one broker's partitions up to their marks. Knows no other broker and no point."""

from __future__ import annotations

from itertools import takewhile

from msgspec.structs import replace

from kbroker.bucket import rows
from kbroker.bucket.layout import Key, Row, is_chunk
from kbroker.bucket.marked import MarkedLogs
from kbroker.bucket.methods import Mark
from kbroker.bucket.pieces import Deleted, LogReader, Piece, Unreadable
from kbroker.bucket.sender import Sender
from kbroker.bucket.store import BucketError, ObjectDamaged, ObjectMissing
from kbroker.cooperative import Steps, sleep
from kbroker.seams import Clock, Threads

# The pause between two looks at a log into which a compacted segment is being put.
INSTALLATION_SECONDS = 0.02
# A partition without new batches takes as long as so many usual items of a step.
PARTITION_WEIGHT = 20

# The uploads from a log's start that have not ended, and whose log compaction has not changed since they began.
# Each has its leader epoch, and the last object that was stored. Only these may go on across gaps (rule B4).
Unfinished = dict[Key, tuple[int, str]]


class Uploading:
    """One upload. A row that does not reach its mark says why, and has the batches that are stored."""

    def __init__(
        self,
        marked: MarkedLogs,
        sender: Sender,
        unfinished: Unfinished,
        *,
        tidies: bool,
        clock: Clock,
        threads: Threads,
    ) -> None:
        self._marked = marked
        self._sender = sender
        self._unfinished = unfinished
        self._tidies = tidies
        self._clock = clock
        self._threads = threads  # for the disk
        self._reached: dict[Key, Row] = {}  # with objects that may still be on their way
        self._readers: dict[Key, LogReader] = {}

    def run(self, before: list[Row]) -> Steps[list[Row]]:
        """Return the new rows, in the same order."""
        failure = ""
        try:
            for row in sorted(before, key=self._is_left_alone):
                yield from self._partition(row)
                self._marked.release(row.key)
                yield PARTITION_WEIGHT
            yield from self._sender.finish()
        except BucketError as error:
            failure = str(error)
            self._marked.keep_only(set())
            yield from self._sender.drain()
        return [self._stored(row, failure) for row in before]

    def _is_left_alone(self, row: Row) -> bool:
        """Tell whether no compaction will wait for this log. The others go first."""
        found = self._marked.get(row.key)
        return found is None or not found[0].config.compacted

    def _partition(self, before: Row) -> Steps[None]:
        key = before.key
        try:
            reader = self._readers[key] = LogReader(self._marked, key, self._threads)
            partition, mark = reader.partition, reader.mark
            while partition.log.installation is not None and partition.gone is None:
                yield sleep(self._clock, INSTALLATION_SECONDS)
            lack, row = "", None
            while True:
                try:
                    row = row or (yield from self._kept(before, mark, reader))
                    yield from self._extend(before, row, mark, reader)
                    break
                except Deleted as error:
                    lack, row = str(error), rows.anew(mark, min(partition.log.start, mark.end))
            self._reached[key] = replace(self._reached[key], lack=lack, leader_epoch=mark.leader_epoch)
        except Unreadable as error:
            self._reached[key] = replace(self._reached.get(key, before), lack=str(error))

    def _kept(self, before: Row, mark: Mark, reader: LogReader) -> Steps[Row]:
        if not rows.may_go_on(before, mark):
            return rows.anew(mark, mark.start)
        return rows.kept(before, mark, (yield from reader.seen_from(before.end)), tidies=self._tidies)

    def _extend(self, before: Row, row: Row, mark: Mark, reader: LogReader) -> Steps[None]:
        """Upload the log from the end of `row`, the part of `before` that stays, to its mark."""
        is_anew = row.start == row.end or self._unfinished.get(row.key) == (
            mark.leader_epoch,
            _last_name(before),
        )
        if row.start == row.end:
            self._unfinished[row.key] = mark.leader_epoch, ""
        elif not is_anew:
            self._unfinished.pop(row.key, None)
        self._reach(row)
        staying = row
        while row.end < mark.end:
            piece = yield from reader.read(row.end)
            if not (piece.is_dense or is_anew) and row.end < before.end:
                row = staying
                piece = (yield from self._behind_stored_tail(before, row.end, reader)) or piece
            if piece.is_dense or is_anew:
                row = yield from self._with_piece(row, piece, is_last=piece.end == mark.end)
            else:  # rule B4: the tombstone of an uploaded value may be gone
                row, is_anew = rows.anew(mark, row.start), True
                self._unfinished[row.key] = mark.leader_epoch, ""
            del piece
            self._reach(row)

    def _behind_stored_tail(self, before: Row, offset: int, reader: LogReader) -> Steps[Piece | None]:
        """Return a row's tail from the bucket, since compaction has changed it in the log, and the batches after it.

        None if the tail is lost, or if the whole log is not much larger.
        """
        tail = [each for each in before.extents if each.base >= offset]
        if reader.log_bytes <= 2 * sum(each.size for each in tail):
            return None
        try:
            head = yield from self._sender.read_back(tail)
        except (ObjectDamaged, ObjectMissing):
            return None
        return (yield from reader.read(before.end, head))

    def _reach(self, row: Row) -> None:
        self._reached[row.key] = replace(row, lack="its upload has not ended")

    def _with_piece(self, row: Row, piece: Piece, *, is_last: bool) -> Steps[Row]:
        extents, indexes = row.extents, row.indexes
        if is_last and piece.is_dense and len(piece.data) < rows.CHUNK_BYTES_MIN and not self._tidies:
            extents += ((yield from self._sender.pack(piece)),)
        elif piece.data:
            extents += ((yield from self._sender.chunk(piece)),)
        older = extents[: rows.INDEX_EXTENTS]
        if len(extents) > len(older) + 1 and all(map(is_chunk, older)):  # the last two may be the tail
            extents, indexes = extents[len(older) :], (*indexes, (yield from self._sender.index(older)))
        return replace(row, end=piece.end, extents=extents, indexes=indexes)

    def _stored(self, before: Row, failure: str) -> Row:
        """Return the row of the objects that are in the bucket."""
        row, reader = self._reached.get(before.key), self._readers.get(before.key)
        if row is None or reader is None:
            return row or replace(before, lack=failure)
        extents = tuple(takewhile(lambda each: each.name not in self._sender.unstored, row.extents))
        if len(extents) < len(row.extents):
            row = replace(row, extents=extents, end=row.extents[len(extents)].base, lack=failure)
        goes_on = bool(row.lack and failure and row.extents and row.key in self._unfinished)
        if goes_on:
            self._unfinished[row.key] = reader.mark.leader_epoch, row.extents[-1].name
        else:
            self._unfinished.pop(row.key, None)
        if row.lack and row.end <= before.end and not goes_on:
            return replace(before, lack=failure or row.lack)
        return replace(
            row, last_epoch=reader.epochs.epoch_at(row.end - 1), lack=row.lack and (failure or row.lack)
        )


def _last_name(row: Row) -> str | None:
    return row.extents[-1].name if row.extents else None
