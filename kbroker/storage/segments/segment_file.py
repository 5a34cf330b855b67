"""`SegmentFile`: the `.log` of a segment with its tail, the newest batches that are in memory only.

Readers of this handle see one file of `size` bytes (rule J11). Knows neither the journal nor when a tail is due.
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

# Memory that a batch in a tail takes beyond its bytes.
BATCH_OVERHEAD_BYTES: Final = 100

# Calls a write, and again with disk space from a reserve while it finds the disk full.
Spend = Callable[[Callable[[], None]], None]


class _Tail:
    """Batches from file position `position` on. The loop appends to them, and any thread may read them meanwhile."""

    __slots__ = ("batches", "end", "ends", "position", "spend")

    def __init__(self, position: int, spend: Spend) -> None:
        self.position = position
        self.end = position
        self.batches: list[bytes] = []
        self.ends: list[int] = []  # the file position behind each batch; it is added after its batch
        self.spend = spend

    def add(self, batches: list[bytes]) -> None:
        end = self.end
        for batch in batches:
            end += len(batch)
            self.batches.append(batch)
            self.ends.append(end)
        self.end = end

    def behind(self, position: int) -> list[bytes]:
        """Return the batches from a file position on at which one begins."""
        count = len(self.ends)
        first: int = bisect_right(self.ends, position, 0, count)
        return self.batches[first:count]

    def between(self, at: int, after: int) -> list[bytes]:
        """Return the bytes between two file positions, both within the tail, in pieces."""
        ends = self.ends
        last = len(ends) - 1  # most readers keep up, and need no search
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
    """A `seams.File` that can hold appended batches in memory. It writes them before whatever needs them in the file."""

    __slots__ = ("_lock", "_refusal", "_synced_size", "_tail", "counted_bytes", "on_disk", "path", "size")

    def __init__(self, file: File) -> None:
        self.on_disk = file  # without the tail, as a reader of the path finds it
        self.counted_bytes = 0  # memory of the tail at the last `recount`
        self.path = file.path
        self.size = file.size  # with the tail
        self._synced_size = file.size  # when the last sync began
        # Set by the loop alone. Its first batches may be in the file by now; all are unless it ends at `size`.
        self._tail: _Tail | None = None
        self._lock: LockType | None = None  # held while the file changes, from the first tail on
        self._refusal: OSError | None = None  # why the tail is never written

    @property
    def unsynced_bytes(self) -> int:
        """Bytes that the next sync would write. An estimate for pacing, which promises nothing."""
        return max(0, self.size - self._synced_size)

    # -- the tail

    def recount(self) -> int:
        """Return by how many bytes the memory of the tail has grown since the last call. One that is given up has none."""
        tail, before = self._tail, self.counted_bytes
        self.counted_bytes = 0
        if tail is not None and self._refusal is None:
            self.counted_bytes = tail.end - tail.position + BATCH_OVERHEAD_BYTES * len(tail.ends)
        return self.counted_bytes - before

    @property
    def is_being_written(self) -> bool:
        """Whether `append` would wait for a thread."""
        return self._lock is not None and self._lock.locked()

    def hold(self, batches: list[bytes], spend: Spend) -> None:
        """Append batches in memory. The loop calls this, while no `append` is in progress."""
        tail = self._tail
        if tail is None or tail.end != self.size:
            if self._lock is None:
                self._lock = allocate_lock()
            tail = _Tail(self.size, spend)
        tail.add(batches)
        self._tail, self.size = tail, tail.end

    def from_tail(self, at: int, size: int) -> list[bytes]:
        """Return these bytes in one piece for each batch; no pieces unless the tail has all of them."""
        tail = self._tail
        if tail is None or at < tail.position or at + size > tail.end or not size:
            return []
        return tail.between(at, at + size)

    def write_tail(self) -> None:
        """Write what the file lacks of the tail, in any thread. After NotWritten or FileNotFoundError all of it stays."""
        if self._lock is not None:
            with self._lock:
                self._write_tail()

    def _write_tail(self) -> None:
        tail = self._tail
        try:
            if tail is not None and (batches := self._unwritten()):
                tail.spend(partial(self.on_disk.append, batches))
        except (NotWritten, FileNotFoundError):
            raise
        except OSError as error:
            raise NotWritten(error.errno, error.strerror, self.path) from error
        except MemoryError as error:
            raise NotWritten(errno.ENOMEM, "out of memory", self.path) from error

    def _unwritten(self) -> list[bytes]:
        tail = self._tail
        batches = [] if tail is None else tail.behind(self.on_disk.size)
        if batches and self._refusal is not None:
            raise self._refusal
        return batches

    def trim_tail(self) -> None:
        """Free the batches that are in the file by now. The loop calls this."""
        tail, position = self._tail, self.on_disk.size
        if tail is None or position == tail.position:
            return
        rest = None
        if position < tail.end:
            rest = _Tail(position, tail.spend)
            rest.add(tail.behind(position))
        self._tail = rest

    def give_up_tail(self, why: OSError) -> None:
        """Never write the tail, since another file may get this name (rule J16). Waits for a write that has begun."""
        if self._lock is not None:
            with self._lock:
                self._refusal = why

    @property
    def is_given_up(self) -> bool:
        """Whether the tail is never written."""
        return self._refusal is not None

    # -- `seams.File`

    def append(self, parts: Sequence[Buffer]) -> None:
        """Write the tail and `parts` with one call. After an error the tail stays."""
        file = self.on_disk
        if self._lock is None:
            file.append(parts)
        else:
            with self._lock:
                file.append([*self._unwritten(), *parts])
        self.size = file.size

    def write_at(self, parts: Sequence[Buffer], at: int) -> None:
        """Write over the file's bytes, once it has the tail."""
        self.write_tail()
        self._tail = None
        self.on_disk.write_at(parts, at)
        self.size = self.on_disk.size

    def write_uncached(self, parts: Sequence[Buffer], at: int) -> None:
        """Write as `write_at` does: readers want a segment in the page cache."""
        self.write_at(parts, at)

    def truncate(self, size: int) -> None:
        """Truncate the file. At `size` that removes what a failed append has left, and needs no room for the tail."""
        file = self.on_disk
        if self._lock is not None and size == self.size:
            with self._lock:
                file.truncate(file.size)
            return
        self.write_tail()
        self._tail = None
        file.truncate(size)
        self.size, self._synced_size = size, min(size, self._synced_size)

    def allocate(self, size: int) -> None:
        """Do nothing: a segment ends with its last batch."""

    def sync(self, check: Callable[[File, int, int], None] | None = None) -> None:
        """Write the tail, then sync the file (rule J12). After NotWritten no fsync has failed."""
        self.write_tail()
        self._synced_size = self.on_disk.size
        self.on_disk.sync(check)

    def from_memory(self, at: int, size: int) -> bytes | None:
        """Return these bytes if the tail has all of them, or the file has just written them."""
        pieces = self.from_tail(at, size)
        if not pieces:
            return self.on_disk.from_memory(at, size)
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    def read_into(self, view: memoryview, at: int, *, wait: bool = True) -> int:
        """Read from the file, and what the tail has from there."""
        tail, file = self._tail, self.on_disk
        after = at + len(view)
        if tail is None or after <= tail.position:
            return file.read_into(view, at, wait=wait)
        end, done = min(after, tail.end), 0
        if at >= end:
            return file.read_into(view, at, wait=wait) if at < file.size else 0
        if at < tail.position:
            wanted = tail.position - at
            done = file.read_into(view[:wanted], at, wait=wait)
            if done < wanted:
                return done
        for piece in tail.between(at + done, end):
            view[done : done + len(piece)] = piece
            done += len(piece)
        if end < min(after, file.size):
            done += file.read_into(view[done:], end, wait=wait)
        return done

    def map(self, size: int) -> memoryview | None:
        """Return a memory map of the file, unless the tail has some of these bytes."""
        return None if self._tail is not None and size > self.on_disk.size else self.on_disk.map(size)

    def is_cached(self, at: int, size: int) -> bool:
        """Tell whether the page cache has these bytes of the memory map."""
        return self.on_disk.is_cached(at, size)

    def send_to(self, socket_fd: int, at: int, size: int) -> int:
        """Give bytes of the memory map to a socket."""
        return self.on_disk.send_to(socket_fd, at, size)

    def close(self) -> None:
        """Close the descriptor. The tail stays, and its write opens the file again."""
        self.on_disk.close()

    def renamed(self, path: str) -> None:
        """Follow the file to its new name."""
        self.path = path
        self.on_disk.renamed(path)
