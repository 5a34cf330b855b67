"""Blocking work in threads: each result is delivered on the loop, once, and an error delays no other result."""

from __future__ import annotations

import asyncio
import os
import sys
import threading
from collections.abc import Callable

import pytest

from kbroker.net.loop import LoopNet, new_loop
from kbroker.net.threads import LOW_PRIORITY_NICE, Bell, LoopThreads
from kbroker.turn import Turn

WAIT_S = 60


class House:
    """A loop with threads."""

    def __init__(self, *, plain: bool) -> None:
        self.turn = Turn()
        if plain:  # as on systems without epoll
            self.loop = asyncio.new_event_loop()
            self.net = LoopNet(self.loop, self.turn)
        else:
            self.loop, self.net = new_loop(self.turn)
        self.heard: list[tuple[object, BaseException | None]] = []

    def run(
        self, story: Callable[[LoopThreads], None], *, until: int
    ) -> list[tuple[object, BaseException | None]]:
        """Let `story` begin work on the loop. Return the results when there are `until` of them."""

        async def main() -> None:
            self.enough = asyncio.Event()
            self.until = until
            threads = LoopThreads(self.net)
            try:
                story(threads)
                await asyncio.wait_for(self.enough.wait(), WAIT_S)
            finally:
                threads.stop()

        with asyncio.Runner(loop_factory=lambda: self.loop) as runner:
            runner.run(main())
        return self.heard

    def done(self, result: object, error: BaseException | None) -> None:
        self.heard.append((result, error))
        if len(self.heard) == self.until:
            self.enough.set()


@pytest.fixture(params=["inside the selector", "by add_reader"])
def house(request) -> House:
    return House(plain=request.param == "by add_reader")


def test_results_are_delivered_in_the_loops_thread(house: House):
    where = []

    def done(result: object, error: BaseException | None) -> None:
        where.append(threading.current_thread())
        house.done(result, error)

    heard = house.run(lambda threads: threads.run(threading.current_thread, done), until=1)

    assert [threading.current_thread()] == where
    assert heard[0][0] is not threading.current_thread()


def test_each_result_is_delivered_once(house: House):
    def story(threads: LoopThreads) -> None:
        for number in range(500):
            threads.run(lambda number=number: number, house.done)

    heard = house.run(story, until=500)

    assert list(range(500)) == sorted(result for result, _ in heard)


def test_work_may_be_started_while_a_result_is_delivered(house: House):
    def story(threads: LoopThreads) -> None:
        def again(result: int, error: BaseException | None) -> None:
            house.done(result, error)
            if result < 200:
                threads.run(lambda: result + 1, again)

        threads.run(lambda: 1, again)

    heard = house.run(story, until=200)

    assert list(range(1, 201)) == [result for result, _ in heard]


def test_an_error_is_delivered_in_place_of_a_result(house: House):
    heard = house.run(lambda threads: threads.run(lambda: 1 // 0, house.done), until=1)

    assert isinstance(heard[0][1], ZeroDivisionError)


def test_existing_threads_do_the_work_if_the_system_refuses_more(house: House, monkeypatch):
    def story(threads: LoopThreads) -> None:
        threads.run(lambda: 0, house.done)
        with monkeypatch.context() as patch:
            patch.setattr(threading.Thread, "start", lambda thread: refuse())
            for number in range(1, 10):
                threads.run(lambda number=number: number, house.done)

    def refuse() -> None:
        raise RuntimeError("can't start new thread")

    assert list(range(10)) == sorted(result for result, _ in house.run(story, until=10))


def test_a_delivery_that_fails_does_not_stop_the_others(house: House):
    def breaks(result: object, error: BaseException | None) -> None:
        raise RuntimeError("a broken promise")

    def story(threads: LoopThreads) -> None:
        threads.run(lambda: 1, breaks)
        threads.run(lambda: 2, house.done)

    assert [(2, None)] == house.run(story, until=1)


def test_a_delivery_may_ask_for_work_at_the_end_of_the_turn(house: House):
    """The watermark rises in the wake-up that delivers the end of an fsync, without another event."""

    class Settler:
        def settle(self) -> None:
            house.done("settled", None)

        def failed(self, error: BaseException) -> None:
            house.done(None, error)

    def story(threads: LoopThreads) -> None:
        threads.run(lambda: None, lambda result, error: house.turn.settle(Settler()))

    assert [("settled", None)] == house.run(story, until=1)


def test_stop_drops_work_that_has_not_begun_and_waits_a_limited_time(house: House, monkeypatch):
    monkeypatch.setattr("kbroker.net.threads.STOP_SECONDS_MAX", 0)
    begun, go, over, ran = threading.Event(), threading.Event(), threading.Event(), []

    def hangs() -> None:
        begun.set()
        go.wait(WAIT_S)
        ran.append("first")
        over.set()

    async def main() -> None:
        threads = LoopThreads(house.net, threads_max=1)
        threads.run(hangs, lambda result, error: ran.append("delivered"))
        assert begun.wait(WAIT_S)
        threads.run(lambda: ran.append("second"), lambda result, error: None)
        threads.stop()
        threads.stop()
        go.set()
        assert over.wait(WAIT_S)
        await asyncio.sleep(0)

    with asyncio.Runner(loop_factory=lambda: house.loop) as runner:
        runner.run(main())

    assert ["first"] == ran


def test_a_closed_bell_writes_to_no_other_file():
    bell = Bell()
    bell.ring()
    bell.heard()
    bell.heard()
    bell.close()
    bell.close()

    bell.ring()

    assert -1 == bell.fileno()


def test_work_does_not_wait_behind_the_work_of_another_pool(house: House):
    freed = threading.Event()

    def story(threads: LoopThreads) -> None:
        for _ in range(10):
            threads.run(lambda: freed.wait(WAIT_S), house.done)
        threads.pool("other", 1).run(lambda: freed.set() or True, house.done)

    assert [(True, None)] * 11 == house.run(story, until=11)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has a nice value for each thread")
def test_a_pool_of_low_priority_lowers_no_other_thread(house: House):
    own = os.nice(0)

    def story(threads: LoopThreads) -> None:
        def then(result, error):
            house.done(result, error)
            threads.run(lambda: os.nice(0), house.done)

        threads.pool("low", 1, low_priority=True).run(lambda: os.nice(0), then)

    assert [(min(19, own + LOW_PRIORITY_NICE), None), (own, None)] == house.run(story, until=2)
    assert own == os.nice(0)


def test_a_pool_works_where_the_system_refuses_a_lower_priority(house: House, monkeypatch):
    def refuse(increment):
        raise PermissionError

    def story(threads: LoopThreads) -> None:
        threads.pool("low", 1, low_priority=True).run(lambda: "written", house.done)

    monkeypatch.setattr(os, "nice", refuse)

    assert [("written", None)] == house.run(story, until=1)
