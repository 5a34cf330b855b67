"""`FairQueue`: orders the senders that wait for a disk so that they get equal bytes, whatever the sizes of their requests.

This is weighted fair queuing with equal weights. Each request has a *tag*: the tag of its sender's last request, plus
its own size. The lowest tag is served first. The *virtual time* is the number of bytes that a sender would have got by
now if it had always waited. It follows the tags at which the served requests begin, and between these it rises by each
waiting sender's part of what is served.

A sender whose tags stay below the virtual time asks for less than its share. It cannot save that share for long: a tag
begins no lower than the virtual time at the end of the period before the last.

Invariants
----------
- A sender has one waiting ticket at most, and is charged only for what it was granted.
- The virtual time never falls. Only senders that were served or have waited in the last two periods are remembered.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush
from typing import Final

_WAITS: Final = 0
_GRANTED: Final = 1
_CLOSED: Final = 2


class Ticket:
    """A sender's request for room. Once granted, it counts as backlog until the sender has appended and closed it."""

    __slots__ = ("_on_closed", "_on_granted", "sender", "size", "state")

    def __init__(self, sender: object, size: int, on_closed: Callable[[int], None]) -> None:
        self.sender = sender
        self.size = size
        self.state = _WAITS
        self._on_closed = on_closed  # gets the bytes that were granted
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
        self._on_closed(self.size if was_granted else 0)


class FairQueue:
    """The waiting tickets of one kind of sender, and the bytes that each sender has got lately."""

    __slots__ = ("_count", "_floor", "_heap", "_next_floor", "_period", "_tags", "_virtual", "_waiters")

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, Ticket]] = []
        self._count = 0  # of all tickets: equal tags are served in the order of their arrival
        self._tags: dict[object, float] = {}  # of each sender's last request
        self._virtual = 0.0
        self._floor = self._next_floor = 0.0  # the virtual time at the ends of the last two periods
        self._period = 0
        # the last period in which each has waited: this one, or the last
        self._waiters: dict[object, int] = {}

    def has_waiting(self) -> bool:
        """Tell whether a ticket waits."""
        while self._heap and self._heap[0][2].state == _CLOSED:
            heappop(self._heap)
        return bool(self._heap)

    def recent_waiters(self) -> set[object]:
        """Return the senders that have waited in this period or the last."""
        return set(self._waiters)

    def is_within_share(self, sender: object, size: int) -> bool:
        """Tell whether a sender would still have less than one that has always waited, with `size` more bytes."""
        return self._tag(sender, size) <= self._virtual

    def push(self, ticket: Ticket) -> None:
        """Let a ticket wait."""
        self._count += 1
        heappush(self._heap, (self._tag(ticket.sender, ticket.size), self._count, ticket))
        self._waiters[ticket.sender] = self._period

    def pop(self) -> Ticket:
        """Charge and return the ticket with the lowest tag. `has_waiting` has just been true."""
        tag, _, ticket = heappop(self._heap)
        self._served(ticket.sender, ticket.size, tag)
        return ticket

    def charge(self, sender: object, size: int) -> None:
        """Count bytes that a sender got without a wait."""
        self._served(sender, size, self._tag(sender, size))

    def share_among_all(self, size: float) -> None:
        """Entitle each recent sender to an equal part of `size` bytes, although no other sender was served."""
        self._advance(size / max(1, len(self._tags)))

    def end_period(self) -> None:
        """Let old unused shares expire, and forget the senders that have fallen behind them."""
        floor = self._floor = self._next_floor
        self._next_floor = self._virtual
        self._tags = {sender: tag for sender, tag in self._tags.items() if tag > floor}
        self._waiters = {sender: period for sender, period in self._waiters.items() if period == self._period}
        self._period += 1
        for _, _, ticket in self._heap:
            if ticket.state == _WAITS:
                self._waiters[ticket.sender] = self._period

    def forget_senders(self) -> None:
        """Let all senders begin equal. No ticket waits."""
        self._floor = self._next_floor = self._virtual
        self._tags, self._waiters = {}, {}

    def _tag(self, sender: object, size: int) -> float:
        return max(self._tags.get(sender, 0.0), self._floor) + size

    def _served(self, sender: object, size: int, tag: float) -> None:
        self._tags[sender] = tag
        if self.has_waiting():
            self._advance(size / (len(self._heap) + 1))
        self._virtual = max(self._virtual, tag - size)

    def _advance(self, size: float) -> None:
        """Raise the virtual time, but not beyond a waiting ticket."""
        virtual = self._virtual + size
        if self.has_waiting():
            virtual = min(virtual, self._heap[0][0])
        self._virtual = max(self._virtual, virtual)
