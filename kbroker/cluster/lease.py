"""`Lease`: the time until which missed heartbeats cannot get this broker fenced. This module uses no clock or network.

A broker with a lease serves the partitions that it leads according to its own copy of the cluster state. A lease grant
from the controller therefore takes effect only once the broker has applied the last leader change (rule H3). The grant
does not wait for later entries, such as in-sync set changes, which a slow disk could delay.

A grant also carries the index of the last entry that the controller had applied. If the broker takes too long to apply
that entry (`is_behind`), each grant must wait for that index too. A broker that cannot follow the metadata log
therefore loses its lease, even though its heartbeats arrive.

Applying an entry can take two writes of the Raft journal: the write in progress when the entry arrives, and its own.
`is_behind` allows the time limit for each of the two writes, so that a slow disk is not mistaken for a hung disk.
"""

from __future__ import annotations

from collections import deque
from math import inf
from typing import NamedTuple

# The maximum number of lease grants that wait for metadata log entries. Further grants are dropped, which is harmless
# because the next heartbeat requests another.
WAITING_MAX = 64


class _Waiting(NamedTuple):
    log_index: int
    leaders_index: int
    until: float
    tick: int


class Lease:
    """One broker's lease, and the lease grants that wait for metadata log entries to be applied.

    Waits are counted in timer ticks instead of seconds, so that a process pause does not look like a slow disk.
    """

    def __init__(self, *, behind_ticks: int) -> None:
        self.until = -inf
        self._behind_ticks = behind_ticks
        self._ticks = 0
        # The index of the last applied metadata log entry, and the timer tick at which it was applied.
        self._applied_index = self._applied_tick = 0
        self._waiting: deque[_Waiting] = deque()

    @property
    def is_behind(self) -> bool:
        """Whether this broker is too slow in applying the metadata log entries that the oldest lease grant waits for.

        The limit is `behind_ticks` without any entry being applied, or twice that time in total.
        """
        if not self._waiting:
            return False
        waited_ticks = self._ticks - self._waiting[0].tick
        stalled_ticks = min(waited_ticks, self._ticks - self._applied_tick)
        return stalled_ticks > self._behind_ticks or waited_ticks > 2 * self._behind_ticks

    @property
    def granted_until(self) -> float:
        """The time at which the lease will end once the queued grants take effect.

        The queued grants are ignored while `is_behind` is true.
        """
        return (
            max(self.until, self._waiting[-1].until) if self._waiting and not self.is_behind else self.until
        )

    def tick(self) -> None:
        self._ticks += 1

    def granted(self, until: float, *, log_index: int, leaders_index: int) -> None:
        """Queue a lease grant that takes effect once the entry at `leaders_index` is applied.

        `log_index` is the last entry that the controller had applied.
        """
        if len(self._waiting) < WAITING_MAX:
            self._waiting.append(_Waiting(log_index, leaders_index, until, self._ticks))

    def applied(self, log_index: int) -> bool:
        """Activate the grants whose entries have been applied up to `log_index`. Return whether the lease was extended."""
        before = self.until
        if log_index > self._applied_index:
            self._applied_index, self._applied_tick = log_index, self._ticks
        while self._waiting and self._waiting[0].log_index <= log_index:
            self.until = max(self.until, self._waiting.popleft().until)
        if not self.is_behind:
            for each in self._waiting:
                if each.leaders_index <= log_index:
                    self.until = max(self.until, each.until)
        return self.until > before
