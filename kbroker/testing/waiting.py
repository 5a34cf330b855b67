"""The polling loop of the waits, and their awaitable form.

An awaited wait runs the blocking wait in a thread of its own, so that the test's event loop keeps running the
application. Cancelling the task ends the thread at its next pause. The loop uses no clock that a test may have patched.
"""

from __future__ import annotations

import _thread
import posix
import sys
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, TypeVar, cast

from kbroker.testing.messages import CALL_SECONDS_MAX

__tracebackhide__ = True

T = TypeVar("T")

PAUSE_SECONDS = 0.01
# The advice for a consumer that started too late, in a blocking test and in an async test.
WAIT_FIRST = "Call `wait_for_consumer` before producing."
AWAIT_FIRST = "Await `wait_for_consumer_async` before producing."

# In the thread of an awaited wait, a lock that is released when the task is cancelled.
_cancellation: ContextVar[_thread.LockType] = ContextVar("cancellation")
# The latest coroutines of `awaitable` in the running pytest test, with the names of their methods.
_created: deque[tuple[str, Coroutine[Any, Any, Any]]] = deque(maxlen=100)


def poll(look: Callable[[], T], timeout: float, pause_max: float) -> T:
    """Call `look` until its result is true or `timeout` seconds have passed. Return its last result.

    The pause between two calls grows from `PAUSE_SECONDS` to `pause_max`.
    """
    if not isinstance(timeout, int | float) or not 0 <= timeout < float("inf"):
        raise ValueError(f"timeout={timeout!r}: give a number of seconds, 0 or more")
    deadline = posix.times().elapsed + timeout
    cancellation = _cancellation.get(None) or _held_lock()
    pause = PAUSE_SECONDS
    while not (found := look()) and posix.times().elapsed < deadline:
        if cancellation.acquire(timeout=pause):
            raise InterruptedError("The wait was cancelled.")
        pause = min(2 * pause, pause_max)
    return found


def poll_reason(why_not: Callable[[], str], timeout: float, pause_max: float) -> str:
    """Call `why_not` until it returns "" or `timeout` seconds have passed. Return its last result."""
    why = ""

    def is_done() -> bool:
        nonlocal why
        why = why_not()
        return not why

    poll(is_done, timeout, pause_max)
    return why


def wait_until(look: Callable[[], T | None], failure: str, pause_max: float) -> T:
    """Return the first true result of `look`. After the time limit of a call, raise TimeoutError with `failure`."""
    if not (found := poll(look, CALL_SECONDS_MAX, pause_max)):
        raise TimeoutError(f"{failure} after {CALL_SECONDS_MAX:.0f} s")
    return found


def _held_lock() -> _thread.LockType:
    lock = _thread.allocate_lock()
    lock.acquire()
    return lock


def running_library() -> str | None:
    """Return "asyncio" or "trio" if this thread runs that library's event loop."""
    with suppress(KeyError, RuntimeError):
        sys.modules["trio"].lowlevel.current_task()
        return "trio"
    with suppress(KeyError, RuntimeError):
        sys.modules["asyncio"].get_running_loop()
        return "asyncio"
    return None


def is_awaited() -> bool:
    """Return whether this thread runs the blocking wait of an async wait."""
    return _cancellation.get(None) is not None


def awaitable(name: str, wait: Callable[[], T]) -> Coroutine[Any, Any, T]:
    """Return a coroutine that runs the blocking `wait`. `name` is the method that the test has called."""
    import os

    coroutine: Any = _in_thread(wait)
    coroutine.__qualname__ = name  # for Python's warning about a coroutine that was never awaited
    if "PYTEST_CURRENT_TEST" in os.environ:
        _created.append((name, coroutine))
    return cast("Coroutine[Any, Any, T]", coroutine)


async def _in_thread(wait: Callable[[], T]) -> T:
    cancellation = _held_lock()

    def run() -> T:
        _cancellation.set(cancellation)
        return wait()

    try:
        if running_library() == "trio":
            result: T = await sys.modules["trio"].to_thread.run_sync(run, abandon_on_cancel=True)
            return result
        import asyncio
        from concurrent.futures import ThreadPoolExecutor

        # The loop's default executor has only a few threads, and the application needs them to resolve host names.
        executor = ThreadPoolExecutor(1, "kbroker-wait")
        future = asyncio.get_running_loop().run_in_executor(executor, run)
        executor.shutdown(wait=False)
        return await future
    finally:
        cancellation.release()


def take_forgotten() -> list[str]:
    """Return the names of the async waits that were called since the last call of this function, but never awaited."""
    from inspect import CORO_CREATED, getcoroutinestate

    forgotten = []
    while _created:
        name, coroutine = _created.popleft()
        if getcoroutinestate(coroutine) == CORO_CREATED:
            forgotten.append(name)
            coroutine.close()
    return forgotten
