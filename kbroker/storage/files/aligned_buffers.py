"""`AlignedBuffers`: aligned memory for direct writes.

A disk takes a huge page as one piece, and the same bytes in small pages as 512 pieces, which can halve its speed. So a
large write goes through huge pages where Linux gives them. A small write does not, because its first byte would cost
2 MiB of memory. Only the pages that were written to take memory, and idle buffers are dropped.
"""

from __future__ import annotations

import mmap
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from kbroker.seams import Buffer

SMALL_BYTES: Final = 256 << 10
# A larger write goes in several pieces.
LARGE_BYTES: Final = 4 << 20
HUGE_PAGE_BYTES: Final = 2 << 20

_HUGE_PAGES: int | None = getattr(mmap, "MADV_HUGEPAGE", None)


class AlignedBuffer:
    """Memory that begins at a page."""

    def __init__(self, view: memoryview) -> None:
        self.view = view
        self._address = 0

    def address(self) -> int:
        """Return the address of the first byte. ImportError in a Python without ctypes."""
        if not self._address:
            import ctypes

            self._address = ctypes.addressof(ctypes.c_char.from_buffer(self.view))
        return self._address

    def fill(self, parts: Sequence[Buffer]) -> None:
        """Copy `parts`, which must fit, to the start."""
        at = 0
        for part in parts:
            end = at + len(part)
            self.view[at:end] = part
            at = end


class AlignedBuffers:
    """The buffers that no write uses now. Any thread may call it."""

    def __init__(self) -> None:
        self._small: list[AlignedBuffer] = []
        self._large: list[AlignedBuffer] = []
        self._large_used = False  # since the last call of `take_idle`

    def take(self, size: int) -> AlignedBuffer:
        """Return a buffer for `size` bytes, or for `LARGE_BYTES` of them. OSError without memory."""
        is_large = size > SMALL_BYTES
        self._large_used |= is_large
        try:
            return (self._large if is_large else self._small).pop()
        except IndexError:
            return _new_large() if is_large else AlignedBuffer(memoryview(new_pages(SMALL_BYTES)))

    def give_back(self, buffer: AlignedBuffer) -> None:
        """Keep a buffer whose write has ended."""
        (self._large if len(buffer.view) > SMALL_BYTES else self._small).append(buffer)

    def take_idle(self) -> list[AlignedBuffer]:
        """Return the large buffers for the caller to drop, unless one was used since the last call."""
        was_used, self._large_used = self._large_used, False
        if was_used:
            return []
        idle, self._large = self._large, []
        return idle


def new_pages(size: int) -> mmap.mmap:
    """Return memory that begins at a page."""
    return mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE)


def _new_large() -> AlignedBuffer:
    pages, first = new_pages(LARGE_BYTES + HUGE_PAGE_BYTES), 0
    whole = AlignedBuffer(memoryview(pages))
    if _HUGE_PAGES is not None:
        with suppress(OSError, ImportError):  # a kernel without huge pages refuses the advice
            first = -whole.address() % HUGE_PAGE_BYTES  # Linux aligns a map only from 6.7 on
            pages.madvise(_HUGE_PAGES)
    return AlignedBuffer(whole.view[first : first + LARGE_BYTES])
