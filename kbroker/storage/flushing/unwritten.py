"""Batches that a log has appended and not yet given to the file of its last segment, or to that file's tail.

Decides who writes them: the loop, or a thread where the write may block.
How far the log is appended, and what follows a write, is known to the log.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from mmap import mmap
from typing import TYPE_CHECKING, Final, Protocol, cast

from kbroker.storage.flushing.unsynced import JOURNALLED_BATCH_BYTES_MAX
from kbroker.storage.flushing.write_threads import SMALL_WRITE_BYTES_MAX, Write
from kbroker.storage.segments.segment_file import SegmentFile
from kbroker.turn import Borrower, Writer

if TYPE_CHECKING:
    from kbroker.protocol.records import RecordBatch
    from kbroker.storage.flushing.context import FlushContext

# Batches up to this size are copied and written at the turn's end, all of a segment in one writev. Copying a larger one
# costs more than the call it saves: it stays in the buffer it came in, and is written, with its neighbours there, before
# that is used again. One write of four batches of 64 KiB costs the system 0.7 of what four writes do.
COPIED_BATCH_BYTES_MAX: Final = 8 * 1024
# A batch of this size is written by a thread. A smaller one takes the loop little longer than the hand-over would.
THREAD_BATCH_BYTES_MIN: Final = 256 << 10
# A write that took this long has waited for the disk. Threads write for its log until so many writes in a row were quicker.
SLOW_WRITE_SECONDS: Final = 0.01
QUICK_WRITES_MIN: Final = 100
# Bytes of one log that wait behind the write in progress. Beyond them its producers wait.
QUEUED_BYTES_MAX: Final = 2 << 20
# A view keeps its whole buffer in memory. A batch that waits for a thread is copied out of one so many times its size.
HELD_TIMES_MAX: Final = 10


class WritingLog(Writer, Borrower, Protocol):
    """The log, as the turn and the write threads call it."""

    def thread_wrote(self, write: Write, result: None, error: BaseException | None) -> None: ...


class UnwrittenBatches:
    """The batches between offset `readable` and the log's end, in order: the last bytes of its last segment."""

    __slots__ = (
        "_backlog_bytes",
        "_batches",
        "_context",
        "_draining",
        "_lent",
        "_monotonic",
        "_must_write",
        "_quick_writes_needed",
        "_size",
        "_tails",
        "_turn",
        "_write_asked",
        "in_flight",
        "readable",
        "threaded",
        "written",
    )

    def __init__(self, context: FlushContext) -> None:
        self._context = context
        # for each batch, since the context is not compiled
        self._tails = context.tails
        self._turn = context.turn
        self._monotonic: Callable[[], float] = context.clock.monotonic
        self.readable = 0  # all batches below are in the file or in its tail
        self.written = 0  # all batches below are in the file; those of a tail may be there too by now
        self.in_flight: Write | None = None  # the oldest batches, handed to a thread
        self._batches: list[bytes | memoryview] = []  # the queue behind them
        self._size = 0  # bytes of the queue
        self.threaded = False  # a thread is to write the queue; always so while a write is in flight
        self._quick_writes_needed = 0  # until the loop writes again
        self._backlog_bytes = 0  # counted in the backlog of the write threads
        self._draining = False
        self._must_write = False  # the queue has a view, or a batch that acks=1 waits for: it is no tail
        self._write_asked = False  # the turn will call `write_out` at its end
        self._lent = False  # the turn will call `return_views`: views in `_batches` are good until then

    @property
    def queued(self) -> bool:
        """Whether a batch waits whose write has not begun."""
        return bool(self._batches)

    @property
    def size(self) -> int:
        """Bytes of the batches whose write has not begun."""
        return self._size

    @property
    def batches(self) -> list[bytes | memoryview]:
        """The batches whose write has not begun, to be read only."""
        return self._batches

    def is_full(self, size: int) -> bool:
        """Return whether a batch of `size` bytes should wait for earlier writes, of this log or of all."""
        if self._draining or self._size >= QUEUED_BYTES_MAX:
            return True
        return self._context.write_threads.full and self._size + size > SMALL_WRITE_BYTES_MAX

    def drain(self) -> None:
        """Count as full until all is written: later batches must not overtake one that waits for that."""
        self._draining = self._backlog_bytes > 0

    def needs_thread(self, size: int) -> bool:
        """Return whether a thread would write a batch of `size` bytes."""
        return self.threaded or size >= THREAD_BATCH_BYTES_MIN

    def add(self, batch: RecordBatch, item: WritingLog, *, journalled: bool) -> bool:
        """Keep a batch, and have the turn call `item` when it must be written. The journal copies a `journalled` one.

        False: nobody will call before the batch's buffer is used again, so that it must be written at once.
        """
        in_time = True
        size = batch.size
        if size <= COPIED_BATCH_BYTES_MAX or (
            journalled and size <= JOURNALLED_BATCH_BYTES_MAX and self._tails.reserve.allowance
        ):
            self._batches.append(batch.view.tobytes())
        elif self.needs_thread(size):
            self._batches.append(_copy_unless_pooled(batch.view))
            self.threaded = self._must_write = True
        else:
            self._batches.append(batch.view)
            self._must_write = True
            borrowers = self._turn.borrowers
            if borrowers is None:
                in_time = False
            elif not self._lent:
                self._lent = True
                borrowers.append(item)
        self._size += size
        if self.threaded:
            self._count_backlog()
        if not self._write_asked:
            self.ask_for_write(item)
        return in_time

    def ask_for_write(self, item: WritingLog) -> None:
        """Have the turn call `item.write_out` at its end."""
        if not self._write_asked:
            self._write_asked = True
            self._turn.write(item)

    def turn_ends(self) -> None:
        """Take note that the turn has called `write_out`: the next batch asks for it again."""
        self._write_asked = False

    def buffer_ends(self) -> bool:
        """Take note that the turn has called `return_views`. Return whether the queue must be written now."""
        self._lent = False
        if self.threaded:
            self._batches = [_copy_unless_pooled(batch) for batch in self._batches]
        return not self.threaded

    def write_through(self) -> None:
        """Have the queue written into the file, and not held in its tail."""
        if self._batches:
            self._must_write = True

    def for_tail(self) -> list[bytes] | None:
        """Return the queue if a tail may hold it. `held` follows."""
        batches = self._batches
        if self.threaded or self._must_write or not self._tails.has_room(len(batches), self._size):
            return None
        return cast("list[bytes]", batches)

    def held(self, end: int) -> None:
        """Take note that the tail has the queue, which ends before offset `end`."""
        self._clear()
        self.readable = end

    def leave_to_thread(self) -> None:
        """Have a thread write the queue, since the loop would wait for another one."""
        self._batches = [_copy_unless_pooled(batch) for batch in self._batches]
        self.threaded = True
        self._count_backlog()

    def tail_written(self) -> None:
        """Take note that the file has all that is readable."""
        self.written = self.readable

    def write(self, file: SegmentFile, end: int) -> int:
        """Write the queue into `file`; it ends before offset `end`. Return its bytes. After an OSError it still waits."""
        assert self.in_flight is None
        monotonic = self._monotonic
        began = monotonic()
        file.append(self._batches)
        seconds = monotonic() - began
        size = self._size
        self._clear()
        self.readable = self.written = end
        if self.threaded or seconds >= SLOW_WRITE_SECONDS:
            self._write_took(seconds)
        return size

    def begin_write(self, file: SegmentFile, end: int, item: WritingLog) -> None:
        """Hand the queue to a thread; `item.thread_wrote` is called afterwards."""
        assert self.in_flight is None
        write = Write(file, self._batches, size=self._size, end=end, clock=self._context.clock)
        self._context.write_threads.start(write, partial(item.thread_wrote, write))
        self.in_flight = write
        self._clear()

    def end_write(self, write: Write) -> None:
        """Take note that the write in flight is over. Unless it went well, the queue behind it is dropped too."""
        self.in_flight = None
        if write.succeeded:
            self.readable = self.written = write.end
        else:
            self._clear()
        self._write_took(write.seconds)

    def _write_took(self, seconds: float) -> None:
        if seconds >= SLOW_WRITE_SECONDS:
            self._quick_writes_needed = QUICK_WRITES_MIN
        elif self._quick_writes_needed:
            self._quick_writes_needed -= 1
        self.threaded = self._quick_writes_needed > 0 or self._size >= THREAD_BATCH_BYTES_MIN
        self._count_backlog()

    def _count_backlog(self) -> None:
        before = self._backlog_bytes
        self._backlog_bytes = self._size if self.threaded else 0
        if self.in_flight is not None:
            self._backlog_bytes += self.in_flight.size
        if not self._backlog_bytes:
            self._draining = False
        self._context.write_threads.count(self._backlog_bytes - before)

    def drop_queue(self) -> None:
        """Forget the queue: the log ends at `readable` now."""
        assert self.in_flight is None
        self._clear()
        self._count_backlog()

    def go_on_at(self, offset: int) -> None:
        """Forget the queue: the log ends at `offset` now, and all of it is in the file or flushed."""
        self.drop_queue()
        self.readable = self.written = offset

    def _clear(self) -> None:
        self._batches, self._size, self._must_write = [], 0, False


def _copy_unless_pooled(batch: bytes | memoryview) -> bytes | memoryview:
    """Return a batch that stays valid. The `BufferPool` does not reuse its memory maps while a view of them exists."""
    if isinstance(batch, memoryview):
        buffer = batch.obj
        if isinstance(buffer, mmap) and len(buffer) <= HELD_TIMES_MAX * len(batch):
            return batch
    return bytes(batch)
