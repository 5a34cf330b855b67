"""`Admission`: limits the bytes of records that wait for the disk of one log directory.

A disk serves its queue in order, and the page cache accepts records far faster than the disk does. Without a limit, an
overloaded broker would queue many seconds of records, and every other sync would wait behind them, such as a vote, an
in-sync set change or an offset commit. So a broker appends only as much as its disk writes in `BACKLOG_SECONDS`. The
rest stays unread in the sockets, where TCP slows the senders down.

Logs `add` each batch to the backlog and `remove` it after its flush. A *sender* is a producer, or a leader that this
broker follows. A sender that finds the admission full asks for a `Ticket`, and its connection is not read from until
the ticket is granted. The broker's own records, such as offset commits, never wait.

Order of the grants
-------------------
- Leaders' records have priority, because the leader has already appended them and their commit waits for this broker.
  Producers still get `PRODUCERS_FRACTION_MIN` of the bytes.
- Senders of the same kind get equal numbers of bytes (`FairQueue`).

Capacity becomes free in bursts, when a flush ends, and a connection's next request is read only after the previous one.
With tickets only, a producer with small requests would get just one request per flush. So a part of the capacity is a
*reserve*, from which a producer below its fair share appends without waiting. Flushed bytes refill the reserve first,
and its size adapts to its recent use.

A leader can also call `count_producers` and then `limit_producers`, so that a follower can catch up (`ProducerLimit`).
Producers below their share are not delayed. Meanwhile the disk counts as saturated, so that background writes do not
use up the freed capacity.

Invariants
----------
- A ticket of any size is granted only while the backlog, including the reserve, is below the limit. So the backlog
  exceeds the limit by at most one ticket, with any number of senders.
- Every byte that was added is removed, even if its batch is dropped. Otherwise the admission would stay full.
"""

from __future__ import annotations

from collections.abc import Callable
from math import exp, inf
from typing import Final

from kbroker.seams import Clock
from kbroker.storage.pacing.fair_queue import FairQueue, Ticket
from kbroker.storage.pacing.producer_limit import ProducerLimit
from kbroker.turn import Settler, Turn

# The backlog of unflushed bytes is limited to what the disk can write in this time. With a smaller backlog, a disk
# whose syncs take tens of milliseconds would be idle between them.
BACKLOG_SECONDS = 0.5
# The bounds of the limit on unflushed bytes. The minimum is doubled while the disk is not saturated, because a speed
# measured under light load is too low.
LIMIT_BYTES_MIN = 2 << 20
LIMIT_BYTES_MAX: Final = 64 << 20
# The disk's speed is averaged over about this many seconds, counting only the time in which there was a backlog.
MEASURED_SECONDS: Final = 1.0
PRODUCERS_FRACTION_MIN: Final = 0.2
# A disk counts as saturated for this long after a producer or a replica fetcher last had to wait for it.
SATURATED_SECONDS: Final = 2.0
# The length of an accounting period for fair sharing. A producer's unused share of the disk's throughput expires after
# one to two periods.
PERIOD_SECONDS: Final = 1.0
# The bounds of the reserve, as fractions of the backlog limit. The reserve is the capacity that producers below their
# fair share can use without waiting. The remaining capacity lets the other producers keep the disk busy.
RESERVE_FRACTION_MIN: Final = 1 / 16
RESERVE_FRACTION_MAX: Final = 7 / 8


class Admission(Settler):
    """Limits the unflushed bytes (the backlog) of one disk according to its measured speed, by making senders wait."""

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
        self.backlog_bytes = 0  # bytes that are appended but not yet flushed
        self.limit_bytes: int = 2 * LIMIT_BYTES_MIN
        # Whether the backlog is at its limit or senders are waiting. If so, a follower must get a ticket from `ask`
        # before it appends fetched records.
        self.is_full = False
        # Whether producers must call `try_admit` or `ask` before they append. This is true while the backlog is full,
        # the disk is saturated, or `count_producers` is in effect.
        self.is_contended = False
        self._granted_bytes = 0  # the bytes of tickets that are granted but not yet closed
        self.producers = FairQueue()  # the waiting producers, identified by their connections
        self.leaders = FairQueue()  # the leaders whose fetched records are waiting, identified by broker id

        # The bytes that producers are owed under PRODUCERS_FRACTION_MIN while they compete with replication. If it is
        # negative, producers have had more than that share, and records fetched from leaders go first.
        self._owed_to_producers = 0.0
        self._settle_asked = False
        self._full_since: float | None = None  # since when senders have been waiting, or None if none is
        self._waited_seconds = 0.0
        self._waited_until = -inf
        self._saturated_since = 0.0
        # When the current accounting period for fair sharing ends. Periods are used only while `is_contended` is true.
        self._period_ends = 0.0
        # The bytes that the next `settle` credits to the producers' fair shares. They are PRODUCERS_FRACTION_MIN of the
        # bytes that were flushed while replication or the rate limit held producers back.
        self._unshared_bytes = 0.0
        self._reserve_bytes = self._reserve_bytes_max = 0
        # The bytes that producers within their fair share have requested from the reserve in this period, including
        # requests that did not fit.
        self._reserve_used_bytes = 0
        # Set from `count_producers` until `release_producers`.
        self._producer_limit: ProducerLimit | None = None
        self._is_timer_set = False
        # The start of the current sample of the disk's speed: the end of the last flush, or the first append after an
        # idle time.
        self._busy_since = 0.0
        self.flush_ended_at = 0.0  # when the last flush that synced records ended

        # The duration of the longest recent flush. The value decays over time, so that an old slow flush is forgotten.
        self.flush_seconds = 0.0
        self._synced_bytes = 0  # bytes synced since `_busy_since`

        # The bytes synced and the time that took, as exponentially decaying sums. Their ratio is the disk's speed.
        self._measured_bytes = self._busy_seconds = 0.0

    @property
    def bytes_per_second(self) -> float:
        """The throughput of recent flushes, or 0 before the first. It reflects the disk's speed only under load."""
        return self._measured_bytes / self._busy_seconds if self._busy_seconds else 0.0

    @property
    def waited_seconds(self) -> float:
        """The total time since startup during which at least one sender was waiting."""
        since = self._full_since
        return self._waited_seconds + (0.0 if since is None else self._monotonic() - since)

    @property
    def is_saturated(self) -> bool:
        """Whether senders are waiting for the disk or did so recently, or producers are rate-limited."""
        if self._full_since is not None or self._is_limited():
            return True
        return self._monotonic() - self._waited_until < SATURATED_SECONDS

    @property
    def saturated_seconds(self) -> float:
        """The time for which the disk has been continuously saturated, or 0 if it is not saturated."""
        return self._monotonic() - self._saturated_since if self.is_saturated else 0.0

    # -- calls from logs and the flusher

    def add(self, size: int) -> None:
        """Add an appended batch of `size` bytes to the backlog."""
        if not self.backlog_bytes:
            self._busy_since = self._monotonic()
        self.backlog_bytes += size
        self._note_if_full()

    def remove(self, size: int, is_synced: bool) -> None:
        """Remove bytes from the backlog, because they were synced or dropped."""
        self.backlog_bytes -= size
        if is_synced:
            self._synced_bytes += size
        if self.is_contended:
            self._reserve_bytes = min(self._reserve_bytes + size, self._reserve_bytes_max)
        if self.is_full:
            self._ask_turn()

    def flush_ended(self) -> None:
        """Update the measured speed and the backlog limit. Call this after a flush's logs have called `remove`."""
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
            self._unshared_bytes += PRODUCERS_FRACTION_MIN * self._synced_bytes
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
        """Update the fair-share accounting after a flush.

        Clear `is_contended` if the load has dropped. Otherwise start a new period if one is due, and resize the
        capacity that is reserved for producers below their share.
        """
        wanted = self._reserve_bytes_max
        if not (self.is_full or self.is_saturated) and self._producer_limit is None:
            self.is_contended, wanted, self._reserve_used_bytes = False, 0, 0
            self.producers.forget_senders()
            self.leaders.forget_senders()
        elif now >= self._period_ends or not wanted:
            self._period_ends = now + PERIOD_SECONDS
            wanted = max(self._reserve_used_bytes, int(RESERVE_FRACTION_MIN * self.limit_bytes))
            self._reserve_used_bytes = 0
            self.producers.end_period()
            self.leaders.end_period()
        self._reserve_bytes_max = min(wanted, int(RESERVE_FRACTION_MAX * self.limit_bytes))
        self._reserve_bytes = min(self._reserve_bytes, self._reserve_bytes_max)

    # -- calls from senders

    def try_admit(self, producer: object, size: int) -> bool:
        """Return whether a producer may append `size` bytes without waiting. If so, count them against its fair share."""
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
        """Return a ticket that, once granted, lets `sender` append about `size` bytes.

        `is_leader` means that the bytes were fetched from a leader. Such a ticket is always queued, whereas a
        producer's ticket may already be granted on return.
        """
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
        """Count the producers' bytes until `release_producers`, even on an idle disk, and return the total so far."""
        return self._open_limit().produced_bytes

    def limit_producers(self, bytes_per_second: float) -> None:
        """Limit all producers together to this positive rate, by delaying those that are above their fair share."""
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
            # Cap the delay for exceeding the rate at two periods. Producers earn no new fair share during that delay,
            # and the shares that they have saved expire after two periods.
            self._producer_limit = ProducerLimit(self._monotonic(), debt_seconds_max=2 * PERIOD_SECONDS)
            self.is_contended = True
        return self._producer_limit

    def _is_limited(self) -> bool:
        return self._producer_limit is not None and self._producer_limit.has_rate

    def _is_held(self) -> bool:
        return self._producer_limit is not None and self._monotonic() < self._producer_limit.held_until

    def _count_produced(self, size: int) -> None:
        if self.leaders.has_waiting():
            self._owed_to_producers -= (1 - PRODUCERS_FRACTION_MIN) * size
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
        """Grant waiting tickets while the backlog is below its limit. The `Turn` calls this after a loop iteration."""
        self._settle_asked = False
        while self._has_room() and (ticket := self._next()) is not None:
            self._grant(ticket)
        self.producers.share_among_all(self._unshared_bytes)
        self._unshared_bytes = 0.0
        has_waiting = self.producers.has_waiting() or self.leaders.has_waiting()
        self.is_full = has_waiting or not self._has_room()
        limit = self._producer_limit
        # If senders are waiting although the backlog has room, the producers' rate limit is the cause. Set a timer to
        # try again, because no flush may come to trigger that.
        if limit is not None and has_waiting and self._has_room() and not self._is_timer_set:
            self._is_timer_set = True
            self._clock.call_at(min(limit.held_until, self._monotonic() + PERIOD_SECONDS), self._on_timer)
        if not has_waiting and self._full_since is not None:
            self._waited_until = self._monotonic()
            self._waited_seconds += self._waited_until - self._full_since
            self._full_since = None

    def failed(self, error: BaseException) -> None:
        """Schedule the remaining grants after a sender's callback has failed, and re-raise for the `Turn` to report."""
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
            self._owed_to_producers += PRODUCERS_FRACTION_MIN * ticket.size
        return ticket

    def _grant(self, ticket: Ticket) -> None:
        self._granted_bytes += ticket.size
        ticket.grant()
