"""`PendingResponse`: a callback that turns a coordinator's result into a response, immediately or later."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, TypeVar

from kbroker.net.responses import Slot
from kbroker.protocol.wire import Message

R = TypeVar("R", bound=Message)


class PendingResponse(Generic[R]):
    """A single-use callback that turns a coordinator's result into the response to a request.

    A handler passes the callback to the coordinator, and returns `outcome()`. The callback drops its reference to a
    closed connection, because a group may keep the callback until the member's session expires.
    """

    __slots__ = ("_respond", "_response", "_slot", "_version")

    def __init__(self, respond: Callable[[Any, int], R], version: int) -> None:
        self._respond = respond
        self._version = version
        self._response: R | None = None
        self._slot: Slot | None = None

    def __call__(self, result: Any) -> None:
        """Build the response from `result`, and fill the slot if `outcome` has returned one."""
        response = self._respond(result, self._version)
        slot, self._slot = self._slot, None
        if slot is None:
            # Either `outcome` has not been called yet and will return this response, or the connection has closed.
            self._response = response
        else:
            slot.fill(response)

    def outcome(self) -> R | Slot:
        """Return the response if the callback has already run, or else a `Slot` that the callback will fill."""
        if self._response is None:
            self._slot = Slot(self._lost)
            return self._slot
        return self._response

    def _lost(self) -> None:
        self._slot = None
