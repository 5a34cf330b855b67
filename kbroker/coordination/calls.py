"""`Calls`: internal requests to any broker of the cluster, including this one. Sockets are left to a `Transport`."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar

import msgspec

from kbroker.errors import ProtocolError
from kbroker.model import BrokerId

Q = TypeVar("Q")
A = TypeVar("A")

# The numbers of the methods in `bucket/methods.py`. They are repeated here so that a broker without a backup bucket can
# reject these calls without importing that module.
BACKUP_METHODS = (16, 17, 18, 19, 20, 21, 22, 25, 26)
# The reason that a broker without a bucket gives when it rejects one of the `BACKUP_METHODS`.
NO_BUCKET = "has no kbroker.bucket.url"
# The number of `KEEP_OFFSETS` in `groups/trash/copies.py`, which is imported when the first such call arrives.
KEEP_OFFSETS_NUMBER = 40

_encoder = msgspec.msgpack.Encoder(uuid_format="bytes")


class Method(Generic[Q, A]):
    """One kind of call between brokers. Its number is sent on the wire, so a new method needs a new feature level.

    The response must be a non-empty array, because a frame with only one small number would be rejected as too short.
    """

    def __init__(self, number: int, request: type[Q], response: type[A]) -> None:
        self.number = number
        self.request = request
        self.response = response


if TYPE_CHECKING:
    _Served = tuple[Method[Any, Any], Callable[[Any, Callable[[Any], None]], None]]


class Transport(Protocol):
    """The connections that carry calls to other brokers: `peers.calls.PeerCalls`."""

    def call(
        self, to: BrokerId, method: int, request: bytes, done: Callable[[bytes | None], None]
    ) -> None: ...

    def serve(self, handle: Callable[[int, bytes, Callable[[bytes], None]], None]) -> None: ...


class Calls:
    """Sends calls to brokers and serves their calls. Responses may arrive out of order.

    A broker never executes one caller's calls out of order, even if the caller has given up on an earlier call.
    """

    def __init__(self, node_id: BrokerId, transport: Transport | None) -> None:
        self._node_id = node_id
        # The transport is None on a broker that is not part of a cluster.
        self._transport = transport
        self._served: dict[int, _Served] = {}
        self._loaders: dict[int, Callable[[], object]] = {}
        if transport is not None:
            transport.serve(self._handle)

    def serve(self, method: Method[Q, A], handle: Callable[[Q, Callable[[A], None]], None]) -> None:
        """Register `handle(request, respond)` for a method. The handler must call `respond` once, within a few seconds."""
        self._served[method.number] = method, handle

    def serve_on_demand(self, number: int, load: Callable[[], object]) -> None:
        """Call `load` at the first call of a method that is not served yet. `load` must call `serve`."""
        self._loaders[number] = load

    def call(self, to: BrokerId, method: Method[Q, A], request: Q, done: Callable[[A | None], None]) -> None:
        """Send a request to a broker, and call `done` once with the response, or with None if the outcome is unknown.

        `done` may be called before this method returns.
        """
        if to == self._node_id:
            return self._find(method.number)[1](request, done)
        if self._transport is None:
            return done(None)

        def on_response(data: bytes | None) -> None:
            try:
                response = None if data is None else _decode(data, method.response)
            except ProtocolError:
                done(None)
                raise
            done(response)

        self._transport.call(to, method.number, _encoder.encode(request), on_response)

    def _find(self, number: int) -> _Served:
        if number not in self._served:
            if number not in self._loaders:
                raise ProtocolError(f"received a call to unknown method {number}")
            self._loaders[number]()
        return self._served[number]

    def _handle(self, number: int, data: bytes, respond: Callable[[bytes], None]) -> None:
        method, handle = self._find(number)
        handle(_decode(data, method.request), lambda value: respond(_encoder.encode(value)))


def _decode(data: bytes, kind: type[Q]) -> Q:
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ProtocolError(f"invalid call message: {error}") from None
