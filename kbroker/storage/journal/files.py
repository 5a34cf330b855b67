"""`JournalFiles`: the two files of a journal. Knows nothing of logs.

Methods block, and any thread may call them, unless they say otherwise. Each file has a lock for its content.

The kernel writes a group without that lock, which the loop holds only while it begins the write. So whoever takes the
lock then waits for that write. Else a truncation could overtake it, or a cached page with the header and old groups
could be written over it.
"""

from __future__ import annotations

import errno
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from threading import Lock

from kbroker.seams import AsyncWriter, Disk, File, NotOpened, OpenAsyncWriter
from kbroker.storage.files.failures import OF_DAMAGE, NotWritten, passes
from kbroker.storage.files.reserve import Reserve
from kbroker.storage.journal.format import (
    BLOCK_BYTES,
    FILES,
    GROUP_HEAD_BYTES,
    HEADER_BYTES,
    Header,
    decode_header,
    encode_group,
    encode_header,
    whole_blocks,
)

# A file grows by its own size, up to this much at a time. A sync within the file then writes no metadata.
GROWTH_BYTES_MAX = 256 << 10
# A group of this size is written past the page cache: nobody reads it, and its pages would cost more than its write.
UNCACHED_BYTES_MIN = 128 << 10
# A large group that makes its file grow allocates room for so many more, so that the kernel can write those. Zeros would
# double their cost.
GROUPS_AHEAD = 16
AHEAD_BYTES_MAX = 8 << 20
# With less free space the files are not made and do not grow: the last bytes of a disk are for the segments.
FREE_BYTES_MIN = 16 << 20
# Errors of an asynchronous write that the file system or a sandbox does not support.
UNSUPPORTED = frozenset({errno.EINVAL, errno.EOPNOTSUPP, errno.ENOSYS, errno.EPERM})


class GroupWrite:
    """A group's entries and its place."""

    __slots__ = ("at", "end", "file_bytes_max", "number", "parts", "sequence", "size")

    def __init__(
        self, parts: list[bytes], size: int, *, number: int, at: int, sequence: int, file_bytes_max: int
    ) -> None:
        self.parts = parts
        self.size = size  # of the parts
        self.number = number  # of the file
        self.at = at
        self.end: int = at + whole_blocks(GROUP_HEAD_BYTES + size)
        self.sequence = sequence
        self.file_bytes_max = file_bytes_max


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
        self._async: AsyncWriter | None = None
        self._async_number = -1  # the file of its last write
        self._has_async_groups = False  # until then its writes were probes, whose failure loses nothing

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

    def write(self, group: GroupWrite) -> None:
        """Write a group and sync it. OSError."""
        file, blocks, end = self._files[group.number], self._encode(group), group.end
        is_large = group.size >= UNCACHED_BYTES_MIN
        with self._locks[group.number]:
            self._wait_until_writable(group.number)
            if group.sequence < self._first:  # retired meanwhile, so its segments are synced
                return
            grows = end > file.size
            if grows:
                self.check_space()
                if not is_large:  # the next large group would pass these bytes at once
                    blocks.append(bytes(min(end, GROWTH_BYTES_MAX, group.file_bytes_max - end)))
            self._newest[group.number] = (group.sequence, end)
            # The kernel refuses an asynchronous write to blocks that the page cache has.
            _write(file, blocks, group.at, uncached=is_large or self.is_async)
            if grows and is_large and self.is_async:
                with suppress(OSError):  # the next group finds out why
                    file.allocate(
                        min(GROUPS_AHEAD * (end - group.at), AHEAD_BYTES_MAX, group.file_bytes_max - end)
                    )
            file.sync()

    def _encode(self, group: GroupWrite) -> list[bytes]:
        try:
            return encode_group(self.journal_id, group.sequence, group.parts, group.size)
        except MemoryError as error:
            raise NotWritten(errno.ENOMEM, "out of memory") from error

    # -- asynchronous writes, for the loop only

    @property
    def is_async(self) -> bool:
        """Whether the files have an asynchronous writer."""
        return self._async is not None

    def open_async(self, open_writer: OpenAsyncWriter) -> None:
        """Open a writer for `begin_write`, which is closed with the files. OSError."""
        self._check_held()
        self._async = open_writer(self.paths)

    def begin_write(
        self, group: GroupWrite, done: Callable[[OSError | None], None], *, is_probe: bool
    ) -> bool:
        """Have the kernel write and sync a group. After False or an OSError the group needs `write`.

        A probe writes only zeros, into the group's first block: no header and no live group is there.
        """
        writer, number, lock = self._async, group.number, self._locks[group.number]
        if writer is None or group.end - group.at > writer.bytes_max or not lock.acquire(False):
            return False
        try:
            if group.end > self._files[number].size or group.sequence < self._first:
                return False
            blocks = [bytes(BLOCK_BYTES)] if is_probe else self._encode(group)
            writer.begin(self.paths[number], blocks, group.at, done)
            self._async_number = number
            if not is_probe:
                self._has_async_groups, self._newest[number] = True, (group.sequence, group.end)
        finally:
            lock.release()
        return True

    def close_async(self) -> None:
        """Close the asynchronous writer, if there is one."""
        if self._async is not None:
            self._async.close()
            self._async = None

    # -- space, headers and truncation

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
                self._wait_until_writable(number)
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
            self._wait_until_writable(number)
            if size := self.void_bytes(number):
                file.truncate(file.size - min(size, bytes_max))
                file.sync()

    def void_bytes(self, number: int) -> int:
        """Return the bytes that `erase` can remove from a file. Does not block."""
        sequence, end = self._newest[number]
        return max(0, self._files[number].size - (end if sequence >= self._first else BLOCK_BYTES))

    def _wait_until_writable(self, number: int) -> None:
        """Wait for the kernel's write to a file whose lock the caller holds. Its failure stays, like that of an fsync."""
        writer = self._async
        error = writer.wait() if writer is not None and number == self._async_number else None
        self._check_held()
        if error is not None and self._has_async_groups and not is_repeatable(error):
            raise OSError(error.errno, error.strerror, error.filename)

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
        self.close_async()
        for file in self._files:
            file.close()


def is_repeatable(error: OSError) -> bool:
    """Tell whether a thread may write a group again after this error of an asynchronous write."""
    return isinstance(error, BlockingIOError) or error.errno in UNSUPPORTED or passes(error)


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
