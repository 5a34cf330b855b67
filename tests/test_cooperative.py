"""Cooperative work: pauses by the number of items, a round robin of several works, and jobs that wait."""

from __future__ import annotations

import pytest

from kbroker import cooperative
from kbroker.cooperative import (
    SLICE,
    Job,
    Pace,
    RoundRobin,
    counted,
    fan_out,
    in_thread,
    run_now,
    slices,
    wait,
)
from tests.support.memory_disk import Crashed
from tests.support.storage import ManualClock, ManualThreads


class Stand(RoundRobin):
    """A round robin on a clock of its own, and what its works did and raised."""

    def __init__(self) -> None:
        self.clock, self.done, self.raised = ManualClock(), [], []
        super().__init__(self.clock, self.raised.append)

    def steps(self, name: str, count: int):
        for number in range(count):
            self.done.append(f"{name}{number}")
            if number < count - 1:
                yield

    def run(self) -> None:
        while self.clock.timers:
            self.clock.advance(0)


@pytest.fixture
def work() -> Stand:
    return Stand()


def test_the_first_step_is_taken_at_once_and_the_others_in_turns(work):
    work.add(work.steps("a", 3))
    work.add(work.steps("b", 2))
    assert ["a0", "b0"] == work.done

    seen = []
    while work.clock.timers:
        work.clock.advance(0)
        seen.append(work.done[2:])
    assert [["a1"], ["a1", "b1"], ["a1", "b1", "a2"]] == seen


def test_work_that_nobody_waits_for_begins_when_it_is_its_turn(work):
    for name in "abc":
        work.add_last(work.steps(name, 2))
    assert ["a0"] == work.done

    work.run()
    assert ["a0", "a1", "b0", "c0", "b1", "c1"] == work.done


def test_work_that_raises_does_not_block_other_work(work):
    error = RuntimeError("broken")

    def broken():
        yield
        raise error

    work.add(broken())
    work.add(work.steps("a", 3))
    work.run()

    assert (["a0", "a1", "a2"], [error]) == (work.done, work.raised)


def test_a_taken_turn_blocks_other_work_until_end_turn(work):
    work.take_turn(lambda: work.done.append("taken"))
    work.add(work.steps("a", 2))
    work.run()
    assert ["taken", "a0"] == work.done

    work.end_turn()
    assert ["taken", "a0"] == work.done  # in the next iteration of the loop
    work.run()
    assert ["taken", "a0", "a1"] == work.done


def test_work_that_is_run_now_does_not_pause():
    def steps():
        yield 3
        yield None
        return "result"

    assert "result" == run_now(steps())


def test_a_step_ends_after_a_slice_of_items(monkeypatch):
    monkeypatch.setattr(cooperative, "SLICE", 3)
    pace = Pace()

    assert [False, False, True, False, True] == [pace.over(worked) for worked in (1, 1, 1, 2, 5)]
    assert [[1, 2, 3], [4]] == list(slices([1, 2, 3, 4]))


# -- jobs


def fail(error):
    raise error


def started(steps):
    """Start a job. Return it, and the list of the calls of its `done`."""
    ended = []
    job = Job(steps, ended.append)
    job.start()
    return job, ended


def test_a_job_gets_results_and_errors_at_its_yields():
    threads, callbacks, seen = ManualThreads(), [], []

    def steps():
        seen.append((yield in_thread(threads, divmod, 7, 2)))
        try:
            yield wait(lambda name, done: callbacks.append(done), "name")
        except KeyError as error:
            seen.append(error.args)

    job, ended = started(steps())
    threads.step()
    assert ([(3, 1)], [], False) == (seen, ended, job.ended)

    callbacks.pop()(KeyError("lost"))
    assert ([(3, 1), ("lost",)], [None], True) == (seen, ended, job.ended)


def test_any_error_of_a_wait_that_the_steps_do_not_catch_goes_to_done():
    threads, error = ManualThreads(), MemoryError()
    _, ended = started(each for each in [in_thread(threads, fail, error), in_thread(threads, int)])

    threads.step()

    assert ([error], []) == (ended, threads.waiting)


def test_an_expected_error_of_a_wait_that_cannot_begin_is_raised_at_the_yield():
    error = OSError("full")

    def steps():
        with pytest.raises(OSError, match="full"):
            yield wait(lambda done: fail(error))
        raise error

    assert [error] == started(steps())[1]


@pytest.mark.parametrize("error, told", [(AssertionError(), True), (Crashed(), False)])
@pytest.mark.parametrize("in_wait", [False, True])
def test_a_bug_or_a_crash_ends_a_job_and_is_raised_to_the_caller(error, told, in_wait):
    closed, ended = [], []

    def steps():
        try:
            yield wait(lambda done: fail(error)) if in_wait else fail(error)
        finally:
            closed.append(True)

    job = Job(steps(), ended.append)
    with pytest.raises(type(error)):
        job.start()

    assert ([True], [error] if told else [], True) == (closed, ended, job.ended)


def test_waits_that_end_at_once_do_not_grow_the_stack():
    assert [None] == started(wait(lambda done: done(None)) for _ in range(10_000))[1]


def test_a_cancelled_job_is_closed_at_its_wait_and_ignores_the_result():
    threads, seen = ManualThreads(), []

    def steps():
        try:
            yield in_thread(threads, int)
            seen.append("went on")
        finally:
            seen.append("closed")

    job, ended = started(steps())
    job.cancel()
    assert ["closed"] == seen

    threads.step()
    assert (["closed"], []) == (seen, ended)


@pytest.mark.parametrize("waits", [0, 1])
def test_a_job_that_is_cancelled_by_its_own_step_begins_no_further_wait(waits):
    threads, ended = ManualThreads(), []

    def steps():
        job.cancel()
        for _ in range(waits):
            yield in_thread(threads, int)

    job = Job(steps(), ended.append)
    job.start()

    assert ([], []) == (threads.waiting, ended)


def test_jobs_take_turns_in_later_iterations_of_the_loop(work):
    def steps(name):
        for number in range(2):
            yield work.next_turn
            work.done.append(f"{name}{number}")

    for name in "ab":
        started(steps(name))
    assert [] == work.done

    work.run()
    assert ["a0", "b0", "a1", "b1"] == work.done


def fanned_out(threads, works, at_most):
    def one(each):
        yield in_thread(threads, each)

    return started(each for each in [fan_out(map(one, works), at_most)])[1]


@pytest.mark.parametrize("count", [0, 2, 7])
def test_a_fan_out_does_all_jobs_and_no_more_at_a_time_than_its_limit(count):
    threads, done = ManualThreads(), []
    ended = fanned_out(threads, [lambda number=number: done.append(number) for number in range(count)], 3)

    for left in range(count, 0, -1):
        assert (min(left, 3), []) == (len(threads.waiting), ended)
        threads.step()

    assert (list(range(count)), [None]) == (done, ended)


def test_a_fan_out_begins_no_job_after_an_error_and_waits_for_those_in_progress():
    threads, first = ManualThreads(), ValueError()
    ended = fanned_out(threads, [lambda: fail(first), int, lambda: fail(OSError()), int, int], 3)

    threads.step()
    threads.step()
    assert (1, []) == (len(threads.waiting), ended)

    threads.step()
    assert ([], [first]) == (threads.waiting, ended)


def test_a_bug_in_one_job_of_a_fan_out_ends_the_job_that_waits():
    threads, error = ManualThreads(), AssertionError()

    def broken():
        yield in_thread(threads, int)
        raise error

    _, ended = started(each for each in [fan_out(iter([broken()]), 2)])
    with pytest.raises(AssertionError):
        threads.step()

    assert [error] == ended


def test_very_many_things_are_counted_in_slices():
    assert [SLICE, SLICE, 10] == list(counted(["a", "b"] * (SLICE + 5)))
    assert {"a": SLICE + 5, "b": SLICE + 5} == run_now(counted(["a", "b"] * (SLICE + 5)))
