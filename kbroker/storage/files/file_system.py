"""`RealFileSystem`: one `syncfs` in place of an fsync of each file, where that reports every failed write."""

from __future__ import annotations

import os
import threading

from kbroker.storage.files import page_cache


class RealFileSystem:
    """A descriptor that was opened before the writes. Linux tells it once of a write that has failed since then."""

    def __init__(self, fd: int, sync_failed: threading.Event) -> None:
        self._fd = fd  # -1 once it is closed
        self._device = os.fstat(fd).st_dev
        self._sync_failed = sync_failed  # of a single file, perhaps by an error that only that fsync was told
        self._is_trusted = True
        self._fd_mutex = threading.Lock()
        self._sync_mutex = threading.Lock()  # of two calls at a time, only one would get the error

    def holds(self, path: str) -> bool:
        """Tell whether a file or folder exists on this file system."""
        try:
            return os.stat(path).st_dev == self._device
        except OSError:
            return False

    def sync(self, dirty_bytes_max: int) -> bool:
        """Write all files and names. See `seams.FileSystem`."""
        with self._sync_mutex:
            if not self._is_trusted or page_cache.dirty_bytes() > dirty_bytes_max:
                return False
            try:
                with self._fd_mutex:
                    fd = os.dup(self._fd)  # so `close` need not wait for the disk
            except OSError:
                return False
            try:
                self._is_trusted = page_cache.sync_file_system(fd, strict=True)
            finally:
                os.close(fd)
            return self._is_trusted and not self._sync_failed.is_set()

    def close(self) -> None:
        """Close the descriptor. Later syncs return False."""
        with self._fd_mutex:
            if self._fd >= 0:
                os.close(self._fd)
                self._fd = -1
