"""Receive memory: a buffer that all connections share, a pool of larger ones, and the budget for large frames."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from kbroker.net.buffer_pool import BufferPool
from kbroker.seams import PooledBuffer, Threads

# Size of the shared buffer, and so of one read. Whole frames in it are handled in place, and what they append to one log is
# written by one call: a producer of 64 KiB batches has five in flight.
READ_SIZE = 512 << 10
# Size of the send buffer, and so of all that one send reads from files.
SEND_SIZE: Final = 1 << 20
# A frame of up to this size usually arrives whole in the shared buffer, often with others.
SHARED_SIZE = 256 << 10
# From this size on a buffer is anonymous memory, which the system provides page by page as bytes arrive. Python fills a
# bytearray with zeros: a peer could take 100 MB with the four bytes of a frame's size.
LAZY_SIZE_MIN = 64 << 10
# From this size on, the objects decoded from a frame count in the budget, and the frame may have to wait before it is
# decoded. Those of a smaller frame take no more than a connection's unsent responses may.
DECODED_SIZE_MIN: Final = 64 << 10
# The default budget is a quarter of the machine's memory. The lower bound is enough for the largest request, the upper one
# is more than all producers together have in flight.
OWN_LIMIT_SHARE = 4
OWN_LIMIT_MIN = 128 << 20
OWN_LIMIT_MAX = 1 << 30


def own_limit(memory_bytes: int) -> int:
    """Return the default budget for requests on a machine with this much memory."""
    return min(max(memory_bytes // OWN_LIMIT_SHARE, OWN_LIMIT_MIN), OWN_LIMIT_MAX)


class Taker(Protocol):
    """A frame that takes memory from the budget while it arrives."""

    def grant(self, size: int) -> None: ...


class Budget:
    """The memory that large frames may take together (`queued.max.request.bytes`), reserved in steps as bytes arrive.

    One frame at a time may exceed the limit: the first that finds too little left. When it has returned its memory, this
    right passes to the frame that has waited longest. So frames that have arrived in part never wait for one another.

    The objects decoded from large frames count too (`charge`), and no further one is decoded while they exceed the limit.
    So memory in use is at most the limit, one frame, and the objects of one request.
    """

    __slots__ = ("_decoded", "_undecoded", "_unlimited", "_waiting", "left", "limit")

    def __init__(self, limit: int) -> None:
        self.limit = limit  # below 0: no limit
        self.left = limit
        self._unlimited: Taker | None = None  # the frame that may exceed the limit
        self._waiting: dict[Taker, int] = {}  # bytes wanted, by frame, in order of arrival
        self._decoded = 0  # bytes of all charges
        self._undecoded: dict[Taker, Callable[[], None]] = {}  # whole frames that wait, in order of arrival

    def reserve(self, taker: Taker, size: int) -> bool:
        """Reserve `size` more bytes. False: too few are left, and `taker.grant(size)` is called once they are reserved."""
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
        """Tell whether a large frame may be decoded. Frames alone never forbid it: they would wait for one another."""
        return self.left > 0 or not self._decoded

    def when_decodable(self, taker: Taker, ask_again: Callable[[], None]) -> None:
        """Call `ask_again` once `may_decode` holds, unless the frame is released first. Another may be quicker."""
        self._undecoded[taker] = ask_again

    def charge(self, size: int) -> None:
        """Count `size` bytes of decoded objects, even above the limit: frames wait until `discharge`."""
        if self.limit >= 0:
            self.left -= size
            self._decoded += size

    def discharge(self, size: int) -> None:
        """Take a `charge` back, and serve the waiting frames in order."""
        if self.limit >= 0:
            self.left += size
            self._decoded -= size
            self._serve_waiting()

    def release(self, taker: Taker, size: int) -> None:
        """Take back all that a frame has reserved, and serve the waiting frames in order."""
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
        """Take back a buffer from `allocate`."""
        if isinstance(buffer, PooledBuffer):
            self._pool.release(buffer)

    def trim(self) -> bool:
        """Give back memory that was not needed since the last call. Return whether more is kept for large frames."""
        return self._pool.trim()
