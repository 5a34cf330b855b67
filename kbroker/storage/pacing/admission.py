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
- Within each kind, connections get equal bytes (`FairQueue`).

Room comes in bursts, when a flush ends, and a connection's next request is read only after its last. By tickets alone a
producer with small requests would get one request for each flush. So a part of the room is a *reserve*, from which a
producer below its share appends without a wait. Flushed bytes refill the reserve first, and its size follows its use.

A leader can also `count_producers`, and then `limit_producers` to a rate, so that a follower catches up (`ProducerLimit`).
Producers below their share are not held. Meanwhile the disk counts as saturated, so background writes leave the room free.

Invariants
----------
- A ticket is granted only below the limit, whatever its size, and the reserve counts as backlog. So the backlog
  exceeds the limit by one ticket at most, with any number of senders.
- Each byte that was added is removed, also if its batch is dropped. Else the admission would stay full.
"""

from __future__ import annotations

from collections.abc import Callable
from math import exp, inf
from typing import Final

from kbroker.seams import Clock
from kbroker.storage.pacing.fair_queue import FairQueue, Ticket
from kbroker.storage.pacing.producer_limit import ProducerLimit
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
# A producer keeps its unused share for one to two periods. The reserve is as large as its use in the last period.
PERIOD_SECONDS: Final = 1.0
# Bounds of the reserve, as parts of the limit. The rest keeps the disk busy for the producers above their share.
RESERVE_SHARE_MIN: Final = 1 / 16
RESERVE_SHARE_MAX: Final = 7 / 8


class Admission(Settler):
    """The backlog of one disk, its measured speed, and the senders that wait for room."""

    __slots__ = (
        "_busy_seconds",
        "_busy_since",
        "_clock",
        "_full_since",
        "_granted_bytes",
        "_is_timer_set",
        "_measured_bytes",
        "_monotonic",
        "_owed_to_producers",
        "_period_ends",
        "_producer_limit",
        "_reserve_bytes",
        "_reserve_bytes_max",
        "_reserve_used_bytes",
        "_saturated_since",
        "_settle_asked",
        "_synced_bytes",
        "_turn",
        "_unshared_bytes",
        "_waited_seconds",
        "_waited_until",
        "backlog_bytes",
        "flush_ended_at",
        "flush_seconds",
        "is_contended",
        "is_full",
        "leaders",
        "limit_bytes",
        "producers",
    )

    def __init__(self, turn: Turn, clock: Clock) -> None:
        self._turn = turn
        self._clock = clock
        self._monotonic: Callable[[], float] = clock.monotonic
        self.backlog_bytes = 0  # appended, and not flushed
        self.limit_bytes: int = 2 * LIMIT_BYTES_MIN
        self.is_full = False  # the limit is reached, or tickets wait: a leader must `ask`
        self.is_contended = False  # full, saturated or counted: a producer needs `try_admit`, or must `ask`
        self._granted_bytes = 0  # of open tickets
        self.producers = FairQueue()  # by connection
        self.leaders = FairQueue()  # by broker id
        self._owed_to_producers = 0.0  # bytes of their share that leaders have got
        self._settle_asked = False
        self._full_since: float | None = None  # while tickets wait
        self._waited_seconds = 0.0
        self._waited_until = -inf
        self._saturated_since = 0.0
        # while contended
        self._period_ends = 0.0
        # the producers' part of the flushes for which leaders or the rate have held them back, until the next grants
        self._unshared_bytes = 0.0
        self._reserve_bytes = self._reserve_bytes_max = 0
        self._reserve_used_bytes = 0  # in this period, with what did not fit
        self._producer_limit: ProducerLimit | None = None  # while producers are counted
        self._is_timer_set = False
        # the measurement
        self._busy_since = 0.0
        self.flush_ended_at = 0.0  # of the last flush that has synced records
        self.flush_seconds = 0.0  # of the longest recent flush; older ones count less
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
        """Whether senders wait for the disk, did a moment ago, or producers are limited."""
        if self._full_since is not None or self._is_limited():
            return True
        return self._monotonic() - self._waited_until < SATURATED_SECONDS

    @property
    def saturated_seconds(self) -> float:
        """The time for which the disk has been saturated without a break; 0 if it is not."""
        return self._monotonic() - self._saturated_since if self.is_saturated else 0.0

    # -- calls from logs and the flusher

    def add(self, size: int) -> None:
        """Count a batch that was appended."""
        if not self.backlog_bytes:
            self._busy_since = self._monotonic()
        self.backlog_bytes += size
        self._note_if_full()

    def remove(self, size: int, is_synced: bool) -> None:
        """Take out bytes that were synced or dropped."""
        self.backlog_bytes -= size
        if is_synced:
            self._synced_bytes += size
        if self.is_contended:
            self._reserve_bytes = min(self._reserve_bytes + size, self._reserve_bytes_max)
        if self.is_full:
            self._ask_turn()

    def flush_ended(self) -> None:
        """Measure the disk, after the logs of a flush have removed their bytes."""
        if not self._synced_bytes:
            return
        now = self._monotonic()
        seconds, self._busy_since = now - self._busy_since, now
        aged = self.flush_seconds * exp(min(0.0, self.flush_ended_at - now) / MEASURED_SECONDS)
        self.flush_seconds, self.flush_ended_at = max(seconds, aged), now
        kept = exp(-seconds / MEASURED_SECONDS)
        self._measured_bytes = kept * self._measured_bytes + self._synced_bytes
        self._busy_seconds = kept * self._busy_seconds + seconds
        if self._is_limited() or self.leaders.has_waiting():
            self._unshared_bytes += PRODUCERS_SHARE_MIN * self._synced_bytes
        self._synced_bytes = 0
        wanted = self.bytes_per_second * BACKLOG_SECONDS
        least = LIMIT_BYTES_MIN if self.is_saturated else 2 * LIMIT_BYTES_MIN
        self.limit_bytes = max(least, int(min(wanted, float(LIMIT_BYTES_MAX))))
        if self._unshared_bytes:
            self._ask_turn()
        if self.is_contended:
            self._renew_shares(now)
        self._note_if_full()

    def _renew_shares(self, now: float) -> None:
        """End the contention, or its period if that is over. Keep the reserve within its bounds."""
        wanted = self._reserve_bytes_max
        if not (self.is_full or self.is_saturated) and self._producer_limit is None:
            self.is_contended, wanted, self._reserve_used_bytes = False, 0, 0
            self.producers.forget_senders()
            self.leaders.forget_senders()
        elif now >= self._period_ends or not wanted:
            self._period_ends = now + PERIOD_SECONDS
            wanted = max(self._reserve_used_bytes, int(RESERVE_SHARE_MIN * self.limit_bytes))
            self._reserve_used_bytes = 0
            self.producers.end_period()
            self.leaders.end_period()
        self._reserve_bytes_max = min(wanted, int(RESERVE_SHARE_MAX * self.limit_bytes))
        self._reserve_bytes = min(self._reserve_bytes, self._reserve_bytes_max)

    # -- calls from senders

    def try_admit(self, producer: object, size: int) -> bool:
        """Return whether a producer may append `size` bytes to a contended disk now, and charge it if so."""
        if (self.is_full or self._is_held()) and not self._take_from_reserve(producer, size):
            return False
        self.producers.charge(producer, size)
        self._count_produced(size)
        return True

    def _take_from_reserve(self, producer: object, size: int) -> bool:
        is_ahead_of_leaders = self._owed_to_producers < -self.limit_bytes and self.leaders.has_waiting()
        if is_ahead_of_leaders or not self.producers.is_within_share(producer, size):
            return False
        self._reserve_used_bytes += size
        if size > self._reserve_bytes:
            return self._has_room()
        self._reserve_bytes -= size
        return True

    def ask(self, sender: object, size: int, *, is_leader: bool = False) -> Ticket:
        """Return a ticket for about `size` bytes. A leader's always waits, a producer's may be granted already."""
        ticket = Ticket(sender, size, self._ticket_closed)
        if not is_leader and (not self.is_contended or self.try_admit(sender, size)):
            self._grant(ticket)
            self._note_if_full()
            return ticket
        (self.leaders if is_leader else self.producers).push(ticket)
        self.is_full = self.is_contended = True
        if self._full_since is None:
            if not self.is_saturated:
                self._saturated_since = self._monotonic()
            self._full_since = self._monotonic()
        if self._has_room():
            self._ask_turn()
        return ticket

    def _ticket_closed(self, granted_bytes: int) -> None:
        self._granted_bytes -= granted_bytes
        if self.is_full:
            self._ask_turn()

    # -- the producers' rate

    def count_producers(self) -> int:
        """Count the producers' bytes until `release_producers`, also on an idle disk. Return the total so far."""
        return self._open_limit().produced_bytes

    def limit_producers(self, bytes_per_second: float) -> None:
        """Hold the producers that are above their share, so that all together keep this positive rate."""
        if not self.is_saturated:
            self._saturated_since = self._monotonic()
        self._open_limit().set_rate(bytes_per_second, self._monotonic())
        self._ask_turn()

    def release_producers(self) -> None:
        """Stop counting and limiting the producers."""
        self._producer_limit = None
        self._ask_turn()

    def _open_limit(self) -> ProducerLimit:
        if self._producer_limit is None:
            # Shares do not grow behind a held ticket, so a longer debt would outlast those that producers have saved.
            self._producer_limit = ProducerLimit(self._monotonic(), debt_seconds_max=2 * PERIOD_SECONDS)
            self.is_contended = True
        return self._producer_limit

    def _is_limited(self) -> bool:
        return self._producer_limit is not None and self._producer_limit.has_rate

    def _is_held(self) -> bool:
        return self._producer_limit is not None and self._monotonic() < self._producer_limit.held_until

    def _count_produced(self, size: int) -> None:
        if self.leaders.has_waiting():
            self._owed_to_producers -= (1 - PRODUCERS_SHARE_MIN) * size
        if self._producer_limit is not None:
            self._producer_limit.charge(size, self._monotonic())

    def _on_timer(self) -> None:
        self._is_timer_set = False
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
        self.producers.share_among_all(self._unshared_bytes)
        self._unshared_bytes = 0.0
        has_waiting = self.producers.has_waiting() or self.leaders.has_waiting()
        self.is_full = has_waiting or not self._has_room()
        limit = self._producer_limit
        if limit is not None and has_waiting and self._has_room() and not self._is_timer_set:  # it holds them
            self._is_timer_set = True
            self._clock.call_at(min(limit.held_until, self._monotonic() + PERIOD_SECONDS), self._on_timer)
        if not has_waiting and self._full_since is not None:
            self._waited_until = self._monotonic()
            self._waited_seconds += self._waited_until - self._full_since
            self._full_since = None

    def failed(self, error: BaseException) -> None:
        """Go on with the other tickets after a sender's error, and let the turn report it."""
        self._ask_turn()
        raise error

    def _note_if_full(self) -> None:
        if not self._has_room():
            self.is_full = self.is_contended = True

    def _has_room(self) -> bool:
        return self.backlog_bytes + self._granted_bytes + self._reserve_bytes < self.limit_bytes

    def _next(self) -> Ticket | None:
        leaders = self.leaders.has_waiting()
        if (
            self.producers.has_waiting()
            and not self._is_held()
            and (self._owed_to_producers >= 0 or not leaders)
        ):
            ticket = self.producers.pop()
            self._count_produced(ticket.size)
            return ticket
        if not leaders:
            return None
        ticket = self.leaders.pop()
        if self._owed_to_producers < 0:
            self._owed_to_producers += PRODUCERS_SHARE_MIN * ticket.size
        return ticket

    def _grant(self, ticket: Ticket) -> None:
        self._granted_bytes += ticket.size
        ticket.grant()
