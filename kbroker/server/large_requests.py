"""`Driver` runs the handlers that are generators, so that the event loop can serve other requests between their steps.

Such a handler runs as a `Job` in the `requests` queue, and returns the same values as any other handler. Its first step
runs immediately. If the handler needs more steps, its connection is paused until it ends, so that no later request
overtakes it. Meanwhile, its decoded request counts against the memory budget.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, TypeVar

from kbroker.cooperative import Awaited, Job, Queue, Steps, Work, as_long_as, is_large
from kbroker.net.loop import result_of
from kbroker.net.responses import Slot
from kbroker.protocol.frames import encode_response_in_slices
from kbroker.protocol.wire import Message
from kbroker.server.call import NO_RESPONSE, Call, NoResponse
from kbroker.turn import Turn

T = TypeVar("T")
P = TypeVar("P")
A = TypeVar("A")
R = TypeVar("R")

HandlerResult = Message | Slot | NoResponse
# A callback that a handler may return in place of a response, if the handler has paused at least once. The callback
# receives the request's bound `Slot`, and fills it later.
Filler = Callable[[Slot], None]


def each_partition(
    topics: Iterable[T],
    partitions_of: Callable[[T], Iterable[P]],
    build_partition: Callable[[T, P], A],
    build_topic: Callable[[T, list[A]], R],
) -> Work[list[R]]:
    """Call `build_partition` for each partition and `build_topic` for each topic, yielding in between.

    Return the topics' results.
    """
    results = []
    for topic in topics:
        partitions = []
        for asked in partitions_of(topic):
            partitions.append(build_partition(topic, asked))
            yield 1
        results.append(build_topic(topic, partitions))
        yield 1
    return results


def is_work(returned: object) -> bool:
    """Return whether a handler returned a generator.

    Duck typing is needed, because compiled generators have other types.
    """
    return hasattr(returned, "__next__")


def response_of(returned: Any) -> Steps[Any]:
    """Wait for a handler's result, which may be a generator, a `Slot` or a message, and return the response."""
    if is_work(returned):
        returned = yield from returned
    if isinstance(returned, Slot):
        relayed: Awaited[Message | BaseException] = Awaited()
        returned.relay_to(relayed)
        returned = yield from relayed
    if isinstance(returned, BaseException):
        raise returned
    return returned


class Driver:
    """The runner of generator handlers, which keeps track of the unfinished ones."""

    __slots__ = ("queue", "running", "turn")

    def __init__(self, queue: Queue, turn: Turn) -> None:
        self.queue = queue
        self.turn = turn
        self.running: dict[_Running, None] = {}

    def start(
        self,
        call: Call,
        work: Steps[HandlerResult],
        failed: Callable[[BaseException], None] | None = None,
        spent: Callable[[float], None] | None = None,
    ) -> HandlerResult:
        """Run a handler's first step. Return its result if it finishes, otherwise the slot that will receive the response.

        An error in the first step is raised. A later error is passed to `failed`, or to the slot if `failed` is None.
        `spent` is called with the seconds that the later steps took.
        """
        job = Job(work, self.queue, _raise, expected=(Exception,))
        try:
            job.start()
        except BaseException:
            call.resume()
            raise
        if job.ended:
            call.resume()
            return job.result
        call.pause()
        running = _Running(self, call, job, failed, spent)
        self.running[running] = None
        return running.slot

    async def respond(self, call: Call, returned: Any) -> Any:
        """Wait for a handler's result and return the response, for a caller that has no connection."""
        result = self.start(call, response_of(returned))
        if not isinstance(result, Slot):
            return result
        relayed: Awaited[Message | BaseException] = Awaited()
        result.relay_to(relayed)
        if isinstance(response := await result_of(relayed), BaseException):
            raise response
        return response

    def cancel_all(self) -> None:
        """Cancel all unfinished handlers, without sending responses."""
        for running in list(self.running):
            running.end()


def _raise(error: BaseException | None) -> None:
    if error is not None:
        raise error


class _Running:
    """A generator handler that did not finish in its first step, until its response is delivered."""

    __slots__ = ("_call", "_driver", "_failed", "_followed", "_is_lost", "_job", "_spent", "slot")

    def __init__(
        self,
        driver: Driver,
        call: Call,
        handler: Job[HandlerResult],
        failed: Callable[[BaseException], None] | None,
        spent: Callable[[float], None] | None,
    ) -> None:
        self._driver = driver
        self._call = call
        self._failed = failed
        self._spent = spent
        # The slot that the handler returned, and the callback that receives that slot's response.
        self._followed: tuple[Slot, Callable[[Any], None]] | None = None
        self._is_lost = False
        self.slot = Slot(self._lost)
        # The handler's job, later replaced by the job that delivers the response.
        self._job: Job[Any] = handler
        # After a wait, resume the handler at the end of the loop iteration, because the code that wakes it may be in the
        # middle of a state change.
        handler.report_to(partial(self._handled, handler.seconds), partial(driver.turn.settle, self))

    def settle(self) -> None:
        """Resume the handler after a wait."""
        self._job.step()

    def failed(self, error: BaseException) -> None:
        """Report the handler's error, which closes only its own connection."""
        (self._failed or self.slot.fail)(error)
        self.end()

    def end(self) -> None:
        """Cancel the handler's job, and resume reading from its connection."""
        self._driver.running.pop(self, None)
        try:
            self._job.cancel()
        finally:
            self._call.resume()

    def _handled(self, first_seconds: float, error: BaseException | None) -> None:
        if error is not None:
            return self.failed(error)
        handler, driver = self._job, self._driver
        if self._spent is not None:
            self._spent(handler.seconds - first_seconds)
        delivery = self._deliver(handler.result, many=is_large(handler.items))
        self._job = Job(delivery, driver.queue, expected=(Exception,))
        self._job.report_to(self._delivered, partial(driver.turn.settle, self))
        return self._job.start()

    def _delivered(self, error: BaseException | None) -> None:
        return self.end() if error is None else self.failed(error)

    def _deliver(self, result: Any, *, many: bool) -> Steps[None]:
        """Deliver the handler's result.

        `many` means that the handler has processed many items. The response is then awaited and encoded in slices before
        the connection's next request is read.
        """
        if callable(result):
            self.slot.drop_on_lost()
            filler: Filler = result
            return filler(self.slot)
        if isinstance(result, Slot):
            if not many:
                return self._follow(result, self._give)
            relayed: Awaited[Any] = Awaited()
            self._follow(result, relayed)
            result = yield from relayed
        if many and isinstance(result, Message):
            return (yield from self._give_in_slices(result))
        return self._give(result)

    def _follow(self, slot: Slot, to: Callable[[Any], None]) -> None:
        self._followed = slot, to
        slot.relay_to(to)
        if self._is_lost:
            self._lost()

    def _lost(self) -> None:
        """Tell the handler's slot that the connection has closed.

        The handler itself is not cancelled, because it may be in the middle of a state change.
        """
        self._is_lost = True
        if self._followed is not None:
            slot, to = self._followed
            if slot.on_lost is not None and slot.response is None:
                slot.on_lost()
                to(NO_RESPONSE)

    def _give(self, response: Message | NoResponse | BaseException) -> None:
        self._followed = None
        self.slot.drop_on_lost()
        if isinstance(response, Message):
            self.slot.fill(response)
        elif isinstance(response, BaseException):
            self.slot.fail(response)
        else:
            self.slot.fill_encoded(b"")

    def _give_in_slices(self, response: Message) -> Work[None]:
        slot, queue = self.slot, self.slot.queue
        self._followed = None
        slot.drop_on_lost()
        if queue is None:  # a caller without a connection
            return slot.fill(response)
        if queue.stamp is not None:
            queue.stamp(response)
        if slot.meter is not None:
            slot.meter.count_errors(response)
        encoding = encode_response_in_slices(response, slot.version, slot.correlation_id)
        frame = yield from as_long_as(lambda: queue.open, encoding)
        return None if frame is None else slot.fill_encoded(frame)
