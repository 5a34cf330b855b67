"""Receive memory: a buffer that all connections share, a pool of larger ones, and the budget for large frames."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from kbroker.net.buffer_pool import BufferPool
from kbroker.seams import PooledBuffer, Threads

# The size of the shared receive buffer, and so the limit for one read into it. The size fits the five requests that a
# producer of 64 KiB batches has in flight. Requests from one read are handled in place, and their record batches for the
# same partition are written to the log with one call.
READ_SIZE = 512 << 10
# The size of the shared send buffer, which limits how much file data one send can copy.
SEND_SIZE: Final = 1 << 20
# A frame of up to this size usually arrives complete in the shared receive buffer, often together with other frames.
SHARED_SIZE = 256 << 10
# Buffers of at least this size are anonymous memory maps, which use memory only as bytes arrive. A bytearray is
# zero-filled immediately, so a peer could allocate 100 MB just by sending a four-byte frame size.
LAZY_SIZE_MIN = 64 << 10
# The objects decoded from a frame of at least this size count against the memory budget, so decoding may have to wait.
# Smaller frames are exempt, because their objects fit within the memory that a connection may use for unsent responses.
DECODED_SIZE_MIN: Final = 64 << 10
# The default request memory budget is a quarter of the machine's memory, clamped between OWN_LIMIT_MIN and OWN_LIMIT_MAX.
# The minimum fits the largest request. A budget above the maximum is not needed, because producers do not have that much
# data in flight.
OWN_LIMIT_DIVISOR = 4
OWN_LIMIT_MIN = 128 << 20
OWN_LIMIT_MAX = 1 << 30


def own_limit(memory_bytes: int) -> int:
    """Return the default budget for requests on a machine with this much memory."""
    return min(max(memory_bytes // OWN_LIMIT_DIVISOR, OWN_LIMIT_MIN), OWN_LIMIT_MAX)


class Taker(Protocol):
    """A frame that takes memory from the budget while it arrives."""

    def grant(self, size: int) -> None: ...


class Budget:
    """The memory budget for large frames (`queued.max.request.bytes`). A frame reserves memory in steps as it arrives.

    One frame at a time may exceed the limit, namely the first that finds too little memory left. When it releases its
    memory, this right passes to the frame that has waited longest. Partly received frames therefore cannot deadlock.

    Objects decoded from large frames also count (`charge`). While such objects exist and the budget is exhausted, no
    further large frame is decoded. Memory use is thus at most the limit, plus one frame, plus one request's objects.
    """

    __slots__ = ("_decoded", "_undecoded", "_unlimited", "_waiting", "left", "limit")

    def __init__(self, limit: int) -> None:
        self.limit = limit  # a negative value means no limit
        self.left = limit
        # The frame that may exceed the limit.
        self._unlimited: Taker | None = None
        # The number of bytes that each waiting frame has requested, in arrival order.
        self._waiting: dict[Taker, int] = {}
        # The bytes currently charged for decoded objects.
        self._decoded = 0
        # The complete frames that are waiting to be decoded, with their callbacks, in arrival order.
        self._undecoded: dict[Taker, Callable[[], None]] = {}

    def reserve(self, taker: Taker, size: int) -> bool:
        """Reserve `size` more bytes, and return whether that succeeded.

        If not, `taker.grant(size)` is called later, once the bytes have been reserved.
        """
        if self.limit < 0 or self._try_reserve(taker, size):
            return True
        self._waiting[taker] = size
        return False

    def _try_reserve(self, taker: Taker, size: int) -> bool:
        if self.left < size and self._unlimited is not taker:
            if self._unlimited is not None:
                return False
            self._unlimited = taker
        self.left -= size
        return True

    def may_decode(self) -> bool:
        """Return whether a large frame may be decoded now.

        If no decoded objects are charged, decoding is allowed even when the budget is exhausted. Otherwise the received
        frames would wait forever for each other's memory.
        """
        return self.left > 0 or not self._decoded

    def when_decodable(self, taker: Taker, ask_again: Callable[[], None]) -> None:
        """Call `ask_again` once `may_decode` is true, unless the frame `taker` is released first.

        The caller must then check `may_decode` again, because another frame may have used the memory.
        """
        self._undecoded[taker] = ask_again

    def charge(self, size: int) -> None:
        """Count `size` bytes of decoded objects until `discharge`, even if that exceeds the limit."""
        if self.limit >= 0:
            self.left -= size
            self._decoded += size

    def discharge(self, size: int) -> None:
        """Undo a `charge`, and resume the waiting frames in order."""
        if self.limit >= 0:
            self.left += size
            self._decoded -= size
            self._serve_waiting()

    def release(self, taker: Taker, size: int) -> None:
        """Release the `size` bytes that a frame has reserved, and resume the waiting frames in order."""
        if self.limit < 0:
            return
        self.left += size
        self._waiting.pop(taker, None)
        self._undecoded.pop(taker, None)
        if self._unlimited is taker:
            self._unlimited = None
        self._serve_waiting()

    def _serve_waiting(self) -> None:
        if self._undecoded and self.may_decode():
            undecoded, self._undecoded = self._undecoded, {}
            for ask_again in undecoded.values():
                ask_again()
        while self._waiting:
            waiting, wanted = next(iter(self._waiting.items()))
            if not self._try_reserve(waiting, wanted):
                return
            del self._waiting[waiting]
            waiting.grant(wanted)


class Buffers:
    """The receive buffer and the send buffer that all connections share, and a pool of buffers for single frames."""

    def __init__(self, budget: Budget, threads: Threads | None = None) -> None:
        self.budget = budget
        self.shared = bytearray(READ_SIZE)
        self.view = memoryview(self.shared)
        self._send: memoryview | None = None
        self._pool = BufferPool(threads)

    @property
    def send(self) -> memoryview:
        """The buffer that a piece of a file is read into right before it is sent."""
        if self._send is None:
            self._send = memoryview(bytearray(SEND_SIZE))
        return self._send

    def allocate(self, size: int) -> bytearray | PooledBuffer:
        """Return a buffer of at least `size` bytes."""
        return bytearray(size) if size < LAZY_SIZE_MIN else self._pool.allocate(size)

    def release(self, buffer: bytearray | PooledBuffer) -> None:
        """Release a buffer that `allocate` returned."""
        if isinstance(buffer, PooledBuffer):
            self._pool.release(buffer)

    def trim(self) -> bool:
        """Free the pooled buffers that have been unused since the last call.

        Return whether the pool still has free buffers.
        """
        return self._pool.trim()
