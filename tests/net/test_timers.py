"""The order and cancellation of timers, and how both kinds of event loop run them."""

from __future__ import annotations

import asyncio
import socket
import sys
import weakref
from functools import partial
from math import inf
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kbroker.net.loop import LoopClock
from kbroker.net.timers import CANCELLED_KEPT_MAX, Timers
from kbroker.turn import Turn
from tests.support.loops import loop_of

LIMIT_S = 60.0


@pytest.mark.slow
@given(st.lists(st.tuples(st.sampled_from(["set", "set", "cancel", "run"]), st.integers(0, 9)), min_size=20))
def test_timers_run_once_by_time_and_then_in_the_order_they_were_set(actions):
    timers, handles, pending, called = Timers(), [], {}, []
    for action, value in actions:
        if action == "set":
            pending[len(handles)] = value
            handles.append(timers.call_at(value, partial(called.append, len(handles))))
        elif action == "cancel" and value < len(handles):
            handles[value].cancel()
            pending.pop(value, None)
        elif action == "run":
            called.clear()
            timers.run_due(value)
            assert sorted((each for each in pending if pending[each] <= value), key=pending.get) == called
            pending = {each: when for each, when in pending.items() if when > value}
        assert min(pending.values(), default=inf) == timers.next_at


def test_a_timer_can_cancel_another_timer_that_is_already_due():
    timers, called = Timers(), []
    second = timers.call_at(2, partial(called.append, 2))
    timers.call_at(1, second.cancel)
    timers.call_at(3, partial(called.append, 3))

    timers.run_due(3)

    assert [3] == called


def test_a_failing_timer_is_logged_and_the_next_timer_runs(caplog):
    timers, called = Timers(), []
    timers.call_at(1, called.pop)
    timers.call_at(2, partial(called.append, 2))

    timers.run_due(2)

    assert [2] == called
    assert "timer callback failed" in caplog.text


def test_cancelled_timers_do_not_accumulate_behind_pending_timers():
    timers, called = Timers(), []
    for when in (3, 1, 2):
        timers.call_at(when, partial(called.append, when))

    for _ in range(10 * CANCELLED_KEPT_MAX):
        timers.call_at(1.5, called.clear).cancel()

    assert len(timers.heap) <= 3 + CANCELLED_KEPT_MAX
    timers.run_due(3)
    assert [1, 2, 3] == called


class Loop:
    """An event loop with its clock, which runs until `finish` is called."""

    def __init__(self, kind: str) -> None:
        self.turn = Turn()
        self.loop, self.net = loop_of(kind, self.turn)
        self.clock = LoopClock(self.loop)
        self._finished = asyncio.Event()
        self.finish = self._finished.set

    def after(self, seconds: float, call) -> None:
        self.clock.call_at(self.clock.monotonic() + seconds, call)

    def run(self) -> None:
        limit = self.loop.call_later(LIMIT_S, self.loop.stop)
        self.loop.run_until_complete(self._finished.wait())
        limit.cancel()


@pytest.fixture(params=["LoopNet", *(["SelectorNet"] if sys.platform == "linux" else [])])
def loop(request):
    made = Loop(request.param)
    yield made
    made.loop.close()


def test_a_timer_wakes_an_idle_loop_and_its_responses_are_sent(loop):
    connection = SimpleNamespace(send_out=loop.finish)
    began = loop.clock.monotonic()
    loop.after(0.005, partial(loop.turn.send, connection))

    loop.run()

    assert began + 0.005 <= loop.clock.monotonic()


def test_sockets_are_served_between_a_timer_and_the_overdue_timer_that_it_sets(loop):
    ours, theirs = socket.socketpair()
    events = []

    def first():
        theirs.send(b"x")
        loop.after(-1, second)

    def second():
        events.append("timer")
        loop.finish()

    with ours, theirs:
        loop.net.watch(ours, lambda: events.append(ours.recv(1)))
        loop.after(0, first)
        loop.run()
        loop.net.forget(ours)

    assert [b"x", "timer"] == events


def test_a_timer_in_the_distant_future_does_not_overflow_the_wait(loop):
    ours, theirs = socket.socketpair()
    received = loop.loop.create_future()
    loop.after(1e15, loop.finish)

    with ours, theirs:
        loop.net.watch(ours, lambda: received.set_result(ours.recv(1)))
        theirs.send(b"x")
        assert b"x" == loop.loop.run_until_complete(received)
        loop.net.forget(ours)


def test_closing_the_loop_releases_the_callbacks_of_its_timers(loop):
    owner = asyncio.Event()
    loop.after(LIMIT_S, owner.set)
    reference = weakref.ref(owner)
    del owner

    loop.loop.close()

    assert reference() is None
