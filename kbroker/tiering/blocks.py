"""Archive blocks in memory, and the file-like objects through which Fetch responses read them.

A `LoadedBlock` contains a block's bytes. A response may wait for a slow client for minutes, and must not keep the block
in memory for that long. So the response refers only to a `BlockFile`, which asks the cache for each piece that is sent.
If the block was evicted meanwhile, the connection loads it again.
"""

from __future__ import annotations

import mmap
from array import array
from bisect import bisect_left, bisect_right
from typing import cast

from kbroker.bucket.archive.manifest import BATCH_HEAD, BATCH_PREFIX_BYTES, Block, Span
from kbroker.bucket.archive.store import ArchiveStore
from kbroker.cooperative import Resume
from kbroker.model import NO_EPOCH
from kbroker.protocol.records import HEADER_BYTES, NO_TIMESTAMP, seal_batch
from kbroker.replication.tier import LoadMeter
from kbroker.seams import File
from kbroker.storage.derived.aborted import AbortedTxn
from kbroker.storage.segments.region import Region, TruncatableLog
from kbroker.tiering.cache import ENTRY_BYTES_MIN, LoadCache

_MAP_FLAGS = mmap.MAP_PRIVATE | getattr(mmap, "MAP_POPULATE", 0)


class LoadedBlock:
    """An archive block's batches in memory, immutable.

    Batches without records are removed, because they break some clients.
    """

    __slots__ = ("_lasts", "_positions", "data", "path", "size")

    def __init__(self, name: str, data: memoryview) -> None:
        """Index the batches in `data`, and remove the empty ones in place. Runs in a worker thread."""
        lasts, positions, at, size = array("q"), array("I", [0]), 0, 0
        while at < len(data):
            base, length, delta, _ = BATCH_HEAD.unpack_from(data, at)
            length += BATCH_PREFIX_BYTES
            if length > HEADER_BYTES:
                if size < at:
                    data[size : size + length] = data[at : at + length]
                size += length
                lasts.append(base + delta)
                positions.append(size)
            at += length
        self.path, self.data, self.size = name, data, size
        self._lasts = lasts  # the last offset of each batch
        self._positions = positions  # the byte position of each batch, followed by the end position

    def memory_bytes(self) -> int:
        """Return the size of the buffer and its index."""
        return len(self.data) + len(self._lasts) * (self._lasts.itemsize + self._positions.itemsize)

    def position_of(self, offset: int) -> int:
        """Return the position of the first batch that has `offset` or higher ones; `size` if there is none."""
        return self._positions[bisect_left(self._lasts, offset)]

    def end_within(self, at: int, max_bytes: int, *, at_least_one: bool) -> int:
        """Return the end position of the batches from byte position `at` that fit into `max_bytes`.

        With `at_least_one`, the first batch is included even if it does not fit.
        """
        count = bisect_right(self._positions, at + max(max_bytes, 0)) - 1
        return self._positions[count + (at_least_one and self._positions[count] == at)]

    def end_after_aborts(self, at: int, aborted: tuple[Span, ...], count: int) -> int:
        """Return the position after the first `count` abort markers of `aborted` from position `at`, or `size` if fewer."""
        offset = self._lasts[bisect_left(self._positions, at)]
        markers = sorted([marker for _, _, marker in aborted if marker >= offset])
        return self.position_of(markers[count - 1] + 1) if len(markers) >= count else self.size

    def offset_before(self, position: int) -> int:
        """Return the last offset of the batch that ends at `position`."""
        return self._lasts[bisect_left(self._positions, position) - 1]

    def read_into(self, view: memoryview, at: int, *, wait: bool = True) -> int:
        """Copy bytes from position `at` into `view`, and return their number, as `seams.File.read_into` does."""
        return _copy(self.data[at : min(at + len(view), self.size)], view)


def load_block(store: ArchiveStore, block: Block) -> LoadedBlock:
    """Download an archive block into memory. This blocks, so it runs in a worker thread."""
    # Use mmap for large blocks, because its memory returns to the operating system when the block is dropped. malloc
    # would retain up to the cache's whole budget for each thread.
    is_small = block.size < ENTRY_BYTES_MIN
    data = memoryview(bytearray(block.size) if is_small else mmap.mmap(-1, block.size, flags=_MAP_FLAGS))
    data[:] = store.read_block(block)
    return LoadedBlock(block.name, data)


class _ArchivedFile:
    """The subset of `seams.File` that is needed to send archived batches. Only the event loop's thread may call it."""

    path = "archive"

    def region(self, log: TruncatableLog, at: int, size: int) -> Region:
        region = Region(log, cast("File", self), at, size, is_full=True)
        region.mark_archived(self)
        return region

    def from_memory(self, at: int, size: int) -> None:
        # Always return None, which makes callers read through `piece` without copying.
        return None

    def read_into(self, view: memoryview, at: int, *, wait: bool = True) -> int:
        piece = self.piece(at, len(view))
        if piece is None:
            raise OSError("an archive block was evicted before it was read")
        return _copy(piece, view)

    def piece(self, at: int, size: int) -> memoryview | None:
        raise NotImplementedError

    def reload(self, done: Resume) -> None:
        done(None, None)

    def sent(self, at: int, size: int) -> None:
        pass

    def take_prepaid(self, size: int) -> int:
        return 0

    def aborted_from(self, offset: int) -> list[AbortedTxn]:
        return []


class BlockFile(_ArchivedFile):
    """A file-like view of a cached block of `size` bytes, for one response whose last offset is `last`."""

    def __init__(
        self,
        cache: LoadCache[Block, LoadedBlock],
        key: Block,
        aborted: tuple[tuple[int, int, int], ...],
        *,
        size: int,
        last: int,
        meter: LoadMeter,
    ) -> None:
        self._cache, self._key, self._aborted = cache, key, aborted
        self.size, self._last, self._meter = size, last, meter

    def piece(self, at: int, size: int) -> memoryview | None:
        """Return up to `size` bytes from position `at` without copying, or None if the block was evicted."""
        loaded = self._cache.use(self._key)
        return None if loaded is None else loaded.data[at : min(at + size, self.size)]

    def reload(self, done: Resume) -> None:
        """Load the evicted block again.

        The client's quota is charged but not enforced, because the response has begun.
        """
        self._cache.load(
            self._key, lambda _, error: done(None, error and OSError(str(error))), meter=self._meter
        )

    def take_prepaid(self, size: int) -> int:
        """Return how many of the `size` bytes to be sent were already charged to the client's quota.

        The quota is charged for a whole block when the block is loaded. Each charged byte is returned only once.
        """
        return self._cache.take_prepaid(self._key, self._meter, size)

    def sent(self, at: int, size: int) -> None:
        """Allow the cache to evict the block once its last byte has been sent to the client."""
        if at + size == self.size:
            self._cache.release(self._key)

    def aborted_from(self, offset: int) -> list[AbortedTxn]:
        """Return the aborted transactions that overlap this response from `offset` on.

        The `stable` field of each result is 0, because an archive does not store it.
        """
        return [
            AbortedTxn(producer_id, first, marker, 0)
            for producer_id, first, marker in self._aborted
            if marker >= offset and first <= self._last
        ]


class GapFile(_ArchivedFile):
    """A file-like empty batch that moves a consumer past missing offsets to offset `end`, as in a compacted log."""

    size = HEADER_BYTES

    def __init__(self, end: int) -> None:
        self._data = memoryview(
            seal_batch(
                b"",
                0,
                attributes=0,
                base_timestamp=NO_TIMESTAMP,
                max_timestamp=NO_TIMESTAMP,
                base_offset=end - 1,
                epoch=NO_EPOCH,
                last_offset_delta=0,
            )
        )

    def piece(self, at: int, size: int) -> memoryview:
        """Return up to `size` bytes of the empty batch from position `at`."""
        return self._data[at : at + size]


def _copy(piece: memoryview, view: memoryview) -> int:
    view[: len(piece)] = piece
    return len(piece)
