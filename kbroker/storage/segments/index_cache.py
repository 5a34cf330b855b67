"""Which segments keep their indexes in memory: those used last, within a budget. Active segments are not counted.

Pages of aborted transactions have a budget of their own.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING, Any, TypeVar

from kbroker.storage.segments.index import OFFSET_ENTRY_SIZE, TIME_ENTRY_SIZE

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable

    from kbroker.storage.segments.segment import Segment

T = TypeVar("T")

# Bytes of indexes of closed segments kept in memory. A full segment of 1 GiB with the default interval has up to 5 MB;
# one that is not kept costs reading and checking its two files again (about 10 ms when full).
INDEX_BYTES_MAX = 64 * 1024 * 1024
# Pages of aborted transactions kept in memory, of up to 32 KiB each. One that is not kept is read from its file again.
PAGES_MAX = 128


class IndexCache:
    """An LRU cache of the closed segments whose indexes are in memory."""

    __slots__ = ("_bytes", "_kept", "_pages")

    def __init__(self) -> None:
        self._kept: OrderedDict[Segment, int] = OrderedDict()
        self._bytes = 0
        self._pages: dict[Hashable, Any] = {}  # the least recently used first

    def keep(self, segment: Segment) -> None:
        """Load the indexes of `segment`, which is about to be used or was just closed.

        Unloads the least recently used ones beyond the budget.
        """
        kept = self._kept
        if segment.index is not None and segment in kept:
            kept.move_to_end(segment)
            return
        segment.load_closed()
        assert segment.index is not None
        size = len(segment.index) * OFFSET_ENTRY_SIZE + len(segment.times) * TIME_ENTRY_SIZE
        self._bytes += size - kept.pop(segment, 0)
        kept[segment] = size
        while self._bytes > INDEX_BYTES_MAX and len(kept) > 1:
            old, freed = kept.popitem(last=False)
            self._bytes -= freed
            old.unload()

    def page(self, key: Hashable, read: Callable[[], T]) -> T:
        """Return a page of aborted transactions, by `read` unless it is kept. A key always stands for the same entries."""
        pages = self._pages
        entries: T = pages.pop(key) if key in pages else read()
        pages[key] = entries
        if len(pages) > PAGES_MAX:
            del pages[next(iter(pages))]
        return entries

    def forget(self, segment: Segment) -> None:
        """Stop counting `segment`: it was removed, or is the active one again."""
        self._bytes -= self._kept.pop(segment, 0)
