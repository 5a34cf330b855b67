"""`SegmentFile`: a segment's `.log` file together with its write buffer, which holds the newest batches.

Readers of this handle see a single file of `size` bytes (rule J11). Other modules handle the journal and decide when a
buffer is written.
"""

from __future__ import annotations

import errno
from _thread import LockType, allocate_lock
from bisect import bisect_right
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from kbroker.seams import Buffer, File
from kbroker.storage.files.failures import NotWritten

# The memory that each batch in a write buffer takes in addition to its bytes.
BATCH_OVERHEAD_BYTES: Final = 100

# A function that runs a write, and retries it with reserved disk space if the disk is full.
Spend = Callable[[Callable[[], None]], None]


class _WriteBuffer:
    """Buffered batches from file position `position` on. Any thread may read them while the event loop appends more."""

    __slots__ = ("batches", "end", "ends", "position", "spend")

    def __init__(self, position: int, spend: Spend) -> None:
        self.position = position
        self.end = position
        self.batches: list[bytes] = []
        # The end position of each batch. It is appended after the batch, so a thread that sees it also sees the batch.
        self.ends: list[int] = []
        self.spend = spend

    def add(self, batches: list[bytes]) -> None:
        end = self.end
        for batch in batches:
            end += len(batch)
            self.batches.append(batch)
            self.ends.append(end)
        self.end = end

    def behind(self, position: int) -> list[bytes]:
        """Return the buffered batches from file position `position` on, which must be a batch boundary."""
        count = len(self.ends)
        first: int = bisect_right(self.ends, position, 0, count)
        return self.batches[first:count]

    def between(self, at: int, after: int) -> list[bytes]:
        """Return the buffered bytes between two file positions, as one piece per batch."""
        ends = self.ends
        last = len(ends) - 1  # most readers want only the newest batch, which needs no search
        if last and ends[last - 1] >= after:
            last = bisect_right(ends, after - 1, 0, last)
        first = last
        if last and ends[last - 1] > at:
            first = bisect_right(ends, at, 0, last)
        pieces = self.batches[first : last + 1]
        skipped = at - (ends[first] - len(pieces[0]))
        if ends[last] > after:
            pieces[-1] = pieces[-1][: after - ends[last]]
        if skipped:
            pieces[0] = pieces[0][skipped:]
        return pieces


class SegmentFile:
    """A `seams.File` that can buffer appended batches in memory, and writes them before any operation that needs them."""

    __slots__ = ("_buffer", "_lock", "_refusal", "_synced_size", "counted_bytes", "on_disk", "path", "size")

    def __init__(self, file: File) -> None:
        self.on_disk = file  # the underlying file, without the buffered batches
        self.counted_bytes = 0  # the write buffer's memory at the last `recount`
        self.path = file.path
        self.size = file.size  # includes the batches that are only in the write buffer
        self._synced_size = file.size  # the file's size when the last sync began

        # The in-memory write buffer, which only the event loop may set. Its first batches may already be in the
        # file. If the buffer ends before `size`, all of its batches are in the file.
        self._buffer: _WriteBuffer | None = None
        # Held during writes to the file. It is created together with the first write buffer.
        self._lock: LockType | None = None
        # The error to raise instead of writing the buffer, once it is abandoned.
        self._refusal: OSError | None = None

    @property
    def unsynced_bytes(self) -> int:
        """An estimate of the bytes that the next sync would write. Use it only for pacing, never for durability."""
        return max(0, self.size - self._synced_size)

    # -- the write buffer

    def recount(self) -> int:
        """Return the change in the write buffer's memory since the last call, in bytes. An abandoned buffer counts as 0."""
        buffer, before = self._buffer, self.counted_bytes
        self.counted_bytes = 0
        if buffer is not None and self._refusal is None:
            self.counted_bytes = buffer.end - buffer.position + BATCH_OVERHEAD_BYTES * len(buffer.ends)
        return self.counted_bytes - before

    @property
    def is_being_written(self) -> bool:
        """Whether a thread is writing to the file, so that `append` would block."""
        return self._lock is not None and self._lock.locked()

    def hold(self, batches: list[bytes], spend: Spend) -> None:
        """Append batches to the in-memory write buffer. Call this on the event loop, while no `append` is in progress."""
        buffer = self._buffer
        if buffer is None or buffer.end != self.size:
            if self._lock is None:
                self._lock = allocate_lock()
            buffer = _WriteBuffer(self.size, spend)
        buffer.add(batches)
        self._buffer, self.size = buffer, buffer.end

    def from_buffer(self, at: int, size: int) -> list[bytes]:
        """Return `size` bytes at position `at` as one piece per batch, or [] unless all are in the write buffer."""
        buffer = self._buffer
        if buffer is None or at < buffer.position or at + size > buffer.end or not size:
            return []
        return buffer.between(at, at + size)

    def write_out_buffer(self) -> None:
        """Write the unwritten batches in the write buffer to the file. Any thread may call this.

        If this raises NotWritten or FileNotFoundError, the buffer keeps all its batches.
        """
        if self._lock is not None:
            with self._lock:
                self._write_out_buffer()

    def _write_out_buffer(self) -> None:
        buffer = self._buffer
        try:
            if buffer is not None and (batches := self._unwritten()):
                buffer.spend(partial(self.on_disk.append, batches))
        except (NotWritten, FileNotFoundError):
            raise
        except OSError as error:
            raise NotWritten(error.errno, error.strerror, self.path) from error
        except MemoryError as error:
            raise NotWritten(errno.ENOMEM, "out of memory", self.path) from error

    def _unwritten(self) -> list[bytes]:
        buffer = self._buffer
        batches = [] if buffer is None else buffer.behind(self.on_disk.size)
        if batches and self._refusal is not None:
            raise self._refusal
        return batches

    def trim_buffer(self) -> None:
        """Free the batches in the write buffer that are already in the file. Call this on the event loop."""
        buffer, position = self._buffer, self.on_disk.size
        if buffer is None or position == buffer.position:
            return
        rest = None
        if position < buffer.end:
            rest = _WriteBuffer(position, buffer.spend)
            rest.add(buffer.behind(position))
        self._buffer = rest

    def give_up_buffer(self, why: OSError) -> None:
        """Abandon the write buffer, because another file may get this path (rule J16).

        Waits for a write that is in progress. Later attempts to write the buffer raise `why`.
        """
        if self._lock is not None:
            with self._lock:
                self._refusal = why

    @property
    def is_given_up(self) -> bool:
        """Whether `give_up_buffer` was called, so that the write buffer will never be written."""
        return self._refusal is not None

    # -- `seams.File`

    def append(self, parts: Sequence[Buffer]) -> None:
        """Write the batches in the write buffer and then `parts` to the file, in one call.

        After an error, the buffer keeps its batches.
        """
        file = self.on_disk
        if self._lock is None:
            file.append(parts)
        else:
            with self._lock:
                file.append([*self._unwritten(), *parts])
        self.size = file.size

    def write_at(self, parts: Sequence[Buffer], at: int) -> None:
        """Write out the write buffer, and then overwrite the bytes at position `at`."""
        self.write_out_buffer()
        self._buffer = None
        self.on_disk.write_at(parts, at)
        self.size = self.on_disk.size

    def write_uncached(self, parts: Sequence[Buffer], at: int) -> None:
        """Write through the page cache like `write_at`, because readers benefit from a cached segment."""
        self.write_at(parts, at)

    def truncate(self, size: int) -> None:
        """Write out the write buffer, and then truncate the file to `size` bytes.

        If `size` equals `self.size`, only the leftover bytes of a failed append are removed. The buffer is then not
        written, so no disk space is needed.
        """
        file = self.on_disk
        if self._lock is not None and size == self.size:
            with self._lock:
                file.truncate(file.size)
            return
        self.write_out_buffer()
        self._buffer = None
        file.truncate(size)
        self.size, self._synced_size = size, min(size, self._synced_size)

    def allocate(self, size: int) -> None:
        """Do nothing, because a segment file must end with its last batch."""

    def sync(self, check: Callable[[File, int, int], None] | None = None) -> None:
        """Write out the write buffer, then sync the file (rule J12).

        NotWritten means that the write failed, not the fsync.
        """
        self.write_out_buffer()
        self._synced_size = self.on_disk.size
        self.on_disk.sync(check)

    def from_memory(self, at: int, size: int) -> bytes | None:
        """Return the requested bytes if they are all in the write buffer or were just written to the file, or else None."""
        pieces = self.from_buffer(at, size)
        if not pieces:
            return self.on_disk.from_memory(at, size)
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    def read_into(self, view: memoryview, at: int, *, wait: bool = True) -> int:
        """Read bytes at position `at` into `view`, from the file and from the in-memory write buffer."""
        buffer, file = self._buffer, self.on_disk
        after = at + len(view)
        if buffer is None or after <= buffer.position:
            return file.read_into(view, at, wait=wait)
        end, done = min(after, buffer.end), 0
        if at >= end:
            return file.read_into(view, at, wait=wait) if at < file.size else 0
        if at < buffer.position:
            wanted = buffer.position - at
            done = file.read_into(view[:wanted], at, wait=wait)
            if done < wanted:
                return done
        for piece in buffer.between(at + done, end):
            view[done : done + len(piece)] = piece
            done += len(piece)
        if end < min(after, file.size):
            done += file.read_into(view[done:], end, wait=wait)
        return done

    def map(self, size: int) -> memoryview | None:
        """Return a memory map of the first `size` bytes, or None if some of them are only in the write buffer."""
        return None if self._buffer is not None and size > self.on_disk.size else self.on_disk.map(size)

    def is_cached(self, at: int, size: int) -> bool:
        """Tell whether the page cache has these bytes of the memory map."""
        return self.on_disk.is_cached(at, size)

    def send_to(self, socket_fd: int, at: int, size: int) -> int:
        """Send bytes of the memory-mapped file to a socket."""
        return self.on_disk.send_to(socket_fd, at, size)

    def close(self) -> None:
        """Close the descriptor, but keep the in-memory write buffer. The file is reopened when the buffer is written."""
        self.on_disk.close()

    def renamed(self, path: str) -> None:
        """Record that the file was renamed to `path`."""
        self.path = path
        self.on_disk.renamed(path)
