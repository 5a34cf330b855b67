"""Long work of handlers: in a thread, one piece at a time, in the order it came."""

from __future__ import annotations

import pytest

from kbroker.cooperative import Awaited
from kbroker.server.background import BackgroundWorker
from tests.support.storage import ManualThreads


def do(background, work):
    background.run(work, (ended := Awaited()).resume)
    return ended


def test_background_work_runs_one_piece_at_a_time_in_order():
    threads, done = ManualThreads(), []
    background = BackgroundWorker(threads)
    waits = [do(background, lambda number=number: done.append(number)) for number in range(3)]

    assert 1 == len(threads.waiting)
    for number in range(3):
        assert threads.step()
        assert (list(range(number + 1)), number + 1) == (done, sum(wait.ended for wait in waits))
    assert not threads.step()


def test_an_error_of_background_work_reaches_its_caller_alone():
    threads, done = ManualThreads(), []
    background = BackgroundWorker(threads)
    failing = do(background, lambda: [][1])
    following = do(background, lambda: done.append(1))
    while threads.step():
        pass

    with pytest.raises(IndexError):
        failing.result()
    assert (None, [1]) == (following.result(), done)
