"""`Window`: the records of a share partition that are in flight, with their locks, pauses and delivery counts.

A pure state machine. Knows offsets and the time that it is told; knows no log, no clock and no storage.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Hashable
from math import inf
from operator import attrgetter
from typing import Final, NamedTuple

from kbroker.errors import ErrorCode, KafkaError
from kbroker.share.backoff import Backoff
from kbroker.share.stored import ACKNOWLEDGED, ACQUIRED, ARCHIVED, ARCHIVING, AVAILABLE, Span

# The types of acknowledgement, with Kafka's numbers.
GAP: Final = 0
ACCEPT: Final = 1
RELEASE: Final = 2
REJECT: Final = 3
RENEW: Final = 4

# The state of a record in the pause before its next delivery. It is stored as AVAILABLE.
WAITING: Final = -1

# Records beyond `locks_max` that a fetch may acquire to complete a batch. Each record in flight may take 20 bytes of the
# stored state, which must fit one batch of `__share_group_state`. The rest of a larger batch waits for a later fetch.
OVERSHOOT_RECORDS_MAX: Final = 10_000

_last_of = attrgetter("last")


class Acknowledgement(NamedTuple):
    """One type of acknowledgement for neighbouring records."""

    first: int
    last: int
    type: int


class Acquired(NamedTuple):
    """Neighbouring records that a member has acquired, with the same delivery count."""

    first: int
    last: int
    deliveries: int


class Discarded(NamedTuple):
    """A record that waits for its dead letter."""

    offset: int
    deliveries: int
    was_rejected: bool  # else it has used up its deliveries


class Offer(NamedTuple):
    """The offsets that a fetch should acquire next. It may go on to the end of a batch, but not beyond `bound`."""

    first: int
    last: int
    bound: int
    is_last_attempt: bool = False  # one record, which must be alone in its response


class _Run:
    """Neighbouring records that are alike."""

    __slots__ = ("deadline", "deliveries", "first", "holder", "last", "state", "was_rejected")

    def __init__(self, first: int, last: int, state: int, deliveries: int) -> None:
        self.first = first
        self.last = last
        self.state = state
        self.deliveries = deliveries
        self.holder: Hashable = None  # the member, while the records are acquired
        self.deadline = 0.0  # the end of its lock, or of its pause
        self.was_rejected = False  # while the records are ARCHIVING


class Window:
    """The records from `start` to below `end`. Those before are done with, and those behind were never delivered."""

    __slots__ = (
        "_available",
        "_changes",
        "_runs",
        "archiving",
        "dead_letters",
        "delivery_limit",
        "end",
        "locks_max",
        "next_due",
        "start",
        "waiting",
    )

    def __init__(
        self,
        start: int,
        spans: list[Span],
        *,
        delivery_limit: int,
        locks_max: int,
        dead_letters: bool = False,
    ) -> None:
        self.start = start
        self.end = start
        self.delivery_limit = delivery_limit
        self.locks_max = locks_max
        self.dead_letters = dead_letters  # a discarded record is ARCHIVING until `copied`
        self.archiving = 0  # records in that state
        self.waiting = 0  # records in a pause
        self.next_due = inf  # the end of the first pause
        self._runs: list[_Run] = []  # in order, without holes
        self._available = 0  # records in `_runs` that can be acquired
        self._changes: list[Span] = []
        for span in spans:
            # KAFKA-18494: the records between stored spans were acquired and never acknowledged
            self._extend(span.first - 1)
            self._extend(span.last, span.state, span.deliveries)
            if span.state == ARCHIVING:
                self.archiving += span.last - span.first + 1
                self._runs[-1].was_rejected = span.deliveries < delivery_limit  # the cause is not stored
        self._advance()

    def set_limits(self, *, delivery_limit: int, locks_max: int) -> None:
        """Take new limits. Records that are in flight stay."""
        self.delivery_limit = delivery_limit
        self.locks_max = locks_max

    def set_dead_letters(self, enabled: bool) -> None:
        """Say whether the group has a dead-letter topic. Without one, records that wait for theirs are archived."""
        self.dead_letters = enabled
        if self.archiving and not enabled:
            self._archive_copied(self._runs)
        self._advance()

    @property
    def has_changes(self) -> bool:
        """Whether `take_changes` has something to store."""
        return bool(self._changes)

    def take_changes(self) -> list[Span]:
        """Return the states that have changed since the last call. They are stored together with `start`."""
        changes, self._changes = self._changes, []
        return changes

    @property
    def next_deadline(self) -> float:
        """The time at which the first lock or pause ends; inf without one."""
        return min(
            self.next_due, min([run.deadline for run in self._runs if run.state == ACQUIRED], default=inf)
        )

    @property
    def is_full(self) -> bool:
        """Whether new records have to wait until the start offset moves."""
        return self.end - self.start >= self.locks_max

    # -- acquiring

    def offer(self, records_max: int) -> Offer | None:
        """Return the offsets for the next fetch: released records first, then new ones. None: the window is full."""
        first, last, left = -1, -1, records_max
        if self._available:
            for run in self._runs:
                if run.state != AVAILABLE:
                    continue
                if run.deliveries >= self._suspect_deliveries:
                    return Offer(first, last, run.first - 1) if first >= 0 else self._offer_few(run, left)
                if left:
                    first = run.first if first < 0 else first
                    last = min(run.last, run.first + left - 1)
                    left -= last - run.first + 1
        room = self.start + self.locks_max - self.end
        if room <= 0:
            return Offer(first, last, self.end - 1) if first >= 0 else None
        if left:
            first = self.end if first < 0 else first
            last = self.end + min(left, room) - 1
        return Offer(first, last, self.end + room + OVERSHOOT_RECORDS_MAX - 1)

    @property
    def offers_last_attempt(self) -> bool:
        """Whether the next offer is the last attempt of a record."""
        offer = self.offer(1) if self._available else None
        return offer is not None and offer.is_last_attempt

    def waits_for(self, holder: Hashable) -> bool:
        """Tell whether the window is full, and a member holds some of its records."""
        if self.is_full:
            for run in self._runs:
                if run.state == ACQUIRED and run.holder == holder:
                    return True
        return False

    @property
    def _suspect_deliveries(self) -> int:
        """The number of failed deliveries from which on a record may be the one that crashes its consumers."""
        return min(max(2, (self.delivery_limit + 1) // 2), self.delivery_limit - 1)

    def _offer_few(self, run: _Run, records_max: int) -> Offer:
        """Offer suspect records in ever smaller sets, and alone at the last attempt: only the bad one is archived."""
        halvings = run.deliveries - self._suspect_deliveries + 1
        is_last_attempt = run.deliveries + 1 >= self.delivery_limit
        size = 1 if is_last_attempt else (run.last - run.first + 1) >> halvings
        last = run.first + max(1, min(size, records_max)) - 1
        return Offer(run.first, last, last, is_last_attempt)

    def acquire(self, holder: Hashable, first: int, last: int, deadline: float) -> list[Acquired]:
        """Lock the available records from `first` to `last` for a member, and count their delivery."""
        self._extend(last)
        acquired: list[Acquired] = []
        for run in self._cut(first, last):
            if run.state != AVAILABLE:
                continue
            self._available -= run.last - run.first + 1
            run.state, run.holder, run.deadline = ACQUIRED, holder, deadline
            run.deliveries += 1
            begin = run.first
            if acquired and acquired[-1].last + 1 == begin and acquired[-1].deliveries == run.deliveries:
                begin = acquired.pop().first
            acquired.append(Acquired(begin, run.last, run.deliveries))
        return acquired

    def take_back(self, holder: Hashable, acquired: list[Acquired]) -> None:
        """Undo `acquire` for records that were never sent."""
        for first, last, deliveries in acquired:
            for run in self._cut(first, last):
                if run.state == ACQUIRED and run.holder == holder and run.deliveries == deliveries:
                    run.state, run.holder = AVAILABLE, None
                    run.deliveries -= 1
                    self._available += run.last - run.first + 1

    def archive(self, first: int, last: int) -> None:
        """Archive offsets that have nothing to deliver. Acquired ones stay with their member."""
        self._extend(last)
        waited = self.waiting
        for run in self._cut(first, last):
            if run.state == WAITING:
                self._end_pause(run)
            if run.state == AVAILABLE:
                self._available -= run.last - run.first + 1
                self._change(run, ARCHIVED)
        if self.waiting < waited:
            self._find_next_due()
        self._advance()

    # -- ending locks

    def acknowledge(
        self,
        holder: Hashable,
        acknowledgements: list[Acknowledgement],
        deadline: float,
        backoff: Backoff | None = None,
    ) -> None:
        """Apply a member's acknowledgements, all or none. `deadline`: the end of a renewed lock.

        KafkaError unless the member holds all records that they name from `start` on.
        """
        checked = -1
        for each in acknowledgements:
            if each.last >= self.start:
                self._check_held(holder, each, checked)
                checked = each.last
        for each in acknowledgements:
            for run in self._cut(each.first, each.last):
                if each.type == RENEW:
                    run.deadline = deadline
                elif each.type == RELEASE:
                    self._release(run, backoff)
                elif each.type == REJECT:
                    self._discard(run, was_rejected=True)
                else:
                    self._change(run, ACKNOWLEDGED if each.type == ACCEPT else ARCHIVED)
        self._advance()

    def _check_held(self, holder: Hashable, each: Acknowledgement, checked: int) -> None:
        if each.first <= checked or not self._runs:
            raise _not_held(each.first)
        if each.last >= self.end:
            why = f"Offset {each.last} is beyond the records that were acquired."
            raise KafkaError(ErrorCode.INVALID_REQUEST, why)
        runs = self._runs
        at = bisect_left(runs, each.first, key=_last_of)
        while at < len(runs) and runs[at].first <= each.last:
            if runs[at].state != ACQUIRED or runs[at].holder != holder:
                raise _not_held(max(each.first, runs[at].first))
            at += 1

    def release_all(self, holder: Hashable) -> None:
        """Release all records of a member, without a pause."""
        for run in self._runs:
            if run.state == ACQUIRED and run.holder == holder:
                self._release(run, None)
        self._advance()

    def expire(self, now: float, backoff: Backoff | None = None) -> int:
        """Release the records whose lock is over, and return their number. Make those available whose pause is over."""
        released = 0
        for run in self._runs:
            if run.state == ACQUIRED and run.deadline <= now:
                released += run.last - run.first + 1
                self._release(run, backoff)
            elif run.state == WAITING and run.deadline <= now:
                self._end_pause(run)
        self._find_next_due()
        self._advance()
        return released

    def _release(self, run: _Run, backoff: Backoff | None) -> None:
        if run.deliveries >= self.delivery_limit:
            self._discard(run, was_rejected=False)
        else:
            self._available += run.last - run.first + 1
            self._change(run, AVAILABLE)
            if backoff is not None:
                self._pause(run, backoff)

    # -- pauses

    def repeat_pauses(self, backoff: Backoff) -> None:
        """Begin a pause for each available record that was delivered before. The stored state has no times."""
        for run in self._runs:
            if run.state == AVAILABLE and run.deliveries:
                self._pause(run, backoff)

    def end_pauses_by(self, latest: float) -> None:
        """Shorten the pauses that would end after a time."""
        for run in self._runs:
            if run.state == WAITING:
                run.deadline = min(run.deadline, latest)
        self._find_next_due()

    def _pause(self, run: _Run, backoff: Backoff) -> None:
        self._available -= run.last - run.first + 1
        self.waiting += run.last - run.first + 1
        run.state, run.deadline = WAITING, backoff.due(run.deliveries)
        self.next_due = min(self.next_due, run.deadline)

    def _end_pause(self, run: _Run) -> None:
        self._available += run.last - run.first + 1
        self.waiting -= run.last - run.first + 1
        run.state = AVAILABLE

    def _find_next_due(self) -> None:
        self.next_due = min([run.deadline for run in self._runs if run.state == WAITING], default=inf)

    # -- dead letters

    def _discard(self, run: _Run, *, was_rejected: bool) -> None:
        if self.dead_letters:
            run.was_rejected = was_rejected
            self.archiving += run.last - run.first + 1
        self._change(run, ARCHIVING if self.dead_letters else ARCHIVED)

    def discarded(self, records_max: int) -> list[Discarded]:
        """Return the first records that wait for their dead letters."""
        found: list[Discarded] = []
        wanted = min(records_max, self.archiving)
        for run in self._runs:
            if len(found) == wanted:
                break
            if run.state == ARCHIVING:
                offsets = range(run.first, min(run.last + 1, run.first + wanted - len(found)))
                found += [Discarded(offset, run.deliveries, run.was_rejected) for offset in offsets]
        return found

    def copied(self, offsets: list[int]) -> None:
        """Archive the records whose dead letters are written. The offsets are in order."""
        begin = 0
        for at in range(len(offsets)):
            if at + 1 == len(offsets) or offsets[at + 1] != offsets[at] + 1:
                self._archive_copied(self._cut(offsets[begin], offsets[at]))
                begin = at + 1
        self._advance()

    def _archive_copied(self, runs: list[_Run]) -> None:
        for run in runs:
            if run.state == ARCHIVING:
                self.archiving -= run.last - run.first + 1
                self._change(run, ARCHIVED)

    # -- runs

    def _change(self, run: _Run, state: int) -> None:
        run.state, run.holder = state, None
        self._changes.append(Span(run.first, run.last, state, run.deliveries))

    def _extend(self, last: int, state: int = AVAILABLE, deliveries: int = 0) -> None:
        if last >= self.end:
            self._runs.append(_Run(self.end, last, state, deliveries))
            if state == AVAILABLE:
                self._available += last - self.end + 1
            self.end = last + 1

    def _cut(self, first: int, last: int) -> list[_Run]:
        """Return the runs from `first` to `last`, after splitting those that reach beyond."""
        begin = self._split(first)
        end = self._split(last + 1) if first <= last else begin
        return self._runs[begin:end]

    def _split(self, offset: int) -> int:
        """Let a run begin at `offset`, and return its place."""
        runs = self._runs
        at = bisect_left(runs, offset, key=_last_of)
        if at == len(runs) or runs[at].first >= offset:
            return at
        run = runs[at]
        rest = _Run(offset, run.last, run.state, run.deliveries)
        rest.holder, rest.deadline = run.holder, run.deadline
        rest.was_rejected = run.was_rejected
        run.last = offset - 1
        runs.insert(at + 1, rest)
        return at + 1

    def _advance(self) -> None:
        runs, done = self._runs, 0
        while done < len(runs) and runs[done].state in (ACKNOWLEDGED, ARCHIVED):
            done += 1
        if done:
            self.start = runs[done - 1].last + 1
            del runs[:done]


def _not_held(offset: int) -> KafkaError:
    why = (
        f"The member does not hold offset {offset}. It was never acquired, is already acknowledged, or its "
        "lock has expired."
    )
    return KafkaError(ErrorCode.INVALID_RECORD_STATE, why)
