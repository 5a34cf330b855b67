"""`LogWriter`: takes one log's batches from their append to the disk. Knows nothing of rolls, reads or replicas' roles.

Stages
------
1. Queued. `append` keeps the batch until the end of the turn, which is one iteration of the event loop. A small batch is
   copied. A larger one stays a view of the receive buffer, and goes on before that buffer is reused: when the
   connection has handled all requests in it, or within `append` if the caller has not lent the buffer to the turn.
   `append` and `write_through` rule out the routes that do not suit a batch.
2. Readable. The whole queue takes one route, which `_choose_write` picks:
   - buffered: into the segment's write buffer in memory, its *tail*. The file gets it within a second, and before its sync.
   - direct: the loop writes it to the file.
   - by a thread, where the write may block. Later batches queue behind it.
3. Flushed. The `Flusher` runs one fsync for all that is readable. `_choose_sync` picks its file:
   - the journal, which gets a copy of the small batches of all logs, or
   - the log's own segment. That is also the fallback when the journal has no room, and when the flush must cover more
     than batches: a new segment, other files of the log, or a truncation.

A batch is durable once the log's `flushed` has passed it, and acks=all waits for that. acks=1 waits until it survives the
process: until `in_file` or `flushed` has passed it. With fsync turned off, nothing is buffered or journalled, and
`flushed` follows `readable` without making anything durable.

From its append to its flush a batch counts in the backlog of the `Admission`, which holds senders back.

Invariants
----------
- Batches reach the file in the order of their offsets: the tail, the thread's write, the queue.
- All three belong to the last segment: the log calls `write_now` before it rolls or truncates.
- Neither a thread, the tail nor the journal gets a view of a buffer that will be reused.
- A failed write takes back all batches from `readable` on, and none below.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol, cast

from kbroker.seams import PooledBuffer
from kbroker.storage.flushing.unsynced import FlushedLog, Unsynced
from kbroker.storage.flushing.write_threads import LARGE_BYTES_MIN, SMALL_WRITE_BYTES_MAX, Write
from kbroker.turn import Borrower, Writer

if TYPE_CHECKING:
    from kbroker.errors import KafkaError
    from kbroker.protocol.records import RecordBatch
    from kbroker.storage.context import LogContext
    from kbroker.storage.derived.state import DerivedState
    from kbroker.storage.segments.segment import Segment

# Batches up to this size are always copied, so that one writev serves all of a turn. Copying a larger one costs more than
# the call that it saves, unless the journal needs the copy anyway.
COPIED_BATCH_BYTES_MAX: Final = 8 * 1024
# A larger batch is written once: its flush syncs the segment, not the journal.
JOURNALLED_BATCH_BYTES_MAX: Final = 32 << 10
# That limit while 8 or more logs wait for a sync. After a stall, producers send larger batches. If each of them needed a
# sync of its own, the disk would stay so slow that they stay large.
SHARED_BATCH_BYTES_MAX: Final = 128 << 10
# A batch of this size is written by a thread. A smaller one takes the loop little longer than the hand-over would.
THREAD_BATCH_BYTES_MIN: Final = 256 << 10
# A write that took this long has waited for the disk. Threads write for its log until so many writes in a row were quicker.
SLOW_WRITE_SECONDS: Final = 0.01
QUICK_WRITES_MIN: Final = 100
# Bytes of one log that wait behind the write in progress. Beyond them its producers wait.
QUEUED_BYTES_MAX: Final = 2 << 20
# A view keeps its whole buffer in memory. A batch that waits for a thread is copied out of one so many times its size.
HELD_TIMES_MAX: Final = 10

# The routes of a write, cheapest first.
_BUFFERED: Final = 0
_DIRECT: Final = 1
_BY_THREAD: Final = 2
# The file that a flush syncs.
_JOURNAL: Final = 0
_SEGMENT: Final = 1

_Batches = list[bytes | memoryview]


class WrittenLog(FlushedLog, Protocol):
    """The part of a `PartitionLog` that its writer uses."""

    __slots__ = ()

    @property
    def roll_bytes(self) -> int: ...

    @property
    def broken(self) -> BaseException | None: ...

    def readable_moved(self) -> None:
        """Take note of the writes of a turn."""

    def take_back(self, error: OSError) -> KafkaError:
        """Take back the batches that are not readable, after a failed write."""


class LogWriter(Writer, Borrower):
    """The batches between offset `readable` and the log's end."""

    __slots__ = (
        "_backlog_bytes",
        "_batches",
        "_cheapest_route",
        "_context",
        "_derived",
        "_draining",
        "_end",
        "_in_flight",
        "_is_borrowing",
        "_is_scheduled",
        "_journal",
        "_log",
        "_monotonic",
        "_quick_writes_needed",
        "_segment",
        "_size",
        "_tails",
        "_turn",
        "_unsynced",
        "in_file",
        "readable",
    )

    _segment: Segment  # of the last `append`

    def __init__(
        self, context: LogContext, log: WrittenLog, derived: DerivedState, unsynced: Unsynced
    ) -> None:
        self._context = context
        self._log = log
        self._derived = derived
        self._unsynced = unsynced
        # for each batch, since the context is not compiled
        self._journal = context.journal
        self._tails = context.tails
        self._turn = context.turn
        self._monotonic: Callable[[], float] = context.clock.monotonic
        self.readable = 0  # all batches below are in the file or in its tail
        self.in_file = 0  # all batches below are in the file; those of a tail may be there too by now
        self._in_flight: Write | None = None  # the oldest batches, handed to a thread
        self._batches: _Batches = []  # the queue behind them
        self._size = 0  # bytes of the queue
        self._end = 0  # the offset behind the queue
        self._cheapest_route = _BUFFERED  # that the queue may take; _BY_THREAD while a write is in flight
        self._quick_writes_needed = 0  # until the loop writes again
        self._backlog_bytes = 0  # counted in the backlog of the write threads
        self._draining = False
        self._is_scheduled = False  # the turn will call `write_out` at its end
        self._is_borrowing = False  # the turn will call `return_views`; views are good until then

    # -- the two choices

    def _choose_write(self) -> int:
        """Return the route of the queue. Tails have room only under load: after 1 MiB through the journal in a minute."""
        if self._cheapest_route == _BY_THREAD:  # a very large batch, a slow disk, or a write in flight
            return _BY_THREAD
        if (
            self._cheapest_route == _BUFFERED  # all batches are copies, and none has acks=1
            and self._unsynced.uses_journal
            and self._tails.has_room(len(self._batches), self._size)
        ):
            return _BUFFERED
        # The loop must not wait for a thread that writes the tail.
        return _BY_THREAD if self._segment.file.is_being_written else _DIRECT

    def _choose_sync(self, batches: _Batches, size: int) -> int:
        """Return the file that the next flush syncs, now that these batches are readable."""
        if not self._unsynced.uses_journal:  # an earlier batch or another file needs the segment's sync
            return _SEGMENT
        if not batches:  # a thread's write of 128 KiB or more keeps none
            return _SEGMENT
        batch_max = SHARED_BATCH_BYTES_MAX if self._journal.is_shared else JOURNALLED_BATCH_BYTES_MAX
        if size > batch_max and max(map(len, batches)) > batch_max:
            return _SEGMENT
        # 128 KiB are worth a sync of their own, unless many logs wait for one.
        if self._unsynced.size + size >= LARGE_BYTES_MIN and not self._journal.is_shared:
            return _SEGMENT
        return _JOURNAL if self._journal.takes_copies(size) else _SEGMENT

    # -- stage 1: the queue

    def append(self, batch: RecordBatch, segment: Segment, end: int) -> None:
        """Queue a batch that ends before offset `end`. OSError if it had to be written at once, and that failed."""
        size = batch.size
        self._segment, self._end = segment, end
        self._size += size
        self._unsynced.add_backlog(size)
        self._schedule()
        # Tails have an allowance only under load.
        if size <= COPIED_BATCH_BYTES_MAX or (
            size <= JOURNALLED_BATCH_BYTES_MAX
            and self._unsynced.uses_journal
            and self._tails.reserve.allowance
        ):
            self._batches.append(batch.view.tobytes())
        elif self._needs_thread(size):
            self._batches.append(_copy_unless_pooled(batch.view))
            self._leave_to_thread()
        else:
            self._batches.append(batch.view)
            self._cheapest_route = _DIRECT
            self._borrow_buffer()
        if self._cheapest_route == _BY_THREAD:
            self._count_backlog()

    def write_through(self) -> None:
        """Keep the queue out of the tail: a producer with acks=1 waits for the file, and for no fsync."""
        if self._batches and self._cheapest_route == _BUFFERED:
            self._cheapest_route = _DIRECT

    def _needs_thread(self, size: int) -> bool:
        return self._cheapest_route == _BY_THREAD or size >= THREAD_BATCH_BYTES_MIN

    def _leave_to_thread(self) -> None:
        if self._cheapest_route != _BY_THREAD:
            self._batches = [_copy_unless_pooled(batch) for batch in self._batches]
            self._cheapest_route = _BY_THREAD

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._turn.write(self)

    def _borrow_buffer(self) -> None:
        borrowers = self._turn.borrowers
        if borrowers is None:  # the caller may reuse the buffer as soon as `append` returns
            self.write_now()
        elif not self._is_borrowing:
            self._is_borrowing = True
            borrowers.append(self)

    # -- stage 2: the write

    def return_views(self) -> None:
        """Write a queue that has views of the receive buffer. The turn calls this before that buffer is reused."""
        self._is_borrowing = False
        if self._cheapest_route == _DIRECT:
            self._write_queue()

    def write_out(self) -> None:
        """Write the queue and ask for the next flush. The turn calls this at its end."""
        self._is_scheduled = False
        self._write_queue()
        if self._unsynced.fsync and self._unsynced.is_idle and self._log.flushed < self.readable:
            self._context.flusher.add(self._unsynced)
        self._log.readable_moved()

    def failed(self, error: BaseException) -> None:
        """Stop the log: one of the turn's calls has raised an error, which is a bug."""
        self._log.failed(error)

    def write_now(self) -> None:
        """Put all batches into the file before this returns, also those of the tail and of a thread. OSError."""
        write = self._in_flight
        if write is not None:
            write.run()
            self._end_thread_write(write)
            if write.error is not None:
                raise _as_os_error(write.error)
        if self._batches:
            self._write_directly()
        elif self.in_file < self.readable:
            self._segment.file.write_tail()
            self.in_file = self.readable

    def _write_queue(self) -> None:
        if not self._batches or self._in_flight is not None:  # the end of that write schedules the queue
            return
        route = self._choose_write()
        if route == _BUFFERED:
            self._tails.hold(self._log, self._segment.file, cast("list[bytes]", self._batches))
            return self._queue_written()
        try:
            if route == _DIRECT:
                self._write_directly()
            else:
                self._begin_thread_write()
        except OSError as error:
            self._log.take_back(error)

    def _write_directly(self) -> None:
        monotonic = self._monotonic
        began = monotonic()
        self._segment.file.append(self._batches)
        seconds = monotonic() - began
        self.in_file = self._end
        self._queue_written()
        self._write_took(seconds)

    def _queue_written(self) -> None:
        batches, size = self._batches, self._size
        self._batches, self._size, self.readable = [], 0, self._end
        self._add_to_flush(batches, size)
        self._derived.mark_written()

    def _begin_thread_write(self) -> None:
        self._leave_to_thread()
        write = Write(
            self._segment.file, self._batches, size=self._size, end=self._end, clock=self._context.clock
        )
        self._context.write_threads.start(write, partial(self._thread_wrote, write))
        self._in_flight, self._batches, self._size = write, [], 0
        self._count_backlog()
        self._derived.write_begins()

    def _thread_wrote(self, write: Write, result: None, error: BaseException | None) -> None:
        if write is self._in_flight:  # else the loop has ended it before
            self._end_thread_write(write)
            if not write.succeeded and not self._log.deleted:  # the file of a deleted log may be gone
                self._log.take_back(_as_os_error(write.error or error))

    def _end_thread_write(self, write: Write) -> None:
        self._in_flight = None
        if write.succeeded:
            self.readable = self.in_file = write.end
            self._add_to_flush(write.batches, write.size)
            self._derived.write_ended()
            self._schedule()
        else:
            self._batches, self._size = [], 0
        self._write_took(write.seconds)

    def _write_took(self, seconds: float) -> None:
        if seconds >= SLOW_WRITE_SECONDS:
            self._quick_writes_needed = QUICK_WRITES_MIN
        elif self._quick_writes_needed:
            self._quick_writes_needed -= 1
        self._reset_route()

    def _reset_route(self) -> None:
        if self._quick_writes_needed or self._size >= THREAD_BATCH_BYTES_MIN:
            self._cheapest_route = _BY_THREAD
        else:  # batches that have waited behind a thread may be views
            self._cheapest_route = _DIRECT if self._batches else _BUFFERED
        if self._backlog_bytes:
            self._count_backlog()

    def drop_unwritten(self) -> int:
        """Forget the batches that are not readable. No thread writes them afterwards. Return `readable`."""
        write = self._in_flight
        if write is not None:
            write.cancel()
            self._end_thread_write(write)
        self._batches, self._size = [], 0
        self._unsynced.drop_backlog()
        self._reset_route()
        return self.readable

    def continue_at(self, offset: int) -> None:
        """Take note that the log, which has no unwritten batch, was opened or truncated and ends at `offset`."""
        assert self._in_flight is None
        assert not self._batches
        self.readable = self.in_file = offset

    def release(self) -> None:
        """Give up the batches that a thread was to write, and all of a deleted log."""
        if self._cheapest_route == _BY_THREAD or self._log.deleted:
            self.drop_unwritten()

    def detach(self, removed: WrittenLog) -> None:
        """Report to `removed` from now on, as the flushes do: no reference cycle keeps the deleted log."""
        self._log = removed
        self._unsynced.detach(removed)

    # -- stage 3: the flush

    def _add_to_flush(self, batches: _Batches, size: int) -> None:
        if self._choose_sync(batches, size) == _SEGMENT:
            self._unsynced.add_written(self._segment, size)
        elif self._cheapest_route == _BUFFERED:  # they are copies already
            self._unsynced.add_copies(self._segment, cast("list[bytes]", batches), size)
        else:
            self._unsynced.add_copies(self._segment, [bytes(batch) for batch in batches], size)

    # -- backpressure

    def is_congested(self, size: int) -> bool:
        """Tell whether a producer should wait before it appends `size` bytes. `append` takes them all the same."""
        if not self._needs_thread(size) or self._log.broken is not None:
            return False
        if self._draining or self._size >= QUEUED_BYTES_MAX:
            return True
        if (self._batches or self._in_flight is not None) and (
            self._segment.full or self._segment.size + size > self._log.roll_bytes
        ):
            return True  # a roll would make the loop wait for the writes before it
        return self._context.write_threads.full and self._size + size > SMALL_WRITE_BYTES_MAX

    def drain(self) -> None:
        """Stay congested until all is written: later batches must not overtake one that waits for that."""
        self._draining = self._backlog_bytes > 0

    def _count_backlog(self) -> None:
        before = self._backlog_bytes
        self._backlog_bytes = self._size if self._cheapest_route == _BY_THREAD else 0
        if self._in_flight is not None:
            self._backlog_bytes += self._in_flight.size
        if not self._backlog_bytes:
            self._draining = False
        self._context.write_threads.count(self._backlog_bytes - before)


def _copy_unless_pooled(batch: bytes | memoryview) -> bytes | memoryview:
    """Return a batch that stays valid. The `BufferPool` does not reuse its memory maps while a view of them exists."""
    if isinstance(batch, memoryview):
        buffer = batch.obj
        if isinstance(buffer, PooledBuffer) and len(buffer) <= HELD_TIMES_MAX * len(batch):
            return batch
    return bytes(batch)


def _as_os_error(error: BaseException | None) -> OSError:
    """Return the error of a thread's write as one of the disk. Lack of memory passes; any other fails the directory."""
    if isinstance(error, OSError):
        return error
    return OSError(errno.ENOMEM if isinstance(error, MemoryError) else errno.EIO, repr(error))
