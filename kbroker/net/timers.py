"""`Timers`: the broker's timers on Linux, which `selector` runs between two waits for its sockets.

Every waiting Fetch sets a timer, and most of these timers are cancelled. asyncio creates, sorts and discards its timers in
interpreted code, which would take a tenth of a small Fetch's CPU time. This module is compiled, and a timer that is due
needs no round through asyncio.

Timers are kept in a heap, ordered by their time and then by the order in which they were set. A cancelled timer releases
its callback immediately. Its entry stays in the heap until it reaches the top, or until most entries are cancelled.
The entry at the top is never a cancelled one, so a cancelled timer does not wake the broker.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heapify, heappop, heappush
from math import inf
from typing import Final

from kbroker.observe import logs

logger = logs.get_logger("net")

# The heap is rebuilt only if that removes more cancelled entries than this.
CANCELLED_KEPT_MAX: Final = 100


class ScheduledCall:
    """One timer: the `seams.Timer` that `Timers.call_at` returns."""

    __slots__ = ("call", "timers")

    def __init__(self, timers: Timers, call: Callable[[], None]) -> None:
        self.timers: Timers | None = timers  # None once the timer is due or cancelled
        self.call: Callable[[], None] | None = call  # None once the timer has run or is cancelled

    def cancel(self) -> None:
        """Prevent the call, even if it is already due. Idempotent."""
        timers, self.timers, self.call = self.timers, None, None
        if timers is not None:
            timers.note_cancelled()


class Timers:
    """The pending timers of one event loop. All times are monotonic seconds."""

    __slots__ = ("_cancelled", "_sequence", "heap", "next_at")

    def __init__(self) -> None:
        self.heap: list[tuple[float, int, ScheduledCall]] = []
        self.next_at = inf  # the time of the earliest timer
        self._sequence = 0
        self._cancelled = 0  # the number of cancelled entries in the heap

    def call_at(self, when: float, call: Callable[[], None]) -> ScheduledCall:
        """Set a timer that calls `call` at the time `when`."""
        timer = ScheduledCall(self, call)
        self._sequence += 1
        heappush(self.heap, (when, self._sequence, timer))
        self.next_at = min(self.next_at, when)
        return timer

    def run_due(self, now: float) -> None:
        """Run the timers that are due. A timer that they set waits for the next call, so sockets are served first."""
        due: list[ScheduledCall] = []
        while self.next_at <= now:
            timer = heappop(self.heap)[2]
            timer.timers = None
            due.append(timer)
            self._find_next()
        for timer in due:
            call, timer.call = timer.call, None
            if call is not None:
                try:
                    call()
                except Exception as error:  # the other timers must still run
                    logger.exception("timer callback failed", error)

    def note_cancelled(self) -> None:
        """Count a timer in the heap that was just cancelled."""
        self._cancelled += 1
        if self._cancelled > max(CANCELLED_KEPT_MAX, len(self.heap) // 2):
            self.heap = [entry for entry in self.heap if entry[2].call is not None]
            heapify(self.heap)
            self._cancelled = 0
        self._find_next()

    def cancel_all(self) -> None:
        """Cancel all pending timers."""
        while self.heap:
            self.heap[0][2].cancel()

    def _find_next(self) -> None:
        heap = self.heap
        while heap and heap[0][2].call is None:
            heappop(heap)
            self._cancelled -= 1
        self.next_at = heap[0][0] if heap else inf
