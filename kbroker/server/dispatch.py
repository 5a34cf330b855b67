"""`Dispatcher`: decodes each request, calls the handler of its API, and queues the response on the request's connection.

The dispatcher is an error boundary. An exception in a handler is logged and closes the request's connection, but never
stops the broker.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from struct import Struct as Layout
from typing import TYPE_CHECKING, Any, Final, Protocol

from kbroker.errors import ErrorCode, KafkaError, ProtocolError
from kbroker.net.connection import Connection
from kbroker.net.responses import Slot
from kbroker.observe import logs
from kbroker.observe.meters import RequestMeter
from kbroker.protocol.codec import decoder_of
from kbroker.protocol.frames import decode_request_header, encode_response, flexible_from
from kbroker.protocol.messages import APIS as NAMES
from kbroker.protocol.messages import REQUESTS
from kbroker.protocol.wire import Message
from kbroker.server import moving_groups, ordered_reads
from kbroker.server.apis import API_VERSIONS, Api, advertised
from kbroker.server.call import NO_RESPONSE, Access, Call, RequestTrace
from kbroker.server.handlers.api_versions import unsupported_version
from kbroker.server.recent_uses import RecentUses
from kbroker.server.services import Services

if TYPE_CHECKING:
    from kbroker.server.handlers.produce import Produce
    from kbroker.server.produce_fast_path import FastPath, RequestPrefix
    from kbroker.server.request_meters import RequestMeters

logger = logs.get_logger("server")

# 17 is SaslHandshake, and 36 is SaslAuthenticate
_LOGIN_APIS = (17, API_VERSIONS, 36)

# The start of every request header: the API key and version read as one number, the correlation id, and the length of
# the client id (-1 for null).
_HEADER: Final = Layout(">Iih").unpack_from
_HEADER_BYTES: Final = 10


class FrameHandler(Protocol):
    """The receiver of a connection's frames: a `Dispatcher`."""

    def on_frame(self, connection: Connection, buffer: memoryview, start: int, end: int) -> None: ...

    def on_close(self, connection: Connection) -> None: ...


class Tracer(Protocol):
    """The creator of tracing spans for requests."""

    def begin(self, call: Call, request: Any, began: float) -> RequestTrace | None:
        """Start the span of a request that arrived at `began`. Return None if the request is not sampled."""

    def connection_closed(self, connection: object) -> None:
        """End the spans of a closed connection's unanswered requests."""


class Interceptor(Protocol):
    """A hook that wraps every handler. Only `kbroker.testing` uses one, to inject faults."""

    def around(self, handler: Callable[..., Any], api_key: int) -> Callable[..., Any]:
        """Return the function to call in place of an API's handler."""


class Peer:
    """The client of a connection: its principal, address, client id and listener, and how much it has sent."""

    __slots__ = (
        "accesses",
        "client_bytes",
        "client_id",
        "dispatcher",
        "has_sent_api_versions_v0",
        "has_used_acks_0",
        "ip",
        "listener",
        "lost",
        "members",
        "number",
        "prefix",
        "principal",
        "received_bytes",
        "requests",
        "software",
        "uses",
    )

    def __init__(
        self,
        listener: str,
        principal: str,
        *,
        ip: str = "",
        dispatcher: FrameHandler | None = None,
    ) -> None:
        self.listener = listener
        self.principal = principal
        self.ip = ip
        self.dispatcher = dispatcher
        self.accesses: dict[int, Access] = {}  # permission checks by API key, empty without an authorizer
        self.client_bytes = b""  # the undecoded client id of the latest request
        self.client_id: str | None = None
        # The software name and version from ApiVersions.
        self.software = ("", "")
        # Totals since the connection was opened.
        self.requests = self.received_bytes = 0
        # The recently used topics and groups, or None if there are none.
        self.uses: RecentUses | None = None
        # The shortened group id and member id of the latest members that have used this connection.
        self.members: list[tuple[str, str]] | None = None
        self.has_used_acks_0 = False
        self.has_sent_api_versions_v0 = False
        self.number = 0  # identifies the connection in the list of changes, or 0 before its first reset
        # The cached leading bytes of the last fast-path Produce, if it had a single batch. Reset when the client id
        # changes.
        self.prefix: RequestPrefix | None = None
        # The pending responses whose `on_lost` callback must be called if the connection closes first.
        self.lost: dict[Slot, None] | None = None

    def authenticated_as(self, principal: str) -> None:
        """Note the result of the connection's authentication."""
        self.principal = principal
        self.accesses.clear()

    def pass_minute(self) -> None:
        """Forget the topics and groups that are no longer recent."""
        if self.uses is not None and not self.uses.pass_minute():
            self.uses = None


class _ServedApi:
    """An API at one version, with its handler and its decoder loaded."""

    __slots__ = ("decode", "fast_path", "flexible", "handler", "is_read", "key", "meter", "version")

    def __init__(self, key: int, version: int, api: Api, meter: RequestMeter | None) -> None:
        self.meter = meter
        self.key = key
        self.version = version
        self.handler = moving_groups.around(api.load(), key)
        self.fast_path: FastPath | None = None  # parses typical requests in place of `decode`
        self.decode: Callable[[memoryview], Any] = decoder_of(REQUESTS[key], version)
        self.flexible = version >= flexible_from(key)
        self.is_read = api.is_read


class Dispatcher:
    """Serves the requests of this broker's connections."""

    def __init__(
        self,
        services: Services,
        apis: Mapping[int, Api],
        *,
        meters: RequestMeters | None = None,  # without `meters`, requests are not measured
        tracer: Tracer | None = None,  # used only if `meters` is set
        interceptor: Interceptor | None = None,
    ) -> None:
        self._interceptor = interceptor
        self._meters = meters
        self._tracer = tracer
        self._services = services
        self._apis = apis
        self._driver = services.driver
        self._quotas = services.quotas
        self._authorizer = services.authorizer
        # The loaded API versions, by `key << 16 | version`. Each is loaded on its first request.
        self._served: dict[int, _ServedApi] = {}

    def on_frame(self, connection: Connection, buffer: memoryview, start: int, end: int) -> None:
        """Serve the request in `buffer[start:end]`: decode it, call its handler, queue the response."""
        key_and_version, correlation_id, client_size = _HEADER(buffer, start)
        peer: Peer = connection.context
        peer.requests += 1
        peer.received_bytes += end - start
        row = self._served.get(key_and_version)
        if row is None:
            row = self._load_api(connection, buffer, start, end)
            if row is None:
                return
        access: Access | None = None
        if self._authorizer is not None and (access := peer.accesses.get(row.key)) is None:
            access = peer.accesses[row.key] = self._authorizer.access(
                peer, row.key, self._apis[row.key].needs
            )
        call = Call(row.version, peer, connection, access)
        prefix = peer.prefix
        if prefix is not None and prefix.fast_path is row.fast_path:
            produce = prefix.read(call, buffer, start, end)
            if produce is not None:
                self._handle(connection, call, row, correlation_id, buffer, produce)
                return
        body = _read_header(peer, buffer, start, end, client_size, row.flexible)
        produce = None
        if not connection.may_decode():
            # Defer a large request until the memory budget allows decoding it. A Produce on the fast path is exempt
            # because it creates few objects, and a login is exempt because its size has its own limit.
            produce = None if row.fast_path is None else row.fast_path.read(call, buffer[body:end])
            if produce is None and not self._is_logging_in(connection, row):
                connection.defer_frame(buffer, start, end)
                peer.requests -= 1  # the deferred frame is counted when it is dispatched again
                peer.received_bytes -= end - start
                return
        produce = self._handle(connection, call, row, correlation_id, buffer[body:end], produce)
        if produce is not None and row.fast_path is not None:
            peer.prefix = row.fast_path.prefix_of(produce, buffer, start, body)

    def _handle(
        self,
        connection: Connection,
        call: Call,
        row: _ServedApi,
        correlation_id: int,
        body: memoryview,
        produce: Produce | None,
    ) -> Produce | None:
        """Serve a request, and queue the response.

        `produce` is the request if the Produce fast path has already parsed it. Otherwise the request is read from `body`.
        Return the request if the fast path parsed it and serving it raised no exception, and None in any other case.
        """
        responses = connection.responses
        quotas = self._quotas
        began = quotas.now() if quotas.timed and not self._is_logging_in(connection, row) else 0.0
        meter = row.meter
        arrived = 0.0 if meter is None else meter.now()
        try:
            result: Any
            if produce is None and row.fast_path is not None:
                produce = row.fast_path.read(call, body)
            if produce is not None:
                result = produce.serve()
            else:
                request = row.decode(body)
                if meter is not None and self._tracer is not None:
                    meter = _begin_trace(self._tracer, meter, call, request, arrived)
                result = self._call_handler(connection, call, row, request, len(body))
            if type(result) is not Slot and not isinstance(result, Message) and result is not NO_RESPONSE:
                failed = partial(self._failed, connection, call, row, meter, arrived)
                result = self._driver.start(
                    call, result, failed, partial(quotas.handled, call) if began else None
                )
            if type(result) is not Slot and isinstance(result, Message):
                if began:
                    quotas.handled(call, quotas.now() - began)
                if responses.stamp is not None:
                    responses.stamp(result)
                responses.put(encode_response(result, row.version, correlation_id))
                if meter is not None:
                    meter.count_errors(result)
                    meter.ended(arrived)
                return produce
        except ProtocolError:
            _count_failure(meter, arrived, ErrorCode.INVALID_REQUEST)
            raise
        except Exception as error:  # noqa: BLE001 - an error boundary: a failed request closes only its connection
            self._failed(connection, call, row, meter, arrived, error)
            return None
        if began:
            quotas.handled(call, quotas.now() - began)
        if type(result) is Slot:
            if meter is not None:
                result.measure(meter, arrived)
            self._put_slot(connection, row.version, correlation_id, result)
        elif meter is not None:
            meter.ended(arrived)
        return produce

    def _call_handler(
        self, connection: Connection, call: Call, row: _ServedApi, request: Any, size: int
    ) -> Any:
        responses = connection.responses
        if row.is_read and size <= ordered_reads.REQUEST_BYTES_MAX and responses.has_open_slot():
            # Charge only the frame's size to the memory budget, because the request may wait for a minute.
            call.pause(1)
            handle = partial(row.handler, self._services, call, request)
            return ordered_reads.after_earlier(responses, self._services.clock, handle)
        return row.handler(self._services, call, request)

    def _is_logging_in(self, connection: Connection, row: _ServedApi) -> bool:
        """Return whether a request is part of a login.

        Such a request is exempt from quotas, so that an unauthenticated client cannot use up the quota of a client id.
        """
        if row.key not in _LOGIN_APIS:
            return False
        authenticator = self._services.authenticator
        return authenticator is not None and connection in authenticator.pending

    def _put_slot(self, connection: Connection, version: int, correlation_id: int, slot: Slot) -> None:
        if slot.on_lost is not None:
            peer: Peer = connection.context
            lost = peer.lost
            if lost is None:
                lost = peer.lost = {}
            while lost and (oldest := next(iter(lost))).encoded is not None:
                # `peer.lost` has the pending responses (slots) to notify if the connection closes. Remove the oldest ones
                # that are complete, or it would grow with every request that waits.
                del lost[oldest]
            lost[slot] = None
        slot.bind(connection.responses, version, correlation_id)
        connection.responses.put(slot)

    def _load_api(
        self, connection: Connection, buffer: memoryview, start: int, end: int
    ) -> _ServedApi | None:
        """Load the API version of the request in `buffer`, on its first use.

        For an unsupported version, raise ProtocolError, except that ApiVersions gets an error response and None is
        returned.
        """
        header = decode_request_header(buffer, start, end)
        key, version = header.api_key, header.api_version
        api = self._apis.get(key)
        if api is None or not api.served[0] <= version <= api.served[1]:
            self._refuse_version(connection, key, version, header.correlation_id, header.client_id)
            return None
        meter = None if self._meters is None else self._meters.of(key)
        row = self._served[key << 16 | version] = _ServedApi(key, version, api, meter)
        if self._authorizer is not None:
            row.handler = self._authorizer.guard(row.handler, api.needs)
        if self._interceptor is not None:
            row.handler = self._interceptor.around(row.handler, key)
        elif self._tracer is None:  # interceptors and tracers need the fully decoded request
            row.fast_path = api.load_fast_path(self._services, version)
            row.decode = api.load_fast_decoder(version, row.decode)
        return row

    def _refuse_version(
        self, connection: Connection, key: int, version: int, correlation_id: int, client_id: str | None
    ) -> None:
        if key == API_VERSIONS:
            # Do not close the connection (KIP-511). A v0 response with the supported range tells the client how to retry.
            response = unsupported_version(advertised(self._apis))
            return connection.responses.put(encode_response(response, 0, correlation_id))
        # This is the first message of an inter-broker connection (see `peers.messages`), not a Kafka request.
        if client_id == "kbroker-peer" and key not in NAMES:
            raise ProtocolError(
                "another broker tried to join. A single broker accepts other brokers only with "
                "kbroker.cluster.open=true, and a cluster accepts them only on its inter-broker listener"
            )
        name = NAMES[key][1] if key in NAMES else f"api key {key}"
        api = self._apis.get(key)
        have = f"versions {api.served[0]}-{api.served[1]} are supported" if api else "not served"
        raise ProtocolError(
            f"{name} version {version} from client id {client_id!r}: {have}. If the client has a Kafka "
            "version setting, raise it. Otherwise see docs/not-supported.md"
        )

    def _failed(
        self,
        connection: Connection,
        call: Call,
        row: _ServedApi,
        meter: RequestMeter | None,
        arrived: float,
        error: BaseException,
    ) -> None:
        """Close the connection of a request whose handler has raised."""
        api, peer, client_id = NAMES[row.key][1], connection.peer, call.client_id
        if isinstance(error, KafkaError):
            _count_failure(meter, arrived, error.code)
            logger.info(
                "connection closed: the request's error has no other answer",
                api=api,
                peer=peer,
                client_id=client_id,
                error=str(error),
            )
        else:
            _count_failure(meter, arrived, ErrorCode.UNKNOWN_SERVER_ERROR)
            logger.exception(
                "request failed", error, api=api, version=row.version, peer=peer, client_id=client_id
            )
        connection.close(None)

    def on_close(self, connection: Connection) -> None:
        """Close the share sessions of a closed connection, and call the `on_lost` callbacks of its pending responses."""
        self._quotas.forget(connection)
        sessions = self._services.share_sessions
        for session in sessions.of_connection(connection):
            self._driver.queue.add(sessions.closing(session))
        if self._tracer is not None:
            self._tracer.connection_closed(connection)
        peer: Peer = connection.context
        peer.accesses.clear()  # break the reference cycle with the peer
        lost, peer.lost = peer.lost, None
        for slot in lost or ():
            if slot.encoded is None and slot.on_lost is not None:
                try:
                    slot.on_lost()
                except Exception as error:  # an error boundary: the other requests must still be cancelled
                    logger.exception(
                        "cancelling a request of a closed connection failed",
                        error,
                        peer=connection.peer,
                    )


def _read_header(
    peer: Peer, buffer: memoryview, start: int, end: int, client_size: int, flexible: bool
) -> int:
    """Store the request's client id in `peer`, and return the position of the request's body."""
    body = start + _HEADER_BYTES
    if client_size > 0:
        # Copy the client id, because comparing memoryviews is slower than comparing bytes.
        client = buffer[body : body + client_size].tobytes()
        body += client_size
        if client != peer.client_bytes:
            peer.client_bytes, peer.prefix = client, None
            peer.client_id = decode_request_header(buffer, start, end).client_id
    elif peer.client_bytes:
        peer.client_bytes, peer.client_id, peer.prefix = b"", None, None
    if flexible:
        return (
            body + 1 if body < end and buffer[body] == 0 else decode_request_header(buffer, start, end).body
        )
    if body > end:  # the client id must not extend into the next frame in the buffer
        raise ProtocolError(
            f"client id of {client_size} bytes does not fit in a request of {end - start} bytes"
        )
    return body


def _begin_trace(tracer: Tracer, meter: RequestMeter, call: Call, request: Any, began: float) -> RequestMeter:
    """Start a trace if the request is sampled. Return the meter on which to record the end of the request."""
    trace = tracer.begin(call, request, began)
    if trace is None:
        return meter
    call.trace_with(trace)
    return meter.with_span(trace)


def _count_failure(meter: RequestMeter | None, began: float, code: ErrorCode) -> None:
    """Record a failed request that gets no response because its connection is closed."""
    if meter is not None:
        meter.count_error(code.value)
        meter.ended(began)
