"""A frame that arrives in several reads, and its use of the request memory budget."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from kbroker.net.buffers import SHARED_SIZE, Budget, Buffers
from kbroker.net.streams import PORTION_BYTES
from kbroker.seams import PooledBuffer

# Beyond its first SHARED_SIZE bytes, a frame reserves memory from the budget in steps of this size. The first bytes
# need no reservation, so that small requests never wait for large ones.
BUDGET_STEP = 1 << 20
# A partly received frame occupies memory, so its connection is closed if the frame arrives more slowly than this rate.
# The rate is checked every FRAME_CHECK_SECONDS, after a grace period of FRAME_SECONDS_MAX. Time in which the broker
# itself holds up the reading does not count.
FRAME_BYTES_PER_SECOND_MIN = 64 << 10
FRAME_SECONDS_MAX = 60
FRAME_CHECK_SECONDS = 15

NO_BYTES = memoryview(b"")


class SplitFrame:
    """A frame that arrives in several reads, with its buffer and its memory reservation, like Kafka's NetworkReceive.

    `received <= _granted <= size` is always true. All three include the 4-byte size prefix.
    """

    __slots__ = (
        "_buffer",
        "_buffers",
        "_charged",
        "_checks",
        "_granted",
        "_resume_reading",
        "received",
        "size",
        "view",
        "waits_for_budget",
    )

    def __init__(
        self, buffers: Buffers, size: int, first: memoryview, resume_reading: Callable[[], None]
    ) -> None:
        self._buffers = buffers
        self._buffer: bytearray | PooledBuffer | None = (buffer := buffers.allocate(size))
        self.view = memoryview(buffer)[:size]
        self.view[: len(first)] = first
        self.size = size
        self.received = len(first)
        self._granted = min(size, max(SHARED_SIZE, len(first)))  # how many bytes may be received so far
        self._charged = 0  # bytes taken from the budget
        self.waits_for_budget = False  # if true, nothing is read until `grant` is called
        self._resume_reading = resume_reading
        self._checks = 0  # calls of `is_too_slow` so far

    def is_whole(self) -> bool:
        """Return whether all bytes have arrived."""
        return self.received == self.size

    def reserve(self) -> bool:
        """Reserve memory for the next bytes.

        Return False if the budget is exhausted, in which case `grant` is called later.
        """
        if self.received < self._granted:
            return True
        step = min(BUDGET_STEP, self.size - self._granted)
        if self.waits_for_budget or not self._buffers.budget.reserve(self, step):
            self.waits_for_budget = True
            return False
        self._charged += step
        self._granted += step
        return True

    def grant(self, size: int) -> None:
        """Accept `size` bytes that the budget has now reserved for this frame, and resume reading."""
        self.waits_for_budget = False
        self._charged += size
        self._granted += size
        self._resume_reading()

    def receive(self, recv_into: Callable[[memoryview], int]) -> int:
        """Read once, at most PORTION_BYTES and within the reserved memory.

        Return the byte count, or 0 at the end of the stream.
        """
        count = recv_into(self.view[self.received : min(self._granted, self.received + PORTION_BYTES)])
        self.received += count
        return count

    def is_too_slow(self) -> bool:
        """Return whether the frame arrives below the minimum rate. Called every FRAME_CHECK_SECONDS."""
        seconds = self._checks * FRAME_CHECK_SECONDS
        self._checks += 1
        return seconds >= FRAME_SECONDS_MAX and self.received < seconds * FRAME_BYTES_PER_SECOND_MIN

    def wait_until_decodable(self) -> None:
        """Make a complete frame wait until the memory budget has room for its decoded objects."""
        self.waits_for_budget = True
        self._buffers.budget.when_decodable(self, partial(self.grant, 0))

    def release(self) -> None:
        """Release the buffer and the reserved memory, which invalidates all views of the frame. Idempotent."""
        buffer, self._buffer = self._buffer, None
        if buffer is None:
            return
        self.view = NO_BYTES
        self._buffers.release(buffer)
        if self._charged or self.waits_for_budget:
            self._buffers.budget.release(self, self._charged)


class HeldRequest:
    """The memory of a request whose handler has paused: its frame, and a charge for the objects decoded from it."""

    __slots__ = ("_budget", "_decoded_bytes", "_frame", "keeps_frame")

    def __init__(self, budget: Budget, frame: SplitFrame | None, decoded_bytes: int) -> None:
        self._budget = budget
        self._frame = frame
        self._decoded_bytes = decoded_bytes
        # False if the frame is in the shared receive buffer, which is reused immediately.
        self.keeps_frame = frame is not None
        budget.charge(decoded_bytes)

    def release(self) -> None:
        """Release the frame and the charge for its decoded objects. Idempotent."""
        if self._frame is not None:
            self._frame.release()
        decoded_bytes, self._decoded_bytes = self._decoded_bytes, 0
        if decoded_bytes:
            self._budget.discharge(decoded_bytes)
