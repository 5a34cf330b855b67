"""`Wire`: sends and receives frames on one socket between two brokers.

A `net.Connection` stops reading while it has much unsent data, which could deadlock two brokers that are both sending.
A wire therefore never stops reading.
"""

from __future__ import annotations

import ssl
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

from kbroker.cluster.peers import QUEUED_BYTES_MAX
from kbroker.errors import ProtocolError
from kbroker.net.streams import AGAIN, Plain, Stream
from kbroker.net.tls_stream import TlsStream
from kbroker.peers.accepted import Step
from kbroker.peers.addresses import Address
from kbroker.peers.messages import HEADER, HELLO_BYTES_MAX
from kbroker.seams import Buffer, Net
from kbroker.turn import Turn

if TYPE_CHECKING:
    from kbroker.security.certificates import PeerCertificate

READ_BYTES = 64 << 10
# Queued frames are joined into one send until they reach this size.
GATHER_BYTES = 64 << 10


class WireOwner(Protocol):
    """The receiver of a wire's events. An exception from `on_frame` ends the wire."""

    def on_frame(self, channel: int, payload: bytes) -> None: ...

    def on_end(self, error: BaseException | None) -> None:
        """Handle the peer's closing of the connection, or its failure. The owner must close the wire."""


class Wire:
    """A connected socket, plain or TLS, that sends and receives whole frames."""

    def __init__(self, sock: Any, owner: WireOwner, *, net: Net, turn: Turn, scratch: memoryview) -> None:
        """Start watching `sock`. `scratch` is a receive buffer of READ_BYTES that all wires share."""
        self._sock = sock
        self._owner: WireOwner | None = owner  # None once the wire has failed, or is closed or detached
        self._net = net
        self._turn = turn
        self._scratch = scratch
        self._tls = self._shaking_hands = isinstance(sock, ssl.SSLSocket)
        self._stream: Stream = TlsStream(sock) if self._tls else Plain(sock)
        # The peer's certificate with its CAs. None without TLS, and until the TLS handshake is complete.
        self.chain: PeerCertificate | None = None
        self._schedule_step: Callable[[Step], None] | None = None
        self._frame_bytes_max = HELLO_BYTES_MAX
        self._received = bytearray()
        self._unsent: deque[bytes] = deque()
        self._unsent_bytes = 0
        # The bytes being sent. They are kept because a blocked TLS write must be retried with the same bytes.
        self._sending: Buffer = b""
        self._scheduled = False
        self._full = False
        self._heard = True
        net.watch(sock, self._on_ready, self._on_ready if self._tls else None)

    def pace_handshake(self, schedule: Callable[[Step], None]) -> None:
        """Run each step of the TLS handshake through `schedule`, which may delay it."""
        self._schedule_step = schedule

    def pass_to(self, owner: WireOwner, *, frame_bytes_max: int) -> None:
        """Deliver all later frames to `owner`, with a new frame size limit."""
        self._owner = owner
        self._frame_bytes_max = frame_bytes_max

    def certificate(self) -> dict[str, Any] | None:
        """Return the peer's verified certificate, or None without TLS. Call this only after a frame has arrived."""
        return (self._sock.getpeercert() or {}) if self._tls else None

    def ends(self) -> tuple[Address, Address] | None:
        """Return the socket's local and remote addresses, or None if the connection is broken."""
        try:
            return _address_of(self._sock.getsockname()), _address_of(self._sock.getpeername())
        except OSError:
            return None

    def was_heard(self) -> bool:
        """Return whether bytes have arrived since the last call."""
        heard, self._heard = self._heard, False
        return heard

    def send(self, frame: bytes) -> None:
        """Queue a complete frame, which is sent at the end of this loop iteration."""
        self._unsent.append(frame)
        self._unsent_bytes += len(frame)
        if not self._scheduled:
            self._scheduled = True
            self._turn.send(self)

    def send_out(self) -> None:
        """Send as much queued data as the socket accepts. `Turn` calls this at the end of the loop iteration."""
        self._scheduled = False
        if self._owner is None or self._shaking_hands:
            return
        if not self._full:
            self._write()
        if self._unsent_bytes > QUEUED_BYTES_MAX:
            raise TimeoutError(f"more than {QUEUED_BYTES_MAX} bytes are waiting to be sent")

    def failed(self, error: BaseException | None) -> None:
        """Stop the wire, and notify its owner. `Turn` also calls this if `send_out` raises an error."""
        owner = self._owner
        if owner is not None:
            self._stop()
            owner.on_end(error)

    def detach(self) -> tuple[Any, Stream | None]:
        """Stop using the socket without closing it. Return the socket, and its TLS stream or None."""
        if self._received:
            raise ProtocolError("received unexpected bytes before the Hello handshake message was answered")
        self._stop()
        return self._sock, self._stream if self._tls else None

    def close(self) -> None:
        """Close the socket; unsent frames are dropped. The owner is not told."""
        self._stop()
        self._stream.close()

    def _stop(self) -> None:
        if self._owner is not None:
            self._owner = None
            self._net.forget(self._sock)

    def _on_ready(self) -> None:
        if self._shaking_hands and self._schedule_step is not None and self._owner is not None:
            self._net.watch(self._sock, None)
            self._schedule_step(self._serve)
        else:
            self._serve()

    def _serve(self) -> None:
        try:
            if self._owner is None or (self._shaking_hands and not self._shake_hands()):
                return
            if self._full:
                self._write()
            self._read()
        except AGAIN:
            pass
        except Exception as error:  # noqa: BLE001 - an error boundary: one link must not end the event loop
            self.failed(error)

    def _shake_hands(self) -> bool:
        """Continue the TLS handshake. Return whether it is complete."""
        try:
            self._sock.do_handshake()
        except ssl.SSLWantReadError:
            self._net.watch(self._sock, self._on_ready)
            return False
        except ssl.SSLWantWriteError:
            self._net.watch(self._sock, self._on_ready, self._on_ready)
            return False
        from kbroker.security.certificates import peer_certificate_of

        self._shaking_hands, self.chain = False, peer_certificate_of(self._sock)
        self._net.watch(self._sock, self._on_ready)
        self._write()
        return True

    def _write(self) -> None:
        full = False
        try:
            while self._sending or self._unsent:
                data = self._sending = self._sending or self._gather()
                sent = self._stream.send([data])
                self._unsent_bytes -= sent
                self._sending = memoryview(data)[sent:] if sent < len(data) else b""
        except AGAIN:
            full = True
        if full != self._full:
            self._full = full
            self._net.watch(self._sock, self._on_ready, self._on_ready if full else None)

    def _gather(self) -> bytes:
        frames: list[bytes] = []
        size = 0
        while self._unsent and size < GATHER_BYTES:
            frames.append(self._unsent.popleft())
            size += len(frames[-1])
        return b"".join(frames)

    def _read(self) -> None:
        while count := self._stream.recv_into(self._scratch):
            self._heard = True
            self._received += self._scratch[:count]
            self._deliver()
            if self._owner is None or not self._stream.pending():
                return
        self.failed(None)

    def _deliver(self) -> None:
        received = self._received
        while self._owner is not None and len(received) >= HEADER.size:
            size, channel = HEADER.unpack_from(received)
            if not 1 <= size <= self._frame_bytes_max:
                raise ProtocolError(
                    f"a frame of {size} bytes is outside the allowed range of 1 to {self._frame_bytes_max}"
                )
            end = HEADER.size - 1 + size
            if len(received) < end:
                return
            payload = bytes(received[HEADER.size : end])
            del received[:end]
            self._owner.on_frame(channel, payload)


def _address_of(name: tuple[Any, ...]) -> Address:
    return name[0].removeprefix("::ffff:"), name[1]  # an IPv6 listener shows IPv4 peers with this prefix
