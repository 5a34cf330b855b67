"""`Tails`: the tails of a log directory's segments, their memory, and the thread that writes them in large pieces.

A log holds a small batch in its segment's tail when the journal is to sync it. That saves a write for each batch.
"""

from __future__ import annotations

import errno
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from kbroker.storage.files.failures import NotWritten
from kbroker.storage.flushing.tail_reserve import TailReserve
from kbroker.storage.journal.format import BLOCK_BYTES
from kbroker.storage.segments.segment_file import BATCH_OVERHEAD_BYTES, SegmentFile, Spend

if TYPE_CHECKING:
    from uuid import UUID

    from kbroker.model import TopicPartition
    from kbroker.seams import Clock, Threads, Timer
    from kbroker.storage.health import DirectoryHealth

# A tail is due after this time at the latest, so that programs which read the files lag little.
TAIL_SECONDS_MAX: Final = 1.0
# That time has so many steps, and each file is due in one of them. All tails at once would hold up the loop.
TAIL_STEPS: Final = 20
# A tail is due at this size: a larger write would save nothing more.
TAIL_DUE_BYTES: Final = 512 << 10
# The thread gets tails of so many bytes together at a time. Their memory is free when it has written all of them.
ROUND_BYTES: Final = 2 << 20


class TailLog(Protocol):
    """The part of a `PartitionLog` that the writes of its tail need."""

    @property
    def topic_id(self) -> UUID: ...

    @property
    def tp(self) -> TopicPartition: ...

    @property
    def deleted(self) -> bool: ...


class Tails:
    """The files that have a tail, oldest first, and those whose tail is due."""

    def __init__(
        self, reserve: TailReserve, *, clock: Clock, threads: Threads, health: DirectoryHealth
    ) -> None:
        self.reserve = reserve
        self._spend: Spend = reserve.spend
        self._clock = clock
        self._threads = threads.pool("tail-write", 1)
        self._health = health
        self._logs: dict[SegmentFile, TailLog] = {}
        self._due: dict[SegmentFile, None] = {}
        self._steps: dict[int, dict[SegmentFile, None]] = {}  # the files that become due in each
        self._step = 0  # the last one that was taken, counted from the clock's zero
        self._writing = False
        self._timer: Timer | None = None
        self.size = 0  # bytes of memory

    @property
    def _disk_bytes(self) -> int:
        """Space that the tails may need: each can begin a block."""
        return self.size + BLOCK_BYTES * len(self._logs)

    def has_room(self, batches: int, size: int) -> bool:
        """Tell whether so many batches of `size` bytes together may be held (rule J15)."""
        needed = size + BATCH_OVERHEAD_BYTES * batches + BLOCK_BYTES
        if self._disk_bytes + needed > self.reserve.allowance:
            return False
        # While there are tails, the thread checks the space at least once a second.
        return self._timer is not None or self.reserve.check_space()

    def hold(self, log: TailLog, file: SegmentFile, batches: list[bytes]) -> None:
        """Append batches to a file's tail."""
        if not file.counted_bytes:
            self._add(log, file)
            if self._timer is None:
                self._step = self._step_now()
                self._set_timer()
        file.hold(batches, self._spend)
        self.size += file.recount()
        if file.counted_bytes >= TAIL_DUE_BYTES:
            self._due[file] = None
        if not self._writing and (self._due or self._is_crowded()):
            self._begin_round()

    def _is_crowded(self) -> bool:
        """Tell whether the oldest tails should be written. The rest of the allowance is for what comes meanwhile."""
        return 4 * self._disk_bytes > 3 * self.reserve.allowance

    def _add(self, log: TailLog, file: SegmentFile) -> None:
        """Note a new tail. A file keeps its step, so that it is written once in each period."""
        self._logs[file] = log
        self._steps.setdefault((log.topic_id.int + log.tp.partition) % TAIL_STEPS, {})[file] = None

    def _step_now(self) -> int:
        return int(self._clock.monotonic() * TAIL_STEPS / TAIL_SECONDS_MAX)

    def _set_timer(self) -> None:
        self._timer = self._clock.call_at((self._step + 1) * TAIL_SECONDS_MAX / TAIL_STEPS, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        if not self._logs or self._health.failed is not None:
            self._steps.clear()
            return
        first, self._step = self._step + 1, max(self._step + 1, self._step_now())
        for step in range(first, min(self._step + 1, first + TAIL_STEPS)):  # several if the timer is late
            self._due.update(
                {file: None for file in self._steps.pop(step % TAIL_STEPS, {}) if file in self._logs}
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

    def _not_written(self, log: TailLog, file: SegmentFile, error: OSError) -> None:
        """Refuse producers. The tail stays, and is due again with the timer (rule J14)."""
        if log.deleted and isinstance(error, FileNotFoundError):
            file.give_up_tail(error)
        else:
            self._health.write_failed(log.tp, error)

    def _recount(self, log: TailLog, file: SegmentFile) -> None:
        """Free what is written. The rest counts as the newest tail."""
        self._due.pop(file, None)
        del self._logs[file]
        file.trim_tail()
        self.size += file.recount()
        if file.counted_bytes:
            self._add(log, file)

    def write_now(self) -> None:
        """Write all tails on the loop, as far as that works: the journal may be lost."""
        _write(list(self._logs))

    def checkpoint(self) -> None:
        """Have the reserve follow the load."""
        self.reserve.checkpoint(has_tails=bool(self._logs))

    def release(self) -> None:
        """Write no tail any more: another broker may have the directory now (rule J16)."""
        self.reserve.release()
        for file in self._logs:
            file.give_up_tail(NotWritten(errno.ECANCELED, "the log directory is closed"))
        self._logs, self._due, self._steps, self.size = {}, {}, {}, 0
        if self._timer is not None:
            self._timer.cancel()


def _write(files: list[SegmentFile]) -> dict[SegmentFile, OSError]:
    errors = {}
    for file in files:
        try:
            file.write_tail()
        except OSError as error:
            errors[file] = error
    return errors
