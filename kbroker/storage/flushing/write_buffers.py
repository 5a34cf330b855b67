"""`WriteBuffers`: tracks the write buffers of a directory's segments, and writes them out in a thread.

A log keeps a small batch in its segment's write buffer if the journal will make the batch durable. One large write
then replaces a write for each batch.
"""

from __future__ import annotations

import errno
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from kbroker.storage.files.failures import NotWritten
from kbroker.storage.flushing.write_buffer_reserve import WriteBufferReserve
from kbroker.storage.journal.format import BLOCK_BYTES
from kbroker.storage.segments.segment_file import BATCH_OVERHEAD_BYTES, SegmentFile, Spend

if TYPE_CHECKING:
    from uuid import UUID

    from kbroker.model import TopicPartition
    from kbroker.seams import Clock, Threads, Timer
    from kbroker.storage.health import DirectoryHealth

# A segment's write buffer is due to be written after this time at the latest, so that programs that read the
# segment files lag only a little.
BUFFERED_SECONDS_MAX: Final = 1.0
# The write buffers are spread over this many timer ticks (steps) per BUFFERED_SECONDS_MAX, because handling all of them in
# one tick would stall the event loop.
TIMER_STEPS: Final = 20
# A segment's write buffer is due to be written as soon as it reaches this size, because a larger write would
# be no more efficient.
BUFFER_DUE_BYTES: Final = 512 << 10
# The writer thread is given about this many bytes of write buffers at a time (one round). Their memory is freed only
# when the whole round has ended.
ROUND_BYTES: Final = 2 << 20


class BufferedLog(Protocol):
    """The part of a `PartitionLog` that `WriteBuffers` uses."""

    @property
    def topic_id(self) -> UUID: ...

    @property
    def tp(self) -> TopicPartition: ...

    @property
    def deleted(self) -> bool: ...


class WriteBuffers:
    """Tracks the files that have a write buffer, oldest first, and schedules the writes of those buffers."""

    def __init__(
        self, reserve: WriteBufferReserve, *, clock: Clock, threads: Threads, health: DirectoryHealth
    ) -> None:
        self.reserve = reserve
        self._spend: Spend = reserve.spend
        self._clock = clock
        self._threads = threads.pool("tail-write", 1)
        self._health = health
        self._logs: dict[SegmentFile, BufferedLog] = {}
        self._due: dict[SegmentFile, None] = {}
        self._steps: dict[int, dict[SegmentFile, None]] = {}  # the files to write at each timer tick
        self._step = 0  # the last timer tick that was handled, counted from the clock's zero
        self._writing = False
        self._timer: Timer | None = None
        self.size = 0  # the memory used by all write buffers, in bytes

    @property
    def _disk_bytes(self) -> int:
        """The disk space needed to write out all write buffers, assuming that each buffer needs one extra block."""
        return self.size + BLOCK_BYTES * len(self._logs)

    def has_room(self, batches: int, size: int) -> bool:
        """Return whether the write buffers may take `batches` more batches of `size` bytes in total (rule J15)."""
        needed = size + BATCH_OVERHEAD_BYTES * batches + BLOCK_BYTES
        if self._disk_bytes + needed > self.reserve.allowance:
            return False
        # Check the free disk space here only if the timer is stopped. While the timer runs, the writer thread checks it
        # at least once a second.
        return self._timer is not None or self.reserve.check_space()

    def hold(self, log: BufferedLog, file: SegmentFile, batches: list[bytes]) -> None:
        """Append batches to the write buffer of `file`, and start writing out any buffers that are due."""
        if not file.counted_bytes:
            self._add(log, file)
            if self._timer is None:
                self._step = self._step_now()
                self._set_timer()
        file.hold(batches, self._spend)
        self.size += file.recount()
        if file.counted_bytes >= BUFFER_DUE_BYTES:
            self._due[file] = None
        if not self._writing and (self._due or self._is_crowded()):
            self._begin_round()

    def _is_crowded(self) -> bool:
        """Return whether the write buffers exceed three quarters of their limit, so the oldest should be written early."""
        return 4 * self._disk_bytes > 3 * self.reserve.allowance

    def _add(self, log: BufferedLog, file: SegmentFile) -> None:
        """Register a file's new write buffer, and assign it to one of the TIMER_STEPS timer ticks.

        A partition always gets the same tick, so that its buffer is written once every BUFFERED_SECONDS_MAX.
        """
        self._logs[file] = log
        self._steps.setdefault((log.topic_id.int + log.tp.partition) % TIMER_STEPS, {})[file] = None

    def _step_now(self) -> int:
        return int(self._clock.monotonic() * TIMER_STEPS / BUFFERED_SECONDS_MAX)

    def _set_timer(self) -> None:
        self._timer = self._clock.call_at(
            (self._step + 1) * BUFFERED_SECONDS_MAX / TIMER_STEPS, self._on_timer
        )

    def _on_timer(self) -> None:
        self._timer = None
        if not self._logs or self._health.failed is not None:
            self._steps.clear()
            return
        first, self._step = self._step + 1, max(self._step + 1, self._step_now())
        # If the timer fired late, also handle the ticks that it missed.
        for step in range(first, min(self._step + 1, first + TIMER_STEPS)):
            self._due.update(
                {file: None for file in self._steps.pop(step % TIMER_STEPS, {}) if file in self._logs}
            )
        self._set_timer()
        if self._due and not self._writing:
            self._begin_round()

    def _begin_round(self) -> None:
        files: list[SegmentFile] = []
        left = min(ROUND_BYTES, self._disk_bytes // 4) if not self._due else ROUND_BYTES
        for file in self._due or self._logs:
            files.append(file)
            left -= file.counted_bytes + BLOCK_BYTES
            if left <= 0:
                break
        self._threads.run(partial(self._write_round, files), partial(self._round_ended, files))
        self._writing = True

    def _write_round(self, files: list[SegmentFile]) -> dict[SegmentFile, OSError]:
        self.reserve.check_space()
        return _write(files)

    def _round_ended(
        self, files: list[SegmentFile], errors: dict[SegmentFile, OSError] | None, error: BaseException | None
    ) -> None:
        self._writing = False
        if errors is None:
            return self._health.fail(f"a write failed: {error!r}", error)
        for file in files:
            log = self._logs.get(file)
            if log is not None:
                if file in errors and not file.is_given_up:
                    self._not_written(log, file, errors[file])
                self._recount(log, file)
        if self._health.failed is None and (self._due or (not errors and self._logs and self._is_crowded())):
            self._begin_round()

    def _not_written(self, log: BufferedLog, file: SegmentFile, error: OSError) -> None:
        """Report that a write buffer could not be written to its file, so that producers are rejected.

        The buffer is kept, and the timer retries the write (rule J14).
        """
        if log.deleted and isinstance(error, FileNotFoundError):
            file.give_up_buffer(error)
        else:
            self._health.write_failed(log.tp, error)

    def _recount(self, log: BufferedLog, file: SegmentFile) -> None:
        """Free the written part of a file's write buffer.

        Any unwritten remainder is registered again as the newest buffer.
        """
        self._due.pop(file, None)
        del self._logs[file]
        file.trim_buffer()
        self.size += file.recount()
        if file.counted_bytes:
            self._add(log, file)

    def write_now(self) -> None:
        """Write out all write buffers now, blocking the event loop and ignoring errors.

        Used when the journal may have been lost.
        """
        _write(list(self._logs))

    def checkpoint(self) -> None:
        """At a checkpoint, let the write buffers' reserve file be deleted if the load no longer needs it."""
        self.reserve.checkpoint(has_buffers=bool(self._logs))

    def release(self) -> None:
        """Discard all unwritten write buffers, because another broker may own the directory now (rule J16)."""
        self.reserve.release()
        for file in self._logs:
            file.give_up_buffer(NotWritten(errno.ECANCELED, "the log directory is closed"))
        self._logs, self._due, self._steps, self.size = {}, {}, {}, 0
        if self._timer is not None:
            self._timer.cancel()


def _write(files: list[SegmentFile]) -> dict[SegmentFile, OSError]:
    errors = {}
    for file in files:
        try:
            file.write_out_buffer()
        except OSError as error:
            errors[file] = error
    return errors
