"""The two files of a journal. Every method blocks, and any thread may call it. Knows nothing of logs."""

from __future__ import annotations

import errno
import sys
from collections.abc import Sequence
from functools import partial
from threading import Lock

from kbroker.seams import Disk, File, NotOpened
from kbroker.storage.files.failures import OF_DAMAGE, NotWritten, passes
from kbroker.storage.files.reserve import Reserve
from kbroker.storage.journal.format import (
    BLOCK_BYTES,
    FILES,
    HEADER_BYTES,
    Header,
    decode_header,
    encode_group,
    encode_header,
)

# A file grows by its own size, up to this much at a time. A sync within the file then writes no metadata.
GROWTH_BYTES_MAX = 256 << 10
# A group of this size is written past the page cache: nobody reads it, and its pages would cost more than its write.
UNCACHED_BYTES_MIN = 128 << 10
# With less free space the files are not made and do not grow: the last bytes of a disk are for the segments.
FREE_BYTES_MIN = 16 << 20


class JournalFiles:
    """Writes groups, and makes them void."""

    def __init__(self, disk: Disk, folder: str, journal_id: int, reserve: Reserve) -> None:
        self.paths = [f"{folder}/{name}" for name in FILES]
        self.journal_id = journal_id
        self._disk = disk
        self._folder = folder
        self._reserve = reserve
        self._files: list[File] = []
        self._locks = [Lock() for _ in FILES]  # one for the content of each file
        self._newest = [(0, BLOCK_BYTES) for _ in FILES]  # each file's last group: sequence number and end
        self._header_lock = Lock()
        self._order = list(range(len(FILES)))  # of the headers' writes: one that may be torn comes first
        self._first = 0  # as both headers say
        self._released = False

    def begin(self, first: int) -> None:
        """Open or create the files, durably and without live groups. The next group is `first`."""
        with self._header_lock:
            self._check_held()
            self._files = [
                self._reserve.spend(partial(self._disk.open, path, create=True)) for path in self.paths
            ]
            self._order.sort(key=lambda number: self._has_header(self._files[number]))
            self._write_headers(first)
            for number in range(len(FILES)):
                self.erase(number)
        self._disk.sync_dir(self._folder)

    def write(
        self, number: int, at: int, sequence: int, parts: Sequence[bytes], size: int, limit: int
    ) -> None:
        """Write a group at position `at` of a file, which may grow to `limit` bytes, and sync it. OSError."""
        try:
            file, blocks = self._files[number], encode_group(self.journal_id, sequence, parts, size)
        except MemoryError as error:
            raise NotWritten(errno.ENOMEM, "out of memory") from error
        end = at + sum(map(len, blocks))
        with self._locks[number]:
            self._check_held()
            if sequence < self._first:  # retired meanwhile, so its segments are synced
                return
            if end > file.size:
                self.check_space()
                if size < UNCACHED_BYTES_MIN:  # the next large group would pass these bytes at once
                    blocks.append(bytes(min(end, GROWTH_BYTES_MAX, limit - end)))
            self._newest[number] = (sequence, end)
            _write(file, blocks, at, uncached=size >= UNCACHED_BYTES_MIN)
            file.sync()

    def check_space(self) -> None:
        """Raise NotWritten if the disk is nearly full."""
        if self._disk.free_bytes(self._folder) < FREE_BYTES_MIN:
            raise NotWritten(errno.ENOSPC, "the disk is nearly full")

    def void(self, first: int) -> None:
        """Make the groups below sequence number `first` void, durably."""
        with self._header_lock:
            if first > self._first:
                self._write_headers(first)

    def _write_headers(self, first: int) -> None:
        """Write both headers: one alone could be lost, and void groups be replayed.

        A write in place needs space only on a copy-on-write file system.
        """
        block = encode_header(Header(self.journal_id, first))
        for number in self._order[:]:
            self._order = [number, 1 - number]  # if this write fails, the next try begins with it
            with self._locks[number]:
                self._check_held()
                self._reserve.spend(partial(_write, self._files[number], [block], 0), after=NotWritten)
                self._files[number].sync()
        self._first = first

    def _has_header(self, file: File) -> bool:
        """Tell whether a file has a whole header of this journal."""
        start = bytearray(HEADER_BYTES)
        try:
            count = file.read_into(memoryview(start), 0)
        except OSError as error:
            if error.errno not in OF_DAMAGE:
                raise
            return False
        header = decode_header(bytes(start[:count]))
        return header is not None and header.journal_id == self.journal_id

    def erase(self, number: int, bytes_max: int = sys.maxsize) -> None:
        """Truncate a file behind its live groups, by `bytes_max` at most. Its writer would wait."""
        file = self._files[number]
        with self._locks[number]:
            self._check_held()
            if size := self.void_bytes(number):
                file.truncate(file.size - min(size, bytes_max))
                file.sync()

    def void_bytes(self, number: int) -> int:
        """Return the bytes that `erase` can remove from a file. Does not block."""
        sequence, end = self._newest[number]
        return max(0, self._files[number].size - (end if sequence >= self._first else BLOCK_BYTES))

    def _check_held(self) -> None:
        if self._released:
            raise NotWritten(errno.ECANCELED, "the log directory is closed")

    def remove(self) -> None:
        """Remove the files, in which all groups are void."""
        self._check_held()
        self._close()
        for path in self.paths:
            if self._disk.exists(path):
                self._disk.remove(path)

    def release(self) -> None:
        """Write nothing more: another broker may have the directory now."""
        self._released = True
        self._close()

    def _close(self) -> None:
        for file in self._files:
            file.close()


def is_temporary(error: BaseException) -> bool:
    """Tell whether no fsync has failed: space, memory or descriptors were lacking, or the directory is closed."""
    return is_released(error) or (isinstance(error, NotWritten | NotOpened) and passes(error))


def is_released(error: BaseException) -> bool:
    """Tell whether nothing was written because the directory is closed."""
    return isinstance(error, NotWritten) and error.errno == errno.ECANCELED


def _write(file: File, parts: Sequence[bytes], at: int, *, uncached: bool = False) -> None:
    try:
        if uncached:
            file.write_uncached(parts, at)
        else:
            file.write_at(parts, at)
    except OSError as error:
        raise NotWritten(error.errno, error.strerror, file.path) from error
    except MemoryError as error:
        raise NotWritten(errno.ENOMEM, "out of memory", file.path) from error
