"""Starts the write-back of segments that no fsync follows. One `WriteBack` per log directory. Knows only paths and sizes.

Left alone, Linux lets a tenth of the memory become dirty and then writes all of it, while appends wait for up to a second.
"""

from __future__ import annotations

from functools import partial

from kbroker.seams import Disk, Threads

# A file's write-back begins when it has this many dirty bytes: enough for large requests to the disk.
FILE_DIRTY_BYTES_MAX = 8 << 20
# The write-back of all files begins when those below that limit have this many together.
DIRTY_BYTES_MAX = 128 << 20


class WriteBack:
    """The dirty bytes of each file, and one thread that hands them to the disk. Nobody waits for it."""

    __slots__ = ("_dirty", "_dirty_bytes", "_disk", "_due", "_running", "_threads")

    def __init__(self, disk: Disk, threads: Threads) -> None:
        self._disk = disk
        self._threads = threads.pool("write-back", 1, low_priority=True)
        self._dirty: dict[str, int] = {}  # bytes, by path
        self._dirty_bytes = 0
        self._due: dict[str, None] = {}  # paths, in order
        self._running = False

    def add(self, path: str, size: int) -> None:
        """Take note that `size` bytes were written to a file."""
        dirty = self._dirty[path] = self._dirty.get(path, 0) + size
        self._dirty_bytes += size
        if dirty >= FILE_DIRTY_BYTES_MAX:
            self._make_due([path])
        elif self._dirty_bytes >= DIRTY_BYTES_MAX:
            self._make_due(list(self._dirty))

    def _make_due(self, paths: list[str]) -> None:
        for path in paths:
            self._dirty_bytes -= self._dirty.pop(path)
            self._due[path] = None
        if not self._running:
            self._next(None, None)

    def _next(self, result: None, error: BaseException | None) -> None:
        """Begin with the next file. An error is dropped: the file is gone, or its next fsync reports the same."""
        self._running = False
        if self._due:
            path = next(iter(self._due))
            del self._due[path]
            self._threads.run(partial(self._disk.write_back, path), self._next)
            self._running = True
