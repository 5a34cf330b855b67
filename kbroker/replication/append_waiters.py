"""`AppendWaiters`: the requests that wait until records of one partition are written or committed.

There is one queue for each of the two, in the order of arrival. A waiter is called once: when its offset is reached, when
its deadline has passed, or when its records may be lost.

An offset alone does not identify records, because others take it after a failed write or a change of leader. So the
partition's life is divided into *histories*. Each such event ends one, and a wait for records of an earlier history fails.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from kbroker.errors import ErrorCode
from kbroker.observe import logs

if TYPE_CHECKING:
    from kbroker.storage.log import PartitionLog

# What an answer to Produce waits for: the leader's file, or the disks of the in-sync set.
WRITTEN: Final = 1
COMMITTED: Final = -1

logger = logs.get_logger("replication")

_NO_ERROR: Final = ErrorCode.NONE  # an enum's member takes long to look up

Waiter = Callable[[ErrorCode], None]
# The offset that must be passed, the deadline in monotonic seconds, and the callback.
_Waiting = tuple[int, float, Waiter]


class Appended:
    """The offsets of appended records, their append time, and the partition's history that they belong to."""

    __slots__ = ("append_time_ms", "base", "end", "history")

    def __init__(self, history: int, base: int, end: int, append_time_ms: int) -> None:
        # `AppendWaiters.history` at the append: once it has changed, the records may be lost
        self.history = history
        self.base = base  # the first offset
        self.end = end  # the offset after the last
        self.append_time_ms = append_time_ms  # -1: their timestamps are the producer's


class AppendWaiters:
    """The two queues of a partition. An idle one has none: an empty deque takes 600 bytes."""

    __slots__ = ("_committed", "_ended_by", "_written", "has_deadlines", "history")

    def __init__(self) -> None:
        self.history = 0  # the number of the present one
        self._ended_by = ErrorCode.NOT_LEADER_OR_FOLLOWER  # why the history before it ended
        self._written: deque[_Waiting] | None = None
        self._committed: deque[_Waiting] | None = None
        self.has_deadlines = False  # from an `add` until an `expire` finds no waiter

    def add(self, appended: Appended, durability: int, deadline: float, waiter: Waiter) -> bool:
        """Queue a waiter, and return True. If its records may be lost, call it with the reason and return False."""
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

    def answer_written(self, log: PartitionLog) -> None:
        """Call the WRITTEN waiters whose records the log has written."""
        waiters = self._written
        if waiters:
            written = log.written
            while waiters and waiters[0][0] <= written:
                waiters.popleft()[2](_NO_ERROR)

    def answer_committed(self, high_watermark: int) -> None:
        """Call the COMMITTED waiters whose records lie below the high watermark."""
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
        """End the history, and call all waiters with `error`."""
        self._end_history(error)
        for waiters in (self._written, self._committed):
            while waiters:
                _call_waiter(waiters.popleft()[2], error)

    def fail_beyond(self, end: int, later_error: ErrorCode) -> None:
        """Fail the waiters for records from offset `end` on with KAFKA_STORAGE_ERROR. The others stay in their queues.

        A waiter that is added later, for any append before this call, fails with `later_error`.
        """
        self._end_history(later_error)
        self._fail_some(lambda entry: entry[0] > end, ErrorCode.KAFKA_STORAGE_ERROR)

    def _end_history(self, why: ErrorCode) -> None:
        self.history += 1
        self._ended_by = why

    def _fail_some(self, fails: Callable[[_Waiting], bool], error: ErrorCode) -> None:
        """Call the waiters that `fails` picks with `error`; the others stay in their order."""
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
    """Call one waiter. If it fails, log that, so that the others are called."""
    try:
        waiter(error)
    except Exception as raised:  # a door: it is no fault of the partition
        logger.exception("a waiter failed", raised, outcome=error.name)
