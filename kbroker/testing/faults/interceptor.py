"""`Interceptor`: wraps the broker's request handlers, to record each request and inject its fault.

Handlers are still called immediately and in request order. This module does not depend on the test process.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, cast

from kbroker.cooperative import Steps
from kbroker.errors import ErrorCode
from kbroker.net.connection import Connection
from kbroker.net.responses import Slot
from kbroker.protocol.codec import decode, encode
from kbroker.protocol.messages import APIS
from kbroker.protocol.messages.produce import ProduceRequest
from kbroker.protocol.wire import Message
from kbroker.server.call import NO_RESPONSE, Call, NoResponse
from kbroker.server.large_requests import is_work
from kbroker.server.services import Services
from kbroker.storage.segments.region import Region
from kbroker.testing.faults.events import begin_rebalance
from kbroker.testing.faults.notes import Arrival, End, Response
from kbroker.testing.faults.refusal import Refusal, errors_in
from kbroker.testing.faults.resources import Outline
from kbroker.testing.faults.rules import LOGIN_APIS, Action, Filter
from kbroker.testing.faults.script import Script

Handler = Callable[[Services, Call, Any], Any]
InterceptorResult = Slot | NoResponse | Steps[Any]
# The requests of each connection that are not answered yet, in the order of their arrival.
PendingExchanges = dict[Connection, list["_Exchange"]]


class Interceptor:
    """Applies the faults of a `Script` to the requests of one running broker, and records the requests there."""

    def __init__(self, script: Script) -> None:
        self._script = script
        self._pending: PendingExchanges = {}

    def around(self, handler: Handler, api_key: int) -> Handler:
        """Return the function that the dispatcher calls in place of an API's handler."""
        api = APIS[api_key][1]
        return handler if api in LOGIN_APIS else partial(self._handle, handler, api)

    def _handle(
        self, handler: Handler, api: str, services: Services, call: Call, request: Any
    ) -> InterceptorResult:
        outline = Outline(request, call.version, partial(_topic_name, services))
        resources = outline.resources()

        def matches(chosen: Filter, action: Action) -> bool:
            return chosen.matches(api, call.client_id, resources) and (
                action.kind != "error" or bool(Refusal(action.error, outline, chosen.covers).refused)
            )

        action, chosen = self._script.pick(api, matches) or (None, Filter())
        arrival = Arrival(
            seconds=self._script.seconds(),
            api=api,
            version=call.version,
            client_id=call.client_id,
            peer=cast(Connection, call.connection).peer,
            places=resources,
            body=_bytes_of(request, call.version),
            fault=None if action is None else str(action),
        )
        exchange = _Exchange(self._script, self._script.note(arrival), services, call, self._pending)
        try:
            return exchange.play(handler, outline, action, chosen)
        except BaseException:  # the dispatcher closes the connection
            exchange.end(failed=True)
            raise


class _Exchange:
    """The state of one request, until its response is sent or its connection closes."""

    def __init__(
        self, script: Script, position: int, services: Services, call: Call, pending: PendingExchanges
    ) -> None:
        self._script = script
        self._position = position
        self._services = services
        self._call = call
        self._connection = cast(Connection, call.connection)
        self._pending = pending
        pending.setdefault(self._connection, []).append(self)
        self._slot = Slot(self._lost)  # the request's place among the responses of its connection
        # The placeholder that the handler returned for a response that it supplies later.
        self._awaited: Slot | None = None
        self._refusal: Refusal | None = None
        self._delay_seconds = 0.0
        self._closes = False  # whether to close the connection instead of responding
        self._waits_to_close = False  # whether the close is waiting for earlier responses to be sent
        self._is_over = self._failed = False

    def play(
        self, handler: Handler, outline: Outline, action: Action | None, chosen: Filter
    ) -> InterceptorResult:
        """Handle the request with the fault `action`, if any, and return the result that the dispatcher expects."""
        request = outline.request
        match action:
            case Action(kind="disconnect"):
                self._plan_to_close()
                return self._respond(NO_RESPONSE)
            case Action(kind="lose_response"):
                self._plan_to_close()
            case Action(kind="delay"):
                self._delay_seconds = action.seconds
            case Action(kind="rebalance"):
                begin_rebalance(self._services, request.group_id)
            case Action(kind="error"):
                self._refusal = Refusal(action.error, outline, chosen.covers)
                if isinstance(request, ProduceRequest) and request.acks == 0:
                    self._plan_to_close()  # as Kafka does, because no response can carry the error
                if not action.carried_out and not self._cut(request, self._refusal, action.error):
                    return self._respond(NO_RESPONSE if self._closes else None)
        return self._follow(handler(self._services, self._call, request))

    def _plan_to_close(self) -> None:
        self._closes = True
        self._connection.pause()  # later requests on this connection must not be processed

    def _cut(self, request: Any, refusal: Refusal, error: ErrorCode) -> bool:
        """Remove the rejected topics or partitions from the request. Return whether the handler must still be called."""
        if isinstance(request, ProduceRequest) and error.retriable:
            # Record the rejected batches as the broker does after a real rejection. The producer's next batch then
            # neither counts as a sequence gap nor overtakes the retry.
            for topic, data in refusal.refused:
                self._services.partitions.refused_batches.note(
                    topic.name or topic.topic_id,
                    data.index,
                    memoryview(data.records or b""),
                    ErrorCode.NOT_ENOUGH_REPLICAS,
                )
        if hasattr(request, "max_wait_ms"):
            request.max_wait_ms = 0  # a Fetch with an error does not wait for its other partitions
        return refusal.cut_request()

    def _follow(self, result: Any) -> InterceptorResult:
        """Pass the handler's response to `_respond` once it is ready. `result` is a response, a `Slot` or a generator."""
        if isinstance(result, Slot):
            self._awaited = result
            result.relay_to(self._relayed)
            return self._slot
        return self._follow_work(result) if is_work(result) else self._respond(result)

    def _follow_work(self, work: Steps[Any]) -> Steps[InterceptorResult]:
        try:
            return self._follow((yield from work))
        except BaseException:  # the dispatcher closes the connection, or the broker is stopping
            self.end(failed=True)
            raise

    def _relayed(self, response: Message | BaseException) -> None:
        self._awaited = None
        if isinstance(response, BaseException):
            self._connection.close(response)
        else:
            self._respond(response)

    def _respond(self, given: Message | NoResponse | None) -> Slot | NoResponse:
        """Send, delay or drop the handler's response. `given` is None if the handler was not called."""
        response = None if isinstance(given, NoResponse) else self._noted(given)
        if self._closes:
            self._waits_to_close = True
            self._move_on()
        elif response is None:
            self.end()
            return NO_RESPONSE
        elif self._delay_seconds:
            clock = self._services.clock
            clock.call_at(clock.monotonic() + self._delay_seconds, partial(self._send, response))
        else:
            self._send(response)
        return self._slot

    def _noted(self, response: Message | None) -> Message:
        """Return the response with the injected error, if any, and record it in the script's request log."""
        version = self._call.version
        if response is not None and (self._refusal is not None or self._delay_seconds):
            # Copy the response, because the broker shares parts between responses, and may delete the segment files
            # that a delayed response refers to.
            response = decode(type(response), version, _bytes_of(response, version))
        if self._refusal is not None:
            response = self._refusal.response(response)
        assert response is not None
        self._script.note(Response(self._position, list(errors_in(response)), _bytes_of(response, version)))
        return response

    def _send(self, response: Message) -> None:
        self._slot.fill(response)
        self.end()

    def _lost(self) -> None:
        awaited, self._awaited = self._awaited, None
        self.end()
        if awaited is not None and awaited.on_lost is not None:
            awaited.on_lost()

    def end(self, *, failed: bool = False) -> None:
        """Record that the broker has finished the request. `failed` means that the connection is about to close."""
        self._is_over = True
        self._failed |= failed
        self._move_on()

    def _move_on(self) -> None:
        """Record the end of the connection's finished requests in order, and stop at the first unfinished request."""
        waiting = self._pending.get(self._connection, [])
        while waiting and waiting[0]._is_over:
            first = waiting.pop(0)
            self._script.note(End(first._position, closed=first._failed or not self._connection.open))
        if not waiting:
            self._pending.pop(self._connection, None)
        elif waiting[0]._waits_to_close:
            # Close in the next event loop iteration, because the earlier responses are sent at the end of this one.
            clock = self._services.clock
            clock.call_at(clock.monotonic(), waiting[0]._close)

    def _close(self) -> None:
        # Record the end before closing, because a test may read the timeline as soon as its client disconnects.
        self.end(failed=True)
        self._connection.close()


def _topic_name(services: Services, topic_id: bytes) -> str | None:
    topic = services.cluster.state.topics_by_wire_id.get(topic_id)
    return None if topic is None else topic.name


def _bytes_of(message: Message, version: int) -> bytes:
    """Encode a message as bytes, and read in any records that it references in segment files."""
    parts: list[Any] = encode(message, version)
    return b"".join(_read(part) if isinstance(part, Region) else part for part in parts)


def _read(region: Region) -> memoryview:
    view = memoryview(bytearray(region.size))
    region.file.read_into(view, region.at)
    return view
