"""The aborted transactions that are only in `.txnindex` files, and the one lookup of all that a log has.

An aborted transaction is needed as long as its marker is in the log, so there may be millions. A log keeps the newest in
memory. Of the others it keeps a `Page` for each thousand: where they lie in their segment's file, which offsets they
concern, and their CRC. A lookup reads the pages that may overlap its offsets, one after the other, so it needs no budget.
`IndexCache` keeps those that were read last.

A lookup has no pause, so no roll, truncation, compaction or deletion comes between its pages. In place of waiting for the
disk it raises NotCached. A thread then fills the page cache and hands nothing back, and the lookup begins anew.

Invariants
----------
- A log's pages are in the order of their markers, and before all entries in memory. A segment's pages cover its file from
  the beginning, without a gap.
- A page never changes. Bytes that differ from its CRC are an error, never a shorter list.
"""

from __future__ import annotations

import errno
from bisect import bisect_left
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from itertools import chain
from operator import attrgetter
from typing import TYPE_CHECKING, NamedTuple

from kbroker.protocol.crc import crc32c, crc32c_from
from kbroker.storage.derived.aborted import ENTRY_SIZE, AbortedIndex, AbortedTxn, Checksum
from kbroker.storage.segments.scan import NotCached
from kbroker.storage.segments.segment import ABORTED, segment_name

if TYPE_CHECKING:
    from kbroker.seams import Disk
    from kbroker.storage.log_folder import LogFolder

# Entries of a full page: 34 KiB, which take 0.1 ms to read. The `Page` itself takes 500 bytes.
PAGE_ENTRIES = 1024
# Entries that stay in memory when the others become pages, for readers near the log's end. That happens at twice as many.
RECENT_ENTRIES = 128
# New entries that make a log save its index without waiting for a checkpoint: only saved entries can become pages.
UNSAVED_ENTRIES_MAX = 2048


class Page(NamedTuple):
    """Consecutive entries of one `.txnindex` file."""

    base: int  # of the segment
    position: int  # in the file
    entries: int
    crc: int  # of their bytes
    least_first: int  # no transaction of the page began earlier
    first_marker: int
    last_marker: int
    last_stable: int
    checksum: Checksum  # of the file up to the page's end


Pages = tuple[Page, ...]
Read = Callable[[Page], AbortedIndex]


def extended(pages: Pages, base: int, entries: AbortedIndex) -> Pages:
    """Return the pages with entries that follow them in the file of segment `base`. The last page is filled first."""
    found, at = list(pages), 0
    while at < len(entries):
        last = found[-1] if found and found[-1].base == base else None
        unfilled = found.pop() if last is not None and last.entries < PAGE_ENTRIES else None
        some = entries.slice(at, at + PAGE_ENTRIES - (unfilled.entries if unfilled else 0))
        found.append(_page(base, some, last.checksum if last else Checksum(), unfilled))
        at += len(some)
    return tuple(found)


def _page(base: int, some: AbortedIndex, before: Checksum, unfilled: Page | None = None) -> Page:
    """Return a new page of some entries, or the page `unfilled` with them. `before`: the file's checksum up to them."""
    first, last = some[0], some[-1]
    unfilled = unfilled or Page(
        base, before.entries * ENTRY_SIZE, 0, 0, first.first, first.marker, 0, 0, before
    )
    return unfilled._replace(
        entries=unfilled.entries + len(some),
        crc=crc32c_from(some.encode(), unfilled.crc),
        least_first=min(unfilled.least_first, some.least_first),
        last_marker=last.marker,
        last_stable=last.stable,
        checksum=before.plus(some),
    )


def pages_below(pages: Pages, offset: int) -> int:
    """Count the pages whose markers are all below `offset`."""
    return bisect_left(pages, offset, key=attrgetter("last_marker"))


def split(pages: Pages, offset: int, read: Read) -> Pages:
    """Return pages of the same entries, of which none has markers on both sides of `offset`."""
    at = pages_below(pages, offset)
    if at == len(pages) or (page := pages[at]).first_marker >= offset:
        return pages
    entries = read(page)
    head = _page(
        page.base, entries.between(0, offset), pages[at - 1].checksum if page.position else Checksum()
    )
    tail = _page(page.base, entries.between(offset, page.last_marker + 1), head.checksum)
    return (*pages[:at], head, tail, *pages[at + 1 :])


def within(
    pages: Pages, recent: AbortedIndex, read: Read, start: int, end: int, begun_from: int = 0
) -> list[AbortedTxn]:
    """Return the transactions of the pages and of `recent` that may have records from offset `start` to below `end`.

    They are in the order of their markers. Those that began below `begun_from` are left out.
    """
    found: list[AbortedTxn] = []
    for page in _overlapping(pages, start, end):
        found += read(page).within(start, end, begun_from)
    return found + recent.within(start, end, begun_from)


def end_after_markers(
    pages: Pages, recent: AbortedIndex, read: Read, start: int, end: int, count: int
) -> int:
    """Return the offset behind the first `count` markers from offset `start` on; `end` if fewer are below that."""
    for entries in chain(map(read, _overlapping(pages, start, end)), [recent]):
        markers = entries.markers_between(start, end)
        if len(markers) >= count:
            return markers[count - 1] + 1
        count -= len(markers)
    return end


def _overlapping(pages: Pages, start: int, end: int) -> Iterator[Page]:
    """Yield the pages that may have transactions with records from `start` to below `end`, also of later segments."""
    for at in range(pages_below(pages, start), len(pages)):
        page = pages[at]
        if page.least_first < end:
            yield page
        if page.last_stable >= end:
            return  # whatever was aborted later began later


def cached_reader(folder: LogFolder, pages: Pages, start: int, end: int, *, wait: bool) -> Read:
    """Return a function that reads an open log's pages through the broker's cache, or raises OSError.

    Without `wait`, it raises a NotCached that loads all pages which overlap the offsets.
    """
    disk, cache = folder.context.disk, folder.context.indexes

    def read(page: Page) -> AbortedIndex:
        key = folder.topic_id, folder.tp.partition, page
        try:
            return cache.page(key, partial(read_page, disk, folder.path, page, wait=wait))
        except BlockingIOError:
            raise _PagesNotCached(disk, folder.path, tuple(_overlapping(pages, start, end))) from None

    return read


def read_page(disk: Disk, folder: str, page: Page, *, wait: bool = True) -> AbortedIndex:
    """Read a page's entries. OSError, with EBADMSG if the file is gone or differs. `wait`: see `File.read_into`."""
    path, raw = index_path(folder, page.base), bytearray(page.entries * ENTRY_SIZE)
    with suppress(FileNotFoundError), closing(disk.open(path)) as file:
        if file.read_into(memoryview(raw), page.position, wait=wait) == len(raw) and crc32c(raw) == page.crc:
            return AbortedIndex.decode(bytes(raw), check=False)
    raise OSError(errno.EBADMSG, f"{path} is missing or has changed. Restart the broker to rebuild it")


def index_path(folder: str, base: int) -> str:
    """Return the path of a segment's `.txnindex` file."""
    return f"{folder}/{segment_name(base)}{ABORTED}"


class _PagesNotCached(NotCached):
    def __init__(self, disk: Disk, folder: str, pages: Pages) -> None:
        Exception.__init__(self, folder)
        self._disk, self._folder, self._pages = disk, folder, pages

    def load(self) -> None:
        """Read the pages into the page cache. An error is left to the next lookup, which may not need them any more."""
        for page in self._pages:
            with suppress(OSError):
                read_page(self._disk, self._folder, page)
