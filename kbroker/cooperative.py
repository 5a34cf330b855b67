"""Cooperative multitasking, which lets long work share the event loop with client requests.

Long work is written as a generator. It yields either the number of items that it has processed, or a `Wait` for an
operation such as a disk read. An item is a unit of one to five microseconds of work.

A `Job` runs one generator in steps. Once a step has reached SLICE items or STEP_SECONDS, the job pauses in a `Queue`
at that `yield`. The broker's one `Scheduler` resumes the paused jobs in later iterations of the loop. No other module
pauses such a generator. docs/internals/scheduling.md has an example.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Generator, Hashable, Iterable, Iterator
from contextlib import closing
from functools import partial
from itertools import islice
from math import inf
from typing import Any, Final, Generic, NamedTuple, ParamSpec, Protocol, TypeVar, TypeVarTuple

T = TypeVar("T")
Y = TypeVar("Y")
K = TypeVar("K", bound=Hashable)
P = ParamSpec("P")
Ts = TypeVarTuple("Ts")


# A completion callback, which receives the operation's error, or None on success.
Done = Callable[[BaseException | None], None]
# A completion callback, which is called with (result, None) or (None, error).
Resume = Callable[[Any, BaseException | None], None]
# A function that starts an operation, and calls the given `Resume` on completion, possibly before it returns.
Wait = Callable[[Resume], None]


class _Timed(NamedTuple):
    clock: Clock
    seconds: float
    wait: Wait | None  # None for a plain sleep


# A pausable computation. It yields the number of items processed since its last `yield`, and may be paused there.
Work = Generator[int, None, T]
# A pausable computation that may also yield a `Wait`. That `yield` returns the operation's result, or raises its error.
Steps = Generator[int | Wait | _Timed, Any, T]

# A job pauses after SLICE items or STEP_SECONDS. These limits are also the scheduler's budget per loop iteration. An item
# is one to five microseconds of work. The time limit is not enough where the clock hardly moves, as in tests, or for work
# whose cost arises only after the step.
SLICE = 1000
STEP_SECONDS = 0.005
# Each `yield` reads the clock, so a loop over very cheap items adds up this many before it yields.
ITEMS_PER_YIELD: Final = 100
# Reading, checking or copying this many bytes counts as one item of work.
ITEM_BYTES: Final = 1024
# A generator yields this item count to force a pause.
PAUSE: Final = 1 << 29
# The result of a wait that has timed out.
TIMED_OUT: Final = object()

QUEUES: Final = ("requests", "replication", "shards", "groups", "transactions", "background")


def is_large(items: int) -> bool:
    """Return whether this many items of work exceed the limit of one job step."""
    return items > SLICE


def items_per_step(weight: int) -> int:
    """Return how many items fit in one job step, if each costs `weight` times as much as a usual item."""
    return max(SLICE // weight, 1)


def slices(items: list[T], weight: int = 1) -> Iterator[list[T]]:
    """Split `items` into lists that each fit in one job step.

    `weight` is an item's cost as a multiple of the usual cost.
    """
    size = items_per_step(weight)
    return (items[at : at + size] for at in range(0, len(items), size))


def weighed_slices(items: Iterable[T], weight_of: Callable[[T], int]) -> Iterator[list[T]]:
    """Split `items` into lists that each fit in one job step, using `weight_of` for the cost of each item.

    An item that costs more than a step gets its own list.
    """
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
    """Count the occurrences of each item, with pauses for a large input."""
    left, times = iter(items), Counter[K]()
    while some := list(islice(left, SLICE)):
        times.update(some)
        yield len(some)
    return times


def run_now(work: Work[T]) -> T:
    """Run `work` to completion without pausing, and return its result."""
    try:
        while True:
            next(work)
    except StopIteration as end:
        result: T = end.value
        return result


def begin_now(work: Work[T], steps: int) -> T | None:
    """Run `work` without pausing, until it has done `steps` times SLICE items. One `yield` counts as at most SLICE.

    Return its result, or None if it has not finished.
    """
    items_left = steps * SLICE
    try:
        while items_left > 0:
            items_left -= min(next(work), SLICE)
    except StopIteration as end:
        result: T = end.value
        return result
    return None


def as_long_as(holds: Callable[[], bool], steps: Generator[Y, Any, T]) -> Generator[Y, Any, T | None]:
    """Run the generator `steps` while `holds()` is true, and return its result.

    The condition is checked at the start and after each `yield`. If it is false, close the generator and return None.
    """
    result, error = None, None
    with closing(steps):
        while holds():
            try:
                yielded = steps.send(result) if error is None else steps.throw(error)
            except StopIteration as end:
                found: T = end.value
                return found
            try:
                result, error = (yield yielded), None
            except Exception as raised:  # noqa: BLE001 - it is raised in the steps
                error = raised
    return None


class Clock(Protocol):
    """The event loop's clock and timers."""

    def monotonic(self) -> float: ...

    def call_at(self, when: float, call: Callable[[], None]) -> Any: ...


class Scheduler:
    """Resumes the paused jobs of one broker, within one shared budget of items and time per loop iteration.

    The queue that has waited longest runs first, so that no queue can starve another. The `broken` callback receives
    the queue's name and the error if a job fails and has no other handler. The other jobs continue.
    """

    def __init__(self, clock: Clock, broken: Callable[[str, BaseException], None]) -> None:
        self.now = clock.monotonic
        self.broken = broken
        self.clock = clock
        self._is_due = False  # whether `_iteration` is scheduled or running
        self.items = 0  # the total items of work that all jobs have done
        self.seconds = 0.0
        self.queues = [Queue(name, self) for name in QUEUES]  # in the order in which they will run next
        self.requests, self.replication, self.shards, self.groups, self.transactions, self.background = (
            self.queues
        )

    def wake(self) -> None:
        """Schedule the paused jobs to run in the next iteration of the loop."""
        if not self._is_due:
            self._is_due = True
            self.clock.call_at(self.now(), self._iteration)

    def _iteration(self) -> None:
        try:
            self._spend_budget()
        finally:
            self._is_due = False
            if any(queue.waiting for queue in self.queues):
                self.wake()

    def _spend_budget(self) -> None:
        """Run one step of each paused job, until this loop iteration's budget of items or time is spent.

        A step is never cut short, so the last step may exceed the budget.
        """
        items_max, until = self.items + SLICE, self.now() + STEP_SECONDS
        for queue, count in [(queue, len(queue.waiting)) for queue in self.queues if queue.waiting]:
            self.queues.remove(queue)
            self.queues.append(queue)
            for _ in range(count):
                try:
                    queue.waiting.popleft()()
                except Exception as error:  # noqa: BLE001 - an error boundary: the other jobs go on
                    self.broken(queue.name, error)
                self.items += 1
                if self.items >= items_max or self.now() >= until:
                    return


class Queue:
    """A FIFO queue of the paused jobs of one kind, such as requests or replication."""

    __slots__ = ("name", "scheduler", "seconds", "waiting")

    def __init__(self, name: str, scheduler: Scheduler) -> None:
        self.name = name
        self.scheduler = scheduler
        # The total run time of this queue's jobs, including steps that ran immediately without being queued.
        self.seconds = 0.0
        self.waiting: deque[Callable[[], None]] = deque()

    def add(self, steps: Steps[None]) -> None:
        """Start a fire-and-forget job. If it fails, its error is passed to `Scheduler.broken`."""
        Job(steps, self, self.report, expected=(Exception,)).start()

    def add_last(self, steps: Steps[None]) -> None:
        """Start a fire-and-forget job after the jobs that are already queued, or immediately if the queue is empty."""
        if self.waiting:
            self.later(partial(self.add, steps))
        else:
            self.add(steps)

    def later(self, step: Callable[[], None]) -> None:
        """Queue `step` to be called after the jobs that are already queued, in a later iteration of the loop."""
        self.waiting.append(step)
        self.scheduler.wake()

    def report(self, error: BaseException | None) -> None:
        """Pass a job's error to `Scheduler.broken`. Do nothing if `error` is None."""
        if error is not None:
            self.scheduler.broken(self.name, error)


def _ignore(error: BaseException | None) -> None:
    """Ignore a job's outcome. This is the default `done` callback."""


class Job(Generic[T]):
    """Runs one generator on the event loop, in steps that end once they reach SLICE items or STEP_SECONDS of run time.

    The first step runs immediately in `start`, and the job also continues immediately when a wait completes. When a
    step reaches its limit, the job pauses in `queue`.

    `done` receives None when the generator returns, or the error that it raised. An error that is not `expected` and
    did not come from a wait is a bug, so it is also raised to the caller that resumed the job. If such an error is not
    an `Exception`, it is only raised, and `done` is not called.
    """

    __slots__ = (
        "_done",
        "_expected",
        "_is_asleep",
        "_items_before",
        "_on_ready",
        "_outcome",
        "_queue",
        "_seconds_before",
        "_stepping",
        "_steps",
        "_timer",
        "ended",
        "items",
        "result",
        "seconds",
    )

    result: T  # the generator's return value, set only once it has returned

    def __init__(
        self,
        steps: Steps[T],
        queue: Queue,
        done: Done = _ignore,
        *,
        expected: tuple[type[BaseException], ...] = (OSError,),
    ) -> None:
        self._steps = steps
        self._queue = queue
        self._done = done
        self._expected = expected
        self._on_ready: Callable[[], None] | None = None
        # The job's timer, which is set only during a sleep or a wait with a timeout.
        self._timer: Any = None
        # `ended` is also true after `cancel`.
        self.ended = self._stepping = self._is_asleep = False
        # The items of work done in total, and the items done before the current step.
        self.items = self._items_before = 0
        self.seconds = self._seconds_before = 0.0
        # The result and error to resume the generator with, or None while a wait is in progress.
        self._outcome: tuple[Any, BaseException | None] | None = (None, None)

    def report_to(self, done: Done, on_ready: Callable[[], None] | None = None) -> None:
        """Replace the `done` callback.

        If `on_ready` is given, a completed wait calls `on_ready` instead of resuming the job. The job's owner must then
        call `step`.
        """
        self._done, self._on_ready = done, on_ready

    def cancel(self) -> None:
        """Close the generator at its current `yield`, or at its next `yield` if it is running. `done` is not called."""
        self.ended, self._done, self._on_ready = True, _ignore, None
        self._cancel_timer()
        if not self._stepping:
            # Close explicitly, because a compiled generator does not run its `finally` blocks when it is only dropped.
            self._steps.close()

    def wake(self) -> None:
        """End the job's `sleep` now, and begin a new step. Do nothing if the job does not sleep."""
        if self._is_asleep:
            self._time_over()

    def step(self) -> None:
        """Run the generator until it returns, reaches the step's limit, or yields a wait that does not complete
        immediately.
        """
        scheduler, failure = self._queue.scheduler, None
        began, charged = scheduler.now(), scheduler.seconds
        self._stepping, has_returned, error = True, False, None
        try:
            # This loop handles waits that complete immediately, because resuming recursively would grow the stack.
            while self._outcome is not None and not self.ended:
                (result, error), self._outcome = self._outcome, None
                yielded = self._steps.send(result) if error is None else self._steps.throw(error)
                if not self._go_on(yielded, began):
                    break
        except StopIteration as end:
            self.result, has_returned = end.value, True
        except BaseException as raised:  # noqa: BLE001 - it is raised again below, unless it is expected
            failure = raised
        seconds = scheduler.now() - began
        # Exclude the time of jobs that ran nested in this step, because they have already been charged.
        own_seconds = seconds - (scheduler.seconds - charged)
        self._queue.seconds += own_seconds
        scheduler.seconds += own_seconds
        self.seconds += seconds
        self._stepping = False
        if has_returned or failure is not None or self.ended:
            self._end(failure, is_expected=failure is error or isinstance(failure, self._expected))

    start = step  # runs the first step, so call `start` only once

    def _go_on(self, yielded: int | Wait | _Timed, began: float) -> bool:
        """Advance the generator while it yields item counts, and start the first wait that it yields.

        Return False if the step reached its limit first, in which case the job has been queued.
        """
        steps, scheduler, items = self._steps, self._queue.scheduler, self.items
        now, until = scheduler.now, began + STEP_SECONDS - (self.seconds - self._seconds_before)
        items_max = self._items_before + SLICE
        try:
            while isinstance(yielded, int) and not self.ended:
                items += yielded
                if items >= items_max or now() >= until:
                    items = self._items_before = items - (PAUSE if yielded == PAUSE else 0)
                    self._outcome, self._seconds_before = (None, None), self.seconds + now() - began
                    scheduler.items += SLICE
                    self._queue.later(self.step)
                    return False
                yielded = next(steps)
        finally:
            scheduler.items += items - self.items
            self.items = items
        if isinstance(yielded, int) or self.ended:
            return True
        try:
            if isinstance(yielded, _Timed):
                self._begin_timed(yielded)
            else:
                yielded(self._resume)
        # Raise the error inside the generator, as if the wait had failed with it.
        except self._expected as error:
            self._cancel_timer()
            self._outcome = None, error
        return True

    def _begin_timed(self, timed: _Timed) -> None:
        self._timer = timed.clock.call_at(timed.clock.monotonic() + timed.seconds, self._time_over)
        if timed.wait is None:
            self._is_asleep = True
        else:
            timed.wait(partial(self._resume_in_time, self._timer))

    def _resume_in_time(self, timer: object, result: Any, error: BaseException | None) -> None:
        # Ignore a result that arrives after the timeout, because the job has already continued.
        if timer is self._timer:
            self._cancel_timer()
            self._resume(result, error)

    def _time_over(self) -> None:
        self._cancel_timer()
        self._items_before, self._seconds_before = self.items, self.seconds
        self._resume(TIMED_OUT, None)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer, self._is_asleep = None, False

    def _resume(self, result: Any, error: BaseException | None) -> None:
        self._outcome = result, error
        if not (self._stepping or self.ended):
            (self._on_ready or self.step)()

    def _end(self, error: BaseException | None, *, is_expected: bool) -> None:
        done = self._done
        self.cancel()
        if error is None or is_expected or isinstance(error, Exception):
            done(error)
        if error is not None and not is_expected:
            raise error


class JobGroup:
    """A small set of jobs that have one owner and are cancelled together. Their errors are passed to `Scheduler.broken`."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._jobs: list[Job[None]] = []
        self._cancelled = False

    def start(self, steps: Steps[None]) -> Job[None]:
        """Start a job, unless the group is cancelled."""
        job = Job(steps, self._queue, self._queue.report, expected=(Exception,))
        self._jobs = [each for each in self._jobs if not each.ended] + [job]
        (job.cancel if self._cancelled else job.start)()
        return job

    def every(self, seconds: float, do_round: Callable[[], Steps[None] | None]) -> Job[None]:
        """Start a job that repeatedly sleeps for `seconds` and then runs `do_round`.

        A failed round does not stop the job.
        """

        def pause() -> Steps[None]:
            yield sleep(self._queue.scheduler.clock, seconds)

        return self.start(self._repeat(pause, do_round))

    def on_event(
        self, event: Event, do_round: Callable[[], Steps[None] | None], seconds_max: Callable[[], float]
    ) -> Job[None]:
        """Start a job that runs `do_round` whenever `event` is set, or after waiting `seconds_max()` for it.

        A failed round does not stop the job.
        """
        return self.start(self._repeat(lambda: event.wait(seconds_max()), do_round))

    def _repeat(
        self, pause: Callable[[], Steps[object]], do_round: Callable[[], Steps[None] | None]
    ) -> Steps[None]:
        while True:
            yield from pause()
            try:
                yield from do_round() or ()
            except Exception as error:  # noqa: BLE001 - an error boundary: the next round runs
                self._queue.report(error)

    def cancel(self) -> None:
        """Cancel the group's jobs, including any that are started later."""
        self._cancelled = True
        for job in self._jobs:
            job.cancel()


class Awaited(Generic[T]):
    """A future for jobs. Pass it as a callback, and wait for its value with `value = yield from awaited`."""

    __slots__ = ("_then", "ended", "error", "value")

    def __init__(self) -> None:
        self.ended = False
        self.value: T
        self.error: BaseException | None = None
        self._then: Callable[[], object] | None = None

    def __call__(self, value: T) -> None:
        """Complete the future with a value."""
        self.resume(value, None)

    def fail(self, error: BaseException) -> None:
        """Complete the future with an error, which is raised in the waiting job."""
        self.resume(None, error)

    def resume(self, value: Any, error: BaseException | None) -> None:
        """Complete the future with a value or an error. Do nothing if it is already complete."""
        if not self.ended:
            self.ended, self.value, self.error = True, value, error
            then, self._then = self._then, None
            if then is not None:
                then()

    def then(self, call: Callable[[], object]) -> None:
        """Call `call` once the future is complete, or now if it already is. Only the latest callback is kept."""
        if self.ended:
            call()
        else:
            self._then = call

    def result(self) -> T:
        """Return the value of the completed future, or raise its error."""
        if self.error is not None:
            raise self.error
        return self.value

    def __iter__(self) -> Steps[T]:
        if not self.ended:
            yield self._wait
        return self.result()

    def _wait(self, resume: Resume) -> None:
        self.then(partial(resume, None, None))


class Event:
    """Notifies one job that there is work. The event stays set until `wait` clears it, so a busy job misses nothing.

    The job resumes in a later iteration of the loop, because the caller of `set` may be in the middle of a state
    change.
    """

    __slots__ = ("_queue", "_resume", "is_set")

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._resume: Resume | None = None
        self.is_set = False

    def set(self) -> None:
        """Wake the waiting job. If the job is not waiting, its next `wait` does not block."""
        self.is_set, resume, self._resume = True, self._resume, None
        if resume is not None:
            self._queue.later(partial(resume, None, None))

    def wait(self, seconds: float = inf) -> Steps[bool]:
        """Wait until the event is set, but no longer than `seconds`. Return whether it was set, and clear it."""
        try:
            yield with_timeout(self._queue.scheduler.clock, seconds, self._begin_wait)
        finally:
            self._resume = None
        was_set, self.is_set = self.is_set, False
        return was_set

    def _begin_wait(self, resume: Resume) -> None:
        self._resume = resume
        if self.is_set:
            self.set()


class JobSemaphore:
    """A semaphore for jobs, with `count` permits. A job that waits for a permit uses no scheduler time.

    Permits are granted round-robin across users, and in arrival order among the jobs of one user.
    """

    __slots__ = ("__weakref__", "_free", "_waiting", "queue")

    def __init__(self, count: int, queue: Queue) -> None:
        self._free = count
        self.queue = queue
        # The waiting jobs of each user. The first user in the dict gets the next permit.
        self._waiting: dict[str, OrderedDict[object, Resume]] = {}

    def holding(self, steps: Steps[T], user: str = "") -> Steps[T]:
        """Run `steps` while holding a permit, and return their result."""
        yield from self.take(user)
        try:
            return (yield from steps)
        finally:
            self.leave()

    def take(self, user: str = "") -> Steps[None]:
        """Acquire a permit, waiting if none is free. The caller must release it with `leave`."""
        if self._free:
            self._free -= 1
            return
        ticket = object()
        try:
            yield partial(self._line_up, user, ticket)
        finally:
            line = self._waiting.get(user)
            # The ticket is still in the user's queue only if the job was cancelled while waiting. Remove it in that case.
            if line and line.pop(ticket, None) is not None and not line:
                del self._waiting[user]

    def leave(self) -> None:
        """Release a permit. It becomes available in a later iteration of the loop."""
        self.queue.later(self._hand_on)

    def _line_up(self, user: str, ticket: object, resume: Resume) -> None:
        self._waiting.setdefault(user, OrderedDict())[ticket] = resume

    def _hand_on(self) -> None:
        if not self._waiting:
            self._free += 1
            return
        user = next(iter(self._waiting))
        line = self._waiting.pop(user)
        _, resume = line.popitem(last=False)
        if line:
            self._waiting[user] = line
        resume(None, None)


class Threads(Protocol):
    """Threads for blocking work."""

    def run(self, work: Callable[[], Any], done: Resume) -> None: ...


def in_thread(threads: Threads, work: Callable[P, object], *args: P.args, **kwargs: P.kwargs) -> Wait:
    """Return a wait that runs `work(*args, **kwargs)` in a thread, and completes with its result or error."""
    return partial(threads.run, partial(work, *args, **kwargs))


def wait(begin: Callable[[*Ts, Done], None], *args: *Ts) -> Wait:
    """Return a wait for `begin(*args, done)`, which calls `done` with its error or None."""
    return lambda resume: begin(*args, partial(resume, None))


def wait_for_value(begin: Callable[[*Ts, Callable[[Any], None]], object], *args: *Ts) -> Wait:
    """Return a wait for `begin(*args, then)`, which calls `then` with the wait's result."""

    def begin_wait(resume: Resume) -> None:
        begin(*args, lambda value: resume(value, None))

    return begin_wait


def result_or_error(begin: Callable[[*Ts, Resume], None], *args: *Ts) -> Wait:
    """Return a wait for `begin(*args, resume)` that returns an error as its result instead of raising it."""
    return lambda resume: begin(*args, lambda result, error: resume(result if error is None else error, None))


def sleep(clock: Clock, seconds: float) -> _Timed:
    """Return a wait that completes after `seconds`. Cancelling the job also cancels the timer."""
    return _Timed(clock, seconds, None)


def with_timeout(clock: Clock, seconds: float, wait: Wait) -> Wait | _Timed:
    """Add a timeout to `wait`. If it has not completed after `seconds`, the result is TIMED_OUT.

    The operation itself continues, and its late result is ignored. The timer is cancelled when the wait completes or
    the job is cancelled.
    """
    return wait if seconds == inf else _Timed(clock, seconds, wait)


def fan_out(jobs: Iterator[Steps[None]], at_most: int, queue: Queue) -> Wait:
    """Return a wait that runs all `jobs`, with up to `at_most` of them running at a time.

    After an error, no further job is started. The wait fails with the first error once the running jobs have finished.
    """
    # The error or None of each finished lane. A lane runs jobs one after another.
    outcomes: list[BaseException | None] = []

    def lane() -> Steps[None]:
        while not any(outcomes) and (steps := next(jobs, None)) is not None:
            yield from steps

    def lane_ended(resume: Resume, error: BaseException | None) -> None:
        outcomes.append(error)
        if len(outcomes) == at_most:
            resume(None, next(filter(None, outcomes), None))

    def begin(resume: Resume) -> None:
        for _ in range(at_most):
            Job(lane(), queue, partial(lane_ended, resume)).start()

    return begin
