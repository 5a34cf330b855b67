"""`Handshakes`: runs the handshake of each inter-broker connection, until the peer is admitted or refused."""

from __future__ import annotations

import errno
import ssl
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple, Protocol

from msgspec.structs import replace

from kbroker.cluster.peers import PAYLOAD_BYTES_MAX
from kbroker.errors import ProtocolError
from kbroker.observe import logs
from kbroker.peers.accepted import Accepted, Step
from kbroker.peers.admission import Kind, protocol_mismatch
from kbroker.peers.messages import (
    PLAIN_PREAMBLE,
    TLS_PREAMBLE,
    Begin,
    Hello,
    Refusal,
    decode,
    frame_of,
)
from kbroker.peers.tls import LinkTls
from kbroker.peers.wire import READ_BYTES, Wire
from kbroker.seams import Clock, Net, Timer
from kbroker.security.tls_failures import explain_connect
from kbroker.turn import Turn

logger = logs.get_logger("cluster")

# The connect timeout allows one SYN retransmission, which TCP sends after a second. A retry resolves the name again.
CONNECT_SECONDS = 2.0
HANDSHAKE_SECONDS = 5.0
# How long the socket stays open so that a refused peer can read the reason. Closing a socket that has unread bytes
# would reset the connection immediately.
LINGER_SECONDS = 1.0

# A callback for a handshake's outcome. It receives the refusal (None on success) and the peer's node id, if known.
OnHandshake = Callable[[Refusal | None, int | None], None]


class Further(NamedTuple):
    """A request to open a connection for replication or remote calls, instead of a control link."""

    purpose: int
    # A callback that takes ownership of the `Wire` after the handshake. It must send its `bytes` argument before any other
    # data.
    take: Callable[[Wire, Hello, bytes], None]


class Host(Protocol):
    """The local broker, which supplies the Hello, decides on admission and takes over admitted connections."""

    def hello(self, to: int | None) -> Hello: ...

    def admit(self, own: Hello, other: Hello, certificate: dict[str, Any] | None) -> Refusal | None: ...

    def hear_refusal(self, refusal: Refusal, certificate: dict[str, Any] | None) -> None: ...

    def has_link(self, peer: int) -> bool: ...

    def take_link(self, wire: Wire, other: Hello) -> None: ...

    def take_connection(self, wire: Wire, other: Hello, first: bytes) -> None: ...


class _Tools(NamedTuple):
    host: Host
    tls: LinkTls
    net: Net
    clock: Clock
    new_wire: Callable[[Any, Any], Wire]


class Handshakes:
    """The inter-broker handshakes that are in progress, both incoming and outgoing."""

    def __init__(self, host: Host, tls: LinkTls, *, net: Net, turn: Turn, clock: Clock) -> None:
        new_wire = partial(Wire, net=net, turn=turn, scratch=memoryview(bytearray(READ_BYTES)))
        self._tools = _Tools(host, tls, net, clock, new_wire)
        self._opened: dict[_Handshake, None] = {}
        self._parting: dict[_Handshake, None] = {}
        self._accepted = Accepted(clock)

    @property
    def has_callers(self) -> bool:
        """Whether any incoming handshake is still in progress."""
        return len(self._accepted) > 0

    @property
    def is_parting(self) -> bool:
        """Whether a closing link is still being kept open so that its peer can read the refusal."""
        return bool(self._parting)

    def open(
        self, ip: str, port: int, to: int | None, done: OnHandshake, further: Further | None = None
    ) -> None:
        """Connect to a broker and run the handshake.

        The result is a control link, unless `further` requests another purpose.
        """
        handshake = _Handshake(
            self._tools, lambda ended: self._opened.pop(ended, None), done, to=to, further=further
        )
        self._opened[handshake] = None
        handshake.connect(ip, port)

    def accept(self, sock: Any, ip: str, listener: str, done: OnHandshake, speaks_tls: bool) -> None:
        """Start the handshake on an accepted socket whose preamble has been read."""
        handshake = _Handshake(self._tools, partial(self._accepted.remove, ip), done)
        self._accepted.add(ip, handshake)
        handshake.accept(sock, listener, speaks_tls, partial(self._accepted.schedule, ip, handshake))

    def part(self, wire: Wire, refusal: Refusal) -> None:
        """Send `refusal` on an established link, and close the wire once the peer has had time to read it."""
        handshake = _Handshake(self._tools, lambda ended: self._parting.pop(ended, None), lambda *_: None)
        self._parting[handshake] = None
        handshake.part(wire, refusal)

    def close(self) -> None:
        """Abort all handshakes without calling their callbacks."""
        for handshake in [*self._opened, *self._parting]:
            handshake.close()
        self._accepted.close()


class _Handshake:
    """This broker's side of one handshake. It owns the wire until the connection is admitted."""

    def __init__(
        self,
        tools: _Tools,
        on_close: Callable[[_Handshake], None],
        done: OnHandshake,
        *,
        to: int | None = None,
        further: Further | None = None,
    ) -> None:
        self._tools = tools
        self._on_close = on_close
        self._done: OnHandshake | None = done  # None once the outcome has been reported
        self._to = to
        self._further = further
        self._peer: int | None = None
        self._attempt: Timer | None = None  # None for an incoming connection
        self._timer: Timer | None = None
        self._wire: Wire | None = None
        self._admitted: Hello | None = None  # an admitted peer's `Hello`, until its `Begin` arrives

    def connect(self, ip: str, port: int) -> None:
        self._attempt = self._tools.net.connect(ip, port, self._on_connected)
        self._limit(CONNECT_SECONDS)

    def _on_connected(self, sock: Any, error: OSError | None) -> None:
        if error is not None:
            return self.on_end(error)
        tls = self._tools.tls
        try:
            unsent = TLS_PREAMBLE if tls.opens_with_tls else PLAIN_PREAMBLE
            while unsent:
                unsent = unsent[sock.send(unsent) :]
            sock = tls.wrap_opened(sock)
            self._wire = self._tools.new_wire(sock, self)
        except OSError as failure:
            sock.close()
            return self.on_end(failure)
        self._limit(HANDSHAKE_SECONDS)
        return self._wire.send(frame_of(self._own()))

    def accept(self, sock: Any, listener: str, speaks_tls: bool, schedule: Callable[[Step], None]) -> None:
        fits = speaks_tls == self._tools.tls.accepts_with_tls(listener)
        try:
            if fits:
                sock = self._tools.tls.wrap_accepted(sock, listener)
            self._wire = self._tools.new_wire(sock, self)
        except OSError as error:
            sock.close()
            return self.on_end(error)
        self._wire.pace_handshake(schedule)
        return self._limit(HANDSHAKE_SECONDS) if fits else self._refuse(self._wire, protocol_mismatch())

    def part(self, wire: Wire, refusal: Refusal) -> None:
        self._wire = wire
        wire.pass_to(self, frame_bytes_max=PAYLOAD_BYTES_MAX + 1)
        self._refuse(wire, refusal)

    def _own(self) -> Hello:
        ends = None if self._wire is None else self._wire.ends()
        own = replace(self._tools.host.hello(self._to), socket=ends[0] if ends else None)
        return own if self._further is None else replace(own, link=False, purpose=self._further.purpose)

    def on_frame(self, channel: int, payload: bytes) -> None:
        wire = self._wire
        if self._done is None or wire is None:
            return
        message = decode(channel, payload)
        if isinstance(message, Refusal) and (self._attempt or self._admitted):
            self._peer = message.by
            self._tools.host.hear_refusal(message, wire.certificate())
            self.close()
            self._tell(message)
        elif isinstance(message, Hello) and self._admitted is None:
            self._peer = message.node_id
            self._on_hello(wire, message)
        elif isinstance(message, Begin) and self._admitted is not None:
            # Check admission again, because this broker may have gained another link or a cluster id since the Hello.
            if self._admits(wire, self._admitted):
                self._begin(wire, self._admitted)
        else:
            raise ProtocolError(f"{type(message).__name__} arrived out of order")

    def _on_hello(self, wire: Wire, other: Hello) -> None:
        if not self._admits(wire, other):
            return None
        host, own = self._tools.host, self._own()
        response = b"" if self._attempt else frame_of(own)
        if self._further is not None or (self._attempt is None and not other.link):
            (host.take_connection if self._further is None else self._further.take)(wire, other, response)
            self._wire = None
            self.close()
            return self._tell(None)
        if own.node_id < other.node_id and host.has_link(other.node_id):
            return self._refuse(wire, Refusal(Kind.BUSY, f"broker {own.node_id} still has the previous link"))
        if response:
            wire.send(response)
        if own.node_id > other.node_id:
            self._admitted = other
            return None
        wire.send(frame_of(Begin()))
        return self._begin(wire, other)

    def _admits(self, wire: Wire, other: Hello) -> bool:
        # TLS has checked the revocation lists from the start of this handshake, which may have been replaced since.
        refusal = self._tools.tls.check_revocation(wire.chain)
        refusal = refusal or self._tools.host.admit(self._own(), other, wire.certificate())
        if refusal is not None:
            self._refuse(wire, refusal)
        return refusal is None

    def _begin(self, wire: Wire, other: Hello) -> None:
        self._wire = None
        self.close()
        try:
            self._tools.host.take_link(wire, other)
        finally:
            self._tell(None)

    def _refuse(self, wire: Wire, refusal: Refusal) -> None:
        wire.send(frame_of(replace(refusal, by=self._own().node_id)))
        self._limit(LINGER_SECONDS)
        self._tell(refusal)

    def on_end(self, error: BaseException | None) -> None:
        refusal = _refusal_of(error)
        if refusal.kind == Kind.CERTIFICATE:
            self._limit(LINGER_SECONDS)
        else:
            self.close()
        self._tell(refusal)

    def _tell(self, refusal: Refusal | None) -> None:
        done, self._done = self._done, None
        if done is not None:
            done(refusal, self._peer)

    def _limit(self, seconds: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        clock = self._tools.clock
        self._timer = clock.call_at(clock.monotonic() + seconds, partial(self.on_end, TimeoutError()))

    def close(self) -> None:
        self._on_close(self)
        for each in filter(None, (self._timer, self._attempt)):
            each.cancel()
        wire, self._wire = self._wire, None
        if wire is not None:
            wire.close()


def _refusal_of(error: BaseException | None) -> Refusal:
    """Convert the error that ended a connection during its handshake into a `Refusal`."""
    if isinstance(error, ConnectionRefusedError):
        return Refusal(Kind.CLOSED, "refuses connections")
    if isinstance(error, TimeoutError):
        return Refusal(Kind.NETWORK, "does not respond")
    if error is None or isinstance(error, ConnectionError | ssl.SSLEOFError | ssl.SSLZeroReturnError):
        return Refusal(
            Kind.NETWORK,
            "closed the connection without responding",
            "use the inter-broker listener port of a broker in this cluster. A single broker accepts other "
            "brokers only with kbroker.cluster.open=true",
        )
    if isinstance(error, ssl.SSLError):
        return _tls_refusal(error)
    if isinstance(error, OSError):
        # Report an address that this machine cannot use, such as ::1 without IPv6, as UNUSABLE. It then does not hide
        # that the broker's other addresses refuse connections.
        unusable = error.errno in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)
        return Refusal(Kind.UNUSABLE if unusable else Kind.NETWORK, f"cannot be reached: {error.strerror}")
    if not isinstance(error, ProtocolError):
        logger.exception("handshake between brokers failed", error)
    return Refusal(Kind.PROTOCOL, str(error), "use the port of a kbroker inter-broker listener")


def _tls_refusal(error: ssl.SSLError) -> Refusal:
    reason = str(getattr(error, "reason", None) or error)
    if reason.endswith(("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")):
        return protocol_mismatch()
    return Refusal(Kind.CERTIFICATE, *explain_connect(error))
