"""`BufferPool`: memory for frames that arrive in several reads, kept for the next ones. Knows no frames.

The system hands out memory page by page, at the first byte that is written to each, and takes a third of a millisecond for
each MiB on the way there and back. Therefore buffers stay while they are in use again and again, and go back in a thread.
"""

from __future__ import annotations

import mmap
from contextlib import suppress
from functools import partial
from sys import getrefcount

from kbroker.seams import PooledBuffer, Threads

# Sizes of the buffers that are kept, and how much they may take together. A larger one goes back at once.
BUFFER_SIZE_MIN = 256 << 10
BUFFER_SIZE_MAX = 16 << 20
KEPT_BYTES_MAX = 64 << 20
# With transparent huge pages one received byte would take 2 MiB of memory: buffers ask for small pages.
SMALL_PAGES: int | None = getattr(mmap, "MADV_NOHUGEPAGE", None)


class BufferPool:
    """Buffers of anonymous memory. Their sizes are powers of two, so that frames of like sizes take the same ones."""

    __slots__ = ("_free", "_needless", "_threads", "kept_bytes")

    def __init__(self, threads: Threads | None = None) -> None:
        self._threads = threads  # None: memory goes back in the caller's thread
        self._free: dict[int, list[PooledBuffer]] = {}  # by size, the one that was used last at the end
        self._needless: dict[int, int] = {}  # by size: how many were free all the time since the last `trim`
        self.kept_bytes = 0  # of the free ones

    def allocate(self, size: int) -> PooledBuffer:
        """Return a buffer of at least `size` bytes."""
        if size <= BUFFER_SIZE_MAX:
            size = max(BUFFER_SIZE_MIN, 1 << (size - 1).bit_length())
        free = self._free.get(size)
        if free:
            for index in range(len(free) - 1, -1, -1):
                if _references(free, index) == _REFERENCES_UNUSED:
                    self.kept_bytes -= size
                    buffer = free.pop(index)
                    self._needless[size] = min(self._needless[size], len(free))
                    return buffer
        buffer = PooledBuffer(-1, size)
        if SMALL_PAGES is not None:
            with suppress(OSError):  # a kernel built without huge pages refuses the advice
                buffer.madvise(SMALL_PAGES)
        return buffer

    def release(self, buffer: PooledBuffer) -> None:
        """Take back a buffer from `allocate`. It is not reused while a view of it exists: a thread may be writing it.

        The caller keeps no reference to the buffer, because that counts as a view.
        """
        size = len(buffer)
        if size > BUFFER_SIZE_MAX or self.kept_bytes + size > KEPT_BYTES_MAX:
            return self._give_back([buffer])
        self.kept_bytes += size
        self._free.setdefault(size, []).append(buffer)
        self._needless.setdefault(size, 0)
        return None

    def trim(self) -> bool:
        """Give back the buffers that were free all the time since the last call. Return whether others are kept."""
        needless: list[PooledBuffer] = []
        for size, free in self._free.items():
            count = self._needless[size]
            needless += free[:count]
            del free[:count]
            self.kept_bytes -= count * size
            self._needless[size] = len(free)
        if needless:
            self._give_back(needless)
        return self.kept_bytes > 0

    def _give_back(self, buffers: list[PooledBuffer]) -> None:
        if self._threads is None:
            _close(buffers)
        else:
            self._threads.run(partial(_close, buffers), _ignore)


def _close(buffers: list[PooledBuffer]) -> None:
    """Return memory to the system. A buffer with a view in use goes when the view does."""
    for buffer in buffers:
        with suppress(BufferError):
            buffer.close()


def _ignore(result: None, error: BaseException | None) -> None:
    """Do nothing: nobody waits for the memory."""


def _references(buffers: list[PooledBuffer], index: int) -> int:
    """Return the reference count of a buffer in a list. It is higher while a view of the buffer exists.

    Only `close` and `resize` of an mmap ask for its views. The one destroys it, and macOS lacks the other.
    """
    return getrefcount(buffers[index])


# The count of a buffer that only its list holds. Measured, because it depends on the interpreter and on compilation.
_REFERENCES_UNUSED = _references([PooledBuffer(-1, 1)], 0)
