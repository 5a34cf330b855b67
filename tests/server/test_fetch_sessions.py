from __future__ import annotations

import random

import pytest

from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.fetch import FetchPartition
from kbroker.server import fetch_sessions
from kbroker.server.fetch_sessions import EVICTION_SECONDS, IDLE_SECONDS, NO_SESSION, FetchSessions
from tests.support.storage import ManualClock

TOO_LONG_MS = int(EVICTION_SECONDS * 1000) + 1


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def sessions(clock) -> FetchSessions:
    return FetchSessions(2, clock=clock, random=random.Random(1))


def refusal(sessions: FetchSessions, session_id: int, epoch: int, *, by_id: bool = False) -> ErrorCode:
    with pytest.raises(KafkaError) as raised:
        sessions.use(session_id, epoch, by_id=by_id)
    return raised.value.code


def test_sessions_have_ids_of_their_own_above_0(sessions):
    first, second = sessions.open(), sessions.open()

    assert first is not None
    assert second is not None
    assert 0 < first.id != second.id > 0


def test_epochs_go_up_by_one_and_wrap_to_1(sessions):
    session = sessions.open()
    for epoch in (1, 2, 3):
        assert session is sessions.use(session.id, epoch, by_id=False)
    assert ErrorCode.INVALID_FETCH_SESSION_EPOCH == refusal(sessions, session.id, 3)

    session.epoch = 0x7FFFFFFF
    sessions.use(session.id, 0x7FFFFFFF, by_id=False)

    assert session is sessions.use(session.id, 1, by_id=False)


def test_a_refused_request_leaves_the_session_where_it_was(sessions):
    session = sessions.open()
    session.follow("name", FetchPartition(partition=0))

    assert ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR == refusal(sessions, session.id, 1, by_id=True)
    assert ErrorCode.INVALID_FETCH_SESSION_EPOCH == refusal(sessions, session.id, 2)
    assert ErrorCode.FETCH_SESSION_ID_NOT_FOUND == refusal(sessions, session.id + 1, 1)

    assert session is sessions.use(session.id, 1, by_id=False)


def test_without_a_free_slot_there_is_no_session(sessions):
    assert None not in [sessions.open(), sessions.open()]

    assert sessions.open() is None


def test_a_slot_that_nobody_used_for_long_goes_to_the_next(sessions, clock):
    first, second = sessions.open(), sessions.open()
    clock.advance(TOO_LONG_MS)
    sessions.use(first.id, 1, by_id=False)

    third = sessions.open()

    assert third is not None
    assert ErrorCode.FETCH_SESSION_ID_NOT_FOUND == refusal(sessions, second.id, 1)
    assert first is sessions.use(first.id, 2, by_id=False)
    assert sessions.open() is None


def test_a_session_that_waits_is_not_replaced(sessions, clock):
    first, _ = sessions.open(), sessions.open()
    first.on_ready = object()
    clock.advance(TOO_LONG_MS)

    assert sessions.open() is None


def test_a_closed_session_frees_its_slot(sessions):
    first, _ = sessions.open(), sessions.open()

    sessions.close(first.id)
    sessions.close(first.id)

    assert 1 == len(sessions)
    assert sessions.open() is not None


# -- the budget of partitions


@pytest.fixture
def budgeted(clock, monkeypatch) -> FetchSessions:
    monkeypatch.setattr(fetch_sessions, "ALL_PARTITIONS_MAX", 10)
    return FetchSessions(100, clock=clock, random=random.Random(1))


def following(sessions: FetchSessions, partitions: int, topic: str = "t", session=None):
    session = session or sessions.open()
    for index in range(partitions):
        session.follow(topic, FetchPartition(partition=index))
    sessions.admit(session)
    return session


def test_a_session_beyond_the_budget_serves_one_request_and_takes_no_room(budgeted):
    first, refused, last = (following(budgeted, partitions) for partitions in (6, 5, 4))

    assert (NO_SESSION, 5, 2) == (refused.id, len(refused.entries), len(budgeted))
    assert NO_SESSION not in (first.id, last.id)


@pytest.mark.parametrize("is_large", [False, True])
def test_a_session_that_grows_beyond_the_budget_ends_and_frees_its_room(budgeted, is_large):
    following(budgeted, 5)
    session = following(budgeted, 5)
    session_id = session.id

    if is_large:
        budgeted.reserve(session)
    following(budgeted, 6, session=session)
    budgeted.release(session_id, session)

    assert ErrorCode.FETCH_SESSION_ID_NOT_FOUND == refusal(budgeted, session_id, 1)
    assert NO_SESSION != following(budgeted, 5).id


def test_forgotten_partitions_and_closed_sessions_free_their_room(budgeted):
    first, second = following(budgeted, 5), following(budgeted, 5)
    first.forget("t", 0)
    budgeted.admit(first)
    budgeted.close(second.id)

    assert [False, True] == [following(budgeted, partitions).id != NO_SESSION for partitions in (7, 6)]


def test_unused_sessions_make_room_for_a_new_one_that_can_fit(budgeted, clock):
    old = [following(budgeted, 3) for _ in range(3)]
    clock.advance(TOO_LONG_MS)

    assert (NO_SESSION, 3) == (following(budgeted, 11).id, len(budgeted))
    assert NO_SESSION != following(budgeted, 7).id
    assert [0, 0, 3] == [len(each.entries) for each in old]


def test_a_long_name_of_a_topic_counts_for_more_partitions(budgeted):
    assert NO_SESSION == following(budgeted, 1, "t" * 2000).id


def test_idle_sessions_end_without_any_request(budgeted, clock, monkeypatch):
    monkeypatch.setattr(fetch_sessions, "PARTITIONS_PER_SWEEP", 1)
    *idle, busy = (following(budgeted, 3) for _ in range(3))
    clock.advance(int(IDLE_SECONDS * 1000) - 5000)
    budgeted.use(busy.id, 1, by_id=False)

    clock.advance(5001)
    clock.advance(0)
    assert (1, [0, 0]) == (len(budgeted), [len(each.entries) for each in idle])
    clock.advance(int(IDLE_SECONDS * 1000))
    clock.advance(0)
    assert (0, []) == (len(budgeted), clock.timers)
