"""`Lease`: the time until which the controller will not fence this broker for silence. Pure: knows no clock and no links.

A broker with a lease answers as the leader that its state says it is. So a grant counts only once the broker has applied
the controller's last change of a leader (rule H3). Later entries, such as those of in-sync sets, wait for this broker's
disk, and the grant does not wait for them.

A grant still names all entries that the controller had applied. A broker that lacks them for too long is *behind*: no
grant counts then. So a broker that cannot follow the cluster's log loses its lease, although its heartbeats arrive.

An entry waits for two writes of the Raft journal: the one under way when it arrives, and its own. On a slow disk each
of them waits behind the records. So the limit holds for each write, and a slow disk is not taken for one that hangs.
"""

from __future__ import annotations

from collections import deque
from math import inf
from typing import NamedTuple

# Grants that wait for their entries. Further ones are dropped, and the next heartbeat asks again.
WAITING_MAX = 64


class _Waiting(NamedTuple):
    log_index: int
    leaders_index: int
    until: float
    tick: int


class Lease:
    """One broker's lease. Delays are counted in ticks, so that a pause of the process is no fault of its disk."""

    def __init__(self, *, behind_ticks: int) -> None:
        self.until = -inf
        self._behind_ticks = behind_ticks
        self._ticks = 0
        self._applied_index = self._applied_tick = 0  # the last entry applied, and when
        self._waiting: deque[_Waiting] = deque()

    @property
    def is_behind(self) -> bool:
        """Whether a grant has waited too long without any entry being applied, or twice as long in all."""
        if not self._waiting:
            return False
        waited_ticks = self._ticks - self._waiting[0].tick
        stalled_ticks = min(waited_ticks, self._ticks - self._applied_tick)
        return stalled_ticks > self._behind_ticks or waited_ticks > 2 * self._behind_ticks

    @property
    def granted_until(self) -> float:
        """The end of the lease with the grants that are about to count."""
        return (
            max(self.until, self._waiting[-1].until) if self._waiting and not self.is_behind else self.until
        )

    def tick(self) -> None:
        """Count a tick."""
        self._ticks += 1

    def granted(self, until: float, *, log_index: int, leaders_index: int) -> None:
        """Take a grant that counts from the entry `leaders_index` on. The controller had applied `log_index`."""
        if len(self._waiting) < WAITING_MAX:
            self._waiting.append(_Waiting(log_index, leaders_index, until, self._ticks))

    def applied(self, log_index: int) -> bool:
        """Let the grants up to an entry count. Return whether the lease has become longer."""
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
