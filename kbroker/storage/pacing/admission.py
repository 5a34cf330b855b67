"""`Admission`: bounds the bytes of records that wait for the disk. One per log directory. Knows no logs and no sockets.

A disk serves its queue in order, and the page cache takes records far faster than the disk does. Without a bound, an
overloaded broker would queue many seconds of records, and every other sync would wait behind them: a vote, a change of
an in-sync set, a group's commit. So a broker appends only what its disk writes in `BACKLOG_SECONDS`. The rest waits
unread in the sockets, where TCP slows the senders down.

Logs `add` each batch and `remove` it after its flush. A sender that finds the admission full asks for a `Ticket`, and
its connection is not read from until the ticket is granted. The broker's own records, such as commits, never wait.

Order of the grants
-------------------
- Leaders' records go before producers' records. They are appended at the leader already, and the commit waits for them.
  Producers still get `PRODUCERS_SHARE_MIN` of the bytes.
- Within each kind, connections get equal bytes (self-clocked fair queuing). So a small request overtakes large ones.

Invariants
----------
- A ticket is granted only below the limit, whatever its size. So the backlog exceeds the limit by one ticket at most.
- Each byte that was added is removed, also if its batch is dropped. Else the admission would stay full.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush
from math import exp, inf
from typing import Final

from kbroker.seams import Clock
from kbroker.turn import Settler, Turn

# The disk's time for the backlog. With less, a disk whose syncs take tens of milliseconds would idle between them.
BACKLOG_SECONDS = 0.5
# Bounds of the limit. A light load shows no speed, so the lower one is doubled while the disk is not saturated.
LIMIT_BYTES_MIN = 2 << 20
LIMIT_BYTES_MAX: Final = 64 << 20
# The speed is an average over about so many seconds in which records have waited for the disk.
MEASURED_SECONDS: Final = 1.0
PRODUCERS_SHARE_MIN: Final = 0.2
# A disk counts as saturated for so long after a sender has waited for it.
SATURATED_SECONDS: Final = 2.0

_WAITS: Final = 0
_GRANTED: Final = 1
_CLOSED: Final = 2


class Ticket:
    """A sender's request for room. Once granted, it counts as backlog until the sender has appended and closed it."""

    __slots__ = ("_admission", "_on_granted", "size", "state")

    def __init__(self, admission: Admission, size: int) -> None:
        self._admission = admission
        self.size = size
        self.state = _WAITS
        self._on_granted: Callable[[], None] | None = None

    @property
    def is_granted(self) -> bool:
        """Whether the sender may append."""
        return self.state == _GRANTED

    def when_granted(self, call: Callable[[], None]) -> None:
        """Call `call` at the end of the turn in which this waiting ticket is granted, in place of an earlier one."""
        self._on_granted = call

    def grant(self) -> None:
        """Let the sender append. The admission calls this."""
        self.state = _GRANTED
        if self._on_granted is not None:
            self._on_granted()

    def close(self) -> None:
        """Give the room back, or stop waiting for it. Idempotent."""
        was_granted = self.state == _GRANTED
        self.state, self._on_granted = _CLOSED, None
        self._admission.ticket_closed(self.size if was_granted else 0)


class _FairQueue:
    """The waiting tickets of one kind of sender. Each sender has one at most."""

    __slots__ = ("_count", "_heap", "_served_bytes")

    def __init__(self) -> None:
        self._heap: list[tuple[int, int, Ticket]] = []
        self._served_bytes = 0  # that a sender has got which has always waited
        self._count = 0

    def push(self, ticket: Ticket) -> None:
        self._count += 1
        heappush(self._heap, (self._served_bytes + ticket.size, self._count, ticket))

    def has_waiting(self) -> bool:
        while self._heap and self._heap[0][2].state == _CLOSED:
            heappop(self._heap)
        return bool(self._heap)

    def pop(self) -> Ticket:
        self._served_bytes, _, ticket = heappop(self._heap)
        return ticket


class Admission(Settler):
    """The backlog of one disk, its measured speed, and the senders that wait for room."""

    __slots__ = (
        "_busy_seconds",
        "_busy_since",
        "_full_since",
        "_granted_bytes",
        "_leaders",
        "_measured_bytes",
        "_monotonic",
        "_owed_to_producers",
        "_producers",
        "_settle_asked",
        "_synced_bytes",
        "_turn",
        "_waited_seconds",
        "_waited_until",
        "backlog_bytes",
        "flush_ended_at",
        "is_full",
        "limit_bytes",
    )

    def __init__(self, turn: Turn, clock: Clock) -> None:
        self._turn = turn
        self._monotonic: Callable[[], float] = clock.monotonic
        self.backlog_bytes = 0  # appended, and not flushed
        self.limit_bytes: int = 2 * LIMIT_BYTES_MIN
        self.is_full = False  # the limit is reached, or tickets wait: a sender must `ask`
        self._granted_bytes = 0  # of open tickets
        self._producers = _FairQueue()
        self._leaders = _FairQueue()
        self._owed_to_producers = 0.0  # bytes of their share that leaders have got
        self._settle_asked = False
        self._full_since: float | None = None  # while tickets wait
        self._waited_seconds = 0.0
        self._waited_until = -inf
        # the measurement
        self._busy_since = 0.0
        self.flush_ended_at = 0.0  # of the last flush that has synced records
        self._synced_bytes = 0  # since `_busy_since`
        self._measured_bytes = self._busy_seconds = 0.0  # older ones count less

    @property
    def bytes_per_second(self) -> float:
        """The speed of recent flushes; 0 before the first. It is that of the disk only under load."""
        return self._measured_bytes / self._busy_seconds if self._busy_seconds else 0.0

    @property
    def waited_seconds(self) -> float:
        """The time since the start in which a sender has waited."""
        since = self._full_since
        return self._waited_seconds + (0.0 if since is None else self._monotonic() - since)

    @property
    def is_saturated(self) -> bool:
        """Whether senders wait for the disk, or did a moment ago."""
        return self._full_since is not None or self._monotonic() - self._waited_until < SATURATED_SECONDS

    # -- calls from logs and the flusher

    def add(self, size: int) -> None:
        """Count a batch that was appended."""
        if not self.backlog_bytes:
            self._busy_since = self._monotonic()
        self.backlog_bytes += size
        if self.backlog_bytes + self._granted_bytes >= self.limit_bytes:
            self.is_full = True

    def remove(self, size: int, is_synced: bool) -> None:
        """Take out bytes that were synced or dropped."""
        self.backlog_bytes -= size
        if is_synced:
            self._synced_bytes += size
        if self.is_full:
            self._ask_turn()

    def flush_ended(self) -> None:
        """Measure the disk, after the logs of a flush have removed their bytes."""
        if not self._synced_bytes:
            return
        now = self.flush_ended_at = self._monotonic()
        seconds, self._busy_since = now - self._busy_since, now
        kept = exp(-seconds / MEASURED_SECONDS)
        self._measured_bytes = kept * self._measured_bytes + self._synced_bytes
        self._busy_seconds = kept * self._busy_seconds + seconds
        self._synced_bytes = 0
        wanted = self.bytes_per_second * BACKLOG_SECONDS
        least = LIMIT_BYTES_MIN if self.is_saturated else 2 * LIMIT_BYTES_MIN
        self.limit_bytes = max(least, int(min(wanted, float(LIMIT_BYTES_MAX))))
        self.is_full = self.is_full or not self._has_room()

    # -- calls from senders

    def ask(self, size: int, *, is_leader: bool = False) -> Ticket:
        """Return a ticket for about `size` bytes, which is granted already unless the admission is full."""
        ticket = Ticket(self, size)
        if self.is_full:
            (self._leaders if is_leader else self._producers).push(ticket)
            if self._full_since is None:
                self._full_since = self._monotonic()
        else:
            self._grant(ticket)
            self.is_full = not self._has_room()
        return ticket

    def ticket_closed(self, granted_bytes: int) -> None:
        """Take note that a ticket was closed."""
        self._granted_bytes -= granted_bytes
        if self.is_full:
            self._ask_turn()

    # -- grants

    def _ask_turn(self) -> None:
        if not self._settle_asked:
            self._settle_asked = True
            self._turn.settle(self)

    def settle(self) -> None:
        """Grant the tickets that there is room for. The turn calls this."""
        self._settle_asked = False
        while self._has_room() and (ticket := self._next()) is not None:
            self._grant(ticket)
        has_waiting = self._producers.has_waiting() or self._leaders.has_waiting()
        self.is_full = has_waiting or not self._has_room()
        if not has_waiting and self._full_since is not None:
            self._waited_until = self._monotonic()
            self._waited_seconds += self._waited_until - self._full_since
            self._full_since = None

    def failed(self, error: BaseException) -> None:
        """Go on with the other tickets after a sender's error, and let the turn report it."""
        self._ask_turn()
        raise error

    def _has_room(self) -> bool:
        return self.backlog_bytes + self._granted_bytes < self.limit_bytes

    def _next(self) -> Ticket | None:
        producers, leaders = self._producers.has_waiting(), self._leaders.has_waiting()
        if not (producers and leaders):
            return self._producers.pop() if producers else self._leaders.pop() if leaders else None
        if self._owed_to_producers >= 0:
            ticket = self._producers.pop()
            self._owed_to_producers -= (1 - PRODUCERS_SHARE_MIN) * ticket.size
        else:
            ticket = self._leaders.pop()
            self._owed_to_producers += PRODUCERS_SHARE_MIN * ticket.size
        return ticket

    def _grant(self, ticket: Ticket) -> None:
        self._granted_bytes += ticket.size
        ticket.grant()
