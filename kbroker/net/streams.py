"""The `Stream` interface for a connection's bytes, and its implementation for a plain socket. TLS is in `tls_stream`."""

from __future__ import annotations

import socket
from collections.abc import Callable
from typing import Any, ClassVar, Final, Protocol

from kbroker.seams import Buffer

# Pieces whose total size is below this are joined and sent with `send`, which is cheaper than `sendmsg`.
JOIN_BYTES_MAX: Final = 16 << 10
# The most bytes of a file region that are passed to a plain socket in one call.
REGION_PIECE_MAX: Final = 1 << 20

# A connection that transfers this many bytes at a time counts as a bulk connection. It is served in limited portions,
# after the other connections (`Turn.queue_bulk`).
LOUD_BYTES_MIN: Final = 64 << 10
# The bytes that a bulk connection transfers before the next connection is served. This takes about 0.1 ms, or four
# times as long with TLS.
PORTION_BYTES: Final = 256 << 10

# The exceptions that a stream raises if an operation would block.
AGAIN: Final = (BlockingIOError, InterruptedError)


def closed(_: object) -> int:
    """Raise OSError. This function replaces `recv_into` and `send_one` once a stream is closed."""
    raise OSError("the connection is closed")


class Stream(Protocol):
    """A plain socket, or TLS on one. Calls raise BlockingIOError when they would wait."""

    piece_max: ClassVar[int]  # the most bytes of a file region to pass to one `send`
    copies: ClassVar[bool]  # whether this process reads the sent bytes, and not only the kernel

    def recv_into(self, view: memoryview) -> int:
        """Read into `view`. Return the number of bytes, or 0 if the peer has closed its side."""

    def send_one(self, piece: bytes) -> int:
        """Send one piece, as `send([piece])` does."""

    def send(self, pieces: list[Buffer]) -> int:
        """Send as much of `pieces` as the socket accepts, and return the number of bytes sent.

        The next call must continue with the unsent bytes, which may be split into pieces differently.
        """

    def pending(self) -> bool:
        """Return whether the stream has buffered input that causes no socket event, as TLS can."""

    def wants_write(self) -> bool:
        """Return whether reading cannot continue until the socket is writable, as in a TLS handshake."""

    def is_over(self) -> bool:
        """Return whether the peer has closed the connection and left nothing to read. This consumes no bytes."""

    def close(self) -> None: ...


class Plain:
    """A plain socket as a Stream."""

    __slots__ = ("_sock", "recv_into", "send_one")
    piece_max: ClassVar[int] = REGION_PIECE_MAX
    copies: ClassVar[bool] = False  # only the kernel reads the bytes, so a memory map is safe to send

    def __init__(self, sock: Any) -> None:
        self._sock = sock
        self.recv_into: Callable[[memoryview], int] = sock.recv_into
        self.send_one: Callable[[bytes], int] = sock.send

    def send(self, pieces: list[Buffer]) -> int:
        """Send as much as the socket takes in one call."""
        if len(pieces) == 1:
            return self._sock.send(pieces[0])  # type: ignore[no-any-return]  # sockets of simulations are Any
        if sum(map(len, pieces)) < JOIN_BYTES_MAX:
            return self._sock.send(b"".join(pieces))  # type: ignore[no-any-return]
        return self._sock.sendmsg(pieces)  # type: ignore[no-any-return]

    def fileno(self) -> int:
        """Return the socket's descriptor."""
        return self._sock.fileno()  # type: ignore[no-any-return]

    def pending(self) -> bool:
        """Return False, because a plain socket buffers no input in this process."""
        return False

    def wants_write(self) -> bool:
        """Return False, because reading a plain socket never requires a write."""
        return False

    def is_over(self) -> bool:
        """Return whether the connection is closed or broken, and nothing is left to read."""
        try:
            return not self._sock.recv(1, socket.MSG_PEEK)
        except (BlockingIOError, InterruptedError):
            return False
        except OSError:
            return True

    def close(self) -> None:
        """Close the socket."""
        self._sock.close()
        self.recv_into = self.send_one = closed  # the bound methods would keep the socket object alive
