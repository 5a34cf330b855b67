"""`AppendWaiters`: the requests that wait until records of one partition are written or committed.

Each of these two durability levels has a FIFO queue. A waiter is called once: when its offset is reached,
when its deadline has passed, or when its records may be lost.

An offset does not identify a record, because a failed write or a leader change can assign it to another record. So the
partition's life is divided into *histories*. Each such event ends a history, and a new wait for records of an earlier
history fails.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from kbroker.errors import ErrorCode
from kbroker.observe import logs

if TYPE_CHECKING:
    from kbroker.storage.log import PartitionLog

# The durability levels that a Produce response can wait for, with the values of `acks`. WRITTEN means in the leader's
# file, and COMMITTED means flushed by all in-sync replicas.
WRITTEN: Final = 1
COMMITTED: Final = -1

logger = logs.get_logger("replication")

_NO_ERROR: Final = ErrorCode.NONE  # cached, because looking up an enum member is slow

Waiter = Callable[[ErrorCode], None]
# One queued wait: the end offset of the awaited records, the deadline in monotonic seconds, and the callback.
_Waiting = tuple[int, float, Waiter]


class Appended:
    """The result of an append: the records' offsets and append time, and a counter for detecting their later loss."""

    __slots__ = ("append_time_ms", "base", "end", "history")

    def __init__(self, history: int, base: int, end: int, append_time_ms: int) -> None:
        # The value of the counter `AppendWaiters.history` at the append. If the counter has risen since, a failed write
        # or a leader change may have lost the records.
        self.history = history
        # The offset of the first record.
        self.base = base
        # The offset after the last record.
        self.end = end
        # The log append time, or -1 if the records keep the producer's timestamps.
        self.append_time_ms = append_time_ms


class AppendWaiters:
    """The requests that wait for one partition's records to be written or committed.

    The queues are created on demand, because even an empty deque takes 600 bytes.
    """

    __slots__ = ("_committed", "_ended_by", "_written", "has_deadlines", "history")

    def __init__(self) -> None:
        # Incremented whenever a failed write or a role change may have lost records.
        self.history = 0
        # The error for a new waiter whose records were appended before `history` last changed.
        self._ended_by = ErrorCode.NOT_LEADER_OR_FOLLOWER
        self._written: deque[_Waiting] | None = None
        self._committed: deque[_Waiting] | None = None
        # Whether there may be waiters whose deadlines need checking. `add` sets this flag, and `expire` clears it once
        # no waiter is left.
        self.has_deadlines = False

    def add(self, appended: Appended, durability: int, deadline: float, waiter: Waiter) -> bool:
        """Queue `waiter` and return True. If its records may be lost, call it with an error instead and return False."""
        if appended.history != self.history:
            waiter(self._ended_by)
            return False
        if durability == COMMITTED:
            waiters = self._committed
            if waiters is None:
                waiters = self._committed = deque()
        else:
            waiters = self._written
            if waiters is None:
                waiters = self._written = deque()
        waiters.append((appended.end, deadline, waiter))
        self.has_deadlines = True
        return True

    def complete_written(self, log: PartitionLog) -> None:
        """Call the WRITTEN waiters whose records the log has written."""
        waiters = self._written
        if waiters:
            written = log.written
            while waiters and waiters[0][0] <= written:
                waiters.popleft()[2](_NO_ERROR)

    def complete_committed(self, high_watermark: int) -> None:
        """Call the COMMITTED waiters whose records are below the high watermark."""
        waiters = self._committed
        while waiters and waiters[0][0] <= high_watermark:
            waiters.popleft()[2](_NO_ERROR)

    def expire(self, now: float) -> None:
        """Call the waiters whose deadline has passed with REQUEST_TIMED_OUT. Their records may still be committed."""
        self._fail_some(lambda entry: entry[1] <= now, ErrorCode.REQUEST_TIMED_OUT)
        if not self._written:
            self._written = None
        if not self._committed:
            self._committed = None
        self.has_deadlines = self._written is not None or self._committed is not None

    def fail_all(self, error: ErrorCode) -> None:
        """Fail all waiters with `error`. A later wait for records that were appended before this call fails too."""
        self._end_history(error)
        for waiters in (self._written, self._committed):
            while waiters:
                _call_waiter(waiters.popleft()[2], error)

    def fail_beyond(self, end: int, later_error: ErrorCode) -> None:
        """Fail the waiters for records from offset `end` on with KAFKA_STORAGE_ERROR. Other waiters stay queued.

        `later_error` is the error for a request that appended its records before this call, but has not called `add` yet.
        """
        self._end_history(later_error)
        self._fail_some(lambda entry: entry[0] > end, ErrorCode.KAFKA_STORAGE_ERROR)

    def _end_history(self, why: ErrorCode) -> None:
        self.history += 1
        self._ended_by = why

    def _fail_some(self, fails: Callable[[_Waiting], bool], error: ErrorCode) -> None:
        """Fail the waiters for which `fails` is true with `error`, and keep the remaining waiters in order."""
        for waiters in (self._written, self._committed):
            if not waiters:
                continue
            taken = [entry for entry in waiters if fails(entry)]
            if taken:
                kept = [entry for entry in waiters if not fails(entry)]
                waiters.clear()
                waiters.extend(kept)
                for entry in taken:
                    _call_waiter(entry[2], error)


def _call_waiter(waiter: Waiter, error: ErrorCode) -> None:
    """Call one waiter, and log any exception instead of raising it, so that the remaining waiters are called too."""
    try:
        waiter(error)
    except Exception as raised:
        # This is an error boundary, because a bug in a waiter must not stop the partition.
        logger.exception("a waiter failed", raised, outcome=error.name)
