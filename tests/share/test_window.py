"""A window and its stored state, against a twin that keeps each offset by itself."""

from math import inf
from random import Random

import pytest

from kbroker.errors import KafkaError
from kbroker.share.backoff import Backoff
from kbroker.share.stored import (
    ACKNOWLEDGED,
    ACQUIRED,
    ARCHIVED,
    ARCHIVING,
    AVAILABLE,
    Span,
    StoredState,
    merged,
)
from kbroker.share.window import ACCEPT, GAP, REJECT, RELEASE, RENEW, Acknowledgement, Window

LIMIT, LOCKS, LOCK_S = 5, 30, 10


def by_offset(spans):
    return {at: span[2:] for span in spans for at in range(span[0], span[1] + 1)}


class Twin:
    def __init__(self):
        self.states, self.counts, self.locks, self.dues = {}, {}, {}, {}

    @property
    def start(self):
        return next(at for at in range(10_000) if self.states.get(at, AVAILABLE) < ACKNOWLEDGED)

    def end_lock(self, at, kind, backoff):
        del self.locks[at]
        if kind == RELEASE and self.counts[at] < LIMIT:
            self.states[at] = AVAILABLE
            if backoff is not None:
                self.dues[at] = backoff.due(self.counts[at])
        else:
            self.states[at] = ACKNOWLEDGED if kind == ACCEPT else ARCHIVED

    def release(self, is_chosen, backoff=None):
        for at in [at for at, lock in self.locks.items() if is_chosen(*lock)]:
            self.end_lock(at, RELEASE, backoff)


def acquire(window, twin, member, now, wanted):
    offer = window.offer(wanted)
    free = [at for at in range(twin.start, twin.start + LOCKS) if twin.states.get(at, AVAILABLE) == AVAILABLE]
    free = [at for at in free if at not in twin.dues]
    assert bool(free) == (offer is not None)
    if offer is not None:
        got = by_offset(window.acquire(member, offer.first, offer.last, now + LOCK_S))
        assert free[: len(got)] == list(got)
        assert 1 <= len(got) <= wanted
        for at, (count,) in got.items():
            assert twin.counts.get(at, 0) + 1 == count
            assert count < LIMIT or len(got) == 1
            twin.states[at], twin.counts[at], twin.locks[at] = ACQUIRED, count, (member, now + LOCK_S)


def acknowledge(window, twin, member, now, random, backoff):
    first = random.choice([*twin.locks, max(0, twin.start - 1), twin.start + 5])
    each = Acknowledgement(first, first + random.randrange(3), random.choice([0, 1, 1, 2, 2, 2, 3, 4]))
    named = range(max(first, twin.start), each.last + 1)
    if not all(twin.locks.get(at, [None])[0] == member for at in named):
        with pytest.raises(KafkaError):
            window.acknowledge(member, [each], now + LOCK_S)
        return
    window.acknowledge(member, [each], now + LOCK_S, backoff)
    for at in named:
        if each.type == RENEW:
            twin.locks[at] = member, now + LOCK_S
        else:
            twin.end_lock(at, each.type, backoff)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_a_window_and_its_stored_state_agree_with_the_twin(seed):
    random, twin = Random(seed), Twin()
    window, writes = Window(0, [], delivery_limit=LIMIT, locks_max=LOCKS), []
    for step in range(400):
        member, chance, now = random.choice("ab"), random.random(), step * 0.2
        backoff = Backoff(now, 0.5, 3.0, random.random()) if seed % 2 else None
        if chance < 0.3:
            acquire(window, twin, member, now, random.randint(1, 12))
        elif chance < 0.95:
            acknowledge(window, twin, member, now, random, backoff)
        else:
            window.release_all(member)
            twin.release(lambda holder, _, member=member: holder == member)
        window.expire(now, backoff)
        twin.release(lambda _, deadline, now=now: deadline <= now, backoff)
        twin.dues = {at: due for at, due in twin.dues.items() if due > now}
        assert (len(twin.dues), min(twin.dues.values(), default=inf)) == (window.waiting, window.next_due)
        writes.append((window.start, window.take_changes()))
        assert twin.start == window.start

    stored = StoredState(0, 0, 0, [])
    for write in random.sample(writes * 2, 2 * len(writes)):  # each twice, in any order
        stored = stored.updated(*write)
    final = {at for at, state in twin.states.items() if state >= ACKNOWLEDGED and at >= twin.start}
    assert (twin.start, len(final)) == (stored.start, stored.complete)
    reopened = Window(stored.start, stored.spans, delivery_limit=LIMIT, locks_max=LOCKS)
    again = by_offset(reopened.acquire("c", stored.start, window.end, 0.0))
    assert set(range(twin.start, window.end + 1)) - final == set(again)


def test_merged_spans_keep_the_further_state_and_join_their_neighbours():
    stored = [Span(0, 4, AVAILABLE, 2), Span(8, 9, ACKNOWLEDGED, 1)]

    result = merged(stored, [Span(3, 12, AVAILABLE, 1), Span(7, 7, ACKNOWLEDGED, 1)], 2)

    assert [
        (2, 4, AVAILABLE, 2),
        (5, 6, AVAILABLE, 1),
        (7, 9, ACKNOWLEDGED, 1),
        (10, 12, AVAILABLE, 1),
    ] == result


def test_discarded_records_hold_the_start_until_their_dead_letters_are_written():
    window = Window(0, [], delivery_limit=1, locks_max=LOCKS, dead_letters=True)
    window.acquire("a", 0, 5, 1.0)
    verdicts = [(0, 1, REJECT), (2, 2, ACCEPT), (3, 3, GAP), (4, 4, RELEASE)]
    window.acknowledge("a", [Acknowledgement(*each) for each in verdicts], 1.0)
    window.expire(1.0)

    assert [(0, 1, True), (1, 1, True), (4, 1, False), (5, 1, False)] == window.discarded(9)
    assert (0, [], [(0, 1, True)]) == (window.start, window.acquire("b", 0, 5, 2.0), window.discarded(1))
    stored = StoredState(0, 0, 0, []).updated(window.start, window.take_changes())
    assert (True, 4) == (stored.has_archiving, stored.lag(6))

    window.copied([0, 1, 5])

    assert (4, [(4, 1, False)]) == (window.start, window.discarded(9))
    assert 1 == stored.updated(window.start, window.take_changes()).updated(0, stored.spans).lag(6)


@pytest.mark.parametrize(("dead_letters", "start", "waiting"), [(True, 0, 2), (False, 2, 0)])
def test_a_stored_record_that_waits_for_its_letter_is_never_delivered_again(dead_letters, start, waiting):
    spans = [Span(0, 0, ARCHIVING, 1), Span(1, 1, ARCHIVING, LIMIT)]

    window = Window(0, spans, delivery_limit=LIMIT, locks_max=LOCKS)
    window.set_dead_letters(dead_letters)

    assert (start, 2) == (window.start, window.offer(1).first)
    assert [(0, 1, True), (1, LIMIT, False)][:waiting] == window.discarded(9)


def test_records_that_were_never_sent_count_no_delivery():
    window = Window(0, [], delivery_limit=LIMIT, locks_max=LOCKS)
    window.take_back("a", window.acquire("a", 0, 4, 1.0))

    assert [(0, 4, 1)] == window.acquire("b", 0, 4, 1.0)


@pytest.mark.parametrize(
    ("first", "longest", "chance", "pauses"),
    [
        (1, 12, 0.0, [1, 2, 4, 8, 10, 10]),
        (1, 12, 1.0, [1.2, 2.4, 4.8, 9.6, 12, 12]),
        (5, 5, 0.0, [5] * 6),
        (5, 5, 1.0, [5] * 6),
    ],
)
def test_a_pause_doubles_and_stays_between_the_first_and_the_longest(first, longest, chance, pauses):
    backoff = Backoff(100.0, first, longest, chance)

    assert pytest.approx(pauses) == [backoff.due(count) - 100 for count in (1, 2, 3, 4, 5, 32_767)]


def test_deleted_records_wait_no_longer():
    spans = [Span(0, 1, AVAILABLE, 1), Span(3, 3, AVAILABLE, 2)]
    window = Window(0, spans, delivery_limit=LIMIT, locks_max=LOCKS)
    window.repeat_pauses(Backoff(0.0, 1.0, 60.0, 0.0))
    assert (3, 1.0, 2) == (window.waiting, window.next_due, window.offer(1).first)

    window.archive(0, 2)

    assert (3, 1, 2.0, 4) == (window.start, window.waiting, window.next_due, window.offer(1).first)
