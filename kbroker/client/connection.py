"""A connection to one broker. It negotiates API versions, and matches responses to requests in order."""

from __future__ import annotations

import asyncio
import socket
import ssl
import time
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from kbroker import __version__
from kbroker.client import tls_alerts
from kbroker.client.errors import (
    ApiMissing,
    Cause,
    Disconnected,
    LoginRefused,
    OtherCluster,
    Silent,
    StaleToken,
    TlsRefused,
    TooOld,
    Unreachable,
)
from kbroker.client.tls_trust import why_not_accepted
from kbroker.errors import ErrorCode, ProtocolError
from kbroker.protocol.frames import decode_response, encode_request
from kbroker.protocol.messages import APIS, OWN_SOFTWARE, RESPONSES
from kbroker.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from kbroker.protocol.messages.security import SaslAuthenticateRequest, SaslHandshakeRequest
from kbroker.protocol.wire import Message

if TYPE_CHECKING:
    from kbroker.client.memo import Memo
    from kbroker.client.sasl import Credentials

M = TypeVar("M", bound=Message)

CLIENT_ID = "kbroker-cli"
CONNECT_SECONDS_MAX = 10.0
# If a response takes longer than this, the request fails and the connection is closed.
RESPONSE_SECONDS_MAX = 40.0
# The size of the read buffer. With asyncio's default of 64 KiB, a large response would need many more wake-ups.
STREAM_BYTES = 1 << 20
# The largest accepted response. It is somewhat above Kafka's default request size limit of 100 MiB.
RESPONSE_BYTES_MAX = 128 << 20
# A correlation id is an int32, so it wraps around to 0. At 1,000 requests per second, that happens after 25 days.
CORRELATION_IDS = 1 << 31
# After this fraction of a SASL session's lifetime, the next request reauthenticates first (KIP-368).
RENEW_AFTER = 0.8
# The advice for a refused connection. A broker keeps its client-only listeners closed until it is ready, so it may be
# running all the same.
MAY_AWAIT_VOTERS = (
    "A running broker may keep this port closed while it waits for a majority of its voters. "
    "If its log says so, start the missing voters"
)


class Address(NamedTuple):
    """Host and port at which a broker listens."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class _Waiting(NamedTuple):
    """A request that waits for its response."""

    correlation_id: int
    response: type[Message]
    version: int
    future: asyncio.Future[Any]
    memo: Memo | None


class Connection:
    """An open connection to a broker whose API versions are known. Create one with `connect`."""

    def __init__(
        self, address: Address, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, client_id: str
    ) -> None:
        self.address = address
        self.versions: dict[int, tuple[int, int]] = {}
        # The cluster's finalized feature levels when the connection was opened.
        self.features: dict[str, int] = {}
        self.admit: Callable[[Message], Awaitable[None]] | None = (
            None  # called before each request, and may raise
        )
        self.cluster_id: str | None = None  # set once the cluster id from Metadata has passed the check
        self._client_id = client_id
        self._reader, self._writer = reader, writer
        self._tls = writer.get_extra_info("sslcontext")
        self._asked = self._closed = False
        self._correlation_id = 0
        self._waiting: deque[_Waiting] = deque()
        self._failed: Exception | None = None
        self._sasl: Credentials | None = None
        self._renew_at = inf
        self._renewing = asyncio.Lock()  # makes requests wait, in order, during reauthentication
        self._reading = asyncio.create_task(self._read(), name=f"answers of {address}")

    @property
    def open(self) -> bool:
        """Whether the connection can still send requests."""
        return self._failed is None

    @property
    def local_host(self) -> str:
        """The IP address of this end of the connection. The broker sees another one behind a proxy or NAT."""
        return str(self._writer.get_extra_info("sockname")[0])

    def offers(self, request: type[Message]) -> bool:
        """Return whether the broker supports the API of this request type."""
        return request.API_KEY in self.versions

    def version(self, request: type[Message], *, newest: int = 99, oldest: int = 0) -> int:
        """Return the newest version from `oldest` to `newest` that both sides support. Raises TooOld if there is none."""
        if not self.offers(request):
            raise ApiMissing(f"the broker at {self.address} does not support {APIS[request.API_KEY][1]}")
        ours, theirs = request.VALID, self.versions[request.API_KEY]
        version = min(ours[1], theirs[1], newest)
        if version < max(ours[0], theirs[0], oldest):
            raise TooOld(
                f"the broker at {self.address} supports {APIS[request.API_KEY][1]} versions {theirs[0]} to "
                f"{theirs[1]}, but this command needs {max(ours[0], oldest)} to {min(ours[1], newest)}. Its "
                "Kafka version is too old or too new"
            )
        return version

    async def ask(
        self,
        request: Message,
        *,
        newest: int = 99,
        oldest: int = 0,
        within: float = RESPONSE_SECONDS_MAX,
        memo: Memo | None = None,
    ) -> Any:
        """Send a request and return its response. Raises Disconnected if the connection closes or `within` seconds pass."""
        version = self.version(type(request), newest=newest, oldest=oldest)
        await self._prepare(request)
        is_first, self._asked = not self._asked, True
        try:
            return await self._ask(request, version, within, memo)
        except Disconnected as error:
            if is_first and self._sasl is None and not isinstance(error, Silent) and not self._closed:
                await _check_needs_no_login(self.address, self._tls)
            raise

    async def tell(self, request: Message, *, newest: int = 99) -> None:
        """Send a request that gets no response, which is Produce with acks=0."""
        await self._prepare(request)
        self._check()
        version = self.version(type(request), newest=newest)
        self._send(encode_request(request, version, self._next_correlation_id(), self._client_id))
        await self._drain()

    async def _ask(self, request: Message, version: int, within: float, memo: Memo | None = None) -> Any:
        self._check()
        number = self._next_correlation_id()
        response: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self._waiting.append(_Waiting(number, RESPONSES[request.API_KEY], version, response, memo))
        encode = encode_request if memo is None else memo.encode_request
        self._send(encode(request, version, number, self._client_id))
        try:
            await self._drain()
        except BaseException:
            if not response.cancel():
                response.exception()  # retrieve the exception, or asyncio would log it as unhandled
            raise
        try:
            # `asyncio.wait_for` is not used, because it may swallow a cancellation in Python 3.11.
            async with asyncio.timeout(within):
                return await response
        except TimeoutError:
            error = Silent(f"the broker at {self.address} did not respond within {within:.0f} s")
            self._fail(error)
            raise error from None

    def _next_correlation_id(self) -> int:
        self._correlation_id = (self._correlation_id + 1) % CORRELATION_IDS
        return self._correlation_id

    def _check(self) -> None:
        if self._failed is not None:
            raise self._failed

    def _send(self, parts: list[Any]) -> None:
        if not self._writer.is_closing():  # asyncio logs a warning for writes to a lost connection
            self._writer.write(b"".join(parts))  # a write for each part would be a system call for each batch

    async def _drain(self) -> None:
        try:
            await self._writer.drain()
        except OSError as error:
            self._fail(_disconnected(self.address, error))
            self._check()

    async def _read(self) -> None:
        reader = self._reader
        try:
            while True:
                size = int.from_bytes(await reader.readexactly(4), "big")
                if size == int.from_bytes(b"HTTP"):
                    raise Unreachable(
                        f"the server at {self.address} uses HTTP, not the Kafka protocol. It may be a console "
                        "or a schema registry. Specify a broker's port, which is 9092 by default"
                    )
                if not 4 <= size <= RESPONSE_BYTES_MAX:
                    raise Unreachable(
                        f"the server at {self.address} is not Kafka. It sent an invalid response size ({size:#010x})"
                    )
                self._on_response(memoryview(await reader.readexactly(size)))
        except (OSError, asyncio.IncompleteReadError) as error:
            self._fail(_disconnected(self.address, error))
        except ProtocolError as error:
            self._fail(Disconnected(f"the broker at {self.address} sent an invalid response: {error}"))
        except (Unreachable, Disconnected) as error:
            self._fail(error)

    def _on_response(self, frame: memoryview) -> None:
        if not self._waiting:
            raise Disconnected(f"the broker at {self.address} sent an unexpected response")
        waiting = self._waiting.popleft()
        version = waiting.version
        if waiting.response is ApiVersionsResponse and frame[4:6] == _UNSUPPORTED:
            version = 0  # a broker that does not know the version of ApiVersions answers in v0 (KIP-511)
        decode = decode_response if waiting.memo is None else waiting.memo.decode_response
        try:
            number, message = decode(waiting.response, version, frame)
        except ProtocolError:
            self._waiting.appendleft(waiting)
            raise
        if number != waiting.correlation_id:
            self._waiting.appendleft(waiting)
            raise Disconnected(
                f"the broker at {self.address} responded out of order: expected correlation id "
                f"{waiting.correlation_id}, but received {number}"
            )
        if not waiting.future.done():
            waiting.future.set_result(message)

    def _fail(self, error: Exception) -> None:
        if self._failed is None:
            self._failed = error
        self._writer.transport.abort()
        while self._waiting:
            future = self._waiting.popleft().future
            if not future.done():
                future.set_exception(self._failed)

    async def negotiate(self, expected: tuple[str, int] | None = None) -> None:
        """Request the broker's API versions.

        Raises OtherCluster if its cluster id and node id are not `expected` (KIP-1242).
        """
        asked = ApiVersionsRequest(client_software_name=OWN_SOFTWARE, client_software_version=__version__)
        if expected is not None:
            asked.cluster_id, asked.node_id = expected
        response = await self._ask(asked, 3 if expected is None else 5, CONNECT_SECONDS_MAX)
        if expected is not None and response.error_code == ErrorCode.REBOOTSTRAP_REQUIRED:
            raise OtherCluster(
                f"broker {expected[1]} of cluster {expected[0]} advertises {self.address}, where another "
                "broker is listening. "
                f"Set advertised.listeners on broker {expected[1]} to an address that clients can reach, or "
                "forward that exact port"
            )
        if expected is not None and response.error_code == ErrorCode.UNSUPPORTED_VERSION:
            response = await self._ask(asked, 3, CONNECT_SECONDS_MAX)
        if response.error_code == ErrorCode.UNSUPPORTED_VERSION:
            response = await self._ask(ApiVersionsRequest(), 0, CONNECT_SECONDS_MAX)
        self.versions = {api.api_key: (api.min_version, api.max_version) for api in response.api_keys}
        self.features = {each.name: each.max_version_level for each in response.finalized_features}

    async def log_in(self, sasl: Credentials) -> None:
        """Authenticate with SASL. Raises LoginRefused if authentication fails."""

        async def send(message: bytes) -> bytes:
            sent_at, request = time.monotonic(), SaslAuthenticateRequest(auth_bytes=message)
            response = await self._ask(request, self.version(SaslAuthenticateRequest), RESPONSE_SECONDS_MAX)
            if response.error_code:
                why = f"{self.address} rejected the login: {response.error_message}"
                raise LoginRefused(why, Cause.TOKEN_REFUSED if sasl.tokens else Cause.PASSWORD_REFUSED)
            self._renew_at = sent_at + (RENEW_AFTER * response.session_lifetime_ms / 1000 or inf)
            return bytes(response.auth_bytes)

        self._sasl = sasl
        offered = await self.sasl_handshake(sasl.mechanism)
        if not offered and self._renew_at < inf:  # a broker allows at most one reauthentication per second
            self._fail(Disconnected(f"the broker at {self.address} did not renew the session"))
            self._check()
        if not offered:
            raise LoginRefused(f"the listener at {self.address} does not use SASL", Cause.SASL_UNEXPECTED)
        if sasl.mechanism not in offered:
            raise LoginRefused(
                f"{self.address} does not offer {sasl.mechanism}",
                Cause.MECHANISM_NOT_OFFERED,
                " or ".join(offered),
            )
        try:
            await sasl.exchange(send)
        except ValueError as error:
            raise LoginRefused(
                f"login at {self.address} failed: {error}", Cause.BROKER_NOT_AUTHENTICATED
            ) from None

    async def sasl_handshake(self, mechanism: str) -> list[str]:
        """Send SaslHandshake, and return the mechanisms that the listener offers. The list is empty without SASL."""
        if SaslHandshakeRequest.API_KEY not in self.versions:
            return []
        return list(
            (await self._ask(SaslHandshakeRequest(mechanism=mechanism), 1, RESPONSE_SECONDS_MAX)).mechanisms
        )

    async def _prepare(self, request: Message) -> None:
        if self.admit is not None:
            await self.admit(request)
        if self._sasl is not None:
            async with self._renewing:
                if time.monotonic() >= self._renew_at:
                    try:
                        await self.log_in(self._sasl)
                    except StaleToken:  # the caller reconnects, with a new token
                        self._fail(Disconnected(f"the broker at {self.address} did not renew the session"))
                        self._check()

    async def close(self) -> None:
        """Close the connection, and fail the pending requests."""
        self._closed = True
        self._fail(Disconnected(f"the connection to {self.address} is closed"))
        self._reading.cancel()
        await asyncio.gather(self._reading, return_exceptions=True)


_UNSUPPORTED = ErrorCode.UNSUPPORTED_VERSION.to_bytes(2, "big")


def _disconnected(address: Address, error: Exception) -> Disconnected | Unreachable:
    alert = tls_alerts.of(error)
    if alert is not None:  # with TLS 1.3, a rejected client certificate is reported after the handshake
        return _refused(address, *alert)
    if isinstance(error, OSError):
        return Disconnected(f"the connection to {address} broke: {words(error)}")
    return Disconnected(f"the broker at {address} closed the connection")


async def connect(
    address: Address,
    tls: ssl.SSLContext | None,
    client_id: str = CLIENT_ID,
    sasl: Credentials | None = None,
    *,
    via: Address | None = None,
    expected: tuple[str, int] | None = None,
) -> Connection:
    """Open a connection, negotiate API versions and log in. Raises Unreachable or LoginRefused.

    With `via`, the socket connects to that address, but the certificate must still match `address`. `expected` is the
    cluster id and node id that the broker must have.
    """

    async def attempt() -> Connection:
        connection = await _open(address, tls, client_id, via or address, expected)
        if sasl is not None:
            try:
                await connection.log_in(sasl)
            except BaseException:
                await connection.close()
                raise
        return connection

    try:
        return await attempt()
    except StaleToken:
        return await attempt()


async def _check_needs_no_login(address: Address, tls: ssl.SSLContext | None) -> None:
    """Raise LoginRefused if the listener uses SASL. Without a login, such a listener silently closes the connection."""
    with suppress(Unreachable, Disconnected):
        connection = await _open(address, tls, CLIENT_ID, address)
        try:
            offered = await connection.sasl_handshake("SCRAM-SHA-512")
        finally:
            await connection.close()
        if offered:
            raise LoginRefused(f"{address} requires a SASL login ({', '.join(offered)})", Cause.SASL_EXPECTED)


async def _open(
    address: Address,
    tls: ssl.SSLContext | None,
    client_id: str,
    via: Address,
    expected: tuple[str, int] | None = None,
) -> Connection:
    try:
        async with asyncio.timeout(CONNECT_SECONDS_MAX):
            reader, writer = await asyncio.open_connection(
                via.host, via.port, ssl=tls, server_hostname=address.host if tls else None, limit=STREAM_BYTES
            )
    except (OSError, TimeoutError) as error:
        raise _not_connected(address, error, tls=tls is not None) from None
    writer.transport.set_write_buffer_limits(high=4 * STREAM_BYTES)
    connection = Connection(address, reader, writer, client_id)
    try:
        await connection.negotiate(expected)
    except Silent:
        await connection.close()
        why = f"{address} accepts connections but did not respond within {CONNECT_SECONDS_MAX:.0f} s"
        if tls:
            raise Unreachable(f"{why}. Is the broker hung?") from None
        raise Unreachable(why, Cause.SILENT_WITHOUT_TLS) from None
    except Disconnected as error:
        await connection.close()
        raise Unreachable(
            f"{address} accepts connections but sent no Kafka response ({error})",
            Cause.CLOSED_AFTER_HANDSHAKE if tls else Cause.TLS_EXPECTED,
        ) from None
    except BaseException:
        await connection.close()
        raise
    return connection


def _refused(address: Address, said: str, cause: Cause) -> TlsRefused:
    return TlsRefused(f"{address} closed the TLS connection: {said}", cause)


def _not_connected(address: Address, error: Exception, *, tls: bool) -> Unreachable:
    if isinstance(error, ssl.SSLCertVerificationError):
        return TlsRefused(*why_not_accepted(address, error))
    alert = tls_alerts.of(error)
    if alert is not None:
        return _refused(address, *alert)
    why = _why_not(address, error)
    if tls and isinstance(error, ConnectionResetError | ssl.SSLEOFError):
        return Unreachable(why, Cause.TLS_UNEXPECTED)
    if isinstance(error, ssl.SSLError):
        return TlsRefused(why, Cause.TLS_UNEXPECTED if error.reason == "WRONG_VERSION_NUMBER" else None)
    return Unreachable(why)


def _why_not(address: Address, error: Exception) -> str:
    if isinstance(error, ssl.SSLError):
        return (
            f"TLS handshake with {address} failed: {(error.reason or str(error)).replace('_', ' ').lower()}"
        )
    if isinstance(error, ConnectionRefusedError):
        return (
            f"nothing is listening at {address}. Check that the broker is running and that the address is "
            f"correct. {MAY_AWAIT_VOTERS}"
        )
    if isinstance(error, socket.gaierror):
        return f"the host {address.host!r} cannot be resolved ({error.strerror}). Check the host name"
    if isinstance(error, TimeoutError):
        return (
            f"{address} did not respond within {CONNECT_SECONDS_MAX:.0f} s. Check the address, and that "
            f"firewalls allow connections to port {address.port}"
        )
    return f"no connection to {address} could be opened: {words(error)}"


def words(error: Exception) -> str:
    """Return the description of an operating system error, without its errno."""
    if isinstance(error, ConnectionResetError):
        return "it closed the connection"  # asyncio raises this error without a message
    return (getattr(error, "strerror", None) or str(error) or type(error).__name__).rstrip(".")
