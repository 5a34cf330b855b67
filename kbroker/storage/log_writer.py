"""`LogWriter`: moves one log's batches from their append to the disk. It knows nothing about rolls, reads or roles.

Stages
------
1. Queued. `append` keeps the batch until the end of the turn, which is one iteration of the event loop. A small batch is
   copied. A larger one remains a view of the receive buffer, and is written or handed to a thread before that buffer is
   reused. That happens when the connection has handled all requests in the buffer, or within `append` if the buffer is
   not lent to the turn.
   `append` and `write_through` rule out the routes that do not suit a batch.
2. Readable. The whole queue takes one route, which `_choose_write` picks:
   - buffered: into the segment's write buffer in memory. The file gets it within a second, and before its sync.
   - direct: the loop writes it to the file.
   - by a thread, where the write may block. Later batches queue behind it.
3. Flushed. The `Flusher` runs one fsync for all that is readable. `_choose_sync` picks its file:
   - the journal, which gets a copy of the small batches of all logs, or
   - the log's own segment. That is also the fallback when the journal has no room, and when the flush must cover more
     than batches: a new segment, other files of the log, or a truncation.

A batch is durable once the log's `flushed` has passed it, and acks=all waits for that. acks=1 waits until it survives the
process: until `in_file` or `flushed` has passed it. With fsync turned off, nothing is buffered or journalled, and
`flushed` follows `readable` without making anything durable.

From its append to its flush, a batch counts toward the backlog of the `Admission`, which throttles senders.

Invariants
----------
- Batches reach the file in offset order: first the write buffer, then the thread's write, then the queue.
- All three belong to the last segment, because the log calls `write_now` before it rolls or truncates.
- No thread, write buffer or journal entry gets a view of a buffer that will be reused.
- A failed write rolls back all batches from `readable` on, and none below.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol, cast

from kbroker.seams import PooledBuffer
from kbroker.storage.flushing.unsynced import FlushedLog, Unsynced
from kbroker.storage.flushing.write_threads import LARGE_BYTES_MIN, SMALL_WRITE_BYTES_MAX, Write
from kbroker.turn import BufferHolder, Writer

if TYPE_CHECKING:
    from kbroker.errors import KafkaError
    from kbroker.protocol.records import RecordBatch
    from kbroker.storage.context import LogContext
    from kbroker.storage.derived.state import DerivedState
    from kbroker.storage.segments.segment import Segment

# Batches up to this size are always copied, so that one writev serves all batches of a loop iteration. Copying a larger
# batch costs more than the system call that it saves, unless the journal needs the copy anyway.
COPIED_BATCH_BYTES_MAX: Final = 8 * 1024
# Batches above this size are not copied to the journal, to avoid writing them twice. Their flush syncs the segment file
# instead.
JOURNALLED_BATCH_BYTES_MAX: Final = 32 << 10
# The higher limit that replaces JOURNALLED_BATCH_BYTES_MAX while 8 or more logs wait for a sync. It breaks a feedback
# loop: producers send larger batches after a stall, and a separate fsync for each of those would cause the next stall.
SHARED_BATCH_BYTES_MAX: Final = 128 << 10
# Batches of at least this size are written in a thread. For a smaller batch, passing it to a thread costs almost as
# much as writing it.
THREAD_BATCH_BYTES_MIN: Final = 256 << 10
# A write that takes this long has blocked on the disk. Threads then do the log's writes until QUICK_WRITES_MIN
# consecutive writes were faster.
SLOW_WRITE_SECONDS: Final = 0.01
QUICK_WRITES_MIN: Final = 100
# A log's producers must wait once this many bytes are queued for a write thread.
QUEUED_BYTES_MAX: Final = 2 << 20
# A memoryview keeps its whole receive buffer in memory. So a batch that waits for a write thread is copied if its
# buffer is more than this many times as large as the batch.
HELD_TIMES_MAX: Final = 10

# The ways to write queued batches, cheapest first: to the in-memory write buffer, to the file on the event loop, or to
# the file in a thread.
_BUFFERED: Final = 0
_DIRECT: Final = 1
_BY_THREAD: Final = 2
# The two files that a flush can sync to make batches durable: the shared journal, or the log's own segment.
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
        """Notify the log that this loop iteration's batches were written, so `readable` may have advanced."""

    def take_back(self, error: OSError) -> KafkaError:
        """Roll back the batches that are not readable yet after a failed write, and return the client's error."""


class LogWriter(Writer, BufferHolder):
    """Queues and writes the batches between offset `readable` and the log end offset."""

    __slots__ = (
        "_backlog_bytes",
        "_batches",
        "_cheapest_route",
        "_context",
        "_derived",
        "_draining",
        "_end",
        "_holds_views",
        "_in_flight",
        "_is_scheduled",
        "_journal",
        "_log",
        "_monotonic",
        "_quick_writes_needed",
        "_segment",
        "_size",
        "_turn",
        "_unsynced",
        "_write_buffers",
        "in_file",
        "readable",
    )

    _segment: Segment  # the segment to which the last batch was appended

    def __init__(
        self, context: LogContext, log: WrittenLog, derived: DerivedState, unsynced: Unsynced
    ) -> None:
        self._context = context
        self._log = log
        self._derived = derived
        self._unsynced = unsynced
        # Cache these attributes of `context`, because every append uses them. Looking them up is slow, as `LogContext`
        # is not compiled by mypyc.
        self._journal = context.journal
        self._write_buffers = context.write_buffers
        self._turn = context.turn
        self._monotonic: Callable[[], float] = context.clock.monotonic
        # All batches below this offset can be read, from the segment file or from its in-memory write buffer.
        self.readable = 0
        # All batches below this offset are in the segment file. It is a lower bound, because it is not updated when the
        # write buffer is written out in the background.
        self.in_file = 0
        # The write that a thread is performing, if any. Its batches precede those in `_batches`.
        self._in_flight: Write | None = None
        self._batches: _Batches = []  # the queued batches, which are not written yet
        self._size = 0  # the total bytes in `_batches`
        self._end = 0  # the offset after the last queued batch

        # The cheapest way of writing that the queued batches allow. It is _BY_THREAD while a thread is writing.
        self._cheapest_route = _BUFFERED
        # After a slow write, the number of fast writes that threads must complete before the event loop writes directly
        # again.
        self._quick_writes_needed = 0
        self._backlog_bytes = 0  # this log's bytes that wait for a write thread or are being written by one
        self._draining = False
        self._is_scheduled = False  # whether `write_out` will run at the end of this loop iteration

        # Whether the `Turn` will call `return_views` before the receive buffer is reused. Until that call, queued
        # batches may be views of the buffer.
        self._holds_views = False

    # -- choosing the write route and the file to sync

    def _choose_write(self) -> int:
        """Return how to write the queued batches: _BUFFERED, _DIRECT or _BY_THREAD.

        The in-memory write buffers are available only under load, meaning 1 MiB of journal writes in a minute.
        """
        if self._cheapest_route == _BY_THREAD:  # a very large batch, a slow disk, or a write in flight
            return _BY_THREAD
        if (
            self._cheapest_route == _BUFFERED  # all batches are copies, and none has acks=1
            and self._unsynced.uses_journal
            and self._write_buffers.has_room(len(self._batches), self._size)
        ):
            return _BUFFERED
        # Use a thread if another thread is already writing to this file, because a direct write would block the loop
        # until that one is done.
        return _BY_THREAD if self._segment.file.is_being_written else _DIRECT

    def _choose_sync(self, batches: _Batches, size: int) -> int:
        """Return whether the next flush syncs the journal or the segment, now that `batches` are readable."""
        if not self._unsynced.uses_journal:  # earlier changes already require a segment sync
            return _SEGMENT
        # `batches` is empty after a thread has written 128 KiB or more. There is then nothing to copy to the journal,
        # so sync the segment.
        if not batches:
            return _SEGMENT
        batch_max = SHARED_BATCH_BYTES_MAX if self._journal.is_shared else JOURNALLED_BATCH_BYTES_MAX
        if size > batch_max and max(map(len, batches)) > batch_max:
            return _SEGMENT
        # Sync the segment once it has 128 KiB of unsynced data, which is worth an fsync of its own. But keep using the
        # journal while many logs are waiting for an fsync.
        if self._unsynced.size + size >= LARGE_BYTES_MIN and not self._journal.is_shared:
            return _SEGMENT
        return _JOURNAL if self._journal.takes_copies(size) else _SEGMENT

    # -- stage 1: the queue

    def append(self, batch: RecordBatch, segment: Segment, end: int) -> None:
        """Queue a batch whose last offset is `end` - 1. Raises OSError if it must be written at once and that fails."""
        size = batch.size
        self._segment, self._end = segment, end
        self._size += size
        self._unsynced.add_backlog(size)
        self._schedule()
        # Always copy a small batch. Copy a medium-sized batch only if it could go into the in-memory write buffer,
        # which requires the disk space that is reserved for write buffers under load.
        if size <= COPIED_BATCH_BYTES_MAX or (
            size <= JOURNALLED_BATCH_BYTES_MAX
            and self._unsynced.uses_journal
            and self._write_buffers.reserve.allowance
        ):
            self._batches.append(batch.view.tobytes())
        elif self._needs_thread(size):
            self._batches.append(_copy_unless_pooled(batch.view))
            self._leave_to_thread()
        else:
            self._batches.append(batch.view)
            self._cheapest_route = _DIRECT
            self._hold_views()
        if self._cheapest_route == _BY_THREAD:
            self._count_backlog()

    def write_through(self) -> None:
        """Make the queued batches bypass the in-memory write buffer when they are written.

        Call this for acks=1, because that response is not sent until the batches are in the file or flushed.
        """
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

    def _hold_views(self) -> None:
        holders = self._turn.buffer_holders
        # Write now, because the caller may reuse the batch's buffer as soon as `append` returns.
        if holders is None:
            self.write_now()
        elif not self._holds_views:
            self._holds_views = True
            holders.append(self)

    # -- stage 2: the write

    def return_views(self) -> None:
        """Write the queued batches if they refer to the receive buffer. The `Turn` calls this before reusing the buffer."""
        self._holds_views = False
        if self._cheapest_route == _DIRECT:
            self._write_queue()

    def write_out(self) -> None:
        """Write the queue and request a flush. The `Turn` calls this at the end of the loop iteration."""
        self._is_scheduled = False
        self._write_queue()
        if self._unsynced.fsync and self._unsynced.is_idle and self._log.flushed < self.readable:
            self._context.flusher.add(self._unsynced)
        self._log.readable_moved()

    def failed(self, error: BaseException) -> None:
        """Stop the log, because a call from the `Turn` has raised an unexpected error."""
        self._log.failed(error)

    def write_now(self) -> None:
        """Write all batches to the file now, including buffered ones and those handed to a thread. May raise OSError."""
        write = self._in_flight
        if write is not None:
            write.run()
            self._end_thread_write(write)
            if write.error is not None:
                raise _as_os_error(write.error)
        if self._batches:
            self._write_directly()
        elif self.in_file < self.readable:
            self._segment.file.write_out_buffer()
            self.in_file = self.readable

    def _write_queue(self) -> None:
        # Wait for a thread's write to finish first. Its completion schedules the writing of the queued batches.
        if not self._batches or self._in_flight is not None:
            return
        route = self._choose_write()
        if route == _BUFFERED:
            self._write_buffers.hold(self._log, self._segment.file, cast("list[bytes]", self._batches))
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
        # Ignore the result if `write_now` or `drop_unwritten` has already handled this write.
        if write is self._in_flight:
            self._end_thread_write(write)
            # Ignore a failure for a deleted log, because its file may already be removed.
            if not write.succeeded and not self._log.deleted:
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
        # Batches that were queued during a thread's write may be memoryviews, which the write buffer must not keep. So
        # write them directly.
        else:
            self._cheapest_route = _DIRECT if self._batches else _BUFFERED
        if self._backlog_bytes:
            self._count_backlog()

    def drop_unwritten(self) -> int:
        """Discard the batches that are not readable, and return `readable`. No thread writes them afterwards."""
        write = self._in_flight
        if write is not None:
            write.cancel()
            self._end_thread_write(write)
        self._batches, self._size = [], 0
        self._unsynced.drop_backlog()
        self._reset_route()
        return self.readable

    def continue_at(self, offset: int) -> None:
        """Set `readable` and `in_file` after the log was opened or truncated. No batch may be unwritten."""
        assert self._in_flight is None
        assert not self._batches
        self.readable = self.in_file = offset

    def release(self) -> None:
        """Discard the unwritten batches if they are waiting for a thread, or if the log was deleted."""
        if self._cheapest_route == _BY_THREAD or self._log.deleted:
            self.drop_unwritten()

    def detach(self, removed: WrittenLog) -> None:
        """Replace the references to the deleted log with `removed`, so that no reference cycle keeps it in memory."""
        self._log = removed
        self._unsynced.detach(removed)

    # -- stage 3: the flush

    def _add_to_flush(self, batches: _Batches, size: int) -> None:
        if self._choose_sync(batches, size) == _SEGMENT:
            self._unsynced.add_written(self._segment, size)
        elif self._cheapest_route == _BUFFERED:  # the batches are already copies
            self._unsynced.add_copies(self._segment, cast("list[bytes]", batches), size)
        else:
            self._unsynced.add_copies(self._segment, [bytes(batch) for batch in batches], size)

    # -- backpressure

    def is_congested(self, size: int) -> bool:
        """Return whether a producer should wait before it appends `size` bytes. `append` does not enforce this."""
        if not self._needs_thread(size) or self._log.broken is not None:
            return False
        if self._draining or self._size >= QUEUED_BYTES_MAX:
            return True
        if (self._batches or self._in_flight is not None) and (
            self._segment.full or self._segment.size + size > self._log.roll_bytes
        ):
            # Make the producer wait, because this batch needs a roll, and a roll would block the loop until the pending
            # writes are done.
            return True
        return self._context.write_threads.full and self._size + size > SMALL_WRITE_BYTES_MAX

    def drain(self) -> None:
        """Make `is_congested` return True until the write threads have written this log's pending batches.

        This keeps new batches from overtaking the batch of a producer that is already waiting.
        """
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
    """Return `batch` in a form that stays valid after its request has been handled, usually a copy.

    A view of a pooled buffer needs no copy, because the `BufferPool` does not reuse a buffer while a view of it exists.
    It is still copied if the buffer is much larger than the batch (HELD_TIMES_MAX).
    """
    if isinstance(batch, memoryview):
        buffer = batch.obj
        if isinstance(buffer, PooledBuffer) and len(buffer) <= HELD_TIMES_MAX * len(batch):
            return batch
    return bytes(batch)


def _as_os_error(error: BaseException | None) -> OSError:
    """Convert a write thread's error to an OSError.

    MemoryError becomes ENOMEM, which is temporary. Any other exception becomes EIO, which fails the directory.
    """
    if isinstance(error, OSError):
        return error
    return OSError(errno.ENOMEM if isinstance(error, MemoryError) else errno.EIO, repr(error))
