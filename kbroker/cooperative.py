"""Cooperative work: generators that pause, so that the event loop serves others between their steps.

A step lasts some milliseconds. The caller of the work decides what a pause is: another iteration of the loop, or nothing
where nobody else waits. A `Job` pauses for threads and callbacks. Knows nothing of ours, and nothing of what the work is.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Awaitable, Callable, Generator, Hashable, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Any, ParamSpec, Protocol, TypeVar, TypeVarTuple

T = TypeVar("T")
K = TypeVar("K", bound=Hashable)
P = ParamSpec("P")
Ts = TypeVarTuple("Ts")

# Work in steps: each `yield` is a pause, `return` is the result. Some work yields how much it has done since the last
# pause, and leaves the decision to `Pace.all_of` or `TimedSteps`. That of a request may yield something to wait for.
Work = Generator[Any, None, T]

Done = Callable[[BaseException | None], None]
Resume = Callable[[Any, BaseException | None], None]  # takes a result, or an error
# Begins something, and calls its argument once that has ended: later, or at once.
Wait = Callable[[Resume], None]
# The steps of a `Job`. Each `yield` of a wait returns the wait's result, or raises its error.
Steps = Generator[Wait, Any, T]

# Items (groups, names, partitions, offsets) in one step: one to five milliseconds. Read in this module alone.
SLICE = 1000
# Time after which a step of `TimedSteps` ends, however few its items were.
STEP_SECONDS = 0.005


def run_now(work: Work[T]) -> T:
    """Do the work to its end without a pause, and return its result."""
    while True:
        try:
            next(work)
        except StopIteration as end:
            result: T = end.value
            return result


class _NextIteration:
    """An awaitable that resumes in the next iteration of the event loop."""

    def __await__(self) -> Generator[None, None, None]:
        yield  # a bare yield in a task is asyncio's "again in the next iteration"


def breathe() -> Awaitable[None]:
    """Let the loop serve others, then go on."""
    return _NextIteration()


def is_large(items: int) -> bool:
    """Tell whether so many items take more than one step."""
    return items > SLICE


def items_per_step(weight: int) -> int:
    """Return how many items make a step, if each takes as long as `weight` usual ones."""
    return max(SLICE // weight, 1)


def slices(items: list[T], weight: int = 1) -> Iterator[list[T]]:
    """Yield the items in parts of one step each. Each of them takes as long as `weight` usual items."""
    size = items_per_step(weight)
    return (items[at : at + size] for at in range(0, len(items), size))


def weighed_slices(items: Iterable[T], weight_of: Callable[[T], int]) -> Iterator[list[T]]:
    """Yield items of different weights in parts of one step each. One that is heavier than a step is a part by itself."""
    some: list[T] = []
    room = SLICE
    for item in items:
        weight = weight_of(item)
        if some and weight > room:
            yield some
            some, room = [], SLICE
        some.append(item)
        room -= weight
    if some:
        yield some


def counted(items: Iterable[K]) -> Work[Counter[K]]:
    """Count how often each item comes. Yields how many it has counted."""
    left, times = iter(items), Counter[K]()
    while some := list(islice(left, SLICE)):
        times.update(some)
        yield len(some)
    return times


class TimedSteps:
    """Takes work in steps that end by their cost. The work yields how many items it has done, as often as it can.

    A step ends after STEP_SECONDS, or after SLICE items: the clocks of tests and simulations hardly move.
    """

    __slots__ = ("_began", "_items_before", "_now", "_seconds", "_seconds_before", "items", "work")

    def __init__(self, work: Work[Any], now: Callable[[], float]) -> None:
        self.work = work
        self._now = now
        self.items = self._items_before = 0  # of all steps, and of those before this one
        self._seconds = self._seconds_before = 0.0
        self._began: float | None = None  # of the call of `take` that is under way

    @property
    def seconds(self) -> float:
        """The time that the work has taken so far."""
        return self._seconds + (0.0 if self._began is None else self._now() - self._began)

    def go_on_with(self, work: Work[Any]) -> None:
        """Take other work from now on, within the same step."""
        self.work = work

    def take(self) -> Any:
        """Go on until the step is over, and return None; StopIteration at the end of the work.

        Anything else that the work yields is returned, and the step goes on with the next call.
        """
        work, now, items = self.work, self._now, self.items
        began = self._began = now()
        items_max = self._items_before + SLICE
        until = began + STEP_SECONDS - (self._seconds - self._seconds_before)
        try:
            while type(yielded := next(work)) is int:
                self.items = items = items + yielded
                if items >= items_max or now() >= until:
                    yielded = None
                    break
        finally:
            self._seconds += now() - began
            self._began = None
        if yielded is None:
            self._items_before, self._seconds_before = items, self._seconds
        return yielded


class Pace:
    """Counts the items that were worked on, and says when a step is over."""

    __slots__ = ("_left",)

    def __init__(self) -> None:
        self._left = SLICE

    def over(self, worked: int = 1) -> bool:
        """Count `worked` more items; tell whether to pause now."""
        self._left -= worked
        if self._left > 0:
            return False
        self._left = SLICE
        return True

    def all_of(self, work: Work[T]) -> Work[T]:
        """Return the result of work that yields how many items it has done since its last pause."""
        while True:
            try:
                worked = next(work)
            except StopIteration as end:
                result: T = end.value
                return result
            if self.over(worked):
                yield


class Clock(Protocol):
    """The loop's time."""

    def monotonic(self) -> float: ...

    def call_at(self, when: float, call: Callable[[], None]) -> Any: ...


class RoundRobin:
    """Several works that share the loop: of all of them together one step in each iteration, each in its turn.

    Work that has to wait for a callback in the middle of a step takes its turn by `take_turn` and `end_turn`.
    """

    __slots__ = ("_broken", "_busy", "_clock", "_queue")

    def __init__(self, clock: Clock, broken: Callable[[Exception], None]) -> None:
        self._clock = clock
        self._broken = broken  # told what a work raised; the others go on
        self._queue: deque[Callable[[], None]] = deque()
        self._busy = False  # somebody has the turn, or is about to

    def add(self, work: Iterator[Any]) -> None:
        """Take the first step now, and each other one when it is its turn."""
        if self._has_more(work):
            self._queue.append(partial(self._step, work))
            if not self._busy:
                self._busy = True
                self._call_next()

    def add_last(self, work: Iterator[Any]) -> None:
        """Take the first step, too, when it is its turn: for work that nobody waits for."""
        self.take_turn(partial(self._step, work))

    def next_turn(self, resume: Resume) -> None:
        """A `Wait` for a turn in a later iteration of the loop. The turn lasts until the job waits again."""

        def step() -> Iterator[None]:
            yield
            resume(None, None)

        self.add(step())

    def take_turn(self, call: Callable[[], None]) -> None:
        """Call `call` when nobody else has the turn, at once if nobody has it now; it lasts until `end_turn`."""
        if self._busy:
            self._queue.append(call)
        else:
            self._busy = True
            call()

    def end_turn(self) -> None:
        """Give the turn to the next one, in the next iteration of the loop."""
        if self._queue:
            self._call_next()
        else:
            self._busy = False

    def _call_next(self) -> None:
        self._clock.call_at(self._clock.monotonic(), self._queue.popleft())

    def _step(self, work: Iterator[Any]) -> None:
        if self._has_more(work):
            self._queue.append(partial(self._step, work))
        self.end_turn()

    def _has_more(self, work: Iterator[Any]) -> bool:
        """Take a step; tell whether there are more."""
        try:
            for _ in work:
                return True
        except Exception as error:  # noqa: BLE001 - a door: the others are worked on
            self._broken(error)
        return False


class Places:
    """A limit on the jobs that do something at a time. The others wait in the order of their arrival."""

    __slots__ = ("__weakref__", "_free", "_turns", "_waiting")

    def __init__(self, count: int, turns: RoundRobin) -> None:
        self._free = count
        self._turns = turns
        self._waiting: deque[Resume] = deque()

    def take(self, resume: Resume) -> None:
        """A `Wait` for a place. The job must not be cancelled meanwhile."""
        if self._free:
            self._free -= 1
            resume(None, None)
        else:
            self._waiting.append(resume)

    def leave(self) -> None:
        """Give a place to the next job, in a later iteration of the loop."""
        if self._waiting:
            self._turns.next_turn(self._waiting.popleft())
        else:
            self._free += 1


class Threads(Protocol):
    """Threads for blocking work."""

    def run(self, work: Callable[[], Any], done: Resume) -> None: ...


def in_thread(threads: Threads, work: Callable[P, object], *args: P.args, **kwargs: P.kwargs) -> Wait:
    """Return a wait for `work`, which a thread does."""
    return partial(threads.run, partial(work, *args, **kwargs))


def wait(begin: Callable[[*Ts, Done], None], *args: *Ts) -> Wait:
    """Return a wait for `begin(*args, done)`, which calls `done` with its error or None."""
    return lambda resume: begin(*args, partial(resume, None))


class Job:
    """Steps that wait for threads and callbacks, written from top to bottom.

    `done` gets None at the end, or the error that ended the steps. An error of their own that is not `expected` is a
    bug: it is also raised to whoever resumed the job. A BaseException is only raised.
    """

    __slots__ = ("_done", "_expected", "_outcome", "_stepping", "_steps", "ended")

    def __init__(
        self,
        steps: Steps[None],
        done: Done = lambda error: None,
        *,
        expected: tuple[type[Exception], ...] = (OSError,),
    ) -> None:
        self._steps = steps
        self._done = done
        self._expected = expected
        self._stepping = False
        self._outcome: tuple[Any, BaseException | None] | None = None  # of a wait, for the next step
        self.ended = False  # or cancelled

    def start(self) -> None:
        """Take the steps up to the first wait that does not end at once. Call it once."""
        self._resume(None, None)

    def cancel(self) -> None:
        """Close the steps at their present wait, or at their next one if they are running. `done` is not called."""
        self.ended = True
        if not self._stepping:
            self._steps.close()

    def _resume(self, result: Any, error: BaseException | None) -> None:
        self._outcome = result, error
        if self._stepping or self.ended:
            return  # the loop below takes a wait that ends at once, so that the stack does not grow
        self._stepping = True
        try:
            while self._outcome is not None and not self.ended:
                (result, error), self._outcome = self._outcome, None
                begin = self._steps.send(result) if error is None else self._steps.throw(error)
                if not self.ended:
                    self._begin(begin)
        except StopIteration:
            self._end(None)
        except BaseException as raised:
            if raised is error or isinstance(raised, self._expected):
                return self._end(raised)
            if isinstance(raised, Exception):
                self._end(raised)
            self.ended = True
            raise
        finally:
            self._stepping = False
            if self.ended:
                self._steps.close()

    def _begin(self, begin: Wait) -> None:
        try:
            begin(self._resume)
        except self._expected as error:  # the steps may catch it, as if the wait had ended with it
            self._outcome = None, error

    def _end(self, error: BaseException | None) -> None:
        if not self.ended:
            self.ended = True
            self._done(error)


def fan_out(jobs: Iterator[Steps[None]], at_most: int) -> Wait:
    """Return a wait for all `jobs`, of which `at_most` run at a time. The next one is taken when one has ended.

    After an error none is begun. The wait ends with the first error once those in progress have ended.
    """
    outcomes: list[BaseException | None] = []  # of the lanes that have ended

    def lane() -> Steps[None]:
        while not any(outcomes) and (steps := next(jobs, None)) is not None:
            yield from steps

    def lane_ended(resume: Resume, error: BaseException | None) -> None:
        outcomes.append(error)
        if len(outcomes) == at_most:
            resume(None, next(filter(None, outcomes), None))

    def begin(resume: Resume) -> None:
        for _ in range(at_most):
            Job(lane(), partial(lane_ended, resume)).start()

    return begin
