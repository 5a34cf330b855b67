"""`Alarms`: calls each owner at the time that it asks for, with one timer for all. Moving an alarm to a later time is free.

Knows nothing of owners but that they have an alarm. An outdated heap entry stays until its time comes, or until most
entries are outdated.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable
from math import inf
from typing import Protocol

from kbroker.cooperative import Queue, Work
from kbroker.seams import Clock, Timer

# Below so many entries a heap is not worth tidying.
HEAP_TIDY_MIN = 64


class AlarmOwner(Protocol):
    """An object with an alarm, such as a group. Only `Alarms` sets `armed_at`: the alarm's time, inf without one."""

    armed_at: float


class Alarms:
    """Calls `ring(owner)` at the owner's time or a little later."""

    def __init__(self, clock: Clock, queue: Queue, ring: Callable[[AlarmOwner], None]) -> None:
        self._clock = clock
        self._queue = queue
        self._ring = ring
        self._heap: list[tuple[float, int, AlarmOwner]] = []
        self._number = 0  # sleepers do not compare
        self._armed = 0  # entries that are true
        self._timer: Timer | None = None
        self._timer_at = inf

    def set(self, owner: AlarmOwner, when: float) -> None:
        """Set an alarm to `when`, which must be earlier than the one before.

        A later time needs no call: set it when rung.
        """
        if owner.armed_at == inf:
            self._armed += 1
        owner.armed_at = when
        self._number += 1
        heapq.heappush(self._heap, (when, self._number, owner))
        if len(self._heap) > HEAP_TIDY_MIN + 2 * self._armed:
            self._heap = [entry for entry in self._heap if entry[0] == entry[2].armed_at]
            heapq.heapify(self._heap)
        if when < self._timer_at:
            self._set_timer(when)

    def cancel(self, owner: AlarmOwner) -> None:
        """Cancel an alarm."""
        if owner.armed_at != inf:
            self._armed -= 1
            owner.armed_at = inf

    def stop(self) -> None:
        """Cancel all alarms."""
        for _, _, owner in self._heap:
            owner.armed_at = inf
        self._heap.clear()
        self._armed = 0
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_at = None, inf

    def _set_timer(self, when: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = when
        self._timer = self._clock.call_at(when, lambda: self._queue.add(self._ring_due()))

    def _ring_due(self) -> Work[None]:
        self._timer, self._timer_at = None, -inf  # no timer is set meanwhile
        now, newest = self._clock.monotonic(), self._number
        try:
            # An alarm that an owner sets meanwhile waits for the next turn.
            while self._heap and self._heap[0][0] <= now and self._heap[0][1] <= newest:
                when, _, owner = heapq.heappop(self._heap)
                if when == owner.armed_at:
                    self.cancel(owner)
                    self._ring(owner)
                yield 1
        finally:
            self._timer_at = inf
            if self._heap:
                self._set_timer(self._heap[0][0])
